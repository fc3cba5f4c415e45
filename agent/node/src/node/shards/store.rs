//! Keeps the catalog file up to date. The agent acts only on what the file durably contains.

use crate::machine::catalog::Catalog;
use crate::machine::catalog_command::Readmission;
use crate::node::shard_io::CatalogFile;
use crate::node::stored_catalog::{KeptVote, StoredCatalog};
use quorate_raft::{LogIndex, Mono, NodeId, Position, Term, mutant};
use std::collections::BTreeSet;
use std::time::Duration;

/// The delay before a failed save is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of logs that the file remembers after they have left the catalog. They matter only if an older catalog
/// returns through a recovery.
const FORMER_LOGS_MAX: usize = 16_384;

/// The durable content of the catalog file, and the changes that are not durable yet.
#[derive(Debug, Default)]
pub(super) struct CatalogStore {
    durable: StoredCatalog,
    /// The content with all changes.
    latest: StoredCatalog,
    /// The seeds in `created` of `durable` and of `latest`.
    durably_created: BTreeSet<u64>,
    created: BTreeSet<u64>,
    is_changed: bool,
    saving: Option<StoredCatalog>,
    retry_at: Mono,
    /// Whether the file was lost, and with it the list of the logs that this disk has had.
    is_lost: bool,
}

impl CatalogStore {
    pub(super) fn new(file: CatalogFile) -> Self {
        match file {
            CatalogFile::Absent => Self::default(),
            CatalogFile::Lost => Self { is_lost: true, ..Self::default() },
            CatalogFile::Found(stored) => {
                let created: BTreeSet<u64> = stored.created.iter().copied().collect();
                Self {
                    durable: stored.clone(),
                    latest: stored,
                    durably_created: created.clone(),
                    created,
                    ..Self::default()
                }
            }
        }
    }

    /// Returns the content that the agent may act on.
    pub(super) fn durable(&self) -> &StoredCatalog {
        if mutant!(CatalogUsedBeforeSaved) { &self.latest } else { &self.durable }
    }

    pub(super) fn latest(&self) -> &StoredCatalog {
        &self.latest
    }

    /// Returns whether the content that the agent may act on says that this disk has had a folder for the log `seed`.
    pub(super) fn was_created(&self, seed: u64) -> bool {
        if mutant!(CatalogUsedBeforeSaved) { &self.created } else { &self.durably_created }.contains(&seed)
    }

    /// Like [`was_created`](Self::was_created), with the changes that are not durable yet.
    pub(super) fn is_listed(&self, seed: u64) -> bool {
        self.created.contains(&seed)
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Replaces the catalog with a trusted one, unless that is an older version from the same main log.
    /// `me` is this agent's node id.
    pub(super) fn offer(&mut self, me: NodeId, main_log: [u8; 16], catalog: &Catalog) {
        if self.latest.main_log == Some(main_log) && catalog.version() <= self.latest.catalog.version() {
            return;
        }
        (self.latest.main_log, self.latest.catalog, self.is_changed) = (Some(main_log), catalog.clone(), true);
        if std::mem::take(&mut self.is_lost) {
            // This disk may have voted in any shard, also in one that has moved away since.
            catalog.content().live_shards().for_each(|(_, shard)| self.note_created(shard.seed()));
            if catalog.content().live_shards().any(|(_, shard)| shard.rebuilds.contains_key(&me)) {
                self.latest.readmitted_until = catalog.version();
            }
        }
        self.take_readmissions(me);
        let listed: BTreeSet<u64> = catalog.content().shards.values().map(|shard| shard.seed()).collect();
        self.latest.kept.retain(|seed, _| listed.contains(seed));
        self.latest.inherited_floors.retain(|seed, _| listed.contains(seed));
        let mut excess = self.latest.created.len().saturating_sub(FORMER_LOGS_MAX + listed.len());
        self.latest.created.retain(|seed| {
            let is_dropped = excess > 0 && !listed.contains(seed);
            excess -= usize::from(is_dropped);
            !is_dropped
        });
        self.created = self.latest.created.iter().copied().collect();
    }

    /// Turns the new readmissions of the agent `me` into kept votes. It counts as having voted for itself, so it votes
    /// for no other member in the leader's term.
    fn take_readmissions(&mut self, me: NodeId) {
        let (catalog, taken_until) = (self.latest.catalog.clone(), self.latest.readmitted_until);
        for (_, shard) in catalog.content().live_shards() {
            let Some(&Some((version, Readmission { term, last, .. }))) = shard.rebuilds.get(&me) else { continue };
            if version > taken_until || mutant!(ReadmissionUsedTwice) {
                self.latest.readmitted_until = self.latest.readmitted_until.max(version);
                let (term, last) = if mutant!(RebuiltWithoutFloor) { (1, (0, 0)) } else { (term, last) };
                self.keep_vote(shard.seed(), KeptVote { term, vote: Some(me), last });
            }
        }
    }

    /// Records that this disk has a folder for the log `seed`.
    pub(super) fn note_created(&mut self, seed: u64) {
        if self.created.insert(seed) {
            self.latest.created.push(seed);
            self.is_changed = true;
        }
    }

    /// Records the vote of a replica that is about to be deleted.
    pub(super) fn keep_vote(&mut self, seed: u64, vote: KeptVote) {
        self.is_changed |= self.latest.kept.insert(seed, vote) != Some(vote);
    }

    /// Records that a folder has taken over the kept vote of the log `seed`, if there is one.
    pub(super) fn hand_over_vote(&mut self, seed: u64) {
        if let Some(kept) = self.latest.kept.remove(&seed) {
            self.latest.inherited_floors.insert(seed, kept.last);
            self.is_changed = true;
        }
    }

    /// Returns the vote floor that the replica of the log `seed` has from an earlier replica on this disk.
    pub(super) fn inherited_floor(&self, seed: u64) -> Option<Position> {
        let (index, term) = *self.latest.inherited_floors.get(&seed)?;
        Some(Position { index: LogIndex(index), term: Term(term) })
    }

    /// Forgets the inherited vote floors of the logs whose seeds `has_ended` selects.
    pub(super) fn forget_floors(&mut self, has_ended: impl Fn(u64) -> bool) {
        let before = self.latest.inherited_floors.len();
        self.latest.inherited_floors.retain(|seed, _| !has_ended(*seed));
        self.is_changed |= self.latest.inherited_floors.len() != before;
    }

    /// Returns whether a change of the kept vote of the log `seed` is not durable yet.
    pub(super) fn is_saving_vote(&self, seed: u64) -> bool {
        let durable = self.durable().kept.get(&seed);
        self.saving.iter().chain([&self.latest]).any(|content| content.kept.get(&seed) != durable)
    }

    pub(super) fn needs_save(&self, now: Mono) -> bool {
        self.is_changed && self.saving.is_none() && now >= self.retry_at
    }

    /// Returns the content to save, if a save is due.
    pub(super) fn next_save(&mut self, now: Mono) -> Option<StoredCatalog> {
        if !self.needs_save(now) {
            return None;
        }
        self.is_changed = false;
        Some(self.saving.insert(self.latest.clone()).clone())
    }

    /// Handles the end of a save.
    pub(super) fn saved(&mut self, now: Mono, is_durable: bool) {
        match self.saving.take() {
            Some(saved) if is_durable => {
                self.durably_created = saved.created.iter().copied().collect();
                self.durable = saved;
            }
            Some(_) => (self.is_changed, self.retry_at) = (true, now.after(RETRY_DELAY)),
            None => {}
        }
    }
}
