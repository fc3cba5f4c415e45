//! Reads the changes of keys for a caller that reports its position and its outages to someone else.

use super::listing::Watched;
use super::watch::start_after_trim;
use crate::client::error::ClientError;
use crate::client::{Client, Tail, last, unexpected};
use quorate_protocol::api::{ReadLevel, Start};
use quorate_protocol::kv::Change;
use std::time::Duration;
use tokio::time::timeout;

/// The changes of the keys with one prefix, without gaps. Unlike a [`KeyWatch`](super::KeyWatch), it fails during an
/// outage, and its position also advances while nothing changes.
#[derive(Debug)]
pub struct Changes {
    watched: Watched,
    position: u64,
    /// `None` while paused.
    tail: Option<Tail>,
    /// The end of the old changes, while they are being read.
    behind: Option<u64>,
}

impl Changes {
    /// Starts at the revision `position` of the log that `client` is bound to. With `lists`, that must be the end of the
    /// log, and the existing keys come first. Nothing is requested yet.
    pub fn new(client: Client, store: String, prefix: String, position: u64, lists: bool) -> Self {
        Self {
            watched: Watched::new(client, store, prefix, lists.then_some(position)),
            position,
            tail: None,
            behind: None,
        }
    }

    /// Returns the revision from which a new reader continues this one, or `None` while existing keys remain.
    pub fn position(&self) -> Option<u64> {
        self.watched.can_resume_at(self.position).then_some(self.position)
    }

    /// Returns whether another change has already arrived.
    pub fn is_ready(&self) -> bool {
        self.watched.existing().is_some() || self.tail.as_ref().is_some_and(Tail::is_ready)
    }

    /// Returns whether existing keys remain, or changes before the end that [`catch_up`](Self::catch_up) has found.
    pub fn is_behind(&self) -> bool {
        self.watched.is_listing() || self.behind.is_some_and(|end| self.position < end)
    }

    /// Finds the end of the agent's log, for [`is_behind`](Self::is_behind). Call it only while paused.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn catch_up(&mut self) -> Result<(), ClientError> {
        self.behind = Some(last::end(&self.watched.client, ReadLevel::Committed).await?);
        Ok(())
    }

    /// Frees the keys and records that have arrived, and stops reading until the next call of [`next`](Self::next).
    pub fn pause(&mut self) {
        self.tail = None;
        self.watched.forget_existing(false);
    }

    /// Pauses, and makes [`next`](Self::next) read the `change` that it has just returned again.
    pub fn pause_before(&mut self, change: Change) {
        match self.tail.take() {
            Some(_) => self.position = change.revision,
            None => self.watched.forget_existing(true),
        }
    }

    /// Passes each change before the revision `end` to `apply`.
    ///
    /// # Cancel safety
    /// If the future is dropped, only some of the changes may have been passed to `apply`.
    pub async fn replay_until(self, end: u64, apply: &mut (dyn FnMut(Change) + Send)) -> Result<(), ClientError> {
        if self.position < end {
            let mut tail = self.watched.tail(Start::Offset(self.position), Some(end));
            while let Some(item) = tail.next().await {
                self.watched.change_of(item?, &tail).into_iter().for_each(&mut *apply);
            }
        }
        Ok(())
    }

    /// Moves the position past a trim, or fails if that has deleted a change of the store.
    ///
    /// # Cancel safety
    /// If the future is dropped, the position has not moved.
    pub async fn skip_trimmed(&mut self) -> Result<(), ClientError> {
        let first = self.watched.client.status().await?.first;
        if self.position >= first {
            return Ok(());
        }
        self.pause();
        // An agent ends this tail without an error if the trim has deleted no change.
        self.position = match self.watched.tail(Start::Offset(self.position), Some(first)).next().await {
            None => first,
            Some(Ok(item)) => item.offset,
            Some(Err(error)) if self.watched.client.is_trim(&error) => {
                start_after_trim(&self.watched, self.position).await?.unwrap_or(self.position)
            }
            Some(Err(error)) => return Err(error),
        };
        Ok(())
    }

    /// Returns the next change, or `None` if only the position may have advanced within `limit`.
    ///
    /// # Cancel safety
    /// If the future is dropped, resume from the last change that was returned.
    pub async fn next(&mut self, limit: Duration) -> Result<Option<Change>, ClientError> {
        if let Some(existing) = self.watched.existing() {
            self.watched.pass_existing();
            return Ok(Some(existing));
        }
        if self.watched.is_listing() {
            return Box::pin(self.watched.list()).await.map(|()| None);
        }
        let tail = self.tail.get_or_insert_with(|| {
            self.behind.take_if(|end| *end <= self.position);
            self.watched.tail(Start::Offset(self.position), self.behind).reporting_promptly()
        });
        let result = match timeout(limit, tail.next()).await {
            Ok(Some(item)) => item.map(|item| self.watched.change_of(item, tail)),
            Ok(None) if tail.has_ended() => {
                (self.position, self.tail) = (self.behind.take().ok_or_else(|| unexpected("watch"))?, None);
                return Ok(None);
            }
            Ok(None) | Err(_) => Ok(None),
        };
        self.position = self.position.max(tail.position().unwrap_or(0));
        match result {
            Err(error) if self.watched.client.is_trim(&error) => {
                let before = self.position;
                Box::pin(self.skip_trimmed()).await?;
                if self.position > before {
                    return Ok(None);
                }
                Err(ClientError::Trimmed {
                    position: before,
                    first: Box::pin(self.watched.client.status()).await?.first,
                })
            }
            result => result,
        }
    }
}
