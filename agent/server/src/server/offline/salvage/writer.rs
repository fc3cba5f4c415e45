//! Writes the new log of a [`Salvage`]: a marker, the records from the cut on, the base if there is one, and a last marker.
//!
//! The checkpoint belongs to that last marker, so no other entry of the old log is needed.

use super::Salvage;
use crate::server::error::Error;
use crate::server::offline::log_scan::{Progress, each_entry};
use crate::server::offline::rebuild::{LogBuilder, fields_of};
use crate::server::offline::stopped_dir::OfflineDataDir;
use bytes::Bytes;
use quorate_node::checkpoint::Checkpoint;
use quorate_node::compaction::{CARRY_BYTES, RecordRef, position_in};
use quorate_node::machine::checkpoint_marker::CheckpointMarker;
use quorate_node::machine::internal_command::{self, InternalCommand};
use quorate_node::machine::round_step::{Carry, RoundPlan, RoundStep, TombstoneGroup};
use quorate_node::machine::salvage::BaseStreams;
use quorate_node::machine::{ApplyContext, Machine, State};
use quorate_protocol::record::outlines;
use quorate_protocol::wire::found::{Found, visit_found};
use quorate_raft::wal::{Entry, EntryFields, EntryHeader, EntryKind, Meta};
use quorate_raft::{Configuration, LogIndex, Run};

struct Writer<'a> {
    plan: &'a Salvage,
    dir: &'a OfflineDataDir,
    log: &'a mut LogBuilder,
    configuration: Configuration,
    /// Only its retention state follows the new entries. The other machines have applied their originals.
    state: State,
    last: EntryHeader,
    runs: Vec<Run>,
    /// The lease clock in the last marker.
    marker_clock_us: u64,
}

/// The base that is being written.
#[derive(Default)]
struct NewBase {
    /// The next entry, with its records so far.
    carry: Carry,
    records: Found,
    tombstone_end: u64,
    streams: BaseStreams,
}

impl Salvage {
    /// Writes the readable entries of `dir` into the empty `log`, which has the metadata `meta`. Returns its checkpoint.
    pub(in crate::server::offline) fn write(
        &self,
        dir: &OfflineDataDir,
        log: &mut LogBuilder,
        meta: &Meta,
        progress: Progress<'_>,
    ) -> Result<Checkpoint, Error> {
        let (mut state, clock_us) = (self.state.clone(), self.state.lease_clock_us());
        let cut_us =
            state.keep.places().find(|point| point.next_offset >= self.cut).map_or(clock_us, |it| it.running_us);
        state.keep.rewind(meta.start, self.first, self.purged_end);
        state.consumers.limit_boundaries(self.cut);
        let runs = vec![Run { first: LogIndex(1), term: meta.start.position.term }];
        let configuration = Configuration::sole(meta.node);
        let mut writer =
            Writer { plan: self, dir, log, configuration, state, last: self.last, runs, marker_clock_us: 0 };

        writer.marker(EntryFields { base_offset: self.cut, ..fields_of(&self.before_cut) }, cut_us, None)?;
        let first_marker = writer.last.index;
        writer.copy_records(progress)?;
        if self.first < self.cut {
            writer.write_base(first_marker, progress)?;
        }
        if self.needs_round {
            writer.state.keep.compact_soon();
        }
        writer.marker(writer.at_end(), clock_us, Some(self.first))?;
        Ok(Checkpoint {
            cluster: meta.cluster,
            log_id: meta.log_id.unwrap_or_default(),
            node: meta.node,
            last: writer.last,
            lamport: self.last.lamport,
            record_bytes_max: self.record_bytes_max as usize,
            configuration: (writer.last.index, writer.configuration),
            runs: writer.runs,
            boots: self.boots.clone(),
            state: writer.state,
        })
    }
}

impl Writer<'_> {
    /// Visits the kept entries of the old log.
    fn each_kept(
        &mut self,
        progress: Progress<'_>,
        mut visit: impl FnMut(&mut Self, &Entry) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut has_ended = false;
        each_entry(self.dir, progress, &mut |entry| {
            if has_ended {
                return Ok(());
            }
            has_ended = *entry.header() == self.plan.last;
            visit(self, entry)
        })?;
        if has_ended { Ok(()) } else { Err(self.changed()) }
    }

    /// Copies the records from the cut on, and the markers between them, at which retention can later trim the log.
    fn copy_records(&mut self, progress: Progress<'_>) -> Result<(), Error> {
        self.each_kept(progress, |writer, entry| match entry.header() {
            header if header.base_offset < writer.plan.cut => Ok(()),
            header if header.base_offset != writer.last.next_offset() => Err(writer.changed()),
            header if header.count > 0 => writer.push(fields_of(header), &entry.payload()),
            header if header.kind == EntryKind::Configuration => match CheckpointMarker::of(&entry.payload()) {
                Ok(Some(marker)) => writer.marker(fields_of(header), marker.running_us, None),
                _ => Ok(()),
            },
            _ => Ok(()),
        })
    }

    /// Writes the records before the cut as one round: those of the old base, and then those that were appended after it.
    fn write_base(&mut self, marker: LogIndex, progress: Progress<'_>) -> Result<(), Error> {
        let Salvage { first, cut, base_marker, base_end, .. } = *self.plan;
        let mut base = NewBase { carry: Carry { marker, ..Carry::default() }, ..NewBase::default() };
        self.step(RoundStep::Begin(RoundPlan::at(marker)))?;
        let mut until = 0;
        self.each_kept(progress, |writer, entry| {
            let is_next = |(carry, _): &(Carry, Bytes)| carry.marker == base_marker && carry.from >= until;
            let Some((carry, records)) = internal_command::decode_carry(entry).filter(is_next) else { return Ok(()) };
            until = carry.next;
            visit_found(records, |position, outline, raw| {
                if position.offset >= first {
                    base.add(RecordRef { position, outline, raw, buffer: raw });
                }
            })
            .map_err(|_| writer.changed())?;
            writer.carry(&mut base, until)
        })?;
        self.each_kept(progress, |writer, entry| {
            let (header, batch) = (entry.header(), entry.payload());
            let records =
                (header.base_offset..header.next_offset().min(cut)).zip(outlines(&batch).into_iter().flatten());
            for (offset, outline) in records.filter(|(offset, _)| *offset >= base_end.max(first)) {
                if base.records.len() >= CARRY_BYTES {
                    writer.carry(&mut base, offset)?;
                }
                let outline = &outline.map_err(|_| writer.changed())?;
                let position = position_in(header, offset);
                base.add(RecordRef { position, outline, raw: outline.raw(&batch), buffer: &batch });
            }
            Ok(())
        })?;
        if base.carry.from < cut {
            self.carry(&mut base, cut)?;
        }
        let tombstones = vec![TombstoneGroup { end: base.tombstone_end, since_us: self.state.lease_clock_us() }];
        self.step(RoundStep::Seal { marker, tombstones })?;
        self.state.adopt_base(first..cut, base.streams);
        Ok(())
    }

    /// Writes the next entry of `base`, which ends before the offset `next`.
    fn carry(&mut self, base: &mut NewBase, next: u64) -> Result<(), Error> {
        let following = Carry { marker: base.carry.marker, from: next, ..Carry::default() };
        let carry = Carry { next, ..std::mem::replace(&mut base.carry, following) };
        base.tombstone_end = base.tombstone_end.max(carry.tombstone_end);
        let records = std::mem::take(&mut base.records).freeze();
        self.push(self.at_end(), &internal_command::encode_carry(self.state.lease_clock_us(), carry, &records))
    }

    fn step(&mut self, step: RoundStep) -> Result<(), Error> {
        self.push(
            self.at_end(),
            &internal_command::encode(self.state.lease_clock_us(), &[InternalCommand::Round(step)]),
        )
    }

    fn marker(&mut self, fields: EntryFields, clock_us: u64, first: Option<u64>) -> Result<(), Error> {
        self.marker_clock_us = self.marker_clock_us.max(clock_us);
        let marker =
            CheckpointMarker { first, ..CheckpointMarker::new(self.plan.record_bytes_max, self.marker_clock_us) };
        let fields = EntryFields { kind: EntryKind::Configuration, count: 0, session: 0, seq: 0, ..fields };
        self.push(fields, &marker.encode(&self.configuration).into())
    }

    /// Returns the fields of an entry with internal commands that follows all records.
    fn at_end(&self) -> EntryFields {
        let (last, kind) = (&self.plan.last, EntryKind::Normal);
        EntryFields { kind, base_offset: last.next_offset(), count: 0, session: 0, seq: 0, ..fields_of(last) }
    }

    fn push(&mut self, fields: EntryFields, payload: &Bytes) -> Result<(), Error> {
        let entry = self.log.push(EntryFields { index: self.last.index.next(), ..fields }, payload)?;
        self.last = *entry.header();
        if self.runs.last().is_none_or(|run| run.term != self.last.term) {
            self.runs.push(Run { first: self.last.index, term: self.last.term });
        }
        let at = ApplyContext { level: self.state.registry.level() };
        self.state.keep.apply(&at, &entry).map_err(|_| self.changed())
    }

    fn changed(&self) -> Error {
        let what = "does not read as it did when the recovery was planned".into();
        Error::Foreign {
            path: self.dir.path().into(),
            what,
            next: "copy it to a healthy disk, and run the command again",
        }
    }
}

impl NewBase {
    fn add(&mut self, RecordRef { position, outline, raw, buffer }: RecordRef<'_>) {
        let is_tombstone = outline.read(buffer).is_ok_and(|stored| stored.record.effective_value().is_none());
        self.carry.note(position, raw.len(), is_tombstone);
        self.records.put(position, raw);
        self.streams.add(position, outline);
    }
}
