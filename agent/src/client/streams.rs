//! Which streams there are.

use super::error::ClientError;
use super::item::Item;
use super::level::Needed;
use super::{Client, unexpected};
use crate::api::{Ask, ReadLevel, Start, StreamInfo, StreamsAsk, TailFrom};
use crate::wire::rpc::{Request, Response};
use tokio::time::Instant;

/// What agents need for it.
const NEEDED: Needed = Needed { level: 4, what: "tell of streams" };

impl Client {
    /// What is known of one stream; nothing if it never had a record.
    pub async fn stream_info(&self, name: &str) -> Result<Option<StreamInfo>, ClientError> {
        let ask = StreamsAsk { prefix: name.into(), after: String::new(), limit: 1 };
        Ok(self.streams(&ask).await?.into_iter().find(|info| info.name == name))
    }

    /// The first record from a place on, of one stream or of any.
    pub(crate) async fn first_from(&self, start: Start, stream: Option<&str>) -> Result<Option<Item>, ClientError> {
        let from =
            TailFrom { start, stream: stream.map(str::to_owned), read: ReadLevel::Linear, ..TailFrom::default() };
        self.tail(from).next().await.transpose()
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
