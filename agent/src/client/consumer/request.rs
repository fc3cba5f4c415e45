//! Sends consumer requests to the leader, through an agent that can reach it.
//!
//! All of these requests are idempotent, so they can always be retried.

use crate::api::{Code, ConsumerInfo, ConsumerRequest, Effect, Failure, RequestKind};
use crate::client::error::ClientError;
use crate::client::level::RequiredLevel;
use crate::client::session::Expectation;
use crate::client::{Client, unexpected};
use crate::wire::rpc::{Request, Response};
use std::time::Duration;
use tokio::time::Instant;

const REQUIRED_LEVEL: RequiredLevel = RequiredLevel { level: 4, what: "have consumers" };
/// How long a consumer request waits for one agent before the next is tried. It is short enough for a consumer's owner
/// to try two partitioned agents and still renew its lease in time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    /// Sends a consumer request, and retries it until the client's timeout. The exception is an `Open` request that
    /// timed out because another owner did not release the consumer. This function does not retry such a request.
    pub(super) async fn consumer_request(&self, request: ConsumerRequest) -> Result<Vec<ConsumerInfo>, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let mut earlier: Option<ClientError> = None;
        loop {
            let error = match self.consumer_request_once(&request, deadline).await {
                Err(error) if error.is_late() && matches!(request, ConsumerRequest::Open { .. }) => return Err(error),
                Err(error) if error.is_temporary() => error,
                result => return result,
            };
            // Report the earlier attempt's error in two cases: this attempt could not connect, or the earlier attempt
            // may have been applied. A later failure does not show whether the earlier attempt was applied.
            let is_unreachable = matches!(error, ClientError::Unreachable { .. });
            let error =
                earlier.filter(|earlier| is_unreachable || earlier.effect() == Effect::Unknown).unwrap_or(error);
            if Instant::now() + ATTEMPT_TIMEOUT / 2 >= deadline {
                return Err(error);
            }
            earlier = Some(error);
        }
    }

    /// Sends a consumer request through one agent. If that agent cannot reach the leader, the next request goes to
    /// another agent.
    pub(super) async fn consumer_request_once(
        &self,
        request: &ConsumerRequest,
        deadline: Instant,
    ) -> Result<Vec<ConsumerInfo>, ClientError> {
        let frame = |id: u64, timeout_ms: u32| {
            Request::Ask(RequestKind::Consume { ask: request.clone(), timeout_ms }).encode(id)
        };
        match self.attempt(REQUIRED_LEVEL, frame, (ATTEMPT_TIMEOUT, deadline), true, Expectation::Prompt).await? {
            Response::Consumers(consumers) => Ok(consumers),
            _ => Err(unexpected("consumers")),
        }
    }
}

/// Converts a rejection into `Fenced` or `Expired` if it means that the owner has lost the consumer.
pub(super) fn to_owner_error(error: ClientError) -> ClientError {
    match error {
        ClientError::Failed(Failure { code: Code::Conflict, what, .. }) => {
            ClientError::Fenced { what, effect: Effect::NotApplied }
        }
        ClientError::Failed(Failure { code: Code::NotFound, what, .. }) | ClientError::Conflict { what } => {
            ClientError::Expired { what, effect: Effect::NotApplied }
        }
        other => other,
    }
}
