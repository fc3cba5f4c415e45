//! Sends the requests of worker groups to the leader of a shard.

use crate::client::error::ClientError;
use crate::client::retries::{ATTEMPT_TIMEOUT, Retries};
use crate::client::{Client, unexpected};
use quorate_protocol::api::{RequestKind, WorkerRequest};
use quorate_protocol::codec;
use quorate_protocol::wire::rpc::Response;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

impl Client {
    /// Sends a request through one agent. If that agent cannot reach the leader, the next request goes to another one.
    pub(super) async fn worker_request<T: DeserializeOwned>(&self, request: WorkerRequest) -> Result<T, ClientError> {
        let kind = |timeout_ms| RequestKind::Workers { request: request.clone(), timeout_ms };
        // The leader keeps the members of a group only in memory.
        let retries = Retries::read(Instant::now() + ATTEMPT_TIMEOUT);
        match self.request(retries.with_attempt_timeout(ATTEMPT_TIMEOUT), kind).await? {
            Response::Machine(body) => codec::decode(&body, "response").map_err(|_| unexpected("workers")),
            _ => Err(unexpected("workers")),
        }
    }

    /// Returns the ids of the workers that own consumers of this shard, by fencing token. A new leader learns them
    /// within a second.
    #[doc(hidden)]
    pub async fn workers_by_token(&self) -> Result<std::collections::BTreeMap<u64, u64>, ClientError> {
        self.worker_request::<Vec<(u64, u64)>>(WorkerRequest::Owners).await.map(Vec::into_iter).map(Iterator::collect)
    }
}
