//! Offers the logs that `recover` or `restore` has made on this disk to the leader of the main log, and reports the folders
//! that were set aside.
//!
//! An offered log stays closed until the catalog names it. Its mark stays too, so it is offered again if an older catalog
//! returns.

use super::folders::Folders;
use super::store::CatalogStore;
use crate::node::shard_io::ShardKey;
use crate::node::shard_message::{FolderProblem, OfferedLog, ReplicaReport};
use quorate_protocol::topics::ReplicaProblemKind;
use std::collections::{BTreeMap, BTreeSet};

/// The folders that recoveries have created or replaced.
#[derive(Debug)]
pub(super) struct Offers {
    /// The log id of each folder that has the mark.
    marked: BTreeMap<ShardKey, [u8; 16]>,
    set_aside: BTreeSet<ShardKey>,
}

impl Offers {
    pub(super) fn new(marked: BTreeMap<ShardKey, [u8; 16]>, set_aside: BTreeSet<ShardKey>) -> Self {
        Self { marked, set_aside }
    }

    /// Records the offered folders in the catalog file. One that is lost after its adoption is then not created empty.
    pub(super) fn tick(&mut self, folders: &Folders, store: &mut CatalogStore) {
        self.marked.retain(|key, _| folders.contains(*key));
        // Saving before the first catalog would hide that the file was lost.
        if store.latest().catalog.is_enabled() {
            self.marked.keys().for_each(|key| store.note_created(key.seed));
        }
    }

    pub(super) fn on_set_aside(&mut self, key: ShardKey) {
        self.set_aside.insert(key);
    }

    /// Adds the offers and the folders that were set aside to this agent's report.
    pub(super) fn add_to(&self, report: &mut ReplicaReport, store: &CatalogStore) {
        let stored = store.durable();
        let mut offered = BTreeSet::new();
        for (key, log_id) in &self.marked {
            if !stored.catalog.content().shards.get(&key.number).is_some_and(|shard| shard.may_adopt(log_id)) {
                continue;
            }
            if store.was_created(key.seed) {
                report.offers.push(OfferedLog { shard: key.number, log_id: *log_id });
            }
            offered.insert(*key);
        }
        for unknown in &mut report.problems {
            let key = ShardKey { number: unknown.shard, seed: unknown.seed };
            if offered.contains(&key) {
                unknown.kind = ReplicaProblemKind::Offered;
                unknown.what = format!("the folder shards/{key} waits for the leader of the main log to adopt it");
            }
        }
        report.problems.extend(self.set_aside.iter().map(|key| FolderProblem {
            shard: key.number,
            seed: key.seed,
            kind: ReplicaProblemKind::SetAside,
            what: key.describe_superseded(),
        }));
    }
}
