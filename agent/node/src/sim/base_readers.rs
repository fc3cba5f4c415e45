//! Reads a compacted shard from the replicas' disks, as the server does, and checks what the readers see.

use super::checker::compaction_model::{CompactionModel, PlacedRecord, Table, key_of};
use super::invariant::Invariant;
use super::logs::{LogName, OpenLog};
use super::world::World;
use crate::compaction::BaseReader;
use quorate_protocol::compaction::BaseVerdict;

/// The number of records that a reader takes at once after the boundary.
const DENSE_RECORDS: u64 = 40;

/// A reader that folds records into a table, and may change its replica at any time.
#[derive(Debug, Default)]
pub(super) struct TableReader {
    /// The log's first offset and its boundary when the reader began.
    began: Option<(u64, u64)>,
    position: u64,
    /// The highest boundary under which it has read. Its table is true from there on.
    end: u64,
    base_reader: BaseReader,
    table: Table,
}

impl TableReader {
    /// Reads on, and returns the counter for what has happened. After an error it starts again.
    fn advance(&mut self, open: &OpenLog, model: &CompactionModel) -> Option<&'static str> {
        let info = open.published.base.info(open.published.first, None);
        if self.began.is_none() {
            self.position = info.first;
        }
        let (_, since) = *self.began.get_or_insert((info.first, info.boundary_for(None)));
        self.end = self.end.max(info.boundary);
        let error = match info.check(since, self.position) {
            _ if self.position < info.first => Some("readers passed by a trim"),
            BaseVerdict::Missed(_) => Some("readers that missed a tombstone"),
            BaseVerdict::Outdated => return None,
            BaseVerdict::Readable => None,
        };
        if error.is_some() {
            *self = Self::default();
            return error;
        }
        let mut records = Vec::new();
        if self.position < info.boundary {
            self.position = read_entry(open, &mut self.base_reader, self.position, &mut records)?;
        } else {
            let end = open.published.readable.clamp(self.position, self.position + DENSE_RECORDS);
            records.extend_from_slice(model.history.get(self.position as usize..end as usize)?);
            self.position = end;
        }
        for (position, stored) in records {
            match stored.record.effective_value() {
                Some(_) => self.table.insert(key_of(&stored.record), position.offset),
                None => self.table.remove(&key_of(&stored.record)),
            };
        }
        (self.position >= self.end).then_some("tables compared")
    }

    fn is_wrong(&self, model: &CompactionModel) -> bool {
        let Some((first, _)) = self.began.filter(|_| self.position >= self.end) else { return false };
        let mut expected = model.last_records(first..self.position);
        expected.retain(|_, offset| model.record(*offset).effective_value().is_some());
        self.table != expected
    }
}

/// Adds the records of one entry of the base to `records`, and returns the next offset.
fn read_entry(open: &OpenLog, reader: &mut BaseReader, offset: u64, records: &mut Vec<PlacedRecord>) -> Option<u64> {
    let next = reader.read(&open.reader, &open.published.base, offset, |record| {
        records.extend(record.outline.read(record.buffer).map(|stored| (record.position, stored)));
    });
    next.ok()?
}

impl World {
    /// Returns the machine's replica if it serves reads, and the model of its log.
    fn serving_replica(&self, machine: usize, log: LogName) -> Option<(&OpenLog, &CompactionModel)> {
        let (_, open) = self.machines[machine].replica(log)?;
        open.published.has_log.then_some((open, &self.checker_of(log)?.compaction))
    }

    pub(super) fn advance_reader(&mut self, reader: &mut TableReader, machine: usize, log: LogName) {
        let Some((open, model)) = self.serving_replica(machine, log) else { return };
        let counter = reader.advance(open, model);
        if reader.is_wrong(model) {
            let what = format!("a reader has a wrong table after reading from {}: {reader:?}", log.on(machine));
            self.checker.report_violation(Invariant::ReaderTrue, what);
        }
        counter.into_iter().for_each(|counter| self.counters.count(counter));
        self.report_damage(machine, log);
    }

    /// Checks the base that the machine serves. Returns whether it could be read.
    pub(super) fn check_base(&mut self, machine: usize, log: LogName) -> bool {
        let verdict = self.examine_base(machine, log);
        if let Some(Err((invariant, what))) = &verdict {
            self.checker.report_violation(*invariant, format!("the base of {} is wrong: {what}", log.on(machine)));
        }
        self.report_damage(machine, log);
        verdict.is_some()
    }

    fn examine_base(&self, machine: usize, log: LogName) -> Option<Result<(), (Invariant, String)>> {
        let (open, model) = self.serving_replica(machine, log)?;
        let (base, first) = (&open.published.base, open.published.first);
        if first > self.checker_of(log)?.first_offset() {
            return Some(Err((Invariant::BaseKept, format!("its readers skip to the offset {first}"))));
        }
        if !open.published.has_in_base(first) {
            return None;
        }
        if open.reader.first_index() > base.plan.marker {
            return Some(Err((Invariant::BaseKept, format!("its marker {} is deleted", base.plan.marker))));
        }
        let (mut reader, mut offset, mut records) = (BaseReader::default(), first, Vec::new());
        while offset < base.boundary {
            offset = read_entry(open, &mut reader, offset, &mut records)?;
        }
        Some(model.check_base(base, first, &records))
    }
}
