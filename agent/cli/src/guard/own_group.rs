//! The process group of this process.

use rustix::process::{Pid, getpgrp, getsid};

/// Returns whether the id in the field `name` of `/proc/self/status` belongs to a process outside this PID namespace.
/// The system calls return zero then, which rustix does not expect.
fn is_outside(name: &str) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    status.lines().filter_map(|line| line.strip_prefix(name)).any(|ids| ids.split_whitespace().last() == Some("0"))
}

/// Returns this process's group, unless its leader is outside this PID namespace.
pub(super) fn id() -> Option<Pid> {
    (!is_outside("NSpgid:")).then(getpgrp)
}

/// Returns whether a shell may be above this process group. Otherwise nothing would continue it after a stop.
pub fn can_be_continued() -> bool {
    is_outside("NSsid:") || getsid(None).ok() != id()
}
