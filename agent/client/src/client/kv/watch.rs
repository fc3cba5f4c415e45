//! Watches keys by following the stream of their store.

use super::builders::ListBuilder;
use crate::client::error::ClientError;
use crate::client::retry_state::TailRetryState;
use crate::client::{Client, Item, Tail, unexpected};
use futures_core::Stream;
use quorate_protocol::api::{Code, Effect, Failure, ReadLevel, Start, TailFrom};
use quorate_protocol::fields;
use quorate_protocol::kv::request::{Body, Query};
use quorate_protocol::kv::{Change, ChangeKind, KeyValue, check_prefix};
use quorate_protocol::record::kv::{AFTER, Kind, STORE_STREAM, affects};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::sleep;

/// The delay before a failed read of a page or of the oldest change is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The changes of the keys with one prefix, in the order of their revisions and without gaps. Created by
/// [`Kv::watch`](crate::client::Kv::watch). Use [`next`](Self::next), or use it as a [`Stream`].
///
/// A watch moves to another agent if its own fails, and waits for as long as the cluster is unavailable.
pub struct KeyWatch {
    /// `None` while `pending` owns the reader, and after an error.
    reader: Option<Box<Reader>>,
    pending: Option<PendingRead>,
    position: Option<u64>,
    retry_state: Arc<TailRetryState>,
}

type PendingRead = Pin<Box<dyn Future<Output = (Box<Reader>, Result<Change, ClientError>)> + Send>>;

impl std::fmt::Debug for KeyWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyWatch").field("position", &self.position).finish_non_exhaustive()
    }
}

impl KeyWatch {
    /// Starts a watch at `start`, or with the existing keys if that is `None`.
    pub(super) async fn open(
        client: &Client,
        store: &str,
        prefix: String,
        start: Option<Start>,
    ) -> Result<Self, ClientError> {
        check_prefix(&prefix).map_err(|illegal| ClientError::Invalid { why: illegal.to_string() })?;
        // Revisions are offsets, so they are valid in this log only.
        let client = client.of_log(&client.log_id().await?);
        let Body::Usage(usage) = client.read_keys(store, ReadLevel::Linear, Query::Usage).await? else {
            return Err(unexpected("watch"));
        };
        let end = usage.next_revision;
        let from = match start {
            Some(Start::Offset(revision)) if revision > end => {
                let what = format!("revision {revision} does not exist yet; the next record gets {end}");
                let hint = "if the log was restored from a backup, list the keys and watch from there".into();
                return Err(ClientError::Failed(Failure { code: Code::NotFound, effect: Effect::None, what, hint }));
            }
            Some(Start::End) | None => Start::Offset(end),
            Some(start) => start,
        };
        let listing = start.is_none().then(|| Listing { end, keys: VecDeque::new(), after: None, more: true });
        let tail = open_tail(&client, store, &prefix, from);
        let retry_state = tail.retry_state();
        let reader = Reader { client, store: store.into(), prefix, listing, tail };
        Ok(Self { position: reader.position(), reader: Some(Box::new(reader)), pending: None, retry_state })
    }

    /// Returns the revision from which a new watch continues this one. It is `None` until all existing keys have been
    /// reported, or a start that is not a revision has been resolved.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        self.position
    }

    /// Returns `true` if more changes have already arrived, so that the caller can process them together.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| match &reader.listing {
            Some(listing) => !listing.keys.is_empty(),
            None => reader.tail.is_ready(),
        })
    }

    /// Returns the reason why no changes can currently arrive, if there is one: for example, no agent is reachable, or
    /// this client has too many watches. The watch keeps trying while [`next`](Self::next) is awaited.
    #[must_use]
    pub fn trouble(&self) -> Option<ClientError> {
        self.retry_state.last_error()
    }

    /// Waits for the next change. Returns `None` only after an error.
    ///
    /// # Errors
    /// Returns [`ClientError::Trimmed`] if retention has deleted a change of this store that the watch has not passed,
    /// and [`ClientError::Conflict`] if the log was restored from a backup. In both cases, start again with
    /// [`Kv::watch_with_initial`](crate::client::Kv::watch_with_initial).
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, no change is lost.
    pub async fn next(&mut self) -> Option<Result<Change, ClientError>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

/// Yields the same items as [`KeyWatch::next`], for use with stream combinators.
impl Stream for KeyWatch {
    type Item = Result<Change, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(mut reader) = self.reader.take() {
            self.pending = Some(Box::pin(async move {
                let change = reader.next().await;
                (reader, change)
            }));
        }
        let Some(pending) = &mut self.pending else { return Poll::Ready(None) };
        let (reader, change) = ready!(pending.as_mut().poll(context));
        (self.pending, self.position) = (None, reader.position());
        self.retry_state = reader.tail.retry_state();
        self.reader = change.is_ok().then_some(reader);
        Poll::Ready(Some(change))
    }
}

/// The existing keys that a watch still has to report.
struct Listing {
    /// The revision at which the tail starts. Keys that were written since then are left to it, so that the revisions
    /// of each key only grow.
    end: u64,
    keys: VecDeque<KeyValue>,
    after: Option<String>,
    more: bool,
}

/// Reads the existing keys, then the changes. Its futures are never dropped halfway.
struct Reader {
    client: Client,
    store: String,
    prefix: String,
    listing: Option<Listing>,
    tail: Tail,
}

fn open_tail(client: &Client, store: &str, prefix: &str, start: Start) -> Tail {
    changes_from(client, store, prefix, start).persistent()
}

/// Returns a tail of the records that may change keys with `prefix`.
pub(super) fn changes_from(client: &Client, store: &str, prefix: &str, start: Start) -> Tail {
    let from = TailFrom { start, follow: true, stream: Some(format!("{STORE_STREAM}{store}")), ..TailFrom::default() };
    let key_prefix = (!prefix.is_empty()).then(|| prefix.to_owned());
    client.tail_only(from, fields::RecordFilter { key_prefix, ..Default::default() }.build())
}

impl Reader {
    fn position(&self) -> Option<u64> {
        let is_listing = self.listing.as_ref().is_some_and(|listing| listing.more || !listing.keys.is_empty());
        self.tail.position().filter(|_| !is_listing)
    }

    async fn next(&mut self) -> Result<Change, ClientError> {
        loop {
            match self.step().await {
                Ok(Some(change)) => return Ok(change),
                Ok(None) => {}
                Err(error) if error.is_temporary() => {
                    self.client.shared.closing.error().map_or(Ok(()), Err)?;
                    sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn step(&mut self) -> Result<Option<Change>, ClientError> {
        if let Some(listing) = &mut self.listing {
            if let Some(KeyValue { key, value, revision, .. }) = listing.keys.pop_front() {
                return Ok(Some(fields::Change { kind: ChangeKind::Put, key, value, revision }.build()));
            }
            if listing.more {
                let list = ListBuilder::new(&self.client, &self.store, ReadLevel::Linear, self.prefix.clone());
                let list = listing.after.iter().fold(list, ListBuilder::after).not_before(listing.end);
                let page = list.page().await?;
                (listing.after, listing.more) = (page.keys.last().map(|last| last.key.clone()), page.more);
                listing.keys.extend(page.keys.into_iter().filter(|key| key.revision < listing.end));
                return Ok(None);
            }
            self.listing = None;
        }
        match self.tail.next().await.ok_or_else(|| unexpected("watch"))? {
            Ok(item) => Ok(change_of(item, &self.prefix)),
            Err(error) if self.client.is_trim(&error) => self.skip_trimmed().await.map(|()| None),
            Err(error) => Err(error),
        }
    }

    async fn skip_trimmed(&mut self) -> Result<(), ClientError> {
        // Without a new start the tail fails again, which repeats the search.
        if let Some(start) = start_after_trim(&self.client, &self.store, self.tail.position().unwrap_or(0)).await? {
            self.tail = open_tail(&self.client, &self.store, &self.prefix, Start::Offset(start));
        }
        Ok(())
    }
}

/// Returns where a watch at `position` continues after a trim, or `None` if another trim has overtaken the search.
///
/// Fails if the trim has deleted a change of the store that the watch has not passed. The store's oldest remaining record
/// shows that, because it names its predecessor.
pub(super) async fn start_after_trim(client: &Client, store: &str, position: u64) -> Result<Option<u64>, ClientError> {
    let oldest = match client.oldest_in(&format!("{STORE_STREAM}{store}")).await {
        Err(error) if client.is_trim(&error) => return Ok(None),
        oldest => oldest?,
    };
    let has_no_gap = |item: &Item| {
        let named = item.stored.record.headers.iter().find(|(name, _)| name == AFTER);
        let previous = named.map_or(item.offset.checked_sub(1), |(_, offset)| offset.parse().ok());
        item.stored.seq == 1 || previous.is_some_and(|previous| previous < position)
    };
    match oldest.filter(has_no_gap) {
        Some(item) => Ok(Some(item.offset.max(position))),
        None => Err(ClientError::Trimmed { position, first: client.status().await?.first }),
    }
}

pub(super) fn change_of(item: Item, prefix: &str) -> Option<Change> {
    let record = Some(item.stored.record).filter(|record| affects(&record.kind, &record.key, prefix))?;
    let kind = match Kind::named(&record.kind)? {
        Kind::Put => ChangeKind::Put,
        Kind::Delete => ChangeKind::Delete,
        Kind::Expire => ChangeKind::Expire,
        Kind::DeletePrefix => ChangeKind::DeletePrefix,
        Kind::Result | Kind::Limit => return None,
    };
    Some(fields::Change { kind, key: record.key, value: record.value, revision: item.offset }.build())
}
