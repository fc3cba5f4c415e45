//! Runs an agent as a child process of the current executable: spawning, signalling and reaping.
//!
//! No child is left running, even after a panic. Only processes started here are signalled.

use super::launcher::command::{Launch, isolated};
use crate::cli::output::CliError;
use quorate_client::mutex::lock;
use std::path::Path;
use std::process::ExitStatus;
use std::sync::Mutex;
use std::time::Duration;
use tokio::process::{Child, Command};

/// Maximum time to wait for a killed process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Ids of the running children, which the panic hook kills.
static RUNNING: Mutex<Vec<u32>> = Mutex::new(Vec::new());

/// Installs a panic hook that kills all agents before the process aborts. The directory `home` is kept, as after any
/// failure.
pub(crate) fn kill_agents_on_panic(home: &Path) {
    let home = home.to_owned();
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        previous_hook(info);
        for pid in lock(&RUNNING).drain(..) {
            kill_by_id(pid);
        }
        eprintln!("the agents were stopped; logs, data and certificates are in {}", home.display());
    }));
}

/// Sends SIGKILL to a child. The child has not been reaped, so its pid cannot have been reused.
#[cfg(unix)]
fn kill_by_id(pid: u32) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw) {
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }
}

/// Does nothing. On non-Unix systems the children are killed through their handles.
#[cfg(not(unix))]
fn kill_by_id(_: u32) {}

/// Waits for killed child processes to exit. Dropping a child's handle kills the child but does not wait for it. The
/// cluster's working directory is in use until the children have exited.
#[cfg(unix)]
pub(crate) fn wait_for_dropped() {
    use rustix::process::{Pid, WaitOptions, waitpid};
    let deadline = std::time::Instant::now() + EXIT_TIMEOUT;
    for pid in std::mem::take(&mut *lock(&RUNNING)) {
        let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { continue };
        // An error means that the child was already reaped.
        while matches!(waitpid(Some(pid), WaitOptions::NOHANG), Ok(None)) && std::time::Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Launch<'_> {
    /// Spawns the agent, without the `QUORATE_*` variables of the current environment.
    pub(crate) fn spawn(&self) -> Result<Process, CliError> {
        let failed = |e: std::io::Error| CliError::system("cannot start an agent", &e, "");
        let mut command = isolated(std::env::current_exe().map_err(failed)?);
        self.configure(&mut command).map_err(failed)?;
        let mut command = Command::from(command);
        command.args(["--log", "info"]).kill_on_drop(true);
        // Put the agent in its own process group, so that Ctrl-C reaches only this command, which then shuts the agents
        // down itself.
        #[cfg(unix)]
        command.process_group(0);
        let child = command.spawn().map_err(failed)?;
        let pid = child.id().unwrap_or_default();
        lock(&RUNNING).push(pid);
        Ok(Process { child, pid, is_killed: false })
    }
}

/// A child process that has not been reaped yet.
pub(crate) struct Process {
    child: Child,
    pid: u32,
    /// Whether the process was sent SIGKILL.
    pub(crate) is_killed: bool,
}

impl Process {
    pub(crate) fn pid(&self) -> u32 {
        self.pid
    }

    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Sends SIGKILL to the process.
    pub(crate) fn kill(&mut self) -> std::io::Result<()> {
        self.is_killed = true;
        self.child.start_kill()
    }

    /// Sends `signal`, unless the process has been reaped.
    #[cfg(unix)]
    pub(crate) fn signal(&mut self, signal: rustix::process::Signal) -> std::io::Result<()> {
        // The pid cannot be reused until the child is reaped.
        let pid = self.child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(rustix::process::Pid::from_raw);
        pid.map_or(Ok(()), |pid| rustix::process::kill_process(pid, signal).map_err(Into::into))
    }

    /// Waits for the process to exit. Returns `None` if it has not exited within `EXIT_TIMEOUT`.
    pub(crate) async fn reap(mut self) -> std::io::Result<Option<ExitStatus>> {
        let exited = tokio::time::timeout(EXIT_TIMEOUT, self.child.wait()).await;
        lock(&RUNNING).retain(|pid| *pid != self.pid);
        exited.ok().transpose()
    }
}
