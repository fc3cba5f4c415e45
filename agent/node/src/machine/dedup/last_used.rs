//! Orders producers by their last use, so that finding the oldest and counting the recent ones need no scan.
//!
//! The index is derived from the table of producers, and is not saved in checkpoints.

use super::super::paged_map::{Item, NEVER, PagedMap};
use super::ids::client_of;

/// The producers to search.
#[derive(Clone, Copy, Debug)]
pub(super) enum Among {
    All,
    /// Those of the client or team that this id belongs to.
    ClientOf(u128),
}

/// A group of producers (8 bytes), the time of the last use (4) and an id (16). All are big-endian, so that they sort.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Row([u8; 28]);

impl Row {
    fn new(among: Among, used_s: u32, id: u128) -> Self {
        let group = match among {
            Among::All => 0,
            Among::ClientOf(id) => 1 + u64::from(client_of(id)),
        };
        let mut key = [0; 28];
        key[..8].copy_from_slice(&group.to_be_bytes());
        key[8..12].copy_from_slice(&used_s.to_be_bytes());
        key[12..].copy_from_slice(&id.to_be_bytes());
        Self(key)
    }
}

impl Item for Row {
    fn key(&self) -> &[u8] {
        &self.0
    }

    fn weight(&self) -> u64 {
        0
    }

    fn deadline(&self) -> u64 {
        NEVER
    }
}

/// Lists each producer twice: among all, and among those of its client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LastUsed(PagedMap<Row>);

impl LastUsed {
    pub(super) fn insert(&mut self, id: u128, used_s: u32) {
        for among in [Among::All, Among::ClientOf(id)] {
            self.0.insert(Row::new(among, used_s, id));
        }
    }

    pub(super) fn remove(&mut self, id: u128, used_s: u32) {
        for among in [Among::All, Among::ClientOf(id)] {
            self.0.remove(Row::new(among, used_s, id).key());
        }
    }

    /// Returns the least recently used producer. Every release must break ties alike: by the lowest id.
    pub(super) fn oldest(&self) -> Option<u128> {
        let Row(key) = self.0.iter().next()?;
        key.last_chunk().copied().map(u128::from_be_bytes)
    }

    /// Counts the producers that were last used at `since_s` or later.
    pub(super) fn count_since(&self, among: Among, since_s: u32) -> usize {
        self.0.count_between(Row::new(among, since_s, 0).key(), Row::new(among, u32::MAX, u128::MAX).key())
    }
}
