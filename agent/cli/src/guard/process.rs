//! The main loop of the guard process.

use super::{ARGUMENT, POLL, Terminal};
use quorate_client::client::LeaseDeadline;
use quorate_server::server::lifecycle::children::processes::Processes;
use rustix::process::Pid;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::parent_id;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// Runs the guard and returns its exit code, if this process was started as one.
pub fn serve() -> Option<ExitCode> {
    if !std::env::args_os().skip(1).eq([ARGUMENT]) {
        return None;
    }
    // With another name, the guard survives `killall -9 quorate`.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::set_name(c"lease-guard");
    // A service manager sends these to all processes of a service, and the parent may be killed afterwards.
    for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
        let _ = signal_hook::flag::register(signal, Arc::default());
    }
    let mut state = State { parent: parent_id(), terminal: Terminal::open(), watched: None, deadline: None };
    // An error means that the parent has ended, as the end of the input does.
    let _ = io::stdin().as_fd().try_clone_to_owned().and_then(|socket| state.follow(&socket.into()));
    state.kill();
    state.pass_terminal(false);
    Some(ExitCode::SUCCESS)
}

struct State {
    parent: u32,
    terminal: Option<Terminal>,
    watched: Option<Watched>,
    /// When to kill the command. It is `None` once the command has ended or was killed.
    deadline: Option<Duration>,
}

struct Watched {
    command: Pid,
    leads_group: bool,
    parent_group: Option<Pid>,
    /// It is `None` once they were killed.
    processes: Option<Processes>,
}

impl State {
    /// Follows the parent's requests until it ends.
    fn follow(&mut self, mut socket: &UnixStream) -> io::Result<()> {
        let (mut requests, mut line) = (BufReader::new(socket), String::new());
        socket.write_all(b"\n")?;
        loop {
            // Timeouts stop while the machine is suspended, but the lease does not.
            let left = self.deadline.map(|deadline| deadline.saturating_sub(LeaseDeadline::now()));
            socket.set_read_timeout(left.map(|left| left.clamp(Duration::from_millis(1), POLL)))?;
            match requests.read_line(&mut line) {
                Ok(0) => return Ok(()),
                Ok(_) if self.handle(&std::mem::take(&mut line)) => socket.write_all(b"\n")?,
                Ok(_) => {}
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                Err(_) if left == Some(Duration::ZERO) => self.kill(),
                Err(_) => {}
            }
        }
    }

    /// Acts on one request, and returns whether the parent waits for a reply.
    fn handle(&mut self, line: &str) -> bool {
        let pid = |text: &str| Pid::from_raw(text.parse().ok().filter(|id| *id > 0)?);
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["until", nanoseconds] => self.deadline = nanoseconds.parse().ok().map(Duration::from_nanos),
            ["watch", command, group, parent] => {
                let (leads_group, parent_group) = (group == "own", pid(parent));
                self.watched = pid(command).map(|command| {
                    let processes = Processes::of(command.as_raw_nonzero().get().unsigned_abs(), leads_group);
                    let processes = Some(processes.marked_by(self.parent, Pid::as_raw(parent_group)));
                    Watched { command, leads_group, parent_group, processes }
                });
            }
            ["done"] => (self.watched, self.deadline) = (None, None),
            [request] => {
                self.pass_terminal(request == "give");
                return true;
            }
            _ => {}
        }
        false
    }

    /// Kills the command only once, because its process id may be reused afterwards.
    fn kill(&mut self) {
        self.deadline = None;
        if let Some(mut processes) = self.watched.as_mut().and_then(|watched| watched.processes.take()) {
            processes.kill();
        }
    }

    fn pass_terminal(&self, to_command: bool) {
        if let Some(terminal) = &self.terminal
            && let Some(Watched { command, leads_group: true, parent_group: Some(parent), .. }) = self.watched
        {
            if to_command { terminal.pass(parent, command) } else { terminal.pass(command, parent) }
        }
    }
}
