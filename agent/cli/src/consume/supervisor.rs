//! Runs the `--exec` command only while the consumer's lease is certain.

#[cfg(unix)]
use crate::guard::{Guard, Terminal};
use crate::output::CliError;
use quorate_client::client::{Consumer, LeaseDeadline};
use quorate_client::named_file::Rights;
use quorate_server::server::lifecycle::children::{Child, GRACE, Group};
use std::io;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::Command;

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
        // A process group also holds the processes whose parents have ended, but cannot read from the terminal.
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

    /// Runs `command` with `input`. Returns `None` if it was stopped because the lease may have ended.
    pub(super) async fn run(
        &mut self,
        command: &mut Command,
        input: &[u8],
        consumer: &Consumer,
    ) -> Result<Option<ExitStatus>, CliError> {
        let child = Rights::of_invoker().run(|| Child::spawn(command, self.group)).map_err(cannot_run)?;
        let (child, deadline) = (self.child.insert(child), consumer.deadline());
        // The command gets its records only once it is guarded.
        #[cfg(unix)]
        self.guard.watch(child.id().unwrap_or_default(), self.group, deadline.clone())?;
        let status = tokio::select! {
            biased;
            status = child.feed_and_wait(input) => Some(status.map_err(cannot_run)?),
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

/// Terminates the command with the rights that started it, because it may have switched to any user.
async fn terminate(child: &mut Child, grace: Duration) {
    let mut terminating = std::pin::pin!(child.terminate(grace));
    // The rights last for one poll, so that no other future on this thread gets them.
    std::future::poll_fn(|context| Rights::of_invoker().run(|| terminating.as_mut().poll(context))).await;
}

pub(super) fn cannot_run(error: impl Into<io::Error>) -> CliError {
    CliError::system("cannot run the command", &error.into(), "check the limits of this process")
}
