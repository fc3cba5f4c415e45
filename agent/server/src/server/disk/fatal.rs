//! Aborts the process after a disk failure.
//!
//! There are no retries, because only a restart reads what the disk really holds.

use quorate_protocol::log;
use std::fmt::Display;
use std::sync::OnceLock;

/// Hook that flushes pending log lines, within a bounded time, before the process aborts.
static FLUSH: OnceLock<fn()> = OnceLock::new();

/// Registers `flush` to be called before the process aborts, for log lines that another thread writes.
pub fn set_flush_hook(flush: fn()) {
    let _ = FLUSH.set(flush);
}

/// Logs the error and aborts the process, so that nothing can be acknowledged after the failure.
pub(in crate::server) fn fatal(action: &str, error: &dyn Display) -> ! {
    log::error!(
        "cannot {action}: {error}; the agent aborts, because only a restart can find out what the disk holds after a failed write"
    );
    if let Some(flush) = FLUSH.get() {
        flush();
    }
    std::process::abort();
}
