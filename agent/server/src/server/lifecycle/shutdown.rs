//! Shutdown signalling: the stop channel and SIGTERM detection.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// Flag set directly by the SIGTERM handler. Initialized only in a process whose agent stops on SIGTERM.
static TERMINATING: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// Resolves when `stop` is true, or its sender is dropped.
pub(in crate::server) async fn stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Installs a handler that records SIGTERM for `is_terminating`. Call this only if SIGTERM stops this process's agent.
#[cfg(unix)]
pub(super) fn record_sigterm() -> std::io::Result<()> {
    let flag = TERMINATING.get_or_init(Arc::default);
    flag.store(false, Ordering::SeqCst);
    signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::clone(flag)).map(drop)
}

/// Returns whether SIGTERM was sent to this process, even if no task has acted on it yet.
pub(in crate::server) fn is_terminating() -> bool {
    /// SIGTERM's bit in the signal masks of `/proc/PID/status`.
    const SIGTERM_BIT: u128 = 1 << 14;
    TERMINATING.get().is_some_and(|flag| {
        // Read the pending signals first and the flag last. A signal is first pending, and sets the flag only when it
        // is handled. With the opposite order, a signal handled between the two reads would be missed.
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let pending =
            status.lines().find_map(|line| u128::from_str_radix(line.strip_prefix("ShdPnd:")?.trim(), 16).ok());
        pending.is_some_and(|mask| mask & SIGTERM_BIT != 0) || flag.load(Ordering::SeqCst)
    })
}
