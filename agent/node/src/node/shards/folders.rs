//! Decides which folders of shards this agent creates, opens and deletes.
//!
//! A disk records in its catalog file that it has a folder for a log before the replica sends anything. It creates another
//! only if the file has the vote of the last one, or one from a rebuild.
//! Only a tombstone or a finished move deletes a folder.

use super::store::CatalogStore;
use crate::checkpoint;
use crate::machine::bootstrap::Bootstrap;
use crate::machine::catalog::{Content, Shard};
use crate::node::shard_io::{ShardKey, ShardOutput};
use crate::node::shard_message::FolderProblem;
use crate::node::stored_catalog::KeptVote;
use quorate_protocol::codec;
use quorate_protocol::limits::printable;
use quorate_protocol::topics::ReplicaProblemKind;
use quorate_raft::wal::{Batch, CHAIN_GENESIS, Entry, EntryFields, EntryKind};
use quorate_raft::{HardState, LogIndex, Mono, NodeId, Position, Term, Wall, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The delay before a failed creation or deletion is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The delay before a folder that did not open is tried again. The cause may have been temporary, or an operator may
/// have removed it.
const REOPEN_DELAY: Duration = Duration::from_secs(10);

/// What is known about a folder that exists or may exist.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Folder {
    Closed,
    /// An operation on the folder is in progress.
    Busy,
    Open,
    /// The last operation failed.
    Failed {
        operation: Operation,
        retry_at: Mono,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Create,
    Open,
    Delete,
    SetAside,
}

/// The folders of shards on this disk.
#[derive(Debug, Default)]
pub(super) struct Folders {
    all: BTreeMap<ShardKey, Folder>,
    /// The last error of each folder whose operation has not succeeded since.
    errors: BTreeMap<ShardKey, (Operation, String)>,
}

pub(super) fn key_of(number: u32, shard: &Shard) -> ShardKey {
    ShardKey { number, seed: shard.seed() }
}

impl Folders {
    pub(super) fn new(existing: BTreeSet<ShardKey>) -> Self {
        Self { all: existing.into_iter().map(|key| (key, Folder::Closed)).collect(), errors: BTreeMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn contains(&self, key: ShardKey) -> bool {
        self.all.contains_key(&key)
    }

    /// Returns the folders whose logs `catalog` has replaced or declined. The caller must set them aside.
    pub(super) fn next_superseded(&mut self, catalog: &Content, now: Mono) -> Vec<ShardKey> {
        let mut keys = Vec::new();
        for (key, folder) in &mut self.all {
            let is_ready = match folder {
                Folder::Busy => false,
                Folder::Failed { operation: Operation::SetAside, retry_at } => now >= *retry_at,
                Folder::Closed | Folder::Open | Folder::Failed { .. } => true,
            };
            if is_ready && catalog.shards.get(&key.number).is_some_and(|shard| shard.superseded.contains(&key.seed)) {
                *folder = Folder::Busy;
                keys.push(*key);
            }
        }
        keys
    }

    /// Starts the operations that bring the folders closer to the stored catalog.
    pub(super) fn next_operations(&mut self, me: NodeId, store: &mut CatalogStore, now: Mono) -> Vec<ShardOutput> {
        let catalog = store.durable().catalog.clone();
        let (content, mut outputs) = (catalog.content(), Vec::new());
        for (&number, shard) in &content.shards {
            let key = key_of(number, shard);
            let (folder, is_holder) = (self.all.get(&key), shard.holders.contains(&me));
            let must_go = shard.is_deleted || shard.former.contains(&me);
            let failed = match folder {
                None if must_go || !is_holder => continue,
                Some(Folder::Busy) => continue,
                Some(Folder::Open) if !shard.is_deleted => continue,
                Some(Folder::Failed { operation: Operation::Open, .. }) if must_go => Some(Operation::Open),
                Some(Folder::Failed { retry_at, .. }) if now < *retry_at => continue,
                Some(Folder::Failed { operation, .. }) => Some(*operation),
                Some(Folder::Open | Folder::Closed) | None => None,
            };
            let (was_created, kept) = (store.was_created(key.seed), store.durable().kept.get(&key.seed));
            // Once the file is about to list a folder, deleting it without a kept vote would make it count as lost.
            let is_listed = store.is_listed(key.seed);
            let output = if shard.is_deleted {
                (!mutant!(TombstoneIgnored)).then_some(ShardOutput::Delete(key))
            } else if store.is_saving_vote(key.seed) {
                None
            } else if must_go && (kept.is_some() || failed.is_some() || !is_listed) {
                Some(ShardOutput::Release(key))
            } else if folder.is_none() || failed == Some(Operation::Create) {
                let may_create = is_holder && (!was_created || kept.is_some() || mutant!(ShardCreatedTwice));
                may_create.then(|| ShardOutput::Create(key, first_batch(me, content, (number, shard), kept)))
            } else if was_created && kept.is_none() {
                // A replica that must go opens too, because only its log has the vote that must be kept.
                Some(ShardOutput::Open { key, log_id: shard.log_id, reset: None })
            } else {
                store.note_created(key.seed);
                store.hand_over_vote(key.seed);
                None
            };
            if let Some(output) = output {
                self.all.insert(key, Folder::Busy);
                outputs.push(output);
            }
        }
        if mutant!(UnknownFolderDeleted) {
            for key in self.unknown(content).filter(|key| self.all[key] == Folder::Closed).collect::<Vec<_>>() {
                self.all.insert(key, Folder::Busy);
                outputs.push(ShardOutput::Delete(key));
            }
        }
        outputs
    }

    /// Records that an open folder is being opened again.
    pub(super) fn reopening(&mut self, key: ShardKey) {
        self.all.insert(key, Folder::Busy);
    }

    /// Records that the replica of an open folder has stopped.
    pub(super) fn closed(&mut self, key: ShardKey) {
        self.all.insert(key, Folder::Closed);
    }

    /// Records the result of an operation. Returns whether it is an error that differs from the last one.
    pub(super) fn finished(&mut self, now: Mono, key: ShardKey, operation: Operation, error: Option<&str>) -> bool {
        let Some(error) = error else {
            self.errors.remove(&key);
            match operation {
                Operation::Create => self.all.insert(key, Folder::Closed),
                Operation::Open => self.all.insert(key, Folder::Open),
                Operation::Delete | Operation::SetAside => self.all.remove(&key),
            };
            return false;
        };
        let delay = if operation == Operation::Open { REOPEN_DELAY } else { RETRY_DELAY };
        self.all.insert(key, Folder::Failed { operation, retry_at: now.after(delay) });
        let error = (operation, printable(error));
        self.errors.insert(key, error.clone()) != Some(error)
    }

    /// Returns the seeds of the replicas that this agent must delete, and whose folders are gone.
    pub(super) fn released(&self, me: NodeId, catalog: &Content) -> Vec<u64> {
        let must_go = |shard: &Shard| shard.former.contains(&me) || shard.is_deleted && shard.holders.contains(&me);
        let keys = catalog.shards.iter().filter(|(_, shard)| must_go(shard)).map(|(number, it)| key_of(*number, it));
        keys.filter(|key| !self.all.contains_key(key) || mutant!(TombstoneIgnored)).map(|key| key.seed).collect()
    }

    /// Returns the seeds of the folders whose shards are in the catalog, but do not name this agent.
    pub(super) fn unlisted(&self, me: NodeId, catalog: &Content) -> Vec<u64> {
        let others = catalog.live_shards().filter(|(_, it)| !it.holders.contains(&me) && !it.former.contains(&me));
        let keys = others.map(|(number, shard)| key_of(number, shard));
        keys.filter(|key| self.all.contains_key(key)).map(|key| key.seed).collect()
    }

    /// Returns the folders that are missing, unusable, or not in the stored catalog.
    pub(super) fn problems(&self, me: NodeId, store: &CatalogStore) -> Vec<FolderProblem> {
        let (stored, content) = (store.durable(), store.durable().catalog.content());
        let problem = |key: ShardKey, kind, what| FolderProblem { shard: key.number, seed: key.seed, kind, what };
        let held = content.held_by(me).map(|(number, shard)| key_of(number, shard));
        let has_forgotten = |seed: &u64| store.was_created(*seed) && !stored.kept.contains_key(seed);
        let missing = held.filter(|key| !self.all.contains_key(key) && has_forgotten(&key.seed));
        let missing =
            missing.map(|key| problem(key, ReplicaProblemKind::Lost, format!("the folder shards/{key} is gone")));
        let failed = self.errors.iter().map(|(key, (operation, error))| {
            let (kind, verb) = match operation {
                Operation::Create => (ReplicaProblemKind::Disk, "created"),
                Operation::Open => (ReplicaProblemKind::Lost, "opened"),
                Operation::Delete => (ReplicaProblemKind::Disk, "deleted"),
                Operation::SetAside => (ReplicaProblemKind::Disk, "renamed"),
            };
            problem(*key, kind, format!("the folder shards/{key} cannot be {verb}: {error}"))
        });
        let why = if store.is_lost() { "this agent has lost its catalog file" } else { "the catalog does not list it" };
        let unknown = self.unknown(content).map(|key| {
            problem(key, ReplicaProblemKind::UnknownFolder, format!("the folder shards/{key} is not used: {why}"))
        });
        missing.chain(failed).chain(unknown).collect()
    }

    fn unknown(&self, catalog: &Content) -> impl Iterator<Item = ShardKey> {
        let is_known = |key: &ShardKey| catalog.shards.get(&key.number).is_some_and(|shard| shard.seed() == key.seed);
        self.all.keys().copied().filter(move |key| !is_known(key))
    }
}

/// Builds the first write of this agent's replica of a shard. Only an initial member of a shard that has never moved
/// writes the first entry. Every other replica starts empty, with the vote that an earlier one has left.
fn first_batch(me: NodeId, catalog: &Content, (number, shard): (u32, &Shard), kept: Option<&KeptVote>) -> Batch {
    let is_initial = shard.placed == 0 && shard.initial_members.contains_key(&me) && kept.is_none();
    let topic = catalog.topic_of(number).filter(|_| is_initial);
    if let Some(bootstrap) = topic.and_then(|(_, topic)| shard.bootstrap(topic.record_bytes_max)) {
        return bootstrap_batch(number, &bootstrap);
    }
    let kept = kept.filter(|_| !mutant!(KeptVoteIgnored));
    let last = kept.map(|kept| Position { index: LogIndex(kept.last.0), term: Term(kept.last.1) });
    Batch {
        log_id: Some(shard.log_id),
        hard_state: kept.map(|kept| HardState { term: Term(kept.term), vote: kept.vote }),
        suspect: last.filter(|last| last.index > LogIndex::ZERO).map(Some),
        ..Batch::default()
    }
}

/// Builds the write of a log's first entry. It has no local time, so that all initial members write the same bytes.
fn bootstrap_batch(number: u32, bootstrap: &Bootstrap) -> Batch {
    let fields = EntryFields {
        seed: checkpoint::seed(&bootstrap.log_id),
        index: LogIndex(1),
        term: Term(1),
        kind: EntryKind::Founding,
        base_offset: 0,
        count: 0,
        time: Wall(0),
        lamport: 1,
        shard: number,
        session: 0,
        seq: 0,
    };
    Batch {
        log_id: Some(bootstrap.log_id),
        hard_state: Some(HardState { term: Term(1), vote: None }),
        append: vec![Entry::seal(fields, CHAIN_GENESIS, &codec::encode(bootstrap))],
        ..Batch::default()
    }
}
