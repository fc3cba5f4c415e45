//! The two kinds of simple reads: questions about the connected agent, and waits for records.

use super::error::ClientError;
use super::retries::Retries;
use super::{Client, unexpected};
use quorate_protocol::api::{RequestKind, ResponseKind};
use quorate_protocol::wire::rpc::Response;
use tokio::time::Instant;

impl Client {
    /// Asks the connected agent about its own state.
    pub(super) async fn ask_agent(&self, ask: RequestKind) -> Result<ResponseKind, ClientError> {
        let retries = Retries::read(Instant::now() + self.timeout).local();
        match self.request(retries, |_| ask.clone()).await? {
            Response::Answer(answer) => Ok(answer),
            _ => Err(unexpected("question")),
        }
    }

    /// Sends a request that waits until the agent can serve certain records: a read barrier, or a wait for an offset.
    pub(super) async fn readable(&self, ask: RequestKind, deadline: Instant) -> Result<u64, ClientError> {
        match self.request(Retries::read(deadline), |_| ask.clone()).await? {
            Response::Answer(ResponseKind::Readable { next }) => Ok(next),
            _ => Err(unexpected("barrier")),
        }
    }
}
