//! Which streams there are.

use super::error::ClientError;
use super::item::Item;
use super::level::Needed;
use super::session::Session;
use super::{Client, unexpected};
use crate::api::{Ask, ReadLevel, Start, StreamInfo, StreamsAsk, TailFrom};
use crate::wire::rpc::{Request, Response};
use std::pin::Pin;
use std::time::Duration;
use tokio::time::Instant;

/// What agents need for it.
const NEEDED: Needed = Needed { level: 4, what: "tell of streams" };
/// How long a tail waits for the number of records in its stream. It can read without that.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// What is known of one stream; nothing if it never had a record.
    pub async fn stream_info(&self, name: &str) -> Result<Option<StreamInfo>, ClientError> {
        Ok(self.streams(&StreamsAsk::named(name)).await?.into_iter().find(|info| info.name == name))
    }

    /// The first record from a place on, of one stream or of any.
    pub(crate) async fn first_from(&self, start: Start, stream: Option<&str>) -> Result<Option<Item>, ClientError> {
        let from =
            TailFrom { start, stream: stream.map(str::to_owned), read: ReadLevel::Linear, ..TailFrom::default() };
        self.tail(from).next().await.transpose()
    }

    /// Returns the oldest record of a stream that can be read. The future is boxed because tails call this themselves.
    pub(super) fn oldest_in(
        &self,
        stream: &str,
    ) -> Pin<Box<dyn Future<Output = Result<Option<Item>, ClientError>> + Send>> {
        let mut tail = self.tail(TailFrom { stream: Some(stream.into()), ..TailFrom::default() });
        Box::pin(async move { tail.next().await.transpose() })
    }

    /// Returns the number of records of a stream if all of them are before `offset`. The agent of `session` must have that offset.
    pub(super) async fn records_before(&self, session: &Session, stream: &str, offset: u64) -> Option<u64> {
        let ask = Request::Ask(Ask::Streams(StreamsAsk::named(stream)));
        let deadline = Instant::now() + self.shared.timeout.min(COUNT_TIMEOUT);
        let Ok(Response::Streams(page)) = session.call(|id| ask.encode(id), deadline).await else { return None };
        let info = page.into_iter().find(|info| info.name == stream)?;
        info.ends_before(offset).then_some(info.records)
    }

    /// Tells of streams, in the order of their names. For the next page ask for those after the last name.
    pub async fn streams(&self, ask: &StreamsAsk) -> Result<Vec<StreamInfo>, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        let frame = |id: u64, _: u32| Request::Ask(Ask::Streams(ask.clone())).encode(id);
        match self.request_of(NEEDED, frame, deadline, true).await? {
            Response::Streams(streams) => Ok(streams),
            _ => Err(unexpected("streams")),
        }
    }
}
