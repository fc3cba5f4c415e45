//! Tracks the partitions with shards in which a group may have offsets, so that listing them need not ask every shard.
//!
//! The index is complete once one listing has searched all shards. It is then stored with the group's members, and a
//! commit to a further partition waits until the stored index has that partition.

use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

/// The limits beyond which a group has no index. Its stored form then takes at most 150 KiB.
const TOPICS_MAX: usize = 1024;
const PARTITIONS_MAX: usize = 16_384;

/// The indexes of partitions, by the Kafka names of their topics. Deleted topics may remain.
pub(super) type Partitions = BTreeMap<String, BTreeSet<i32>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coverage {
    /// Only the commits of this coordinator are known.
    Partial,
    Complete,
    /// A limit was exceeded. The next coordinator starts again, without the deleted topics.
    Overflowed,
}

pub(super) struct OffsetIndex {
    partitions: Partitions,
    coverage: Coverage,
    /// The number of changes that must be stored, and the number of those that are.
    version: u64,
    saved: watch::Sender<u64>,
}

impl OffsetIndex {
    /// Continues with the index that an earlier coordinator has stored, if any.
    pub(super) fn restore(stored: Option<Partitions>) -> Self {
        let coverage = if stored.is_some() { Coverage::Complete } else { Coverage::Partial };
        Self { partitions: stored.unwrap_or_default(), coverage, version: 0, saved: watch::Sender::new(0) }
    }

    /// Adds partitions. Their commits may be written once [`saved`](Self::saved) has resolved.
    pub(super) fn add<'a>(&mut self, partitions: impl IntoIterator<Item = (&'a str, i32)>) {
        let mut has_grown = false;
        for (topic, index) in partitions.into_iter().filter(|_| self.coverage != Coverage::Overflowed) {
            if !self.partitions.get(topic).is_some_and(|known| known.contains(&index)) {
                has_grown = self.partitions.entry(topic.into()).or_default().insert(index);
            }
        }
        if !has_grown {
            return;
        }
        self.version += u64::from(self.coverage == Coverage::Complete);
        let count: usize = self.partitions.values().map(BTreeSet::len).sum();
        if self.partitions.len() > TOPICS_MAX || count > PARTITIONS_MAX {
            self.partitions.clear();
            self.coverage = Coverage::Overflowed;
        }
    }

    /// Adds the partitions that a search of all shards has found while this agent was the coordinator.
    pub(super) fn complete<'a>(&mut self, found: impl IntoIterator<Item = (&'a str, i32)>) {
        self.add(found);
        if self.coverage == Coverage::Partial {
            self.coverage = Coverage::Complete;
            self.version += 1;
        }
    }

    /// Resolves once the changes so far are stored, with `true`, or with `false` if the group is released first.
    pub(super) fn saved(&self) -> impl Future<Output = bool> + use<> {
        let (mut saved, version) = (self.saved.subscribe(), self.version);
        async move { saved.wait_for(|saved| *saved >= version).await.is_ok() }
    }

    pub(super) fn is_unsaved(&self) -> bool {
        *self.saved.borrow() < self.version
    }

    /// Returns what to store, and the argument for [`end_save`](Self::end_save).
    pub(super) fn begin_save(&self) -> (Option<Partitions>, u64) {
        ((self.coverage == Coverage::Complete).then(|| self.partitions.clone()), self.version)
    }

    pub(super) fn end_save(&mut self, version: u64) {
        self.saved.send_replace(version);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn commit_to_a_further_partition_waits_only_if_the_index_is_stored() {
        let mut index = OffsetIndex::restore(None);
        index.add([("orders", 1)]);
        assert_eq!((index.saved().now_or_never(), index.begin_save().0), (Some(true), None));
        index.complete([("orders", 0)]);
        let (stored, version) = index.begin_save();
        assert_eq!(stored, Some([("orders".into(), [0, 1].into())].into()));
        index.add([("orders", 2)]);
        index.end_save(version);
        assert_eq!(index.saved().now_or_never(), None, "the save began before the addition");
        index.end_save(index.begin_save().1);
        index.add([("orders", 2)]);
        assert_eq!(index.saved().now_or_never(), Some(true));
    }

    #[test]
    fn index_that_overflows_is_removed_before_the_commit() {
        let mut index = OffsetIndex::restore(Some(Partitions::new()));
        index.add((0..=PARTITIONS_MAX as i32).map(|at| ("orders", at)));
        index.complete([]);
        assert_eq!((index.is_unsaved(), index.begin_save().0), (true, None));
    }
}
