//! Tracks the entries that this leader has proposed but not applied, for validating conditional and idempotent appends.

use quorate_protocol::record::dedup_header::{DedupHeader, DedupSource};
use quorate_raft::LogIndex;
use quorate_raft::wal::EntryHeader;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// An idempotency key, producer or consumer that an append updates. Each can be in only one unapplied entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DedupKey {
    Id(u128),
    Producer(u128),
    Consumer(u128),
}

impl DedupKey {
    /// Returns all keys that an append with this dedup header updates.
    pub(super) fn all_of(dedup_header: &DedupHeader) -> impl Iterator<Item = Self> {
        let consumer_commit = dedup_header.commit.map(|consumer_commit| Self::Consumer(consumer_commit.id));
        [Self::from(dedup_header.key)].into_iter().chain(consumer_commit)
    }
}

impl From<DedupSource> for DedupKey {
    fn from(by: DedupSource) -> Self {
        match by {
            DedupSource::Id { id, .. } => Self::Id(id),
            DedupSource::Producer { id, .. } => Self::Producer(id),
        }
    }
}

/// The effects of the appends that were accepted for the entry that is being built.
#[derive(Debug, Default)]
pub(super) struct EarlierAppends {
    pub(super) keys: BTreeSet<DedupKey>,
    /// The record count of each producer after these appends.
    pub(super) counts: BTreeMap<u128, u64>,
}

impl EarlierAppends {
    pub(super) fn add(&mut self, dedup_header: &DedupHeader) {
        self.keys.extend(DedupKey::all_of(dedup_header));
        if let DedupSource::Producer { id, at, .. } = dedup_header.key {
            self.counts.insert(id, at + u64::from(dedup_header.count));
        }
    }

    /// Returns whether the producer of `dedup_header` has an accepted append.
    pub(super) fn has_producer_of(&self, dedup_header: &DedupHeader) -> bool {
        matches!(dedup_header.key, DedupSource::Producer { id, .. } if self.counts.contains_key(&id))
    }
}

/// The effects of the leader's unapplied entries that later appends may depend on.
#[derive(Debug, Default)]
pub(super) struct UnappliedEntries {
    /// The unapplied entries that update an idempotency key, producer or consumer, oldest first, each with what it
    /// updates.
    entries: VecDeque<(LogIndex, Vec<DedupKey>)>,
    keys: BTreeSet<DedupKey>,
    /// The index and end offset of the newest unapplied entry with records.
    newest: Option<(LogIndex, u64)>,
    /// The index of the newest unapplied internal command that may change the owner of a producer or consumer.
    command_index: Option<LogIndex>,
}

impl UnappliedEntries {
    pub(super) fn has(&self, key: DedupKey) -> bool {
        self.keys.contains(&key)
    }

    pub(super) fn keys(&self) -> &BTreeSet<DedupKey> {
        &self.keys
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the offset after the newest record, if that record is not applied yet.
    pub(super) fn end(&self) -> Option<u64> {
        self.newest.map(|(_, end)| end)
    }

    /// Returns whether an unapplied entry may give a producer a new owner. That happens when a client opens the
    /// producer.
    pub(super) fn may_change_owner(&self) -> bool {
        self.command_index.is_some()
    }

    pub(super) fn push(&mut self, header: &EntryHeader, keys: Vec<DedupKey>) {
        self.newest = Some((header.index, header.next_offset()));
        if !keys.is_empty() {
            self.keys.extend(&keys);
            self.entries.push_back((header.index, keys));
        }
    }

    pub(super) fn command_proposed(&mut self, index: LogIndex) {
        self.command_index = Some(index);
    }

    /// Removes all entries up to and including `up_to`, which have been applied.
    pub(super) fn applied(&mut self, up_to: LogIndex) {
        while self.entries.front().is_some_and(|(index, _)| *index <= up_to) {
            let Some((_, keys)) = self.entries.pop_front() else { break };
            for key in &keys {
                self.keys.remove(key);
            }
        }
        self.newest = self.newest.filter(|(index, _)| *index > up_to);
        self.command_index = self.command_index.filter(|index| *index > up_to);
    }
}
