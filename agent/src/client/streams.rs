//! Which streams there are.

use super::error::ClientError;
use super::item::Item;
use super::level::Needed;
use super::session::Session;
use super::{Client, unexpected};
use crate::api::{Ask, ReadLevel, Start, StreamInfo, StreamsAsk, TailFrom};
use crate::wire::rpc::{Request, Response};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// What agents need for it.
const NEEDED: Needed = Needed { level: 4, what: "tell of streams" };
/// How long a tail waits for the number of records in its stream. It can read without that.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// What is known of one stream; nothing if it never had a record.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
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
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn streams(&self, ask: &StreamsAsk) -> Result<Vec<StreamInfo>, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        // Agents before version 0.1.1 take a limit of zero for one.
        let request = Request::Ask(Ask::Streams(StreamsAsk { limit: ask.page_size(), ..ask.clone() }));
        loop {
            let mut current = None;
            if self.reads_own_writes {
                current = Some(self.session(deadline).await?);
                self.readable(Ask::Barrier, deadline).await?;
            }
            let Response::Streams(streams) =
                self.request_of(NEEDED, |id, _| request.encode(id), deadline, true).await?
            else {
                return Err(unexpected("streams"));
            };
            let Some(before) = current else { return Ok(streams) };
            // The barrier holds only for the agent that answered it.
            if self.shared.session.lock().await.as_ref().is_some_and(|now| Arc::ptr_eq(now, &before)) {
                return Ok(streams);
            }
        }
    }
}
