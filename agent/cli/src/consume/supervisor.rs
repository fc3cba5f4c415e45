//! Runs the `--exec` command only while the consumer's lease is certain.

#[cfg(unix)]
use crate::guard::{Guard, Terminal};
use crate::output::{CliError, Ui};
use quorate_client::client::{Consumer, LeaseDeadline};
use quorate_client::named_file::Rights;
use quorate_server::server::lifecycle::children::{Child, GRACE, Group};
use std::io;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::Command;

/// How long a command's background processes run before the user learns that the batch waits for them.
#[cfg(unix)]
const NOTE_AFTER: Duration = Duration::from_secs(2);

/// Owns the most recent command, so that it can be terminated gracefully after [`run`](Self::run) was cancelled.
pub(super) struct Supervisor {
    #[cfg(unix)]
    guard: Guard,
    group: Group,
    child: Option<Child>,
}

impl Supervisor {
    /// Ctrl-C must not reach the command of a group's worker, which may finish its batch.
    pub(super) fn start(is_worker: bool) -> Result<Self, CliError> {
        // A command in a process group of its own could not read from the terminal.
        #[cfg(unix)]
        let is_shared = !is_worker && Terminal::open().is_some();
        #[cfg(not(unix))]
        let is_shared = !is_worker;
        Ok(Self {
            #[cfg(unix)]
            guard: Rights::of_invoker().run(|| Guard::start(false))?,
            group: if is_shared { Group::Shared } else { Group::Own },
            child: None,
        })
    }

    /// Runs `command` with `input`, until its background processes have ended too. Returns `None` if it was stopped
    /// because the lease may have ended.
    pub(super) async fn run(
        &mut self,
        command: &mut Command,
        input: &[u8],
        consumer: &Consumer,
        ui: &Ui,
    ) -> Result<Option<ExitStatus>, CliError> {
        let spawn = cfg_select! {
            unix => Child::spawn_job,
            _ => Child::spawn,
        };
        let child = Rights::of_invoker().run(|| spawn(command, self.group)).map_err(cannot_run)?;
        let (child, deadline) = (self.child.insert(child), consumer.deadline());
        // The command gets its records only once it is guarded.
        #[cfg(unix)]
        self.guard.watch(child.id().unwrap_or_default(), self.group, deadline.clone())?;
        let status = tokio::select! {
            biased;
            status = complete(child, input, ui) => Some(status.map_err(cannot_run)?),
            _ = consumer.lost() => None,
        };
        if status.is_none() {
            // After a takeover, the next owner may be running already.
            let left = consumer.check_lease().map(|()| deadline.get().saturating_sub(LeaseDeadline::now()));
            terminate(child, left.unwrap_or_default()).await;
        }
        #[cfg(unix)]
        let status = status.filter(|status| status.success() || !self.guard.has_expired());
        #[cfg(unix)]
        self.guard.release();
        Ok(status)
    }

    /// Terminates the command, if it still runs.
    pub(super) async fn finish(mut self) {
        if let Some(child) = &mut self.child {
            terminate(child, GRACE).await;
        }
    }
}

/// Feeds `input` to the command, and returns the shell's status once all the command's processes have ended.
async fn complete(child: &mut Child, input: &[u8], ui: &Ui) -> io::Result<ExitStatus> {
    let status = child.feed_and_wait(input).await?;
    #[cfg(unix)]
    if tokio::time::timeout(NOTE_AFTER, as_invoker(child.wait_for_job())).await.is_err() {
        ui.note("the command has ended; the batch is done when its background processes have ended too");
        as_invoker(child.wait_for_job()).await;
    }
    #[cfg(not(unix))]
    let _ = ui;
    Ok(status)
}

async fn terminate(child: &mut Child, grace: Duration) {
    as_invoker(child.terminate(grace)).await;
}

/// Runs `future` with the rights that started the command, because that may have switched to any user.
async fn as_invoker(future: impl Future<Output = ()>) {
    let mut future = std::pin::pin!(future);
    // The rights last for one poll, so that no other future on this thread gets them.
    std::future::poll_fn(|context| Rights::of_invoker().run(|| future.as_mut().poll(context))).await;
}

pub(super) fn cannot_run(error: impl Into<io::Error>) -> CliError {
    CliError::system("cannot run the command", &error.into(), "check the limits of this process")
}
