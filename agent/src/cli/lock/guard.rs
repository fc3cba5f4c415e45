//! The guard: a second process of this program that kills the command if `quorate lock` dies.
//!
//! It reads requests from a pipe, so it sees the end of its input however its parent ends. It has its own process
//! group, so a signal to the parent's group does not reach it.
//!
//! The guard also moves the terminal between the two groups. A background process can do that only while it ignores
//! SIGTTOU. Safe Rust cannot ignore a signal, so a shell does it before it executes the guard.
//!
//! | line | meaning |
//! |---|---|
//! | `watch COMMAND PARENT` | the process groups of the command and of `quorate lock`, which may be 0 |
//! | `give`, `take` | pass the terminal to the command, or back |
//! | `done` | the command has ended |
//!
//! The guard writes one byte when it is ready, and after `give` and `take`.

use super::own_group;
use super::terminal::Terminal;
use quorate_server::server::lifecycle::children::processes::Processes;
use rustix::process::Pid;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, ChildStdout, Command, ExitCode, Stdio};
use std::sync::Arc;

/// The only argument of a guard. It is not a documented command.
const ARGUMENT: &str = "--guard-of-lock";

/// The parent's connection to its guard. Dropping it without [`dismiss`](Self::dismiss) kills the watched command.
pub(super) struct Guard {
    requests: ChildStdin,
    replies: ChildStdout,
}

impl Guard {
    /// Starts a guard, and waits until it is ready.
    pub(super) fn start(has_terminal: bool) -> io::Result<Self> {
        let program = std::env::current_exe()?;
        let spawn = |command: &mut Command| {
            command.arg(ARGUMENT).process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
            command.spawn()
        };
        let through_shell =
            || spawn(Command::new("/bin/sh").args(["-c", r#"trap '' TTOU; exec "$0" "$1""#]).arg(&program));
        let mut child = if has_terminal { through_shell() } else { spawn(&mut Command::new(&program)) }?;
        let (requests, replies) = child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        let mut guard = Self { requests, replies };
        guard.replies.read_exact(&mut [0])?;
        Ok(guard)
    }

    pub(super) fn watch(&mut self, command: Pid) -> io::Result<()> {
        let line = format!("watch {} {}\n", command.as_raw_nonzero(), Pid::as_raw(own_group::id()));
        self.requests.write_all(line.as_bytes())
    }

    /// Passes the terminal to the command, if this process has it.
    pub(super) fn give_terminal(&mut self) {
        self.request(b"give\n");
    }

    /// Passes the terminal back to this process, if the command has it.
    pub(super) fn take_terminal(&mut self) {
        self.request(b"take\n");
    }

    fn request(&mut self, line: &[u8]) {
        // If the guard was killed, the terminal stays where it is.
        let _ = self.requests.write_all(line).and_then(|()| self.replies.read_exact(&mut [0]));
    }

    /// Lets the guard end without killing anything.
    pub(super) fn dismiss(&mut self) {
        let _ = self.requests.write_all(b"done\n");
    }
}

/// Runs the guard and returns its exit code, if this process was started as one.
pub(in crate::cli) fn serve() -> Option<ExitCode> {
    if !std::env::args_os().skip(1).eq([ARGUMENT]) {
        return None;
    }
    // With another name, the guard survives `killall -9 quorate`.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::set_name(c"lock-guard");
    // A service manager sends these to all processes of a service, and the parent may be killed afterwards.
    for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
        let _ = signal_hook::flag::register(signal, Arc::default());
    }
    let (terminal, mut groups) = (Terminal::open(), None);
    let pass = |from: Option<Pid>, to: Option<Pid>| {
        if let (Some(terminal), Some(from), Some(to)) = (&terminal, from, to) {
            terminal.pass(from, to);
        }
    };
    let reply = || drop(io::stdout().write_all(b"\n"));
    let group = |text: &str| Pid::from_raw(text.parse().ok().filter(|id| *id > 0)?);
    reply();
    for line in io::stdin().lines().map_while(Result::ok) {
        match (line.split(' ').collect::<Vec<_>>().as_slice(), groups) {
            (["watch", command, parent], _) => {
                groups = group(command).map(|command| (command, group(parent)));
                continue;
            }
            (["give"], Some((command, parent))) => pass(parent, Some(command)),
            (["take"], Some((command, parent))) => pass(Some(command), parent),
            (["done"], _) => return Some(ExitCode::SUCCESS),
            _ => {}
        }
        reply();
    }
    if let Some((command, parent)) = groups {
        Processes::of(command.as_raw_nonzero().get().unsigned_abs(), true).kill();
        pass(Some(command), parent);
    }
    Some(ExitCode::SUCCESS)
}
