//! Lets concurrent callers share one request for the status, which is costly for the agent's event loop.

use super::error::ClientError;
use quorate_protocol::api::Status;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The last status, with the time at which it was requested. The lock is held during a request.
#[derive(Default)]
pub(super) struct SharedStatus(tokio::sync::Mutex<Option<(Instant, Status)>>);

impl SharedStatus {
    /// Returns a status that was requested after this call began. `request` gets the rest of `timeout`.
    pub(super) async fn get<F>(
        &self,
        timeout: Duration,
        request: impl FnOnce(Duration) -> F,
    ) -> Result<Status, ClientError>
    where
        F: Future<Output = Result<Status, ClientError>>,
    {
        let called_at = Instant::now();
        let late = |_| ClientError::TimedOut { why: "the agent did not report its status".into() };
        let mut last = timeout_at(called_at + timeout, self.0.lock()).await.map_err(late)?;
        if let Some((_, status)) = last.as_ref().filter(|(requested_at, _)| *requested_at > called_at) {
            return Ok(status.clone());
        }
        let (requested_at, timeout) = (Instant::now(), timeout.saturating_sub(called_at.elapsed()));
        let status = request(timeout).await?;
        Ok(last.insert((requested_at, status)).1.clone())
    }
}
