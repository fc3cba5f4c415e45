//! Lowers the scheduling priority of background threads.
//!
//! Only the calling thread's priority is ever changed.

/// Nice value of background threads. Under contention such a thread gets a third of a normal thread's CPU share, but it
/// can use all of an idle core. A higher value would let a busy machine starve log repair and scrubbing.
#[cfg(target_os = "linux")]
const NICE: i32 = 5;

/// Lowers the calling thread's priority. Does nothing on platforms without per-thread priorities.
pub(super) fn lower_priority() {
    // Only on Linux does `setpriority` without a process id apply to just the calling thread. A failure is harmless.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::setpriority_process(None, NICE);
}
