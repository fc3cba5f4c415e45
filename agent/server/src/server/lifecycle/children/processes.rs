//! Finds and signals the processes that belong to one command.

use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};
use std::fs;

/// The age, in hundredths of a second, below which a command's descendants get no SIGTERM. This applies only if the
/// command shares this process's group. The whole group may just have received a signal, and such young processes are
/// then probably doing the command's cleanup.
const CLEANUP_AGE: u64 = 10;

/// The processes of one command: the shell, the shell's descendants, and the shell's process group if the shell leads
/// one. The group alone is not enough, because some programs, such as `timeout`, leave it.
///
/// Descendants are found only through Linux's `/proc`.
pub struct Processes {
    shell: i32,
    group: Option<Pid>,
    tree: Vec<i32>,
}

#[doc(hidden)]
impl Processes {
    pub fn of(shell: u32, leads_group: bool) -> Self {
        let shell = i32::try_from(shell).unwrap_or_default();
        Self { shell, group: Pid::from_raw(shell).filter(|_| leads_group), tree: vec![shell] }
    }

    /// Sends SIGTERM once to each process, and SIGCONT so that a stopped one can act on it.
    pub fn send_sigterm(&mut self) {
        self.add_descendants();
        let now = uptime();
        let needs_own_signal = |pid: &i32| match (self.group, Stat::of(*pid)) {
            (Some(_), stat) => stat.is_some_and(|stat| stat.group != self.shell),
            (None, stat) => {
                *pid == self.shell || stat.is_some_and(|stat| now.saturating_sub(stat.started) >= CLEANUP_AGE)
            }
        };
        let outside: Vec<i32> = self.tree.iter().copied().filter(needs_own_signal).collect();
        self.signal(&outside, Signal::TERM);
        self.signal(&outside, Signal::CONT);
    }

    /// Returns whether any process remains, after the shell was reaped.
    pub fn any_left(&mut self) -> bool {
        self.tree.retain(|pid| Stat::of(*pid).is_some_and(|stat| !stat.is_zombie));
        !self.tree.is_empty() || self.group.is_some_and(|group| test_kill_process_group(group).is_ok())
    }

    pub fn kill(&mut self) {
        self.add_descendants();
        self.signal(&self.tree, Signal::KILL);
    }

    /// Sends `signal` to the process group, if any, and to each of `pids`.
    fn signal(&self, pids: &[i32], signal: Signal) {
        let _ = self.group.map(|group| kill_process_group(group, signal));
        for pid in pids.iter().copied().filter_map(Pid::from_raw) {
            let _ = kill_process(pid, signal);
        }
    }

    /// Records the current descendants, so that they are still known after their parents have ended.
    pub fn add_descendants(&mut self) {
        let mut next = 0;
        while let Some(parent) = self.tree.get(next).filter(|_| has_own_proc()) {
            let threads = fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten();
            let lists: String =
                threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
            let children = lists.split_whitespace().filter_map(|pid| pid.parse().ok());
            let new: Vec<i32> = children.filter(|pid| !self.tree.contains(pid)).collect();
            self.tree.extend(new);
            next += 1;
        }
    }
}

/// Returns whether `/proc` belongs to this PID namespace. Otherwise its PIDs refer to other processes.
fn has_own_proc() -> bool {
    fs::read_link("/proc/self").is_ok_and(|link| link.to_str() == Some(&std::process::id().to_string()))
}

/// Fields of `/proc/PID/stat`; see proc_pid_stat(5).
struct Stat {
    is_zombie: bool,
    group: i32,
    /// The process start time, in hundredths of a second since system boot.
    started: u64,
}

impl Stat {
    fn of(pid: i32) -> Option<Self> {
        let line = fs::read(format!("/proc/{pid}/stat")).ok().filter(|_| has_own_proc())?;
        let line = String::from_utf8_lossy(&line);
        // The program's name is in parentheses, and may contain any character.
        let mut fields = line.rsplit_once(')')?.1.split_whitespace();
        let (is_zombie, group) = (fields.next()? == "Z", fields.nth(1)?.parse().ok()?);
        Some(Self { is_zombie, group, started: fields.nth(16)?.parse().ok()? })
    }
}

/// Returns the hundredths of a second since boot.
fn uptime() -> u64 {
    let line = fs::read_to_string("/proc/uptime").unwrap_or_default();
    line.split(' ').next().and_then(|seconds| seconds.replace('.', "").parse().ok()).unwrap_or(u64::MAX)
}
