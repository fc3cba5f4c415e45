//! The guard: a second process of this program that keeps the command of `lock` or `consume --exec` from outliving its
//! lease. It kills the command if its parent dies, or does not report a renewal in time because it is stopped.
//!
//! The guard reads requests from a socket, so it sees the end of its input however its parent ends. It has its own
//! process group, so a signal to the parent's group does not reach it.
//!
//! It also moves the terminal between the two groups. A background process can do that only while it ignores SIGTTOU.
//! Safe Rust cannot ignore a signal, so a shell does it before it executes the guard.
//!
//! | line | meaning |
//! |---|---|
//! | `until NANOSECONDS` | when to kill the command, by [`LeaseDeadline::now`] |
//! | `watch COMMAND GROUP PARENT` | the command's process, `own` or `shared`, and the parent's process group or 0 |
//! | `give`, `take` | pass the terminal to the command, or back |
//! | `done` | the command has ended |
//!
//! The guard writes one byte when it is ready, and after `give` and `take`.

pub mod own_group;
mod process;
mod terminal;

pub use process::serve;
pub use terminal::Terminal;

use crate::output::{CliError, Outcome};
use quorate_client::client::LeaseDeadline;
use quorate_server::server::lifecycle::children::Group;
use rustix::process::Pid;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The only argument of a guard. It is not a documented command.
const ARGUMENT: &str = "--guard-of-lease";
/// How often both processes look at the deadline. It is a tenth of the shortest lease.
const POLL: Duration = Duration::from_millis(100);

/// The parent's connection to its guard. Dropping it before [`release`](Self::release) kills the watched command.
pub struct Guard(Arc<Mutex<Link>>);

struct Link {
    socket: UnixStream,
    /// The lease of the watched command.
    lease: Option<LeaseDeadline>,
    /// The last deadline that the guard was sent.
    reported: Duration,
    /// Whether a deadline passed before the guard was sent the next.
    has_expired: bool,
}

impl Link {
    fn report_renewal(&mut self) {
        let Some(deadline) = self.lease.as_ref().map(LeaseDeadline::get) else { return };
        if deadline != self.reported {
            // If the guard was killed, this process still stops the command when the lease is lost.
            let _ = self.socket.write_all(format!("until {}\n", deadline.as_nanos()).as_bytes());
        }
        // The guard reads all its input before it kills, so it cannot have killed if the write was in time.
        self.has_expired |= LeaseDeadline::now() >= std::mem::replace(&mut self.reported, deadline);
    }
}

impl Guard {
    /// Starts a guard, and waits until it is ready.
    pub fn start(moves_terminal: bool) -> Result<Self, CliError> {
        let (what, hint) = ("cannot start the process that guards the command", "check the limits of this process");
        Self::spawn(moves_terminal).map_err(|error| CliError::system(what, &error, hint).outcome(Outcome::NotApplied))
    }

    fn spawn(moves_terminal: bool) -> io::Result<Self> {
        let program = std::env::current_exe()?;
        let mut command = Command::new(if moves_terminal { "/bin/sh".as_ref() } else { program.as_path() });
        if moves_terminal {
            command.args(["-c", r#"trap '' TTOU; exec "$0" "$1""#]).arg(&program);
        }
        let (mut socket, theirs) = UnixStream::pair()?;
        command.arg(ARGUMENT).process_group(0).stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn()?;
        // This closes the other end here, so that the read ends if the guard fails.
        drop(command);
        socket.read_exact(&mut [0])?;
        let link = Arc::new(Mutex::new(Link { socket, lease: None, reported: Duration::ZERO, has_expired: false }));
        let weak = Arc::downgrade(&link);
        std::thread::Builder::new().name("guard".into()).spawn(move || {
            while weak.upgrade().map(|link| Self(link).link().report_renewal()).is_some() {
                std::thread::sleep(POLL);
            }
        })?;
        Ok(Self(link))
    }

    fn link(&self) -> MutexGuard<'_, Link> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has the process `command` killed, with its descendants, if `lease` runs out or this process dies.
    pub fn watch(&self, command: u32, group: Group, lease: LeaseDeadline) -> Result<(), CliError> {
        let (mut link, deadline) = (self.link(), lease.get());
        (link.lease, link.reported, link.has_expired) = (Some(lease), deadline, false);
        let (group, parent) = (if group == Group::Own { "own" } else { "shared" }, Pid::as_raw(own_group::id()));
        let lines = format!("until {}\nwatch {command} {group} {parent}\n", deadline.as_nanos());
        let ended = |error| CliError::system("the process that guards the command has ended", &error, "run this again");
        link.socket.write_all(lines.as_bytes()).map_err(ended)
    }

    /// Returns whether the guard may have killed the watched command.
    pub fn has_expired(&self) -> bool {
        let mut link = self.link();
        link.report_renewal();
        link.has_expired
    }

    /// Passes the terminal to the command, if this process has it.
    pub fn give_terminal(&self) {
        self.request(b"give\n");
    }

    /// Passes the terminal back to this process, if the command has it.
    pub fn take_terminal(&self) {
        self.request(b"take\n");
    }

    fn request(&self, line: &[u8]) {
        let socket = &mut self.link().socket;
        // If the guard was killed, the terminal stays where it is.
        let _ = socket.write_all(line).and_then(|()| socket.read_exact(&mut [0]));
    }

    /// Tells the guard that the command has ended.
    pub fn release(&self) {
        let mut link = self.link();
        link.lease = None;
        let _ = link.socket.write_all(b"done\n");
    }
}
