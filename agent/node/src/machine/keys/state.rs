//! The current values of all stores, and how records change them.

use super::entry::{KeyEntry, Version, qualified};
use super::sessions::{Lookup, Sessions, WriteResult};
use crate::machine::paged_map::{NEVER, PagedMap, Removed};
use crate::machine::teams::Prefixes;
use quorate_protocol::kv::TOTAL_BYTES_DEFAULT;
use quorate_protocol::record::kv::Kind;
use quorate_protocol::record::kv_codec::{KvRecord, numbers};
use quorate_protocol::record::outlines;
use quorate_raft::wal::EntryHeader;

/// The keys of all stores. Cloning takes microseconds, regardless of their number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    pub(super) entries: PagedMap<KeyEntry>,
    pub(super) sessions: Sessions,
    pub(super) bytes_max: u64,
    /// The lease clock at the last write with a time to live, or zero if there was none.
    pub(super) clock_us: u64,
    pub(super) scratch: Scratch,
}

/// Memory that is not part of the replicated state. Clones do not share it, and comparisons ignore it.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    /// Deleted keys that have not been freed yet. Freeing a million at once would delay heartbeats.
    deleted: Removed<KeyEntry>,
    /// The size of all keys that this copy has applied a put for.
    bytes_written: u64,
    /// The pieces of a large checkpoint item that have been loaded so far.
    pub(super) pieces: Vec<u8>,
}

impl Clone for Scratch {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for Scratch {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Scratch {}

impl Default for Keys {
    fn default() -> Self {
        let (entries, sessions, scratch) = Default::default();
        Self { entries, sessions, bytes_max: TOTAL_BYTES_DEFAULT, clock_us: 0, scratch }
    }
}

impl Keys {
    /// Returns the number of keys.
    #[expect(clippy::len_without_is_empty, reason = "no caller needs it")]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the size of all keys, as it counts towards [`bytes_max`](Self::bytes_max).
    pub(crate) fn bytes(&self) -> u64 {
        self.entries.weight()
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Returns the total size of the puts that were applied since this state was loaded or cloned.
    pub(crate) fn bytes_written(&self) -> u64 {
        self.scratch.bytes_written
    }

    /// Returns the size of the keys in all stores that start with one of their store's `prefixes`.
    pub(crate) fn bytes_under(&self, prefixes: impl Fn(&str) -> Prefixes) -> u64 {
        // The zero byte after a store's name sorts before this one.
        let next_store = |store: &&str| self.entries.list(Vec::new(), Some([store.as_bytes(), &[1]].concat())).next();
        let first = self.entries.iter().next().map(KeyEntry::store);
        let bytes_in = |store: &str| {
            let weigh = |prefix: &String| self.entries.weigh_prefix(&qualified(store, prefix));
            prefixes(store).as_slice().iter().map(weigh).sum::<u64>()
        };
        std::iter::successors(first, |store| next_store(store).map(KeyEntry::store)).map(bytes_in).sum()
    }

    /// Returns the memory of a session without its results below `awaited`. An unknown session counts as an empty one.
    pub(crate) fn session_bytes(&self, session: u64, awaited: u64) -> u64 {
        self.sessions.bytes_of(session, awaited)
    }

    /// Returns the limit on the memory for the results of writes.
    pub(crate) fn result_bytes_max(&self) -> u64 {
        self.sessions.bytes_max
    }

    /// Returns a lower bound for the lease clock.
    pub(crate) fn clock_us(&self) -> u64 {
        self.clock_us
    }

    /// Looks up a key that is [`qualified`] with its store.
    pub(crate) fn get(&self, qualified: &[u8]) -> Option<Version<'_>> {
        self.entries.get(qualified).map(KeyEntry::version)
    }

    /// Iterates over the keys of `store` that start with `prefix` and follow `after`.
    pub(crate) fn list(&self, store: &str, prefix: &str, after: Option<&str>) -> impl Iterator<Item = Version<'_>> {
        let after = after.map(|after| qualified(store, after));
        self.entries.list(qualified(store, prefix), after).map(KeyEntry::version)
    }

    pub(crate) fn count_prefix(&self, store: &str, prefix: &str) -> usize {
        self.entries.count_prefix(&qualified(store, prefix))
    }

    /// Returns whether any key has a time to live.
    pub(crate) fn has_deadlines(&self) -> bool {
        self.clock_us > 0 && self.entries.deadline() != NEVER
    }

    /// Iterates over the keys whose deadline is `clock_us` or earlier, each with its store.
    pub(crate) fn expired(&self, clock_us: u64) -> impl Iterator<Item = (&str, Version<'_>)> {
        self.entries.due(clock_us).map(|entry| (entry.store(), entry.version()))
    }

    /// Ends a key's time to live, if it has one. The leader then deletes the key with a record, which watches see.
    pub(crate) fn end_ttl(&mut self, store: &str, key: &str) {
        let version = self.get(&qualified(store, key)).filter(|version| version.deadline_us.is_some());
        if let Some(expired) = version.and_then(|it| KeyEntry::new(store, Version { deadline_us: Some(1), ..it })) {
            self.entries.insert(expired);
        }
    }

    /// Looks up the write `seq` of `session`, which was first sent after the log index `sent_after` was applied.
    pub(crate) fn look_up(&self, session: u64, seq: u64, sent_after: u64) -> Lookup<'_> {
        self.sessions.look_up(session, seq, sent_after)
    }

    /// Discards the results of all writes. Used after a restore from a backup, because sessions refer to the indexes of
    /// the old log.
    pub fn clear_sessions(&mut self) {
        if *self != Self::default() {
            // Every client has seen index 1. A horizon of zero could make a used store look like one that a checkpoint
            // has lost.
            self.sessions = Sessions { table: PagedMap::default(), horizon: 1, bytes_max: self.sessions.bytes_max };
        }
    }

    /// Frees about `count` keys of deleted prefixes.
    pub(crate) fn free_deleted(&mut self, mut count: usize) {
        while count > 0
            && let Some(page) = self.scratch.deleted.pop()
        {
            count = count.saturating_sub(page.len());
        }
    }

    /// Applies a batch of the store's records.
    pub(super) fn apply_batch(&mut self, header: &EntryHeader, batch: &[u8]) -> Option<()> {
        for (offset, outline) in (header.base_offset..).zip(outlines(batch).ok()?) {
            let outline = outline.ok()?;
            let record = KvRecord::decode(&outline).ok()?;
            let result = self.apply_record(offset, &record)?;
            if let Some(write) = record.write {
                self.sessions.record(write, result, header.index.0);
            }
        }
        // Free keys faster than they can be written, so that deleted ones never accumulate.
        self.free_deleted(2 * header.count as usize);
        Some(())
    }

    fn apply_record(&mut self, offset: u64, record: &KvRecord<'_>) -> Option<WriteResult> {
        let KvRecord { store, key, value, ttl, .. } = *record;
        let mut deleted = 0;
        match record.kind {
            Kind::Put => {
                self.clock_us = self.clock_us.max(ttl.map_or(0, |ttl| ttl.clock_us.max(1)));
                let version = Version { key, value, revision: offset, deadline_us: ttl.map(|ttl| ttl.deadline_us) };
                self.scratch.bytes_written += version.weight();
                self.entries.insert(KeyEntry::new(store, version)?);
            }
            Kind::Delete => drop(self.entries.remove(&qualified(store, key))),
            Kind::Expire => {
                let key = qualified(store, key);
                if self.get(&key).map(|version| version.revision) == record.revision {
                    self.entries.remove(&key);
                }
            }
            Kind::DeletePrefix => {
                let before = self.len();
                self.scratch.deleted.append(&mut self.entries.remove_prefix(&qualified(store, key)));
                deleted = (before - self.len()) as u64;
            }
            Kind::Result => return Some(WriteResult::Encoded(value.into())),
            Kind::Limit => [self.bytes_max, self.sessions.bytes_max] = numbers(std::str::from_utf8(value).ok()?)?,
        }
        Some(WriteResult::Written { revision: offset, deleted })
    }
}
