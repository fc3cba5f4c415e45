//! A client for one log only: after a restore the same offsets may mean other records.

use super::error::ClientError;
use super::session::Session;
use super::{Client, RETRY_PAUSE_MAX};
use crate::api::Conflict;
use std::sync::Arc;
use tokio::time::{Instant, sleep};

/// The error for an agent that serves the log `found` to a caller that holds offsets of the log `wanted`.
pub(super) fn another_log(found: &str, wanted: &str) -> ClientError {
    ClientError::Conflict { what: Conflict::OtherLog { expected: wanted.into(), current: found.into() }.to_string() }
}

impl Client {
    /// The id of the log. Save it beside an offset, and give it to [`of_log`](Self::of_log) when you go on from there.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn log_id(&self) -> Result<String, ClientError> {
        Ok(self.with_log_id(Instant::now() + self.shared.timeout).await?.1.to_string())
    }

    /// The same client, for the log with this id only. It asks each agent once for its log id. At an agent of another log, such as
    /// one that was restored from a backup, appends and reads fail with [`ClientError::Conflict`].
    #[must_use]
    pub fn of_log(&self, log_id: &str) -> Self {
        Self { log_id: Some(log_id.into()), ..self.clone() }
    }

    /// A session with an agent that this client may ask.
    pub(super) async fn session(&self, deadline: Instant) -> Result<Arc<Session>, ClientError> {
        let Some(wanted) = &self.log_id else { return self.shared.session(deadline).await };
        // Boxed, so that the future of each plain append stays small.
        let (session, found) = Box::pin(self.with_log_id(deadline)).await?;
        if found != *wanted {
            return Err(another_log(&found, wanted));
        }
        Ok(session)
    }

    /// A session with an agent that knows its log, and the id of that.
    async fn with_log_id(&self, deadline: Instant) -> Result<(Arc<Session>, Arc<str>), ClientError> {
        loop {
            let session = self.shared.session(deadline).await?;
            let ask = async || session.status(deadline).await.map_err(drop)?.log_id.map(Arc::from).ok_or(());
            if let Ok(log_id) = session.log_id.get_or_try_init(ask).await.cloned() {
                return Ok((session, log_id));
            }
            if Instant::now() + RETRY_PAUSE_MAX >= deadline {
                return Err(ClientError::TimedOut { why: "no agent has told the id of its log".into() });
            }
            sleep(RETRY_PAUSE_MAX).await;
            self.shared.leave(&session).await;
        }
    }
}
