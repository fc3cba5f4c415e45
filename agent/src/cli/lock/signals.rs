//! Turns the signals that `quorate lock` receives into events for its main thread.

use super::event::Event;
use crate::cli::interrupt::unix::fatal_signals;
use quorate_cli::guard::own_group;
use signal_hook::consts::{
    SIGALRM, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU, SIGUSR1, SIGUSR2, SIGWINCH,
};
use signal_hook::iterator::Signals;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;

/// The signals that are caught only if they are not ignored, so that the command inherits the effect of `nohup`.
const UNLESS_IGNORED: [i32; 5] = [SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2, SIGALRM];
/// The signals of job control. Their default action would stop the renewals and leave the command running.
const STOPPING: [i32; 3] = [SIGTSTP, SIGTTIN, SIGTTOU];

/// Returns whether `signal` would end this process if it were not caught.
pub(super) fn is_fatal(signal: i32) -> bool {
    [SIGINT, SIGTERM].contains(&signal) || UNLESS_IGNORED.contains(&signal)
}

/// Catches signals and sends them to the main thread.
pub(super) struct Relay {
    events: Sender<Event>,
    /// Whether no command runs, so that the signals of job control can stop this process.
    is_idle: Arc<AtomicBool>,
}

impl Relay {
    pub(super) fn new(events: Sender<Event>) -> Self {
        Self { events, is_idle: Arc::new(AtomicBool::new(true)) }
    }

    /// Installs the signal handlers, for the rest of the process's life.
    pub(super) fn start(&self) -> io::Result<()> {
        let optional = fatal_signals().filter(|signal| UNLESS_IGNORED.contains(signal));
        let mut signals = Signals::new(optional.chain([SIGINT, SIGTERM, SIGCHLD, SIGWINCH]).chain(STOPPING))?;
        for signal in STOPPING.into_iter().filter(|_| own_group::can_be_continued()) {
            signal_hook::flag::register_conditional_default(signal, Arc::clone(&self.is_idle))?;
        }
        let events = self.events.clone();
        let relay = move || signals.forever().for_each(|signal| drop(events.send(Event::Signal(signal))));
        std::thread::Builder::new().name("signals".into()).spawn(relay).map(drop)
    }

    pub(super) fn set_idle(&self, is_idle: bool) {
        self.is_idle.store(is_idle, Ordering::SeqCst);
    }
}
