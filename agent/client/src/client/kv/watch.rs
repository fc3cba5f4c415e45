//! Watches keys by following the stream of their store.

use super::listing::Watched;
use crate::client::error::ClientError;
use crate::client::retry_state::TailRetryState;
use crate::client::{Client, Tail, backoff, unexpected};
use futures_core::Stream;
use quorate_protocol::api::{Code, Effect, Failure, ReadLevel, Start};
use quorate_protocol::kv::request::{Body, Query};
use quorate_protocol::kv::{Change, check_prefix};
use quorate_protocol::record::kv::{STORE_STREAM, follows_directly};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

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
        let watched = Watched::new(client, store.into(), prefix, start.is_none().then_some(end));
        let tail = watched.tail(from, None).persistent();
        let retry_state = tail.retry_state();
        let reader = Reader { watched, tail };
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
        self.reader.as_ref().is_some_and(|reader| reader.watched.existing().is_some() || reader.tail.is_ready())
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

/// Reads the existing keys, then the changes. Its futures are never dropped halfway.
struct Reader {
    watched: Watched,
    tail: Tail,
}

impl Reader {
    fn position(&self) -> Option<u64> {
        self.tail.position().filter(|position| self.watched.can_resume_at(*position))
    }

    async fn next(&mut self) -> Result<Change, ClientError> {
        loop {
            match self.step().await {
                Ok(Some(change)) => return Ok(change),
                Ok(None) => {}
                Err(error) if error.is_temporary() => {
                    self.watched.client.shared.closing.error().map_or(Ok(()), Err)?;
                    backoff::pause().await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn step(&mut self) -> Result<Option<Change>, ClientError> {
        if let Some(existing) = self.watched.existing() {
            self.watched.pass_existing();
            return Ok(Some(existing));
        }
        if self.watched.is_listing() {
            return self.watched.list().await.map(|()| None);
        }
        match self.tail.next().await.ok_or_else(|| unexpected("watch"))? {
            Ok(item) => Ok(self.watched.change_of(item, &self.tail)),
            Err(error) if self.watched.client.is_trim(&error) => self.skip_trimmed().await.map(|()| None),
            Err(error) => Err(error),
        }
    }

    async fn skip_trimmed(&mut self) -> Result<(), ClientError> {
        // Without a new start the tail fails again, which repeats the search.
        if let Some(start) = start_after_trim(&self.watched, self.tail.position().unwrap_or(0)).await? {
            self.tail = self.watched.tail(Start::Offset(start), None).persistent();
        }
        Ok(())
    }
}

/// Returns where a watch at `position` continues after its tail has failed at a trim, or `None` if another trim has
/// overtaken the search. Fails if the trim has deleted a change of the store that the watch has not passed.
///
/// Agents also make this check themselves, with the records of all teams.
pub(super) async fn start_after_trim(
    Watched { client, store, .. }: &Watched,
    position: u64,
) -> Result<Option<u64>, ClientError> {
    let oldest = match client.oldest_in(&format!("{STORE_STREAM}{store}")).await {
        Err(error) if client.is_trim(&error) => return Ok(None),
        oldest => oldest?,
    };
    match oldest.filter(|item| follows_directly(position, item.offset, &item.stored)) {
        Some(item) => Ok(Some(item.offset.max(position))),
        None => Err(ClientError::Trimmed { position, first: client.status().await?.first }),
    }
}
