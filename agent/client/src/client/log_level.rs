//! Finds out whether a log has reached a feature level.

use super::Client;
use super::error::ClientError;
use super::level::KnownLevel;
use crate::mutex::lock;
use quorate_protocol::api::{Code, Failure, LevelProtocol};
use quorate_protocol::levels::LEVEL_FENCING;
use std::time::Duration;
use tokio::time::Instant;

/// How long a lower level is cached, so that a busy client does not ask before each request.
const LOWER_LEVEL_TTL: Duration = Duration::from_millis(100);

impl Client {
    /// Returns whether this client's log has reached [`LEVEL_FENCING`]. A result of `false` may be out of date.
    #[doc(hidden)]
    pub async fn is_fencing(&self) -> Result<bool, ClientError> {
        self.has_level(LEVEL_FENCING).await
    }

    /// Like [`is_fencing`](Self::is_fencing), for any level from that one on.
    #[doc(hidden)]
    pub async fn has_level(&self, needed: u32) -> Result<bool, ClientError> {
        let known = *lock(&self.shared.log_level);
        if known.level >= needed || known.asked_at.is_some_and(|at| at.elapsed() < LOWER_LEVEL_TTL) {
            return Ok(known.level >= needed);
        }
        let asked_at = Some(Instant::now());
        let level = match Box::pin(self.query_machine::<LevelProtocol>(&())).await {
            // An agent or leader below that level refuses the query, to a team's member as unauthorized.
            Err(ClientError::Failed(Failure { code: Code::Refused | Code::NotAuthorised, .. })) => 0,
            level => level?,
        };
        let mut known = lock(&self.shared.log_level);
        *known = KnownLevel { level: level.max(known.level), asked_at };
        Ok(known.level >= needed)
    }
}
