//! A replica's recent output hashes, for the comparison with other replicas' snapshots.

use std::collections::VecDeque;

/// The maximum number of hashes (8 MiB). A snapshot that is further behind is not compared.
const HASHES_MAX: usize = 1 << 20;

/// The rolling hash of outputs after each recent command.
#[derive(Debug)]
pub(super) struct HashHistory {
    /// The number of the command that the first hash belongs to.
    first: u64,
    hashes: VecDeque<u64>,
}

impl HashHistory {
    pub(super) fn new(command: u64, hash: u64) -> Self {
        Self { first: command, hashes: [hash].into() }
    }

    pub(super) fn push(&mut self, hash: u64) {
        if self.hashes.len() == HASHES_MAX {
            self.hashes.pop_front();
            self.first += 1;
        }
        self.hashes.push_back(hash);
    }

    /// Returns the hash after `command`, if it is known, and forgets the earlier ones.
    pub(super) fn advance_to(&mut self, command: u64) -> Option<u64> {
        let index = usize::try_from(command.checked_sub(self.first)?).ok()?;
        let hash = *self.hashes.get(index)?;
        self.hashes.drain(..index);
        self.first = command;
        Some(hash)
    }
}
