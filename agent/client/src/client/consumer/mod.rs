//! Opens, lists and moves consumers: named readers whose position is stored in the log.

mod handle;
mod idle;
mod lease;
mod reader;
mod request;

pub use handle::Consumer;
pub use idle::{ConsumerLogs, IdleConsumer};
pub(super) use lease::runtime_ended;

use super::error::ClientError;
use super::gaps::Cursor;
use super::lease::LeasePeriod;
use super::{Client, backoff, unexpected};
use crate::client::nonce::new_nonce;
use lease::Lease;
use quorate_protocol::api::{CONSUMERS_PAGE_MAX, Code, ConsumerInfo, ConsumerRequest, Failure, Start, WriteEffect};
use quorate_protocol::consumers::{LEASE_DEFAULT, check_lease};
use reader::{check_stored_offset, resolve_cursor};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A builder that opens a [`Consumer`].
#[derive(Clone, Debug)]
#[must_use = "it is opened with `open`"]
pub struct Consume {
    client: Client,
    name: String,
    stream: Option<String>,
    begin: Option<Start>,
    holds_back: bool,
    lease: Duration,
}

/// Selects how opening a consumer behaves if another program already owns that consumer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfOwned {
    Wait,
    TakeOver,
    Fail,
}

impl Client {
    /// Returns a builder that opens the consumer `name`.
    pub fn consumer(&self, name: &str) -> Consume {
        Consume {
            client: self.clone(),
            name: name.into(),
            stream: None,
            begin: None,
            holds_back: false,
            lease: LEASE_DEFAULT,
        }
    }

    /// Returns all consumers, ordered by name.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn consumers(&self) -> Result<Vec<ConsumerInfo>, ClientError> {
        self.consumers_after("", usize::MAX).await
    }

    /// Returns up to `limit` consumers whose names sort after `after`.
    #[doc(hidden)]
    pub async fn consumers_after(&self, after: &str, limit: usize) -> Result<Vec<ConsumerInfo>, ClientError> {
        let mut all: Vec<ConsumerInfo> = Vec::new();
        loop {
            let last = all.last().map_or(after, |last| &last.name);
            let from = if last.is_empty() { String::new() } else { format!("{last}\0") };
            let page = self.consumer_page(from, limit - all.len()).await?;
            let is_last = page.len() < CONSUMERS_PAGE_MAX;
            all.extend(page);
            if is_last || all.len() >= limit {
                all.truncate(limit);
                return Ok(all);
            }
        }
    }

    /// Returns one page of consumers, starting at the name `from`.
    async fn consumer_page(&self, from: String, limit: usize) -> Result<Vec<ConsumerInfo>, ClientError> {
        let request = match limit {
            ..CONSUMERS_PAGE_MAX => ConsumerRequest::ListUpTo { from, limit },
            _ => ConsumerRequest::List { from },
        };
        self.consumer_request(request).await
    }

    /// Returns the state of the consumer `name`, or `None` if it does not exist.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn consumer_info(&self, name: &str) -> Result<Option<ConsumerInfo>, ClientError> {
        let page = self.consumer_page(name.into(), 1).await?;
        Ok(page.into_iter().next().filter(|consumer| consumer.name == name))
    }

    /// Moves a consumer's position forward or backward. No program may currently own the consumer.
    ///
    /// # Cancel safety
    /// If the future is dropped, the consumer may still be moved. It is safe to retry.
    pub async fn seek_consumer(&self, name: &str, to: Start) -> Result<(), ClientError> {
        let stream = self.consumer_info(name).await?.and_then(|consumer| consumer.stream);
        let Cursor { position, next_seq: number } = resolve_cursor(self, to, stream.as_deref()).await?;
        self.consumer_request(ConsumerRequest::Seek { name: name.into(), position, number: number.unwrap_or(0) })
            .await
            .map(drop)
    }

    /// Commits a position and renews the lease, or with `releases` ends it.
    #[doc(hidden)]
    pub async fn commit_consumer(
        &self,
        commit: quorate_protocol::api::Commit,
        releases: bool,
    ) -> Result<(), ClientError> {
        let request = ConsumerRequest::Commit { commit, releases };
        self.consumer_request(request).await.map(drop).map_err(request::to_owner_error)
    }

    /// Deletes a consumer. The consumer must have no owner.
    ///
    /// # Cancel safety
    /// If the future is dropped, the consumer may still be deleted. It is safe to retry.
    pub async fn drop_consumer(&self, name: &str) -> Result<(), ClientError> {
        self.consumer_request(ConsumerRequest::Drop { name: name.into() }).await.map(drop)
    }
}

impl Consume {
    /// Restricts a new consumer to the records of `stream`.
    pub fn stream(self, stream: &str) -> Self {
        Self { stream: Some(stream.into()), ..self }
    }

    /// Sets the start position of a new consumer. Without this, the consumer must already exist, since no default suits
    /// every program.
    pub fn begin(self, start: Start) -> Self {
        Self { begin: Some(start), ..self }
    }

    /// Stops the retention policy from deleting records that the consumer has not processed. This protection ends when
    /// the log holds twice as much as the policy allows. The setting persists, even if the consumer is later opened
    /// without calling this method.
    pub fn hold_back(self) -> Self {
        Self { holds_back: true, ..self }
    }

    /// Sets how long this owner keeps the consumer without a renewal: 2 s to 1 h, and 10 s by default. A short lease
    /// speeds up the failover from a killed program, and a long one outlasts pauses.
    pub fn lease(self, lease: Duration) -> Self {
        // The log stores whole milliseconds.
        Self { lease: lease - Duration::from_nanos((lease.subsec_nanos() % 1_000_000).into()), ..self }
    }

    /// Opens the consumer at its committed position, waiting until it has no other owner.
    ///
    /// # Cancel safety
    /// If the future is dropped, the consumer may still be created. A lease that is granted afterwards is released
    /// immediately.
    pub async fn open(self) -> Result<Consumer, ClientError> {
        self.open_detached(IfOwned::Wait).await
    }

    /// Opens the consumer without waiting, and fences its current owner, whose calls then fail with
    /// [`ClientError::Fenced`].
    ///
    /// # Cancel safety
    /// See [`open`](Self::open). In addition, the previous owner may still be fenced.
    pub async fn take_over(self) -> Result<Consumer, ClientError> {
        self.open_detached(IfOwned::TakeOver).await
    }

    /// Like [`open`](Self::open), but fails with [`Code::Late`] if another program still owns the consumer after a
    /// short wait.
    #[doc(hidden)]
    pub async fn try_open(self) -> Result<Consumer, ClientError> {
        self.open_detached(IfOwned::Fail).await
    }

    /// Opens the consumer in a background task, so that a lease granted after the caller's future was dropped is still
    /// released.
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

    /// Requests the consumer's lease until it is granted. Stops after a failed attempt if `is_awaited` reports that the
    /// caller is no longer waiting.
    async fn acquire(self, if_owned: IfOwned, is_awaited: impl Fn() -> bool) -> Result<Consumer, ClientError> {
        let period = LeasePeriod::starting_now(self.lease);
        let info = self.request_lease(new_nonce()?, if_owned, is_awaited).await?;
        let log_id = self.client.log_id().await.map_err(|error| error.after(WriteEffect::Applied))?;
        let client = self.client.of_log(&log_id);
        let lease = Lease::start(client.clone(), &info, period);
        // Ignore a failed lease renewal here, because the first call on the consumer reports the failure again.
        let _ = lease.renewed().await;
        Ok(Consumer::new(client, info, lease))
    }

    /// Acquires the consumer's lease, which the caller must renew with [`Client::commit_consumer`]. Waits for another
    /// owner until `waits_until`. A repetition with the same `claim` returns the same fencing token.
    #[doc(hidden)]
    pub async fn open_unmanaged(
        self,
        claim: u64,
        takes_over: bool,
        waits_until: Instant,
    ) -> Result<ConsumerInfo, ClientError> {
        let if_owned = if takes_over { IfOwned::TakeOver } else { IfOwned::Wait };
        self.request_lease(claim, if_owned, || Instant::now() < waits_until).await
    }

    async fn request_lease(
        &self,
        claim: u64,
        if_owned: IfOwned,
        is_awaited: impl Fn() -> bool,
    ) -> Result<ConsumerInfo, ClientError> {
        let Self { client, name, stream, mut begin, holds_back, lease } = self.clone();
        check_lease(lease).map_err(|illegal| ClientError::Invalid { why: illegal.to_string() })?;
        let waits = matches!(if_owned, IfOwned::Wait | IfOwned::TakeOver);
        let (mut start, mut is_standby) = (None::<Cursor>, false);
        let mut effect = WriteEffect::NotApplied;
        let mut opened = loop {
            let request = ConsumerRequest::Open {
                name: name.clone(),
                stream: stream.clone(),
                begin: start.map(|start| start.position),
                number: start.and_then(|start| start.next_seq).unwrap_or(0),
                claim,
                takes_over: if_owned == IfOwned::TakeOver,
                holds_back,
                who: String::new(),
            };
            let result = client.consumer_request(request.with_lease(lease)).await;
            if let Err(error) = &result {
                effect.raise(error.effect().into());
            }
            match (result, begin) {
                (Ok(opened), _) => break opened,
                // The consumer does not exist yet, so resolve its start position (`begin`) to an offset and try again.
                // The position is not resolved before the first attempt, because an existing consumer does not need it,
                // and it may have been trimmed long ago.
                (Err(ClientError::Failed(Failure { code: Code::NotFound, .. })), Some(spec)) => {
                    check_stored_offset(&client, spec, stream.as_deref()).await.map_err(|error| error.after(effect))?;
                    let resolved = resolve_cursor(&client, spec, stream.as_deref()).await;
                    (start, begin) = (Some(resolved.map_err(|error| error.after(effect))?), None);
                }
                (Err(error), _) if !is_awaited() => return Err(error.after(effect)),
                // Another program owns the consumer, so keep waiting.
                (Err(error), _) if waits && error.is_late() => is_standby = true,
                (Err(error), _) if is_standby && error.is_transient() => backoff::pause().await,
                (Err(error), _) => return Err(error.after(effect)),
            }
        };
        opened.pop().ok_or_else(|| unexpected("consumer"))
    }
}
