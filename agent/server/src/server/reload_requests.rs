//! Passes the requests of `quorate reload` to the task that also handles SIGHUP.

use quorate_protocol::api::control::ReloadReport;
use quorate_protocol::api::{Code, Failure, not_applied};
use tokio::sync::{mpsc, oneshot};

/// The requests that wait for a reload. Each has the channel for its result.
pub(super) type ReloadQueue = mpsc::Receiver<oneshot::Sender<ReloadReport>>;

/// A handle for requesting reloads. The default, for embedded agents, refuses them.
#[derive(Clone, Debug, Default)]
pub(super) struct ReloadRequests(Option<mpsc::Sender<oneshot::Sender<ReloadReport>>>);

impl ReloadRequests {
    pub(super) fn channel() -> (Self, ReloadQueue) {
        let (sender, queue) = mpsc::channel(1);
        (Self(Some(sender)), queue)
    }

    /// Waits for the result of a reload that begins after this call.
    pub(super) async fn reload(&self) -> Result<ReloadReport, Failure> {
        let Some(requests) = &self.0 else {
            let what = "this agent runs inside another program, which handles its configuration";
            return Err(not_applied(Code::Refused, what, "reload or restart that program"));
        };
        let stopping = || not_applied(Code::Unavailable, "the agent is stopping", "it reads its files when it starts");
        let (sender, report) = oneshot::channel();
        requests.send(sender).await.map_err(|_| stopping())?;
        report.await.map_err(|_| stopping())
    }
}
