//! The controlling terminal, whose foreground process group receives its input and its signals.

use super::own_group;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process_group};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use std::fs::File;

/// The controlling terminal of this process.
pub struct Terminal(File);

impl Terminal {
    /// Returns `None` if this process has no controlling terminal.
    pub fn open() -> Option<Self> {
        File::open("/dev/tty").ok().map(Self)
    }

    pub fn is_owned_by(&self, group: Pid) -> bool {
        tcgetpgrp(&self.0) == Ok(group)
    }

    /// Returns whether this process is in the foreground.
    pub fn is_ours(&self) -> bool {
        own_group::id().is_some_and(|group| self.is_owned_by(group))
    }

    /// Makes `to` the foreground group if that is `from` or has ended. Any other foreground group keeps the terminal,
    /// because a shell has assigned it meanwhile. A caller in the background must ignore SIGTTOU.
    pub(super) fn pass(&self, from: Pid, to: Pid) {
        let Ok(current) = tcgetpgrp(&self.0) else { return };
        if current == from || test_kill_process_group(current) == Err(Errno::SRCH) {
            // This fails only if `to` or the terminal no longer exists.
            let _ = tcsetpgrp(&self.0, to);
        }
    }
}
