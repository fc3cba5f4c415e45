//! Builds a main log entry by entry, and writes it to the disks of machines that have not started yet.

use super::boot::CLUSTER;
use super::client::OperationKind;
use super::exit_reason::ExitReason;
use super::logs::LogName;
use super::plan::SECOND;
use super::recovery::wal_options;
use super::world::World;
use crate::checkpoint;
use crate::machine::State;
use crate::machine::log::InFlight;
use crate::machine::registry::Command;
use crate::node::RequestBody;
use bytes::{Bytes, BytesMut};
use quorate_protocol::codec;
use quorate_raft::wal::{self, Batch, CHAIN_GENESIS, Entry, EntryFields, EntryKind, Meta, Start};
use quorate_raft::{HardState, LogIndex, Term, Wall};

pub(super) const LOG_ID: [u8; 16] = *b"a-restored-log-1";
/// The term of all entries.
pub(super) const TERM: Term = Term(1);

/// The entries of a log, and the state after them.
pub(super) struct History {
    /// The timestamp of the next entry.
    pub(super) time: Wall,
    pub(super) entries: Vec<Entry>,
    pub(super) state: State,
}

impl History {
    pub(super) fn new(time: Wall) -> Self {
        Self { time, entries: Vec::new(), state: State::default() }
    }

    pub(super) fn push(&mut self, kind: EntryKind, count: u64, payload: &[u8]) {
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

    pub(super) fn push_registry(&mut self, command: &Command) {
        self.push(EntryKind::Registry, 0, &codec::encode(command));
    }

    /// Appends `count` records whose values are their offsets, or an entry without records if that is zero.
    pub(super) fn push_records(&mut self, count: u64) {
        if count == 0 {
            return self.push(EntryKind::Noop, 0, &[]);
        }
        self.push_batch(count, BytesMut::from(&batch(self.state.log.next_offset(), count)[..]));
    }

    /// Appends a batch of `count` records, and gives them their numbers in their streams.
    pub(super) fn push_batch(&mut self, count: u64, mut batch: BytesMut) {
        let _numbers = InFlight::default().number(&self.state.log, &mut batch).expect("the batch is valid");
        self.push(EntryKind::Normal, count, &batch);
    }
}

/// Returns a batch of `count` records with the values from `first` on.
pub(super) fn batch(first: u64, count: u64) -> Bytes {
    let request = OperationKind::Append { first, count }.to_request(SECOND, 0);
    let RequestBody::Append(append) = request else { unreachable!("a plain append has no options") };
    append.batch
}

impl World {
    /// Gives `machine` the log `history`, except for the first `trimmed` entries.
    pub(super) fn store_history(&mut self, machine: usize, history: &History, trimmed: usize) {
        if let Err(error) = self.write_entries(machine, history.entries.split_at(trimmed)) {
            self.handle_fatal_error(machine, ExitReason::Log(error));
        }
        self.machines[machine].main.archive.clone_from(&history.entries);
        self.machines[machine].bootstrap = false;
        self.log_ids.insert(LOG_ID);
        self.next_value = history.state.log.next_offset();
        self.checker.prebuilt_entries = history.entries.len() as u64;
    }

    fn write_entries(&self, machine: usize, (trimmed, stored): (&[Entry], &[Entry])) -> Result<(), wal::Error> {
        let machine = &self.machines[machine];
        let folder = LogName::Main.folder(&machine.disk);
        let mut meta = Meta {
            log_id: Some(LOG_ID),
            hard_state: HardState { term: TERM, vote: None },
            ..Meta::new(CLUSTER, machine.node)
        };
        if let Some(before) = trimmed.last().map(Entry::header) {
            meta.start = Start { position: before.position(), chain: before.chain, next_offset: before.next_offset() };
        }
        wal::create(&folder, meta)?;
        let mut writer = wal::open(folder, wal_options(&self.plan.knobs, self.plan.seed, 0))?.writer;
        writer.write(&Batch { append: stored.to_vec(), ..Batch::default() })?;
        writer.close()
    }
}
