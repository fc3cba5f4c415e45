//! Reads the changes of keys for a caller that reports its position and its outages to someone else.

use super::watch::{change_of, changes_from, start_after_trim};
use crate::client::error::ClientError;
use crate::client::{Client, Tail, unexpected};
use quorate_protocol::api::Start;
use quorate_protocol::kv::Change;
use quorate_protocol::record::kv::STORE_STREAM;
use std::time::Duration;
use tokio::time::timeout;

/// The changes of the keys with one prefix, without gaps. Unlike a [`KeyWatch`](super::KeyWatch), it fails during an
/// outage, and its position also advances while nothing changes.
#[derive(Debug)]
pub struct Changes {
    client: Client,
    store: String,
    prefix: String,
    position: u64,
    /// `None` while paused.
    tail: Option<Tail>,
}

impl Changes {
    /// Starts at the revision `position` of the log that `client` is bound to. Nothing is requested yet.
    #[doc(hidden)]
    pub fn new(client: Client, store: String, prefix: String, position: u64) -> Self {
        Self { client, store, prefix, position, tail: None }
    }

    /// Returns the revision from which a new reader continues this one.
    #[doc(hidden)]
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns whether another record has already arrived.
    #[doc(hidden)]
    pub fn is_ready(&self) -> bool {
        self.tail.as_ref().is_some_and(Tail::is_ready)
    }

    /// Frees the records that have arrived, and stops reading until the next call of [`next`](Self::next).
    #[doc(hidden)]
    pub fn pause(&mut self) {
        self.tail = None;
    }

    /// Pauses, and makes [`next`](Self::next) return `change` again.
    #[doc(hidden)]
    pub fn pause_before(&mut self, change: Change) {
        (self.tail, self.position) = (None, change.revision);
    }

    /// Moves the position past a trim, or fails if that has deleted a change of the store.
    #[doc(hidden)]
    pub async fn skip_trimmed(&mut self) -> Result<(), ClientError> {
        let first = self.client.status().await?.first;
        if self.position >= first {
            return Ok(());
        }
        self.pause();
        let stream = self.client.stream_info(&format!("{STORE_STREAM}{}", self.store)).await?;
        if stream.is_some_and(|stream| stream.ends_before(self.position)) {
            self.position = first;
        } else if let Some(start) = start_after_trim(&self.client, &self.store, self.position).await? {
            self.position = start;
        }
        Ok(())
    }

    /// Returns the next change, or `None` if only the position may have advanced within `limit`.
    #[doc(hidden)]
    pub async fn next(&mut self, limit: Duration) -> Result<Option<Change>, ClientError> {
        let open = || changes_from(&self.client, &self.store, &self.prefix, Start::Offset(self.position));
        let tail = self.tail.get_or_insert_with(open);
        let result = match timeout(limit, tail.next()).await {
            Ok(item) => item.unwrap_or_else(|| Err(unexpected("watch"))).map(|item| change_of(item, &self.prefix)),
            Err(_) => tail.trouble().map_or(Ok(None), Err),
        };
        self.position = self.position.max(tail.position().unwrap_or(0));
        match result {
            Err(error) if self.client.is_trim(&error) => {
                let before = self.position;
                self.skip_trimmed().await?;
                if self.position > before {
                    return Ok(None);
                }
                Err(ClientError::Trimmed { position: before, first: self.client.status().await?.first })
            }
            result => result,
        }
    }
}
