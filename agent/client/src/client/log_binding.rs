//! Binds a client to one log id. A log that is restored from a backup has a new id, because its offsets may refer to
//! different records.

use super::error::ClientError;
use super::session::Session;
use super::{Client, backoff};
use quorate_protocol::api::Conflict;
use std::sync::Arc;
use tokio::time::Instant;

/// Returns the error for an agent that serves the log `actual` when the caller's offsets refer to the log `expected`.
pub(super) fn log_mismatch(actual: &str, expected: &str) -> ClientError {
    ClientError::Conflict { what: Conflict::other_log(expected.into(), actual.into()).to_string() }
}

impl Client {
    /// Returns the id of the log. Save it together with an offset, and pass it to [`of_log`](Self::of_log) when you
    /// resume from that offset.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn log_id(&self) -> Result<String, ClientError> {
        Ok(self.session_with_log_id(Instant::now() + self.timeout).await?.1.to_string())
    }

    /// Returns a client that only uses the log with this id. The client verifies the id once per connection.
    ///
    /// If an agent serves a different log, such as one restored from a backup, appends and reads fail with
    /// [`ClientError::Conflict`].
    #[must_use]
    pub fn of_log(&self, log_id: &str) -> Self {
        Self { log_id: Some(log_id.into()), ..self.clone() }
    }

    /// Returns a client that is bound to the current log, unless this one is bound already.
    pub(crate) async fn bound_to_log(&self) -> Result<Self, ClientError> {
        if self.log_id.is_some() { Ok(self.clone()) } else { Ok(self.of_log(&self.log_id().await?)) }
    }

    /// Returns a session, after verifying the agent's log id if the client is bound to one.
    pub(super) async fn session(&self, deadline: Instant) -> Result<Arc<Session>, ClientError> {
        let Some(expected) = &self.log_id else { return self.shared.session(deadline).await };
        // Boxed, so that the future of each plain append stays small.
        let (session, actual) = Box::pin(self.session_with_log_id(deadline)).await?;
        if actual != *expected {
            return Err(log_mismatch(&actual, expected));
        }
        Ok(session)
    }

    /// Returns a session with an agent that knows which log it serves, and the id of that log.
    async fn session_with_log_id(&self, deadline: Instant) -> Result<(Arc<Session>, Arc<str>), ClientError> {
        loop {
            let session = self.shared.session(deadline).await?;
            let fetch_log_id = async || session.status(deadline).await.map_err(drop)?.log_id.map(Arc::from).ok_or(());
            if let Ok(log_id) = session.log_id.get_or_try_init(fetch_log_id).await.cloned() {
                return Ok((session, log_id));
            }
            if !backoff::pause_before(deadline).await {
                return Err(ClientError::TimedOut { why: "no agent has reported the id of its log".into() });
            }
            self.shared.switch_agent(&session).await;
        }
    }
}
