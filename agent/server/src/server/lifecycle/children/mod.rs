//! Child processes: the shell commands of handlers, health checks and `consume --exec`.
//!
//! Terminating a command sends SIGTERM and, after a grace period, SIGKILL to it and to all its descendants. A command
//! that exits on its own is no longer tracked, so its background processes keep running, unless it was started with
//! [`Child::spawn_job`].

mod capture;
#[cfg(unix)]
pub mod processes;

pub(in crate::server) use capture::{Exit, Limits, OutputPrefix};

use crate::config::token::TOKEN_VARIABLE;
use std::io;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::Command;

/// The time between SIGTERM and SIGKILL. It is well below the 10 s that `docker stop` allows the whole process.
pub const GRACE: Duration = Duration::from_secs(5);

/// The interval for polling whether a command's descendants have exited. They must be polled, because this process can
/// wait only for its direct child, the shell.
#[cfg(unix)]
const POLL: Duration = Duration::from_millis(10);

/// Returns a command that runs `line` in the system's shell.
pub fn shell(line: &str) -> Command {
    let (program, flag) = if cfg!(unix) { ("/bin/sh", "-c") } else { ("cmd", "/C") };
    let mut shell = Command::new(program);
    // Remove `NOTIFY_SOCKET`, or systemd would attribute a child's notifications to this process.
    shell.args([flag, line]).env_remove("NOTIFY_SOCKET").env_remove(TOKEN_VARIABLE).kill_on_drop(true);
    shell
}

/// The process group of a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// A new process group. Ctrl-C reaches only the parent process, which decides when to terminate the child.
    Own,
    /// The parent's process group. The child can use the terminal and receives signals sent to the group.
    Shared,
}

/// A running command. Dropping it kills the shell.
#[derive(Debug)]
pub struct Child {
    shell: tokio::process::Child,
    #[cfg_attr(not(unix), allow(dead_code))]
    group: Group,
    /// The processes of a job, until all of them have ended.
    #[cfg(unix)]
    job: Option<processes::Processes>,
}

impl Child {
    /// Starts `command` in the process group that `group` selects. Only Unix has such groups.
    pub fn spawn(command: &mut Command, group: Group) -> io::Result<Self> {
        #[cfg(unix)]
        if group == Group::Own {
            command.process_group(0);
        }
        Ok(Self {
            shell: command.spawn()?,
            group,
            #[cfg(unix)]
            job: None,
        })
    }

    /// Starts `command` as a job, which includes the processes that it leaves behind in its process group.
    #[cfg(unix)]
    pub fn spawn_job(command: &mut Command, group: Group) -> io::Result<Self> {
        let supervisor = std::process::id();
        let mut child = Self::spawn(command.env(processes::SUPERVISOR_VARIABLE, supervisor.to_string()), group)?;
        let job = child.id().map(|id| processes::Processes::of(id, group == Group::Own));
        child.job = job.map(|job| job.marked_by(supervisor, nix::unistd::getpgrp().as_raw()));
        Ok(child)
    }

    /// Waits until the processes that a job's shell has left behind have ended.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[cfg(unix)]
    pub async fn wait_for_job(&mut self) {
        while self.job.as_mut().is_some_and(processes::Processes::any_left) {
            tokio::time::sleep(POLL).await;
        }
        self.job = None;
    }

    /// Returns the process id of the shell, unless it has been reaped.
    pub fn id(&self) -> Option<u32> {
        self.shell.id()
    }

    /// Writes `input` to the command's standard input, if that is a pipe, and waits for the shell to exit.
    ///
    /// # Cancel safety
    /// If the future is dropped, the command may have received only a part of its input.
    pub async fn feed_and_wait(&mut self, input: &[u8]) -> io::Result<ExitStatus> {
        let stdin = self.shell.stdin.take();
        let feed = async move {
            if let Some(mut stdin) = stdin {
                // Ignore write errors, because a command is not required to read its input.
                let _ = tokio::io::AsyncWriteExt::write_all(&mut stdin, input).await;
            }
        };
        tokio::select! {
            status = self.shell.wait() => status,
            () = feed => self.shell.wait().await,
        }
    }

    /// Terminates the command and all its descendants. Does nothing if it has already ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, some of the processes may still run.
    pub async fn terminate(&mut self, grace: Duration) {
        #[cfg(unix)]
        if let Some(mut processes) =
            self.job.take().or_else(|| Some(processes::Processes::of(self.shell.id()?, self.group == Group::Own)))
        {
            processes.send_sigterm();
            let exited = async {
                let _ = self.shell.wait().await;
                while processes.any_left() {
                    tokio::time::sleep(POLL).await;
                }
            };
            if tokio::time::timeout(grace, exited).await.is_err() {
                processes.kill();
            }
        }
        #[cfg(not(unix))]
        let _ = grace;
        let _ = self.shell.kill().await;
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests;
