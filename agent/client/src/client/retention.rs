//! Client methods for retention.

use super::error::ClientError;
use super::retries::Retries;
use super::{Client, unexpected};
use quorate_protocol::api::{Effect, Failure, PARTIAL_TRIM, RequestKind, RetentionRequest, RetentionStatus};
use quorate_protocol::wire::rpc::Response;
use tokio::time::Instant;

impl Client {
    /// Sends a retention request to the leader and returns the resulting retention status. The request is idempotent,
    /// so it is safe to retry.
    ///
    /// # Errors
    /// Fails with [`Code::NotFound`](quorate_protocol::api::Code::NotFound) if the offset does not exist or was trimmed, and with
    /// [`Code::Conflict`](quorate_protocol::api::Code::Conflict) if the records are still needed, for example by a backup. A trim
    /// that has deleted the records before a pin fails with that code and an unknown [effect](ClientError::effect).
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may still be carried out.
    pub async fn keep(&self, request: RetentionRequest) -> Result<RetentionStatus, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let kind = |timeout_ms| RequestKind::Keep { ask: request.clone(), timeout_ms };
        let retries = Retries::repeatable(request == RetentionRequest::Show, deadline);
        match self.request(retries, kind).await {
            Ok(Response::Kept(status)) => Ok(status),
            Ok(_) => Err(unexpected("keep")),
            Err(ClientError::Failed(failure)) if (failure.code, failure.effect) == PARTIAL_TRIM => {
                Err(ClientError::Failed(Failure { effect: Effect::Unknown, ..failure }))
            }
            Err(error) => Err(error),
        }
    }

    /// Makes later requests go to the leader if it is reachable, and to any other agent otherwise. The client of a
    /// shard always does that.
    #[doc(hidden)]
    pub async fn prefer_leader(&self) {
        if self.shared.shard.is_some() {
            return;
        }
        let Ok(members) = self.members().await else { return };
        let Some(leader) = members.iter().find(|member| member.raft == "leader" && !self.shared.pinned) else { return };
        self.shared.update_addrs(&members);
        let mut session = self.shared.session.lock().await;
        if self.shared.addrs().iter().skip(1).any(|addr| *addr == leader.addr) {
            self.shared.put_first(&leader.addr);
            *session = None;
        }
    }
}
