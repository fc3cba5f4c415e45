//! Sends consumer requests to the leader, through an agent that can reach it.
//!
//! All of these requests are idempotent, so they can always be retried.

use crate::client::error::ClientError;
use crate::client::level::RequiredLevel;
use crate::client::retries::Retries;
use crate::client::{Client, unexpected};
use quorate_protocol::api::{Code, ConsumerInfo, ConsumerRequest, Failure, RequestKind, WriteEffect};
use quorate_protocol::consumers::LEVEL_LEASES;
use quorate_protocol::wire::rpc::{Request, Response};
use std::time::Duration;
use tokio::time::Instant;

/// How long a consumer request waits for one agent before the next is tried. It is short enough for a consumer's owner
/// to try two partitioned agents and still renew its lease in time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    /// Sends a consumer request, and retries it until the client's timeout. The exception is an `Open` request that
    /// timed out because another owner did not release the consumer. This function does not retry such a request.
    #[doc(hidden)]
    pub async fn consumer_request(&self, request: ConsumerRequest) -> Result<Vec<ConsumerInfo>, ClientError> {
        let is_read = matches!(request, ConsumerRequest::List { .. });
        let mut retries =
            Retries::repeatable(is_read, Instant::now() + self.timeout).with_attempt_timeout(ATTEMPT_TIMEOUT);
        if request.lease().is_some() {
            retries = retries.ending_when_late();
        }
        let mut effect = WriteEffect::NotApplied;
        self.send_to_consumers(&request, retries, &mut effect).await.map_err(|error| error.after(effect))
    }

    /// Sends a consumer's write through one agent, and raises `effect` by that of the failed attempts. If that agent
    /// cannot reach the leader within a fifth of `lease`, the next request goes to another agent.
    pub(super) async fn consumer_request_once(
        &self,
        request: &ConsumerRequest,
        lease: Duration,
        effect: &mut WriteEffect,
    ) -> Result<Vec<ConsumerInfo>, ClientError> {
        let attempt = (lease / 5).min(ATTEMPT_TIMEOUT);
        let retries = self.for_one_agent(Retries::idempotent(Instant::now() + self.timeout), attempt).await?;
        self.send_to_consumers(request, retries, effect).await
    }

    async fn send_to_consumers(
        &self,
        request: &ConsumerRequest,
        retries: Retries,
        effect: &mut WriteEffect,
    ) -> Result<Vec<ConsumerInfo>, ClientError> {
        let frame = |id: u64, timeout_ms: u32, _| {
            Request::Ask(RequestKind::Consume { ask: request.clone(), timeout_ms }).encode(id)
        };
        let what = if request.level() == LEVEL_LEASES { "set the lease of a consumer" } else { "have consumers" };
        let mut retries = retries.at_level(RequiredLevel { level: request.level().into(), what });
        let result = self.retry(&mut retries, frame).await;
        effect.raise(retries.effect);
        match result? {
            Response::Consumers(consumers) => Ok(consumers),
            _ => Err(unexpected("consumers")),
        }
    }
}

/// Converts a rejection into `Fenced` or `Expired` if it means that the owner has lost the consumer.
pub(super) fn to_owner_error(error: ClientError) -> ClientError {
    let effect = error.effect();
    match error {
        ClientError::Failed(Failure { code: Code::Conflict, what, .. }) => ClientError::Fenced { what, effect },
        ClientError::Failed(Failure { code: Code::NotFound, what, .. }) | ClientError::Conflict { what } => {
            ClientError::Expired { what, effect }
        }
        other => other,
    }
}
