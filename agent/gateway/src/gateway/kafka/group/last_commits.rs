//! Remembers a group's last commit for each partition, so that its repetition need not be written.
//!
//! Idle consumers commit the same offsets every few seconds. Such a commit can be skipped only if the last one is known
//! to be stored. Otherwise an earlier commit with an unknown outcome could still take effect after it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The number of partitions that a group remembers, in about 1 MiB. A further one makes it forget them all.
const PARTITIONS_MAX: usize = 16_384;

/// A commit that a log has stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoredCommit {
    /// A hash of the log, the consumer, the offset and the metadata.
    pub(super) content: u128,
    /// The epoch of the consumer's fence, which ends with any change by a native client.
    pub(super) epoch: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Last {
    /// The commit with this number has begun.
    Running(u64),
    Stored(StoredCommit),
}

/// The last commits under one lock, by a hash of the topic's name and the partition's index.
#[derive(Clone, Default)]
pub(super) struct LastCommits(Arc<Mutex<HashMap<u128, Last>>>);

/// The commit of one partition. If it is dropped without [`stored`](Self::stored), the next one is written.
pub(super) struct RunningCommit {
    all: LastCommits,
    partition: u128,
    counter: u64,
    /// The previous commit, if it was stored and no other has begun since.
    pub(super) previous: Option<StoredCommit>,
}

impl LastCommits {
    fn partitions(&self) -> MutexGuard<'_, HashMap<u128, Last>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins the commit `counter` for a partition. Commits must begin in the order of their counters.
    pub(super) fn begin(&self, topic: &str, index: i32, counter: u64) -> RunningCommit {
        let partition = xxh3_128_with_seed(topic.as_bytes(), index as u64);
        let previous = match self.partitions().insert(partition, Last::Running(counter)) {
            Some(Last::Stored(previous)) => Some(previous),
            Some(Last::Running(_)) | None => None,
        };
        RunningCommit { all: self.clone(), partition, counter, previous }
    }
}

impl RunningCommit {
    /// Records that the log has this commit, unless a later one has begun.
    pub(super) fn stored(self, stored: StoredCommit) {
        let mut partitions = self.all.partitions();
        if partitions.len() > PARTITIONS_MAX {
            partitions.clear();
        }
        if let Some(last) = partitions.get_mut(&self.partition).filter(|last| **last == Last::Running(self.counter)) {
            *last = Last::Stored(stored);
        }
    }
}

impl Drop for RunningCommit {
    fn drop(&mut self) {
        let mut partitions = self.all.partitions();
        if partitions.get(&self.partition) == Some(&Last::Running(self.counter)) {
            partitions.remove(&self.partition);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: StoredCommit = StoredCommit { content: 1, epoch: 7 };
    const B: StoredCommit = StoredCommit { content: 2, epoch: 7 };

    #[test]
    fn commit_with_an_unknown_outcome_makes_the_next_one_write() {
        let all = LastCommits::default();
        all.begin("orders", 0, 1).stored(A);
        assert_eq!(all.begin("orders", 1, 2).previous, None);
        assert_eq!(all.begin("orders", 0, 2).previous, Some(A));
        assert_eq!(all.begin("orders", 0, 3).previous, None);
        assert!(all.partitions().is_empty());
    }

    #[test]
    fn only_the_newest_of_concurrent_commits_is_remembered() {
        let all = LastCommits::default();
        all.begin("orders", 0, 1).stored(A);
        let (older, newer) = (all.begin("orders", 0, 2), all.begin("orders", 0, 3));
        assert_eq!((older.previous, newer.previous), (Some(A), None));
        // The newer one may still arrive at the log.
        drop(newer);
        older.stored(B);
        let (older, newer) = (all.begin("orders", 0, 4), all.begin("orders", 0, 5));
        assert_eq!(older.previous, None);
        newer.stored(A);
        older.stored(B);
        assert_eq!(all.begin("orders", 0, 6).previous, Some(A));
    }
}
