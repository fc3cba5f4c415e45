//! Startup recovery: the state that an agent loads from disk, and the order of loading. The server and the simulator
//! share this code.
//!
//! This module opens no files itself, and leaves the handling of corruption to its caller and the node.

use crate::bootstrap::Record;
use crate::checkpoint::{Checkpoint, Loaded, RejectedCheckpoint, Store, Written, check_against_log};
use crate::node::{AccessFile, Boot, KnownPeer, Node, OpenedShard, Options, ShardBoot, StoredLineage};
use quorate_protocol::shared_facts::Facts;
use quorate_raft::wal::{Entry, EntryHeader, Error, Opened, Reader, Recovered, Writer};
use quorate_raft::{LogIndex, Now};
use std::collections::BTreeMap;

/// The opened log and the checkpoint that matches it.
#[derive(Debug)]
pub struct RecoveredStorage {
    /// The opened write-ahead log.
    pub opened: Opened,
    /// The newest valid checkpoint, and which others were kept or rejected.
    pub checkpoints: Loaded,
    /// The size and the state hash of the loaded checkpoint.
    measured: Option<Written>,
    /// The control entries (internal log entries that hold no records) that follow the checkpoint, in order.
    pub control: Vec<Entry>,
    /// Whether the checkpoints are based on an unconfirmed snapshot. Such a snapshot came from another member, and a
    /// majority has not yet confirmed that it is correct.
    is_unconfirmed: bool,
}

/// The state that an agent persists outside its log.
#[derive(Debug, Default)]
pub struct PersistedState {
    /// The peer addresses remembered from before the agent restarted.
    pub known: Vec<KnownPeer>,
    /// Tags that were set at run time.
    pub tags: BTreeMap<String, String>,
    /// The agent's persisted state in the protocol that creates a new log, including the proposal that it voted for.
    pub record: Record,
    /// The cluster's facts (gossiped key-value pairs).
    pub facts: Facts,
    /// The catalog file, and the folders of shards.
    pub shards: ShardBoot,
    /// The result of reading the file with the agent's copy of the access table.
    pub access: AccessFile,
    /// What is known about the earlier starts of this agent and its peers.
    pub lineage: StoredLineage,
    /// Whether the agent is configured as a light agent.
    pub is_light: bool,
}

impl RecoveredStorage {
    /// Loads the newest checkpoint that is consistent with the log. Then reads the control entries (internal entries
    /// that hold no records) that follow the checkpoint. An unusable checkpoint never makes startup fail.
    ///
    /// # Errors
    /// Fails if the log cannot be read. Corrupt entries are skipped; the node receives them once they are repaired.
    pub fn read(opened: Opened, store: Result<&Store, &RejectedCheckpoint>) -> Result<Self, Error> {
        let meta = &opened.meta;
        let is_in_log = |last: &EntryHeader| check_against_log(&opened.reader, last);
        let (checkpoints, measured) = match store {
            Ok(store) => store.load_measured(meta.cluster, meta.node, meta.log_id, is_in_log),
            Err(why) => (Loaded { passed_over: vec![why.clone()], ..Loaded::default() }, None),
        };
        let checkpoint_index = checkpoints.checkpoint.as_ref().map_or(LogIndex::ZERO, Checkpoint::index);
        let control = opened.control(checkpoint_index)?;
        Ok(Self { opened, checkpoints, measured, control, is_unconfirmed: store.is_ok_and(Store::is_unconfirmed) })
    }

    /// Rebuilds the node from the recovered state, and returns it with the log's writer and reader.
    ///
    /// # Errors
    /// Fails if the options are inconsistent.
    pub fn restore(
        self,
        remembered: PersistedState,
        options: Options,
        now: Now,
    ) -> Result<(Node, Writer, Reader), quorate_membership::Error> {
        let PersistedState { known, tags, record, facts, shards, access, lineage, is_light } = remembered;
        let (OpenedShard { boot, measured, is_unconfirmed }, writer, reader) = self.into_shard();
        let boot = Boot { known, tags, record, facts, ..boot };
        let mut node = Node::restore_with(options, boot, measured, (shards, access), lineage, is_light, now)?;
        if is_unconfirmed {
            node.resume_unconfirmed_state();
        }
        Ok((node, writer, reader))
    }

    /// Returns what the node needs to restore a replica, together with the log's writer and reader.
    pub fn into_shard(self) -> (OpenedShard, Writer, Reader) {
        let Self { opened: Opened { meta, recovered, writer, reader }, checkpoints, measured, control, is_unconfirmed } =
            self;
        let PersistedState { known, tags, record, facts, .. } = PersistedState::default();
        // Query the reader for the current list of damaged entries. It may have found more since the log was opened,
        // and it will not report those a second time.
        let recovered = Recovered { damaged: reader.damaged(), ..recovered };
        let boot = Boot { meta, recovered, checkpoints, control, known, tags, record, facts };
        (OpenedShard { boot, measured, is_unconfirmed }, writer, reader)
    }
}
