//! Client methods for listing and inspecting streams.

use super::error::ClientError;
use super::item::Item;
use super::retries::Retries;
use super::session::Session;
use super::{Client, unexpected};
use quorate_protocol::api::{ReadLevel, RequestKind, Start, StreamInfo, StreamsRequest, TailFrom};
use quorate_protocol::compaction::ReadGuard;
use quorate_protocol::kafka_names::of_team;
use quorate_protocol::wire::rpc::{Request, Response};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for fetching the number of records in the stream that a tail reads. It is short because the tail can
/// continue without that number.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// Returns the statistics of the stream `name`, or `None` if it has never had a record.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn stream_info(&self, name: &str) -> Result<Option<StreamInfo>, ClientError> {
        Ok(self.streams(&StreamsRequest::named(name)).await?.into_iter().find(|info| info.name == name))
    }

    /// Returns the streams that Kafka clients know as `name`, and that a topic of that name therefore hides: `name`
    /// itself, and `TEAM/name` of any team. The result is linearizable.
    #[doc(hidden)]
    pub async fn streams_hidden_by(&self, name: &str) -> Result<Vec<String>, ClientError> {
        let (log, mut request, mut hidden) = (self.read_your_writes(), StreamsRequest::default(), Vec::new());
        loop {
            let page = log.streams(&request).await?;
            let names = page.iter().map(|stream| &stream.name);
            hidden.extend(names.filter(|it| of_team(it).map_or(it.as_str(), |(_, rest)| rest) == name).cloned());
            let Some(last) = page.get(request.page_size() as usize - 1) else { return Ok(hidden) };
            request.after.clone_from(&last.name);
            // Skip the other streams of this team. No name has a character above `~`.
            if let Some((team, rest)) = of_team(&last.name) {
                if rest < name {
                    hidden.extend(log.stream_info(&format!("{team}/{name}")).await?.map(|stream| stream.name));
                }
                request.after = format!("{team}/~");
            }
        }
    }

    /// Returns the first record at or after `start`, optionally restricted to one stream.
    #[doc(hidden)]
    pub async fn first_from(&self, start: Start, stream: Option<&str>) -> Result<Option<Item>, ClientError> {
        let from =
            TailFrom { start, stream: stream.map(str::to_owned), read: ReadLevel::Linear, ..TailFrom::default() };
        self.guarded(ReadGuard::Unchecked).tail(from).next().await.transpose()
    }

    /// Returns the oldest readable record of a stream. The future is boxed because of recursion: this method opens a
    /// tail, and a tail may call this method.
    pub(super) fn oldest_in(
        &self,
        stream: &str,
    ) -> Pin<Box<dyn Future<Output = Result<Option<Item>, ClientError>> + Send>> {
        let mut tail =
            self.tail(TailFrom { stream: Some(stream.into()), read: ReadLevel::Committed, ..TailFrom::default() });
        Box::pin(async move { tail.next().await.transpose() })
    }

    /// Returns the number of records in `stream`, or `None` unless all of them are before `offset`. The caller must
    /// ensure that the session's agent already has the log up to `offset`.
    pub(super) async fn records_before(&self, session: &Session, stream: &str, offset: u64) -> Option<u64> {
        let request = Request::Ask(RequestKind::Streams(StreamsRequest::named(stream)));
        let deadline = Instant::now() + self.timeout.min(COUNT_TIMEOUT);
        let Ok(Response::Streams(page)) = session.call(|id| request.encode(id), deadline).await else { return None };
        let info = page.into_iter().find(|info| info.name == stream)?;
        info.ends_before(offset).then_some(info.records)
    }

    /// Returns one page of streams, ordered by name. To get the next page, set `after` to the last name returned.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn streams(&self, ask: &StreamsRequest) -> Result<Vec<StreamInfo>, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let request = RequestKind::Streams(ask.clone());
        loop {
            let mut current = None;
            if self.reads_own_writes {
                current = Some(self.session(deadline).await?);
                self.readable(RequestKind::Barrier, deadline).await?;
            }
            let retries = Retries::read(deadline).local();
            let Response::Streams(streams) = self.request(retries, |_| request.clone()).await? else {
                return Err(unexpected("streams"));
            };
            let Some(before) = current else { return Ok(streams) };
            // A read barrier proves only that the agent that answered it is up to date. If the client has switched
            // agents since the barrier, the list may be stale, so retry.
            if self.shared.session.lock().await.as_ref().is_some_and(|now| Arc::ptr_eq(now, &before)) {
                return Ok(streams);
            }
        }
    }
}
