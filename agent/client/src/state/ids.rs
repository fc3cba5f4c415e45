//! The table of idempotency keys, with the first output for each. It is part of the replicated state.

use super::machine::IdLimits;
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};

/// The maximum total size of the stored outputs. It bounds the table even if outputs are large.
const OUTPUT_BYTES_MAX: usize = 256 << 20;

/// The 128-bit hash of an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct IdHash(u64, u64);

impl IdHash {
    /// Ids are often chosen by end users, so the hash must resist deliberate collisions.
    pub(super) fn of(id: &str) -> Self {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, id.as_bytes());
        let word = |at: usize| u64::from_le_bytes(std::array::from_fn(|byte| digest.as_ref()[at + byte]));
        Self(word(0), word(8))
    }
}

/// The first command with an id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FirstUse {
    pub(super) id: IdHash,
    pub(super) offset: u64,
    pub(super) time_us: i64,
    #[serde(with = "serde_bytes")]
    pub(super) output: Box<[u8]>,
}

/// The remembered ids, oldest first.
#[derive(Debug, Default)]
pub(super) struct IdTable {
    uses: VecDeque<FirstUse>,
    /// Each id's index in `uses`, plus `expired`. It is never iterated.
    index: HashMap<IdHash, u64>,
    expired: u64,
    output_bytes: usize,
}

impl IdTable {
    pub(super) fn uses(&self) -> &VecDeque<FirstUse> {
        &self.uses
    }

    pub(super) fn get(&self, id: IdHash) -> Option<&FirstUse> {
        self.uses.get(usize::try_from(self.index.get(&id)? - self.expired).ok()?)
    }

    pub(super) fn is_full(&self, limits: IdLimits) -> bool {
        self.uses.len() >= limits.capacity || self.output_bytes >= OUTPUT_BYTES_MAX
    }

    pub(super) fn insert(&mut self, first: FirstUse) {
        self.index.insert(first.id, self.expired + self.uses.len() as u64);
        self.output_bytes += first.output.len();
        self.uses.push_back(first);
    }

    /// Forgets the ids that are older than the retention at the log time `now_us`.
    pub(super) fn expire(&mut self, now_us: i64, limits: IdLimits) {
        let retention_us = i64::try_from(limits.retention.as_micros()).unwrap_or(i64::MAX);
        while self.uses.front().is_some_and(|first| now_us.saturating_sub(first.time_us) > retention_us) {
            let Some(first) = self.uses.pop_front() else { break };
            self.index.remove(&first.id);
            self.output_bytes -= first.output.len();
            self.expired += 1;
        }
    }
}

impl FromIterator<FirstUse> for IdTable {
    fn from_iter<I: IntoIterator<Item = FirstUse>>(uses: I) -> Self {
        let mut table = Self::default();
        uses.into_iter().for_each(|first| table.insert(first));
        table
    }
}
