//! Writes a main log as `quorate restore` does: it has one voter and no bootstrap entry, starts with a checkpoint marker
//! like a trimmed log, and ends with a marker whose checkpoint is saved.

use super::boot::{CLUSTER, RECORD_BYTES_MAX};
use super::client::OperationKind;
use super::history::{History, LOG_ID, TERM};
use super::logs::LogName;
use super::world::World;
use crate::checkpoint::{Checkpoint, Store};
use crate::machine::checkpoint_marker::CheckpointMarker;
use crate::machine::registry::Command;
use crate::node::level::FEATURE_LEVEL;
use quorate_raft::wal::EntryKind;
use quorate_raft::{Configuration, LogIndex, Run};

impl World {
    /// Gives the first machine a restored log, whose `readable` records follow `trimmed` deleted ones.
    pub(super) fn restore_backup(&mut self, trimmed: u64, readable: u64) {
        let node = self.machines[0].node;
        let first = Some(trimmed).filter(|first| *first > 0);
        let marker = CheckpointMarker { first, ..CheckpointMarker::new(RECORD_BYTES_MAX as u64, 0) };
        let marker = marker.encode(&Configuration::sole(node));
        let mut history = History::new(self.machines[0].wall(0));
        // The first entry is a placeholder for the trimmed entries, and is not stored.
        history.push_records(trimmed);
        history.push(EntryKind::Configuration, 0, &marker);
        history.push_registry(&Command::RaiseLevel { level: FEATURE_LEVEL });
        history.push_records(readable);
        history.push(EntryKind::Configuration, 0, &marker);
        self.store_history(0, &history, 1);

        let last = *history.entries[history.entries.len() - 1].header();
        let checkpoint = Checkpoint {
            cluster: CLUSTER,
            log_id: LOG_ID,
            node,
            last,
            lamport: 0,
            record_bytes_max: RECORD_BYTES_MAX,
            configuration: (last.index, Configuration::sole(node)),
            runs: vec![Run { first: LogIndex(1), term: TERM }],
            boots: Vec::new(),
            state: history.state,
        };
        let folder = LogName::Main.folder(&self.machines[0].disk);
        Store::new(folder).save(&checkpoint).expect("the disk has no faults yet");
        self.checker.on_request(OperationKind::Trim { before: trimmed });
        self.counters.add("empty logs restored", u64::from(trimmed + readable == 0));
        self.counters.add("trimmed logs restored", u64::from(trimmed > 0));
    }
}
