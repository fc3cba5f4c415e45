//! Sends consumer requests to the leader, through an agent that can reach it.
//!
//! All of these requests are idempotent, so they can always be retried.

use crate::client::error::ClientError;
use crate::client::retries::{ATTEMPT_TIMEOUT, Retries};
use crate::client::{Client, unexpected};
use quorate_protocol::api::{Code, ConsumerInfo, ConsumerRequest, Failure, RequestKind};
use quorate_protocol::consumers::{RaisedFence, SHORT_RENEWAL_TIMEOUT};
use quorate_protocol::wire::rpc::{Request, Response};
use tokio::time::Instant;

impl Client {
    /// Sends a consumer request, and retries it until the client's timeout. The exception is an `Open` request that
    /// timed out because another owner did not release the consumer. This function does not retry such a request.
    #[doc(hidden)]
    pub async fn consumer_request(&self, request: ConsumerRequest) -> Result<Vec<ConsumerInfo>, ClientError> {
        let is_read = matches!(request, ConsumerRequest::List { .. } | ConsumerRequest::ListUpTo { .. });
        let mut retries =
            Retries::repeatable(is_read, Instant::now() + self.timeout).with_attempt_timeout(ATTEMPT_TIMEOUT);
        if request.lease().is_some() {
            retries = retries.ending_when_late();
        }
        // An owner that renews the lease itself relies on all of it.
        let is_renewal = matches!(request, ConsumerRequest::Commit { releases: false, .. });
        let timeout_ms_min = if is_renewal { 2 * SHORT_RENEWAL_TIMEOUT.as_millis() as u32 } else { 0 };
        self.send_to_consumers(&request, &mut retries, timeout_ms_min)
            .await
            .map_err(|error| error.after(retries.effect))
    }

    /// Sends [`ConsumerRequest::Fence`].
    #[doc(hidden)]
    pub async fn fence_consumer(
        &self,
        name: &str,
        stream: Option<String>,
        token: u64,
    ) -> Result<RaisedFence, ClientError> {
        let request = ConsumerRequest::Fence { name: name.into(), stream, token, who: String::new() };
        RaisedFence::from_wire(&self.consumer_request(request).await?).ok_or_else(|| unexpected("an epoch"))
    }

    pub(super) async fn send_to_consumers(
        &self,
        request: &ConsumerRequest,
        retries: &mut Retries,
        timeout_ms_min: u32,
    ) -> Result<Vec<ConsumerInfo>, ClientError> {
        let frame = |id: u64, timeout_ms: u32, _| {
            Request::Ask(RequestKind::Consume { ask: request.clone(), timeout_ms: timeout_ms.max(timeout_ms_min) })
                .encode(id)
        };
        match self.retry(retries, frame).await? {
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
