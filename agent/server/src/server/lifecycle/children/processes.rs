//! Finds and signals the processes that belong to one command.

use nix::unistd::{Pid as RawPid, getpgid};
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};
use std::fs;

/// The age, in hundredths of a second, below which a command's descendants get no SIGTERM. This applies only if the
/// command shares this process's group. The whole group may just have received a signal, and such young processes are
/// then probably doing the command's cleanup.
const CLEANUP_AGE: u64 = 10;

/// The environment variable that marks the processes of a command which shares its supervisor's process group. Its value
/// is the supervisor's process id.
pub const SUPERVISOR_VARIABLE: &str = "QUORATE_SUPERVISOR";

/// The processes of one command: the shell, the shell's descendants, and the shell's process group if the shell leads
/// one. The group alone is not enough, because some programs, such as `timeout`, leave it.
///
/// Descendants are found only through Linux's `/proc`.
#[derive(Debug)]
pub struct Processes {
    shell: i32,
    /// When the shell started, which distinguishes it from a later process with its id.
    started: Option<u64>,
    group: Option<Pid>,
    mark: Option<Mark>,
    tree: Vec<i32>,
}

/// Identifies the processes of a command in a shared group, also those whose parents have ended.
#[derive(Debug)]
struct Mark {
    group: i32,
    /// The entry of [`SUPERVISOR_VARIABLE`] in their environment.
    entry: String,
}

#[doc(hidden)]
impl Processes {
    pub fn of(shell: u32, leads_group: bool) -> Self {
        let shell = i32::try_from(shell).unwrap_or_default();
        let started = Stat::of(shell).map(|stat| stat.started);
        Self { shell, started, group: Pid::from_raw(shell).filter(|_| leads_group), mark: None, tree: vec![shell] }
    }

    /// Includes the processes in the shared group `group` that have inherited [`SUPERVISOR_VARIABLE`] from `supervisor`.
    pub fn marked_by(self, supervisor: u32, group: i32) -> Self {
        let mark = Mark { group, entry: format!("{SUPERVISOR_VARIABLE}={supervisor}") };
        Self { mark: self.group.is_none().then_some(mark), ..self }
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
        // A scan misses a process whose parent creates it and ends meanwhile, so it is repeated once.
        !self.tree.is_empty() || self.any_in_group() || self.any_in_group()
    }

    fn any_in_group(&self) -> bool {
        if let Some(group) = self.group {
            // Zombies count for the system call, and the init process of a container may never reap them.
            return test_kill_process_group(group).is_ok() && (!has_own_proc() || members(self.shell).next().is_some());
        }
        let Some(mark) = &self.mark else { return false };
        // A process has no environment while it executes another program.
        let is_unknown = |pid, stat: &Stat| Some(stat.started) >= self.started && environment(pid) == Some(Vec::new());
        members(mark.group).any(|(pid, stat)| is_unknown(pid, &stat) || mark.is_on(pid))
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
        if self.started != Stat::of(self.shell).map(|stat| stat.started) {
            self.tree.retain(|pid| *pid != self.shell);
        }
        if let Some(mark) = &self.mark {
            let marked = members(mark.group).map(|(pid, _)| pid).filter(|pid| mark.is_on(*pid));
            let new: Vec<i32> = marked.filter(|pid| !self.tree.contains(pid)).collect();
            self.tree.extend(new);
        }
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

impl Mark {
    fn is_on(&self, pid: i32) -> bool {
        environment(pid).is_some_and(|all| all.split(|byte| *byte == 0).any(|entry| entry == self.entry.as_bytes()))
    }
}

fn environment(pid: i32) -> Option<Vec<u8>> {
    fs::read(format!("/proc/{pid}/environ")).ok()
}

/// Returns the live processes of `group`.
fn members(group: i32) -> impl Iterator<Item = (i32, Stat)> {
    // The group of a kernel thread is zero, which rustix does not expect.
    let is_member = move |pid: &i32| getpgid(Some(RawPid::from_raw(*pid))) == Ok(RawPid::from_raw(group));
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(is_member).filter_map(|pid| Some((pid, Stat::of(pid).filter(|stat| !stat.is_zombie)?)))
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
