//! Writes the log of a restored directory: the records of a backup in a new log with a single voter.
//!
//! The log has a new id and a new node key, so no agent of the old cluster can mistake it for the old log. Every record
//! keeps its offset, its sequence number in its stream, its time and its term.
//!
//! The layout depends on the feature level (the cluster-wide format version). From level 3 on, the log starts like a
//! trimmed log: with a checkpoint marker (an entry at which the log can be trimmed), and with its state saved as a
//! checkpoint. Agents at level 2 support neither, so a log at that level starts with a bootstrap entry and is replayed
//! from there.

use super::chain::BackupContents;
use crate::server::data_dir::archive::RECOVERING;
use crate::server::error::Error;
use crate::server::offline::backup_format::Header;
use crate::server::offline::rebuild::{LogBuilder, fields_of, placeholder_header};
use crate::server::offline::stopped_dir::save_staged_checkpoint;
use bytes::Bytes;
use quorate_certs::ClusterId;
use quorate_node::checkpoint::Checkpoint;
use quorate_node::machine::bootstrap::{Bootstrap, Registration};
use quorate_node::machine::checkpoint_marker::CheckpointMarker;
use quorate_node::machine::internal_command::{self, InternalCommand};
use quorate_node::machine::old_levels::LEVEL_FIRST_RELEASE;
use quorate_node::machine::registry::{Command, Registry};
use quorate_node::machine::retention::RetentionState;
use quorate_node::machine::round_step::{Carry, RoundPlan, RoundStep, TombstoneGroup};
use quorate_node::machine::{ApplyContext, Machine, State};
use quorate_protocol::codec;
use quorate_raft::wal::{Entry, EntryFields, EntryHeader, EntryKind, Meta, Start};
use quorate_raft::{Configuration, HardState, LogIndex, NodeId, Run, Term, Wall};
use std::path::Path;

/// Bytes of log between two checkpoint markers, the entries at which the log can be trimmed. This is a quarter of a
/// segment file.
const MARKER_INTERVAL_BYTES: u64 = 16 << 20;

/// The cluster, log and node ids of the restored log.
#[derive(Clone, Copy, Debug)]
pub(super) struct RestoredIds {
    pub(super) cluster: ClusterId,
    pub(super) log_id: [u8; 16],
    /// The number of the shard that the log becomes, or zero for a main log.
    pub(super) shard: u32,
    /// The node id of the only voter.
    pub(super) node: NodeId,
    /// The random seed for the write-ahead log.
    pub(super) seed: u64,
}

pub(super) struct RestoredLogWriter<'a> {
    data: &'a Path,
    ids: RestoredIds,
    log: LogBuilder,
    last: EntryHeader,
    record_bytes_max: u64,
    has_markers: bool,
    /// The state machines for registered members and for retention, which are rebuilt for the new log. All other state
    /// machines are taken from the backup.
    registry: Registry,
    retention: RetentionState,
    runs: Vec<Run>,
    lamport: u64,
    /// The marker of a compacted shard's base, and the offset after its last tombstone so far.
    base_marker: LogIndex,
    tombstone_end: u64,
}

impl<'a> RestoredLogWriter<'a> {
    /// Creates the log in the directory `data`, and writes the entries that precede the records. `level` is the log's
    /// feature level (cluster-wide format version). `first_entry` is `None` if the backup has no records.
    pub(super) fn begin(
        data: &'a Path,
        ids: RestoredIds,
        header: &Header,
        first_entry: Option<&Entry>,
        (level, lease_clock_us): (u32, u64),
    ) -> Result<Self, Error> {
        let fields = first_entry.map_or_else(|| placeholder(header), |entry| fields_of(entry.header()));
        let before = placeholder_header(&ids.log_id, EntryFields { shard: ids.shard, ..fields });
        let has_markers = level > LEVEL_FIRST_RELEASE || header.first > 0;
        let trimmed = Start { position: before.position(), chain: before.chain, next_offset: before.next_offset() };
        let meta = Meta {
            log_id: Some(ids.log_id),
            hard_state: HardState { term: before.term, vote: None },
            start: if has_markers { trimmed } else { Start::default() },
            ..Meta::new(ids.cluster.to_bytes(), ids.node)
        };
        let mut writer = Self {
            data,
            ids,
            log: LogBuilder::create(&data.join(RECOVERING), meta, ids.seed, false)?,
            last: before,
            record_bytes_max: header.record_bytes_max,
            has_markers,
            registry: Registry::default(),
            retention: RetentionState::after(&before),
            runs: vec![Run { first: before.index, term: before.term }],
            lamport: 0,
            base_marker: before.index.next(),
            tombstone_end: 0,
        };
        if has_markers {
            writer.append_marker(fields.base_offset.min(header.first), lease_clock_us)?;
        } else {
            writer.append_bootstrap()?;
        }
        writer.append_command(&Command::RaiseLevel { level })?;
        if header.boundary.is_some() {
            writer.append_step(RoundStep::Begin(RoundPlan::at(writer.base_marker)), lease_clock_us)?;
        }
        Ok(writer)
    }

    /// Appends an entry of the backup.
    pub(super) fn push(&mut self, entry: &Entry, lease_clock_us: u64) -> Result<(), Error> {
        if let Some((carry, records)) = internal_command::decode_carry(entry) {
            self.last.lamport = entry.header().lamport;
            return self.push_carry(carry, &records, lease_clock_us);
        }
        // Insert checkpoint marker entries regularly, because retention can trim the log only at such an entry.
        if self.retention.since_milestone().is_some_and(|(bytes, _)| bytes >= MARKER_INTERVAL_BYTES) {
            self.append_marker(0, lease_clock_us)?;
        }
        // The backup of a shard can also become a main log.
        let fields = EntryFields { index: self.last.index.next(), shard: self.ids.shard, ..fields_of(entry.header()) };
        let entry = self.log.push(fields, &entry.payload())?;
        self.apply(&entry)
    }

    /// Appends an entry of a base, and seals that after its last entry.
    fn push_carry(&mut self, carry: Carry, records: &Bytes, lease_clock_us: u64) -> Result<(), Error> {
        let marker = self.base_marker;
        let is_last = carry.next == self.last.next_offset();
        self.tombstone_end = self.tombstone_end.max(carry.tombstone_end);
        let payload = internal_command::encode_carry(lease_clock_us, Carry { marker, ..carry }, records);
        self.append_control(EntryKind::Normal, payload.into())?;
        if is_last {
            let tombstones = vec![TombstoneGroup { end: self.tombstone_end, since_us: lease_clock_us }];
            self.append_step(RoundStep::Seal { marker, tombstones }, lease_clock_us)?;
        }
        Ok(())
    }

    fn append_step(&mut self, step: RoundStep, lease_clock_us: u64) -> Result<(), Error> {
        let payload = internal_command::encode(lease_clock_us, &[InternalCommand::Round(step)]);
        self.append_control(EntryKind::Normal, payload.into())
    }

    /// Appends the cluster settings, syncs the log, and saves its checkpoint. `first` becomes the first offset.
    pub(super) fn finish(mut self, contents: &BackupContents, first: u64, has_policies: bool) -> Result<(), Error> {
        if contents.level > self.registry.level() && self.has_markers {
            self.append_command(&Command::RaiseLevel { level: contents.level })?;
        }
        if let Some(settings) = contents.state.registry.settings().cloned() {
            self.append_command(&match contents.state.registry.replace_urgent_after_ms {
                Some(replace_urgent_after_ms) => Command::ConfigureUrgent { settings, replace_urgent_after_ms },
                None => Command::Configure(settings),
            })?;
        }
        if !self.has_markers {
            return self.log.finish(self.last.term);
        }
        // End the log with a checkpoint marker (an entry at which the state is saved). Agents that join later receive
        // the state as of this marker. The marker also sets the first readable offset, because the backup's first entry
        // may begin with records that were already trimmed.
        self.append_marker(first, contents.state.lease_clock_us())?;
        self.log.finish(self.last.term)?;
        let keep = self.retention.restored(&contents.state.keep, self.last.time);
        let keep = if has_policies { keep.with_policies_of(&contents.state.keep) } else { keep };
        let mut state = State { registry: self.registry, keep, ..contents.state.clone() };
        state.once.producers.invalidate_tokens();
        state.consumers.invalidate_tokens();
        state.consumers.limit_boundaries(state.keep.base().map_or(0, |base| base.boundary));
        state.keys.clear_sessions();
        state.locks.release_all();
        // The topics stay listed, but no node of the new cluster is a holder, so none creates an empty shard.
        state.catalog.apply_registry_entry(&state.registry, self.last.time, None);
        let RestoredIds { cluster, log_id, node, .. } = self.ids;
        let checkpoint = Checkpoint {
            cluster: cluster.to_bytes(),
            log_id,
            node,
            last: self.last,
            lamport: self.lamport,
            record_bytes_max: self.record_bytes_max as usize,
            configuration: (self.last.index, Configuration::sole(node)),
            runs: self.runs,
            boots: Vec::new(),
            state,
        };
        save_staged_checkpoint(self.data, &checkpoint)
    }

    /// Writes the bootstrap entry. That entry must name an initial member, but the agent's name is unknown until the
    /// agent starts. So a placeholder node bootstraps the log and leaves, and the agent registers itself later.
    fn append_bootstrap(&mut self) -> Result<(), Error> {
        let placeholder_node = NodeId::new(self.ids.node.get().wrapping_add(1)).unwrap_or(NodeId::MIN);
        let bootstrap = Bootstrap {
            log_id: self.ids.log_id,
            configuration: Configuration::sole(self.ids.node),
            founder: Registration { node: placeholder_node, name: "restore".into(), epoch: 0, boot: 0 },
            record_bytes_max: self.record_bytes_max,
            others: Vec::new(),
        };
        let fields = EntryFields { kind: EntryKind::Founding, session: 0, seq: 0, ..fields_of(&self.last) };
        let entry = self.log.push(fields, &codec::encode(&bootstrap).into())?;
        self.apply(&entry)?;
        self.append_command(&Command::Depart { node: placeholder_node })
    }

    /// Writes a checkpoint marker, an entry at which the log can be trimmed. If `first` is above zero, the marker makes
    /// `first` the first readable offset.
    fn append_marker(&mut self, first: u64, lease_clock_us: u64) -> Result<(), Error> {
        let first = Some(first).filter(|first| *first > 0);
        let marker = CheckpointMarker { first, ..CheckpointMarker::new(self.record_bytes_max, lease_clock_us) };
        self.append_control(EntryKind::Configuration, marker.encode(&Configuration::sole(self.ids.node)))
    }

    fn append_command(&mut self, command: &Command) -> Result<(), Error> {
        self.append_control(EntryKind::Registry, codec::encode(command))
    }

    fn append_control(&mut self, kind: EntryKind, payload: Vec<u8>) -> Result<(), Error> {
        let entry = self.log.push_control(&self.last, self.last.term, kind, &payload.into())?;
        self.apply(&entry)
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), Error> {
        self.last = *entry.header();
        if self.runs.last().is_none_or(|run| run.term != self.last.term) {
            self.runs.push(Run { first: self.last.index, term: self.last.term });
        }
        self.lamport = self.lamport.max(self.last.lamport);
        let at = ApplyContext { level: self.registry.level() };
        let applied = self.registry.apply(&at, entry).and_then(|()| self.retention.apply(&at, entry));
        applied.map_err(|why| Error::Backup {
            path: self.data.into(),
            why: format!("its entries are inconsistent: {why}"),
        })
    }
}

/// Returns placeholder fields for the first entry of a backup that has no records.
fn placeholder(header: &Header) -> EntryFields {
    EntryFields {
        seed: 0,
        index: LogIndex(1),
        term: Term(1),
        kind: EntryKind::Normal,
        base_offset: header.from,
        count: 0,
        time: Wall(header.time_us),
        lamport: 0,
        shard: 0,
        session: 0,
        seq: 0,
    }
}
