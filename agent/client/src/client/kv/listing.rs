//! Converts the existing keys and the records of a store to changes, and marks those that end a consistent state.

use super::builders::ListBuilder;
use crate::client::error::ClientError;
use crate::client::{Client, Item, Tail};
use quorate_protocol::api::{ReadLevel, RecordFilter, Start, TailFrom};
use quorate_protocol::kv::{Change, ChangeKind, KeyValue};
use quorate_protocol::record::kv::{Kind, STORE_STREAM, WRITE, affects};
use std::collections::VecDeque;

/// The keys that a watch selects.
#[derive(Debug)]
pub(super) struct Watched {
    /// It is bound to one log, because revisions are valid in no other.
    pub(super) client: Client,
    pub(super) store: String,
    pub(super) prefix: String,
    /// The existing keys that are still to be reported.
    listing: Option<Listing>,
    /// The revision of the last change that was made while the keys were listed. The list lacks the keys that have
    /// changed, so no earlier state is consistent.
    consistent_from: Option<u64>,
}

#[derive(Debug)]
struct Listing {
    /// The revision at which the changes start. Keys that were written since then are left to them, so that the
    /// revisions of each key only grow.
    end: u64,
    keys: VecDeque<KeyValue>,
    /// The key after which the next page begins.
    after: Option<String>,
    more: bool,
    /// The key that was reported last, and the one before it.
    passed: [Option<String>; 2],
}

impl Watched {
    /// With `listed_before`, the watch begins with the keys whose revisions are below it.
    pub(super) fn new(client: Client, store: String, prefix: String, listed_before: Option<u64>) -> Self {
        let listing = listed_before.map(|end| Listing {
            end,
            keys: VecDeque::new(),
            after: None,
            more: true,
            passed: [None, None],
        });
        Self { client, store, prefix, listing, consistent_from: None }
    }

    /// Returns a tail of the records that may change the keys. It follows the log unless it has the end `until`.
    pub(super) fn tail(&self, start: Start, until: Option<u64>) -> Tail {
        let stream = Some(format!("{STORE_STREAM}{}", self.store));
        let from = TailFrom { start, until, follow: true, stream, ..TailFrom::default() };
        self.client.tail_only(from, RecordFilter::with_key_prefix(&self.prefix))
    }

    /// Returns whether existing keys may remain to be reported.
    pub(super) fn is_listing(&self) -> bool {
        self.listing.as_ref().is_some_and(|listing| listing.more || !listing.keys.is_empty())
    }

    /// Returns whether a copy is complete at `position`, so that a new watch can continue there.
    pub(super) fn can_resume_at(&self, position: u64) -> bool {
        !self.is_listing() && self.consistent_from < Some(position)
    }

    /// Returns the next existing key, if it has arrived. One is held back until it is known whether it is the last.
    pub(super) fn existing(&self) -> Option<Change> {
        let Listing { keys, more, .. } = self.listing.as_ref()?;
        let KeyValue { key, value, revision, .. } = keys.front().filter(|_| keys.len() > 1 || !more)?.clone();
        let is_last = keys.len() == 1 && self.consistent_from.is_none();
        Some(Change { kind: ChangeKind::Put, key, value, revision, is_last })
    }

    /// Moves past the key that [`existing`](Self::existing) has returned.
    pub(super) fn pass_existing(&mut self) {
        if let Some(Listing { keys, passed, .. }) = &mut self.listing {
            *passed = [keys.pop_front().map(|it| it.key), passed[0].take()];
        }
    }

    /// Frees the existing keys that have arrived, so that they are listed again. With `repeats_last`, that includes the
    /// key that was passed last.
    pub(super) fn forget_existing(&mut self, repeats_last: bool) {
        if let Some(listing) = self.listing.as_mut().filter(|listing| repeats_last || !listing.keys.is_empty()) {
            if repeats_last {
                listing.passed = [listing.passed[1].take(), None];
            }
            (listing.keys, listing.after, listing.more) = (VecDeque::new(), listing.passed[0].clone(), true);
        }
    }

    /// Reads the next page of existing keys. After an error, it can be called again.
    pub(super) async fn list(&mut self) -> Result<(), ClientError> {
        let Some(Listing { end, after, .. }) = &self.listing else { return Ok(()) };
        let list = ListBuilder::new(&self.client, &self.store, ReadLevel::Linear, self.prefix.clone());
        let (end, page) = (*end, after.iter().fold(list, ListBuilder::after).not_before(*end).page().await?);
        if !page.more && page.next_revision > end {
            let mut meanwhile = self.tail(Start::Offset(end), Some(page.next_revision));
            while let Some(item) = meanwhile.next().await {
                match item {
                    Ok(item) => self.consistent_from = self.consistent_from.max(Some(item.offset)),
                    Err(error) if self.client.is_trim(&error) => {
                        return Err(ClientError::Trimmed { position: end, first: self.client.status().await?.first });
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        if let Some(listing) = &mut self.listing {
            (listing.after, listing.more) = (page.keys.last().map(|last| last.key.clone()), page.more);
            listing.keys.extend(page.keys.into_iter().filter(|key| key.revision < end));
        }
        Ok(())
    }

    /// Converts the record that `tail` has just returned.
    pub(super) fn change_of(&self, item: Item, tail: &Tail) -> Option<Change> {
        let record = Some(item.stored.record).filter(|record| affects(&record.kind, &record.key, &self.prefix))?;
        let kind = match Kind::named(&record.kind)? {
            Kind::Put => ChangeKind::Put,
            Kind::Delete => ChangeKind::Delete,
            Kind::Expire => ChangeKind::Expire,
            Kind::DeletePrefix => ChangeKind::DeletePrefix,
            Kind::Result | Kind::Limit => return None,
        };
        // The header may be on a record that the watch does not get. A write never spans entries, and the records of
        // an entry arrive together and have the same time.
        let ends_write = record.headers.iter().any(|(name, _)| name == WRITE)
            || tail.peek().is_none_or(|next| (next.term, next.time) != (item.term, item.time));
        let is_last = ends_write && Some(item.offset) >= self.consistent_from;
        Some(Change { kind, key: record.key, value: record.value, revision: item.offset, is_last })
    }
}
