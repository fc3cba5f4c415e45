//! Writes a main log as `quorate restore` does: it has one voter and no bootstrap entry, starts with a checkpoint marker
//! like a trimmed log, and ends with a marker whose checkpoint is saved.

use super::boot::{CLUSTER, RECORD_BYTES_MAX};
use super::client::OperationKind;
use super::exit_reason::ExitReason;
use super::logs::LogName;
use super::plan::SECOND;
use super::recovery::wal_options;
use super::world::World;
use crate::checkpoint::{self, Checkpoint, Store};
use crate::machine::State;
use crate::machine::checkpoint_marker::CheckpointMarker;
use crate::machine::log::InFlight;
use crate::machine::registry::Command;
use crate::node::RequestBody;
use crate::node::level::FEATURE_LEVEL;
use bytes::BytesMut;
use quorate_protocol::codec;
use quorate_raft::wal::{self, Batch, CHAIN_GENESIS, Entry, EntryFields, EntryKind, Meta, Start};
use quorate_raft::{Configuration, HardState, LogIndex, NodeId, Run, Term, Wall};

const LOG_ID: [u8; 16] = *b"a-restored-log-1";
const TERM: Term = Term(1);

/// The entries of a restored log, and the state after them.
struct History {
    node: NodeId,
    time: Wall,
    /// The first entry is a placeholder for the trimmed entries, and is not stored.
    entries: Vec<Entry>,
    state: State,
}

impl History {
    fn push(&mut self, kind: EntryKind, count: u64, payload: &[u8]) {
        let fields = EntryFields {
            seed: checkpoint::seed(&LOG_ID),
            index: LogIndex(self.entries.len() as u64 + 1),
            term: TERM,
            kind,
            base_offset: self.state.log.next_offset(),
            count: count as u32,
            time: self.time,
            lamport: 0,
            shard: 0,
            session: 0,
            seq: 0,
        };
        let chain = self.entries.last().map_or(CHAIN_GENESIS, |last| last.header().chain);
        let entry = Entry::seal(fields, chain, payload);
        self.state.apply(&entry).expect("the entry follows the last one");
        self.entries.push(entry);
    }

    /// Appends `count` records whose values are their offsets, or an entry without records if that is zero.
    fn push_records(&mut self, count: u64) {
        if count == 0 {
            return self.push(EntryKind::Noop, 0, &[]);
        }
        let request = OperationKind::Append { first: self.state.log.next_offset(), count }.to_request(SECOND, 0);
        let RequestBody::Append(append) = request else { unreachable!("a plain append has no options") };
        let mut batch = BytesMut::from(&append.batch[..]);
        let _numbers = InFlight::default().number(&self.state.log, &mut batch).expect("the batch is valid");
        self.push(EntryKind::Normal, count, &batch);
    }

    fn push_marker(&mut self, first: u64) {
        let first = Some(first).filter(|first| *first > 0);
        let marker = CheckpointMarker { first, ..CheckpointMarker::new(RECORD_BYTES_MAX as u64, 0) };
        self.push(EntryKind::Configuration, 0, &marker.encode(&Configuration::sole(self.node)));
    }
}

impl World {
    /// Gives the first machine a restored log, whose `readable` records follow `trimmed` deleted ones.
    pub(super) fn restore_backup(&mut self, trimmed: u64, readable: u64) {
        let machine = &self.machines[0];
        let mut history =
            History { node: machine.node, time: machine.wall(0), entries: Vec::new(), state: State::default() };
        history.push_records(trimmed);
        history.push_marker(trimmed);
        history.push(EntryKind::Registry, 0, &codec::encode(&Command::RaiseLevel { level: FEATURE_LEVEL }));
        history.push_records(readable);
        history.push_marker(trimmed);
        if let Err(error) = self.store_history(history) {
            self.handle_fatal_error(0, ExitReason::Log(error));
        }
        self.next_value = trimmed + readable;
        self.log_ids.insert(LOG_ID);
        self.checker.on_request(OperationKind::Trim { before: trimmed });
        self.counters.add("empty logs restored", u64::from(trimmed + readable == 0));
        self.counters.add("trimmed logs restored", u64::from(trimmed > 0));
    }

    fn store_history(&mut self, History { node, entries, state, .. }: History) -> Result<(), wal::Error> {
        let folder = LogName::Main.folder(&self.machines[0].disk);
        let before = entries[0].header();
        let meta = Meta {
            log_id: Some(LOG_ID),
            hard_state: HardState { term: TERM, vote: None },
            start: Start { position: before.position(), chain: before.chain, next_offset: before.next_offset() },
            ..Meta::new(CLUSTER, node)
        };
        wal::create(&folder, meta)?;
        let mut writer = wal::open(folder.clone(), wal_options(&self.plan.knobs, self.plan.seed, 0))?.writer;
        writer.write(&Batch { append: entries[1..].to_vec(), ..Batch::default() })?;
        writer.close()?;
        let last = *entries[entries.len() - 1].header();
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
            state,
        };
        Store::new(folder).save(&checkpoint).expect("the disk has no faults yet");
        self.machines[0].main.archive = entries;
        self.machines[0].bootstrap = false;
        Ok(())
    }
}
