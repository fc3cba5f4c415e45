//! Runs the command in its own process group until that whole group has ended, as a shell runs a job.
//!
//! An interactive command gets the terminal at once. Any other gets it when it first needs it, so that the rest of a
//! pipeline can use it. When the command is suspended, this process stops too, and the lock is no longer renewed. The
//! command continues only if the lock is still held.

use super::event::{Event, NOTE_AFTER};
use super::signals::Relay;
use crate::cli::find;
use crate::cli::output::{CliError, Exit, Outcome, Ui};
use quorate_cli::guard::{Guard, Terminal, own_group};
use quorate_client::client::{ClientError, LeaseDeadline, Lock};
use quorate_protocol::limits::shown;
use quorate_server::config::token::TOKEN_VARIABLE;
use quorate_server::server::lifecycle::children::processes::Processes;
use quorate_server::server::lifecycle::children::{GRACE, Group};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, kill_current_process_group, kill_process, kill_process_group,
    test_kill_process_group, wait,
};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU};
use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

/// The interval for polling processes that are not children of this one.
const POLL: Duration = Duration::from_millis(10);
/// The time in which the command's processes can restore the terminal after Ctrl-Z, before SIGSTOP stops them all.
const SUSPEND_GRACE: Duration = Duration::from_millis(50);

/// How the command ended.
pub(super) struct Ended {
    /// The exit code as a shell reports it: the command's own, or 128 plus the number of the signal that killed it.
    pub(super) code: u8,
    interrupt: Option<Interrupt>,
}

/// The process group to which the terminal sent a Ctrl-C that killed the command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Interrupt {
    Ours,
    Commands,
}

impl Ended {
    /// Dies from SIGINT if Ctrl-C killed the command. A calling script stops only if it gets that signal too, and sees
    /// its child die from it.
    pub(super) fn pass_on_interrupt(&self) {
        if self.interrupt == Some(Interrupt::Commands) {
            let _ = kill_current_process_group(Signal::INT);
        }
        if self.interrupt.is_some() {
            let _ = signal_hook::low_level::emulate_default_handler(SIGINT);
        }
    }
}

/// The running command.
pub(super) struct Job<'a> {
    lock: &'a Lock,
    guard: Guard,
    terminal: Option<Terminal>,
    relay: &'a Relay,
    /// The command's process, which leads its process group.
    leader: Pid,
    /// The command's processes. Those outside its group are recorded when it is asked to end.
    processes: Processes,
    /// Set once the leader has exited.
    ended: Option<Ended>,
    /// The last signal that asked the command to end.
    asked_to_end: Option<i32>,
    /// Whether this process has forwarded a request to suspend.
    is_suspending: bool,
}

impl<'a> Job<'a> {
    pub(super) fn start(
        command: &[OsString],
        lock: &'a Lock,
        guard: Guard,
        terminal: Option<Terminal>,
        relay: &'a Relay,
    ) -> Result<Self, CliError> {
        let Some((program, args)) = command.split_first() else {
            return Err(CliError::new(Exit::Usage, "no command was given", "give it after --"));
        };
        // Adopt the command's orphans. If the init process of a container did not reap them, the group would never end.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::set_child_subreaper(Some(getpid()));
        relay.set_idle(false);
        let mut job = Command::new(program);
        job.args(args).env("QUORATE_FENCE", lock.token().to_string()).env_remove(TOKEN_VARIABLE);
        let spawned = job.process_group(0).spawn();
        let leader = spawned.map(|child| Pid::from_child(&child)).map_err(|error| {
            relay.set_idle(true);
            spawn_error(program, &error)
        })?;
        let id = leader.as_raw_nonzero().get().unsigned_abs();
        let processes = Processes::of(id, true);
        let mut job = Self {
            lock,
            guard,
            terminal,
            relay,
            leader,
            processes,
            ended: None,
            asked_to_end: None,
            is_suspending: false,
        };
        if let Err(error) = job.guard.watch(id, Group::Own, lock.deadline()) {
            job.terminate(|| true);
            return Err(error);
        }
        // The command may already have been stopped for reading the terminal.
        if job.give_terminal_if_interactive() {
            job.signal(Signal::CONT);
        }
        Ok(job)
    }

    /// Relays signals until the process group has ended. Terminates it if the lock is lost.
    pub(super) fn supervise(mut self, events: &Receiver<Event>, ui: &Ui) -> Result<Ended, CliError> {
        let (mut loss, mut note_at) = (None, Some(NOTE_AFTER));
        let mut leader_ended = None::<Instant>;
        while (self.reap(true) || self.asked_to_end.is_some() && self.processes.any_left()) && !self.is_lost() {
            if let Some(ended) = &self.ended {
                // Background processes of a shell ignore Ctrl-C, and would hold the lock indefinitely.
                if self.asked_to_end.is_some() || ended.interrupt.is_some() {
                    let (asked, lock) = (Instant::now(), self.lock);
                    self.terminate(|| asked.elapsed() >= GRACE || lock.is_lost());
                    break;
                }
                let waited = leader_ended.get_or_insert_with(Instant::now).elapsed();
                if note_at.take_if(|after| waited >= *after).is_some() && !ui.is_json() {
                    // A blocked stderr must not keep this thread from terminating those processes.
                    let note = "the command has ended; the lock is held until its background processes have ended too";
                    let _ = std::thread::Builder::new().spawn(move || writeln!(io::stderr(), "{note}"));
                }
            }
            match events.recv_timeout(if self.ended.is_some() { 10 * POLL } else { Duration::MAX }) {
                Ok(Event::Signal(signal)) => self.on_signal(signal),
                Ok(Event::Lost(error)) => loss = Some(error),
                Ok(Event::HolderEnded) => {
                    self.terminate(|| true);
                    break;
                }
                Ok(Event::Acquired(_)) | Err(_) => {}
            }
        }
        if !self.is_lost() {
            return Ok(self.ended.take().unwrap_or(Ended { code: 1, interrupt: None }));
        }
        let (lock, kill_at) = (self.lock, self.lock.deadline().get());
        self.terminate(|| lock.remaining().is_zero() || LeaseDeadline::now() >= kill_at);
        let reported = || {
            // The holder reports nothing if its last renewal was in time, but the guard did not learn of it.
            lock.is_lost().then_some(())?;
            let mut until_ended = events.iter().take_while(|event| !matches!(event, Event::HolderEnded));
            until_ended.find_map(|event| if let Event::Lost(error) = event { Some(error) } else { None })
        };
        let unexplained = || ClientError::LockLost { name: lock.name().into(), why: "it was not renewed".into() };
        Err(find::error(loss.or_else(reported).unwrap_or_else(unexplained), false).outcome(Outcome::Unknown))
    }

    fn is_lost(&self) -> bool {
        self.lock.is_lost() || self.guard.has_expired()
    }

    fn signal(&self, signal: Signal) {
        // The group may have ended.
        let _ = kill_process_group(self.leader, signal);
    }

    fn has_terminal(&self) -> bool {
        self.terminal.as_ref().is_some_and(|terminal| terminal.is_owned_by(self.leader))
    }

    fn is_in_foreground(&self) -> bool {
        self.terminal.as_ref().is_some_and(Terminal::is_ours)
    }

    fn give_terminal_if_interactive(&mut self) -> bool {
        let gives = self.is_in_foreground() && io::stdin().is_terminal() && io::stdout().is_terminal();
        if gives {
            self.guard.give_terminal();
        }
        gives
    }

    fn take_terminal(&mut self) {
        if self.terminal.is_some() {
            self.guard.take_terminal();
        }
    }

    /// Collects the state changes of all children, and returns whether any process of the group remains.
    fn reap(&mut self, handles_stops: bool) -> bool {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            match status.stopping_signal() {
                _ if pid != self.leader => {}
                Some(signal) if handles_stops => self.on_stop(signal),
                Some(_) => {}
                None => self.on_exit(status),
            }
        }
        self.ended.is_none() || test_kill_process_group(self.leader) != Err(Errno::SRCH)
    }

    fn on_exit(&mut self, status: WaitStatus) {
        let signal = status.terminating_signal();
        let interrupt = match self.asked_to_end {
            _ if signal != Some(SIGINT) => None,
            None if self.has_terminal() => Some(Interrupt::Commands),
            Some(SIGINT) if self.is_in_foreground() && io::stdin().is_terminal() => Some(Interrupt::Ours),
            _ => None,
        };
        let code = status.exit_status().or(signal.map(|signal| 128 + signal));
        self.ended = Some(Ended { code: code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1), interrupt });
        self.take_terminal();
    }

    fn on_signal(&mut self, signal: i32) {
        match signal {
            SIGCHLD => {}
            // Another process of this pipeline, such as a pager, needs the terminal.
            SIGTTIN | SIGTTOU if self.has_terminal() => {
                self.take_terminal();
                let _ = kill_current_process_group(Signal::CONT);
            }
            SIGTSTP | SIGTTIN | SIGTTOU if self.ended.is_some() => self.suspend(false),
            SIGTSTP | SIGTTIN | SIGTTOU => {
                self.is_suspending = true;
                self.signal(Signal::TSTP);
            }
            _ => {
                let asks_to_end = [SIGHUP, SIGINT, SIGQUIT, SIGTERM].contains(&signal);
                if asks_to_end {
                    // Programs such as `timeout` leave the group, and cannot be found once their parent has ended.
                    self.processes.add_descendants();
                }
                Signal::from_named_raw(signal).into_iter().for_each(|signal| self.signal(signal));
                if asks_to_end {
                    self.asked_to_end = Some(signal);
                    // A stopped process could not act on the signal.
                    self.signal(Signal::CONT);
                }
            }
        }
    }

    fn on_stop(&mut self, signal: i32) {
        let needs_terminal = [SIGTTIN, SIGTTOU].contains(&signal);
        if std::mem::take(&mut self.is_suspending) {
            self.suspend(false);
        } else if needs_terminal && (self.is_in_foreground() || self.has_terminal()) {
            self.guard.give_terminal();
            self.signal(Signal::CONT);
        } else if self.has_terminal() || needs_terminal {
            self.suspend(true);
        }
    }

    /// Stops the command and then this process, with its whole group if `with_group` is set. Returns once a shell has
    /// continued this process.
    fn suspend(&mut self, with_group: bool) {
        std::thread::sleep(SUSPEND_GRACE);
        // Without a shell above this process group, nothing would continue it, so a request to suspend is ignored.
        if own_group::can_be_continued() {
            self.signal(Signal::STOP);
            self.take_terminal();
            let _ = if with_group {
                kill_current_process_group(Signal::STOP)
            } else {
                kill_process(getpid(), Signal::STOP)
            };
        }
        if !self.is_lost() {
            self.give_terminal_if_interactive();
            self.signal(Signal::CONT);
        }
    }

    /// Sends SIGTERM to the command's processes, and SIGKILL once `is_overdue` returns `true`. Returns when they have
    /// all ended. If the time is already up, they get only SIGKILL, so that stopped processes do not run again.
    fn terminate(&mut self, is_overdue: impl Fn() -> bool) {
        if self.reap(false) && !is_overdue() {
            self.processes.send_sigterm();
        }
        while self.reap(false) | self.processes.any_left() {
            if is_overdue() {
                self.processes.kill();
            }
            std::thread::sleep(POLL);
        }
    }
}

impl Drop for Job<'_> {
    fn drop(&mut self) {
        self.take_terminal();
        self.relay.set_idle(true);
        // After a panic the command may still be running, and the guard must kill it.
        if !std::thread::panicking() {
            self.guard.release();
        }
    }
}

/// Returns the error for a program that could not be started, with the exit code that a shell would give.
fn spawn_error(program: &OsString, error: &io::Error) -> CliError {
    let (status, hint) = match error.kind() {
        io::ErrorKind::NotFound => (127, "check its name and PATH; for a shell command, use -- sh -c 'COMMAND'"),
        _ => (126, "check that it is an executable file"),
    };
    let what = format!("cannot run {}", shown(&program.to_string_lossy()));
    CliError { status: Some(status), ..CliError::system(&what, error, hint).outcome(Outcome::NotApplied) }
}
