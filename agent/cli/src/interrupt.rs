//! Runs cleanup actions when a signal terminates a command.
//!
//! A dedicated thread runs the registered actions, so they run even while the command is blocked on a pipe or a disk.
//! The process then dies from the signal, as it would without a handler. A calling shell therefore stops its loop, and
//! a supervisor sees the real cause of the exit.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

struct Registry {
    /// Cleanup actions, keyed by registration order.
    actions: BTreeMap<u64, Box<dyn FnOnce() + Send>>,
    /// The number of actions ever registered.
    registered: u64,
}

static REGISTRY: Mutex<Registry> = Mutex::new(Registry { actions: BTreeMap::new(), registered: 0 });
/// Whether a fatal signal has arrived. The signal handler sets this flag directly. The cleanup thread would set it too
/// late: the command may observe a side effect of the signal before that thread wakes up.
static IS_TERMINATING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

fn registry() -> MutexGuard<'static, Registry> {
    REGISTRY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A handle to a registered cleanup action. Dropping the handle unregisters the action without running it.
#[must_use]
pub struct Cleanup(u64);

impl Drop for Cleanup {
    fn drop(&mut self) {
        let action = registry().actions.remove(&self.0);
        // Drop the action's captured values after the lock is released.
        drop(action);
    }
}

/// Registers `action` to run if a signal ends the process. Actions run on a separate thread in the order of
/// registration, and the command is not paused while they run.
pub fn on_signal(action: impl FnOnce() + Send + 'static) -> io::Result<Cleanup> {
    let mut registry = registry();
    #[cfg(unix)]
    if registry.registered == 0 {
        unix::listen()?;
    }
    registry.registered += 1;
    let id = registry.registered;
    registry.actions.insert(id, Box::new(action));
    Ok(Cleanup(id))
}

/// Blocks forever if a fatal signal has arrived. The process then dies from the signal and does not report the
/// command's result, which may be misleading. For example, the command may have failed only because the cleanup actions
/// removed its files, or because the same Ctrl-C killed the other end of its pipe.
pub fn yield_to_signal() {
    while IS_TERMINATING.load(Ordering::SeqCst) {
        std::thread::park();
    }
}

/// Waits for Ctrl-C or SIGTERM, and returns the name of the one received.
pub async fn interrupted() -> &'static str {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        if let Ok(mut terminate) = signal(SignalKind::terminate()) {
            return tokio::select! {
                _ = tokio::signal::ctrl_c() => "Ctrl-C",
                _ = terminate.recv() => "SIGTERM",
            };
        }
    }
    let _ = tokio::signal::ctrl_c().await;
    "Ctrl-C"
}

/// Like [`interrupted`], but also waits until [`hung_up`].
pub(crate) async fn interrupted_or_hung_up() {
    tokio::select! {
        _ = interrupted() => {}
        _ = hung_up() => {}
    }
}

/// Waits for SIGHUP or SIGQUIT, unless they are ignored, and returns the signal's number. A child may not have received
/// the signal, so the parent must stop it before it exits.
pub(crate) async fn hung_up() -> i32 {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let received = |kind: SignalKind| async move {
            let is_fatal = unix::fatal_signals().any(|number| number == kind.as_raw_value());
            let Some(Ok(mut signals)) = is_fatal.then(|| signal(kind)) else {
                return std::future::pending().await;
            };
            signals.recv().await;
            kind.as_raw_value()
        };
        tokio::select! {
            number = received(SignalKind::hangup()) => number,
            number = received(SignalKind::quit()) => number,
        }
    }
    #[cfg(not(unix))]
    std::future::pending().await
}

#[cfg(unix)]
pub mod unix {
    use super::{Arc, IS_TERMINATING, Ordering, registry};
    use signal_hook::consts::{
        FORBIDDEN, SIGCHLD, SIGCONT, SIGINT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH, SIGXFSZ,
    };
    use signal_hook::iterator::Signals;

    pub(crate) fn listen() -> std::io::Result<()> {
        let mut signals = Signals::new([SIGINT, SIGTERM, SIGXFSZ])?;
        // The C library reserves a few signal numbers and refuses handlers for them, so skip those.
        let others = fatal_signals().filter(|signal| signals.add_signal(*signal).is_ok());
        for signal in [SIGINT, SIGTERM].into_iter().chain(others) {
            signal_hook::flag::register(signal, Arc::clone(&IS_TERMINATING))?;
        }
        let wait = move || {
            // SIGXFSZ is caught but does not terminate the process. A write beyond `ulimit -f` then fails like a write
            // to a full disk, and the command does its own cleanup.
            if let Some(signal) = signals.forever().find(|signal| *signal != SIGXFSZ) {
                terminate(signal);
            }
        };
        std::thread::Builder::new().name("signals".into()).spawn(wait).map(drop)
    }

    /// Returns the catchable signals that are known to end this process. Omits signals that are already ignored or
    /// handled. For example, `nohup` ignores SIGHUP, and installing a handler would undo that.
    pub fn fatal_signals() -> impl Iterator<Item = i32> {
        const NOT_FATAL: [i32; 7] = [SIGCHLD, SIGCONT, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH];
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let mask = |name: &str| {
            let found = status.lines().find_map(|line| u128::from_str_radix(line.strip_prefix(name)?.trim(), 16).ok());
            found.unwrap_or(u128::MAX)
        };
        let taken = mask("SigIgn:") | mask("SigCgt:");
        (1..=64).filter(move |signal| {
            taken & (1 << (signal - 1)) == 0 && !NOT_FATAL.contains(signal) && !FORBIDDEN.contains(signal)
        })
    }

    /// Runs the cleanup actions, and lets the process die from `signal`.
    pub(crate) fn terminate(signal: i32) -> ! {
        IS_TERMINATING.store(true, Ordering::SeqCst);
        // Run all cleanup actions, then keep the registry locked until the process exits. The lock stops the command
        // from starting anything that would need further cleanup.
        let _registry = loop {
            let mut registry = registry();
            let Some((_, action)) = registry.actions.pop_first() else { break registry };
            drop(registry);
            action();
        };
        // PID 1 of a container cannot be killed by a signal that it sends to itself.
        if std::process::id() != 1 {
            let _ = signal_hook::low_level::emulate_default_handler(signal);
        }
        signal_hook::low_level::exit(128 + signal)
    }
}
