//! Finds out whether a log has reached the feature level at which it fences producers and commits.

use super::Client;
use super::error::ClientError;
use super::level::Fencing;
use crate::mutex::lock;
use quorate_protocol::api::{Code, Failure, LEVEL_FENCING, LevelProtocol};
use std::time::Duration;
use tokio::time::Instant;

/// How long a lower level is cached, so that a busy client does not ask before each request.
const LOWER_LEVEL_TTL: Duration = Duration::from_millis(100);

impl Client {
    /// Returns whether this client's log has reached [`LEVEL_FENCING`]. A result of `false` may be out of date.
    #[doc(hidden)]
    pub async fn is_fencing(&self) -> Result<bool, ClientError> {
        let cached = || lock(&self.shared.fencing);
        let known = *cached();
        let asked_at = match known {
            Fencing::Reached => return Ok(true),
            Fencing::LowerAt(time) if time.elapsed() < LOWER_LEVEL_TTL => return Ok(false),
            Fencing::LowerAt(_) | Fencing::Unknown => Instant::now(),
        };
        let is_reached = match Box::pin(self.query_machine::<LevelProtocol>(&())).await {
            Ok(level) => level >= LEVEL_FENCING,
            // An agent or leader of a lower level refuses the query, to a team's member as unauthorized.
            Err(ClientError::Failed(Failure { code: Code::Refused | Code::NotAuthorised, .. })) => false,
            Err(error) => return Err(error),
        };
        let mut cached = cached();
        let is_reached = is_reached || matches!(*cached, Fencing::Reached);
        *cached = if is_reached { Fencing::Reached } else { Fencing::LowerAt(asked_at) };
        Ok(is_reached)
    }
}
