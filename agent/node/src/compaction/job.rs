//! The reading that a leader does for one round: it finds the dead records, and then collects the others.
//!
//! The node hands the job to a disk thread for one bounded step at a time.

use super::dead_records::DeadRecords;
use super::records::{BaseReader, RecordRef, position_in};
use crate::machine::State;
use crate::machine::log::LogMachine;
use crate::machine::retention::Base;
use crate::machine::round_step::{Carry, RoundPlan, Size, Trigger};
use crate::sizes;
use bytes::Bytes;
use quorate_protocol::record::{dead_letter, outlines};
use quorate_protocol::wire::found::Found;
use quorate_raft::wal::{Error, Reader};
use quorate_raft::{LogIndex, mutant};
use std::borrow::Cow;
use std::sync::Arc;

/// The number of reads, each of about the size of a base's entry, after which a step ends.
const READS_PER_STEP: usize = 16;

/// The result of one step.
#[derive(Debug)]
pub enum JobResult {
    /// The scan has ended.
    Scanned {
        /// The records that remain to be carried.
        live: Size,
        /// Whether the round frees enough for its trigger.
        is_worthwhile: bool,
        /// Whether it has records to erase by the end of the maximum lag.
        erases: bool,
    },
    /// The next entries of the base, if any are complete.
    Carried(Vec<(Carry, Bytes)>),
    /// An entry could not be read.
    Failed(String),
}

/// The remaining work of a round.
#[derive(Debug)]
pub struct Job {
    source: Source,
    /// The size of the entries that the new base replaces.
    stored_bytes: u64,
    /// The first record that no earlier leader has carried.
    start: Cursor,
    cursor: Cursor,
    dead: DeadRecords,
    /// `None` once the dead records are known.
    scan: Option<Scan>,
    pending: PendingEntry,
}

/// The records before the round's boundary: those of the old base, and then those that were appended after it.
#[derive(Debug)]
struct Source {
    plan: RoundPlan,
    boundary: u64,
    base: Arc<Base>,
    streams: LogMachine,
}

#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    offset: u64,
    /// The number of records since the job's start.
    number: u64,
    base_reader: BaseReader,
    /// The next entry that may have appended records, if known.
    index: Option<LogIndex>,
}

#[derive(Debug, Default)]
struct Scan {
    next_pass: Option<Cursor>,
    /// All records, as the first pass has counted them.
    size: Size,
    /// Whether a tombstone would begin its retention, or be purged.
    has_due_tombstone: bool,
}

#[derive(Debug, Default)]
struct PendingEntry {
    carry: Carry,
    records: Found,
}

impl Job {
    /// Creates the job that continues `round`, the unfinished base of `state`.
    pub(crate) fn new(state: &State, round: &Base) -> Self {
        let start = Cursor { offset: round.carried_until.max(state.keep.first()), ..Cursor::default() };
        let base = Arc::clone(&state.keep.compaction.base);
        Self {
            source: Source { plan: round.plan, boundary: round.boundary, base, streams: state.log.clone() },
            stored_bytes: state.keep.bytes_before(round.plan.marker),
            start,
            cursor: start,
            dead: DeadRecords::default(),
            scan: Some(Scan::default()),
            pending: PendingEntry::new(round.plan.marker, round.carried_until),
        }
    }

    /// Returns whether all entries of the base have been returned.
    pub(crate) fn has_ended(&self) -> bool {
        self.pending.carry.from == self.source.boundary
    }

    /// Reads a few megabytes of the log.
    pub fn step(&mut self, reader: &Reader) -> JobResult {
        assert!(!self.has_ended(), "the job would read beyond the round's boundary");
        for _ in 0..READS_PER_STEP {
            let result = match self.scan.take() {
                Some(scan) => self.scan_more(reader, scan),
                None => self.carry_more(reader),
            };
            if let Some(result) = result.transpose() {
                return result.unwrap_or_else(|error| JobResult::Failed(describe(&error)));
            }
        }
        JobResult::Carried(Vec::new())
    }

    fn scan_more(&mut self, reader: &Reader, mut scan: Scan) -> Result<Option<JobResult>, Error> {
        let Self { source, cursor, dead, .. } = self;
        source.read(reader, cursor, |number, record| {
            if number == scan.size.records {
                scan.size.records += 1;
                scan.size.bytes += record.raw.len() as u64;
            }
            let Some(update) = (!dead.contains(number)).then(|| Update::of(record)).flatten() else { return };
            let offset = record.position.offset;
            scan.has_due_tombstone |=
                update.is_tombstone && (offset >= source.base.boundary || source.may_purge(record));
            if !dead.add(number, record.outline.stream, &update.key, record.raw.len()) {
                scan.next_pass.get_or_insert(Cursor { offset, number, ..Cursor::default() });
            }
        })?;
        if cursor.offset >= source.boundary {
            dead.end_pass(scan.next_pass.is_none());
            *cursor = scan.next_pass.unwrap_or(self.start);
            if scan.next_pass.take().is_none() {
                return Ok(Some(self.evaluate(&scan)));
            }
        }
        self.scan = Some(scan);
        Ok(None)
    }

    fn evaluate(&self, scan: &Scan) -> JobResult {
        let (base, dead) = (&self.source.base, self.dead.size);
        assert!(dead.records == 0 || dead.records < scan.size.records, "the newest record counts as dead");
        let live = Size { records: scan.size.records - dead.records, bytes: scan.size.bytes - dead.bytes };
        let has_base = self.start.offset < base.boundary;
        let frees_a_quarter = live.bytes <= self.stored_bytes.max(scan.size.bytes) / 4 * 3;
        let has_expired = has_base && self.start.offset > base.first;
        let erases = dead.records > 0 || scan.has_due_tombstone || has_expired;
        let is_worthwhile = match self.source.plan.trigger {
            // An earlier leader has carried some records, and the scan has measured only the others.
            _ if self.pending.carry.from > 0 => true,
            Trigger::Required => true,
            Trigger::Overdue => frees_a_quarter || erases,
            Trigger::Size => frees_a_quarter,
        };
        JobResult::Scanned { live, is_worthwhile, erases }
    }

    fn carry_more(&mut self, reader: &Reader) -> Result<Option<JobResult>, Error> {
        let Self { source, cursor, dead, pending, .. } = self;
        let mut entries = Vec::new();
        source.read(reader, cursor, |number, record| {
            if dead.contains(number) {
                return;
            }
            let is_tombstone = Update::of(record).is_some_and(|update| update.is_tombstone);
            if is_tombstone && source.may_purge(record) {
                return pending.carry.purged.add(record.outline.stream, record.position.offset + 1);
            }
            if pending.records.len() >= sizes::current().carry_bytes {
                entries.push(pending.finish(record.position.offset));
            }
            pending.add(record, is_tombstone);
        })?;
        if cursor.offset >= source.boundary {
            entries.push(pending.finish(source.boundary));
        }
        Ok((!entries.is_empty()).then_some(JobResult::Carried(entries)))
    }
}

impl Source {
    /// Visits the next records with their numbers, and advances `cursor`.
    fn read(
        &self,
        reader: &Reader,
        cursor: &mut Cursor,
        mut visit: impl FnMut(u64, RecordRef<'_>),
    ) -> Result<(), Error> {
        let Cursor { offset, number, base_reader, index } = cursor;
        let mut visit = |record: RecordRef<'_>| {
            visit(*number, record);
            *number += 1;
        };
        if *offset < self.base.boundary {
            *offset = base_reader.read(reader, &self.base, *offset, visit)?.ok_or(Error::Missing)?;
            return Ok(());
        }
        let from = match *index {
            Some(index) => index,
            None => reader.seek_offset(*offset)?.ok_or(Error::Missing)?,
        };
        let entries = reader.read(from, self.plan.marker, sizes::current().carry_bytes)?;
        let last = entries.last().ok_or(Error::Missing)?.header();
        for entry in &entries {
            let (header, batch) = (entry.header(), entry.payload());
            let records = (header.base_offset..header.next_offset()).zip(outlines(&batch).into_iter().flatten());
            for (at, outline) in records.filter(|(at, _)| at >= offset) {
                let outline = &outline.map_err(|_| Error::Missing)?;
                visit(RecordRef {
                    position: position_in(header, at),
                    outline,
                    raw: outline.raw(&batch),
                    buffer: &batch,
                });
            }
        }
        *offset = last.next_offset();
        *index = Some(last.index.next());
        Ok(())
    }

    /// Returns whether a tombstone may be left out. Readers wait for the last record of a stream, so that one stays.
    fn may_purge(&self, record: RecordRef<'_>) -> bool {
        let offset = record.position.offset;
        (offset < self.plan.purge_before || mutant!(TombstonePurgedEarly))
            && self.streams.last_offset(record.outline.stream) != Some(offset)
    }
}

impl PendingEntry {
    fn new(marker: LogIndex, from: u64) -> Self {
        Self { carry: Carry { marker, from, ..Carry::default() }, records: Found::default() }
    }

    fn add(&mut self, RecordRef { mut position, raw, .. }: RecordRef<'_>, is_tombstone: bool) {
        position.time += i64::from(mutant!(CarriedTimeChanged));
        self.carry.note(position, raw.len(), is_tombstone);
        self.records.put(position, raw);
    }

    /// Ends the entry before the offset `next`, and begins the following one.
    fn finish(&mut self, next: u64) -> (Carry, Bytes) {
        let Self { carry, records } = std::mem::replace(self, Self::new(self.carry.marker, next));
        (Carry { next, ..carry }, records.freeze())
    }
}

/// What a record does to its key.
struct Update<'a> {
    key: Cow<'a, [u8]>,
    is_tombstone: bool,
}

impl<'a> Update<'a> {
    /// Returns `None` for a record that neither replaces another nor is replaced, such as a dead letter.
    fn of(record: RecordRef<'a>) -> Option<Self> {
        if record.outline.headers() == 0 {
            let key = record.outline.key().ok().filter(|key| !key.is_empty())?;
            return Some(Self { key: key.as_bytes().into(), is_tombstone: false });
        }
        let decoded = record.outline.read(record.buffer).ok()?.record;
        let key = decoded.effective_key().filter(|_| !dead_letter::is_in(&decoded, record.position.shard))?;
        Some(Self { key: key.into_owned().into(), is_tombstone: decoded.effective_value().is_none() })
    }
}

fn describe(error: &Error) -> String {
    match error {
        Error::Missing => "the leader cannot read an entry".into(),
        error => format!("the leader cannot read an entry: {error}"),
    }
}
