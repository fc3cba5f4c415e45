//! Consumers: listing, moving and opening readers whose position is stored in the log.

mod handle;
mod lease;
mod reading;
mod request;

pub use handle::Consumer;

use super::error::ClientError;
use super::{Client, unexpected};
use crate::api::{CONSUMERS_TOLD_MAX, Code, ConsumeAsk, ConsumerInfo, Failure, Start};
use lease::{Lease, runtime_ended};
use reading::{Cursor, place_of};
use request::{is_late, new_claim};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// The pause of a standby after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A builder that opens a [`Consumer`].
#[derive(Clone, Debug)]
#[must_use = "it is opened with `open`"]
pub struct Consume {
    client: Client,
    name: String,
    stream: Option<String>,
    begin: Option<Start>,
    holds_back: bool,
}

/// What opening does while another program owns the consumer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfOwned {
    Wait,
    TakeOver,
    #[cfg(feature = "cli")]
    Fail,
}

impl Client {
    /// Prepares to open the consumer with this name.
    pub fn consumer(&self, name: &str) -> Consume {
        Consume { client: self.clone(), name: name.into(), stream: None, begin: None, holds_back: false }
    }

    /// Returns all consumers, ordered by name.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    pub async fn consumers(&self) -> Result<Vec<ConsumerInfo>, ClientError> {
        let mut all: Vec<ConsumerInfo> = Vec::new();
        loop {
            let from = all.last().map_or_else(String::new, |last| format!("{}\0", last.name));
            let page = self.consume(ConsumeAsk::List { from }).await?;
            let is_last = page.len() < CONSUMERS_TOLD_MAX;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// Returns the consumer with this name, if there is one.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    pub async fn consumer_info(&self, name: &str) -> Result<Option<ConsumerInfo>, ClientError> {
        let page = self.consume(ConsumeAsk::List { from: name.into() }).await?;
        Ok(page.into_iter().next().filter(|consumer| consumer.name == name))
    }

    /// Moves a consumer that has no owner forward or back.
    ///
    /// # Cancel safety
    /// If the future is dropped, the consumer may still be moved. Repeating the call is safe.
    pub async fn seek_consumer(&self, name: &str, to: Start) -> Result<(), ClientError> {
        let stream = self.consumer_info(name).await?.and_then(|consumer| consumer.stream);
        let Cursor { position, number } = place_of(self, to, stream.as_deref()).await?;
        self.consume(ConsumeAsk::Seek { name: name.into(), position, number: number.unwrap_or(0) }).await.map(drop)
    }

    /// Deletes a consumer that has no owner.
    ///
    /// # Cancel safety
    /// If the future is dropped, the consumer may still be deleted. Repeating the call is safe.
    pub async fn drop_consumer(&self, name: &str) -> Result<(), ClientError> {
        self.consume(ConsumeAsk::Drop { name: name.into() }).await.map(drop)
    }
}

impl Consume {
    /// Makes a new consumer read only this stream.
    pub fn stream(self, stream: &str) -> Self {
        Self { stream: Some(stream.into()), ..self }
    }

    /// Sets where a new consumer begins. Without this the consumer must exist, since no default suits every program.
    pub fn begin(self, start: Start) -> Self {
        Self { begin: Some(start), ..self }
    }

    /// Makes the log's retention policy wait for this consumer, also when it is later opened without this. Its records stay until
    /// they are done, or until the log holds twice as much as the policy allows.
    pub fn hold_back(self) -> Self {
        Self { holds_back: true, ..self }
    }

    /// Waits until the consumer has no owner, and continues at its committed position.
    ///
    /// # Cancel safety
    /// If the future is dropped, the consumer may still be created. A lease that is still granted is released at once.
    pub async fn open(self) -> Result<Consumer, ClientError> {
        self.open_detached(IfOwned::Wait).await
    }

    /// Takes the consumer from its owner, whose calls then fail with [`ClientError::Fenced`].
    ///
    /// # Cancel safety
    /// As [`open`](Self::open), and the former owner may still be fenced.
    pub async fn take_over(self) -> Result<Consumer, ClientError> {
        self.open_detached(IfOwned::TakeOver).await
    }

    /// Like [`open`](Self::open), but fails with [`Code::Late`] after a short wait.
    #[cfg(feature = "cli")]
    pub(crate) async fn try_open(self) -> Result<Consumer, ClientError> {
        self.open_detached(IfOwned::Fail).await
    }

    /// Opens the consumer in a task, which outlives a dropped future long enough to release a lease that the leader still grants.
    async fn open_detached(self, if_owned: IfOwned) -> Result<Consumer, ClientError> {
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let client = self.client.clone();
            let opened = tokio::select! {
                opened = self.acquire(if_owned, || !sender.is_closed()) => opened,
                error = client.shared.closing.closed() => Err(error),
            };
            let _ = sender.send(opened);
        });
        receiver.await.map_err(|_| runtime_ended())?
    }

    /// Asks for the lease until it is granted, or `is_awaited` returns false after a failed attempt.
    async fn acquire(self, if_owned: IfOwned, is_awaited: impl Fn() -> bool) -> Result<Consumer, ClientError> {
        let Self { client, name, stream, mut begin, holds_back } = self;
        let waits = matches!(if_owned, IfOwned::Wait | IfOwned::TakeOver);
        let (claim, requested) = (new_claim()?, Instant::now());
        let (mut start, mut is_standby) = (None::<Cursor>, false);
        let mut opened = loop {
            let ask = ConsumeAsk::Open {
                name: name.clone(),
                stream: stream.clone(),
                begin: start.map(|start| start.position),
                number: start.and_then(|start| start.number).unwrap_or(0),
                claim,
                takes_over: if_owned == IfOwned::TakeOver,
                holds_back,
                who: String::new(),
            };
            match (client.consume(ask).await, begin) {
                (Ok(opened), _) => break opened,
                (Err(error), _) if !is_awaited() => return Err(error),
                // Another program owns it.
                (Err(error), _) if waits && is_late(&error) => is_standby = true,
                (Err(error), _) if is_standby && error.is_temporary() => sleep(RETRY_PAUSE).await,
                (Err(ClientError::Failed(Failure { code: Code::NoSpace, .. })), _) if is_standby => {
                    sleep(RETRY_PAUSE).await;
                }
                // `begin` is resolved only for a new consumer: it may have been trimmed long ago.
                (Err(ClientError::Failed(Failure { code: Code::NotFound, .. })), Some(spec)) => {
                    (start, begin) = (Some(place_of(&client, spec, stream.as_deref()).await?), None);
                }
                (Err(error), _) => return Err(error),
            }
        };
        let info = opened.pop().ok_or_else(|| unexpected("consumer"))?;
        let client = client.of_log(&client.log_id().await?);
        let lease = Lease::start(client.clone(), &info, requested);
        // A failure shows again in the first call on the consumer.
        let _ = lease.renewed().await;
        Ok(Consumer::new(client, info, lease))
    }
}
