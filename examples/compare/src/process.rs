//! Child processes that never outlive the benchmark, and their directories.

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, getppid, kill_process, waitid};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::AsyncReadExt;
use tokio::process::{ChildStderr, ChildStdin, ChildStdout};

/// The first argument with which this program runs [`exec_if_child`]. The parent's id and the command follow.
const CHILD_MARKER: &str = "--exec-as-child-of";
/// In place of a program, makes the child use all the CPU time that it gets.
const SPIN: &str = "--spin";

/// Returns a command for `program` that the kernel kills when the calling thread ends, even through SIGKILL.
///
/// Only the child can request that, and `pre_exec` is unsafe, so the child first runs this program again.
pub(crate) fn command(program: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg(CHILD_MARKER).arg(std::process::id().to_string()).arg(program);
    // In a group of its own, the child does not receive the terminal's Ctrl-C, which would look like a crash.
    command.process_group(0).stdin(Stdio::null());
    // These variables would override the settings of the benchmark.
    for (name, _) in std::env::vars_os() {
        if ["QUORATE_", "ETCD_"].iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes())) {
            command.env_remove(name);
        }
    }
    command
}

/// Starts a process that spins in a session of its own.
pub(crate) fn spinner() -> Result<Process> {
    // Unlike the other children, it has no process group of its own, because a group's leader cannot start a session.
    Process::spawn(Command::new("/proc/self/exe").args([CHILD_MARKER, &std::process::id().to_string(), SPIN]))
}

/// Replaces this process with the requested program if [`command`] started it.
pub(crate) fn exec_if_child() -> Result<()> {
    let mut args = std::env::args_os().skip(1);
    if args.next().is_none_or(|first| first != CHILD_MARKER) {
        return Ok(());
    }
    let (Some(parent), Some(program)) = (args.next(), args.next()) else { bail!("{CHILD_MARKER} is internal") };
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    ensure!(parent == *Pid::as_raw(getppid()).to_string(), "the benchmark has ended");
    if program == SPIN {
        rustix::process::setsid()?;
        loop {
            std::hint::black_box(());
        }
    }
    Err(Command::new(&program).args(args).exec()).with_context(|| format!("cannot run {}", program.display()))
}

/// Runs `command` to its end and returns its stdout. If it fails, the error contains its stderr.
pub(crate) async fn output(command: &mut Command) -> Result<String> {
    let mut process = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    let (mut stdout, mut stderr) = process.output_pipes()?;
    let (mut text, mut errors) = (String::new(), String::new());
    tokio::try_join!(stdout.read_to_string(&mut text), stderr.read_to_string(&mut errors))?;
    let status = process.0.wait()?;
    ensure!(status.success(), "{} ({status})", errors.trim().trim_start_matches("error: "));
    Ok(text)
}

/// Creates a temporary directory that only this user can access.
pub(crate) fn private_dir(parent: &Path) -> Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("quorate-compare-").permissions(Permissions::from_mode(0o700));
    builder.tempdir_in(parent).with_context(|| format!("cannot create a directory in {}", parent.display()))
}

/// A child process that is killed and reaped when it is dropped.
pub(crate) struct Process(Child);

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Result<Self> {
        command.spawn().map(Self).context("cannot start a process")
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    pub(crate) fn input_pipe(&mut self) -> Result<ChildStdin> {
        Ok(ChildStdin::from_std(self.0.stdin.take().context("stdin is not a pipe")?)?)
    }

    pub(crate) fn output_pipes(&mut self) -> Result<(ChildStdout, ChildStderr)> {
        let (stdout, stderr) = self.0.stdout.take().zip(self.0.stderr.take()).context("the output is not a pipe")?;
        Ok((ChildStdout::from_std(stdout)?, ChildStderr::from_std(stderr)?))
    }

    /// Sends SIGKILL or SIGSTOP, and waits until no thread of the process runs.
    pub(crate) async fn halt(&self, signal: Signal) -> Result<()> {
        kill_process(Pid::from_child(&self.0), signal)?;
        while !self.is_in_state(WaitIdOptions::EXITED | WaitIdOptions::STOPPED)? {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    pub(crate) fn has_exited(&self) -> Result<bool> {
        self.is_in_state(WaitIdOptions::EXITED)
    }

    /// Does not reap the process, so its id cannot be reused before the drop.
    fn is_in_state(&self, states: WaitIdOptions) -> Result<bool> {
        let options = states | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(waitid(WaitId::Pid(Pid::from_child(&self.0)), options)?.is_some())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
