//! Finds the last record that a trim has deleted from each stream, and reports it in the log.
//!
//! The leader reads the deleted entries after the trim, so neither appends nor the trim wait for it. If it cannot read
//! them, it assumes that every stream which may have had a record there has lost the last one.

use crate::machine::internal_command::{DeletionReport, decode_carry};
use crate::machine::log::LogMachine;
use crate::machine::retention::Base;
use crate::node::context::Context;
use crate::node::io::{FetchFor, StorageOutput};
use quorate_protocol::record::outlines;
use quorate_protocol::wire::found::visit_found;
use quorate_raft::wal::Entry;
use quorate_raft::{LogIndex, Now};
use std::collections::BTreeMap;
use std::ops::Range;

/// The maximum size of one read. The event loop parses it in less than a millisecond.
const READ_BYTES: usize = 256 << 10;
/// The maximum number of streams in one report, which then has up to 140 KiB.
const REPORT_STREAMS_MAX: usize = 1024;
/// In a log with more streams, visiting them all after each trim would stall the event loop.
const VISITED_STREAMS_MAX: usize = 4096;

/// The leader's search through the deleted entries.
#[derive(Debug, Default)]
pub(super) struct DeletionScan {
    /// The offsets that remain to be read in this round.
    unread: Range<u64>,
    /// The offset after each stream's last record in the part that was read, until it is reported.
    ends: BTreeMap<Box<str>, u64>,
    /// No earlier entry has an unread record.
    next: LogIndex,
    /// Likewise for the records in the base of a compacted shard.
    next_in_base: LogIndex,
    read: Option<u64>,
    /// The entry of the last report.
    reported_at: LogIndex,
}

impl DeletionScan {
    /// Continues the search, and returns the report that is due. The local log begins after the entry `start`.
    pub(super) fn tick(&mut self, cx: &mut Context, start: LogIndex) -> Option<DeletionReport> {
        let from = cx.state.keep.deletions.unreported.filter(|_| cx.applied.index >= self.reported_at)?;
        if self.unread.end <= from {
            self.begin_round(&cx.state.log, from..cx.state.keep.first());
            let before = cx.state.keep.places().take_while(|point| point.next_offset <= from).last();
            self.next = before.map_or(self.next, |point| self.next.max(point.index()));
        }
        self.read_next(cx, start);
        // On full disks, a report would use up the reserved space that a trim needs.
        let has_space = cx.leading.no_space_since.is_none() && !cx.disk.is_low();
        (self.unread.is_empty() && has_space).then(|| self.report())
    }

    fn begin_round(&mut self, log: &LogMachine, deleted: Range<u64>) {
        self.unread = deleted.clone();
        if log.streams() <= VISITED_STREAMS_MAX {
            // The assumption is exact if only one stream is affected, or none has a later record.
            let affected = log.all().filter(|(_, stream)| stream.end_max() > deleted.start).count();
            if affected == 1 || log.all().all(|(_, stream)| stream.end_max() <= deleted.end) {
                self.assume_lost(log, deleted.end);
            }
        }
    }

    fn report(&self) -> DeletionReport {
        DeletionReport {
            ends: self.ends.iter().take(REPORT_STREAMS_MAX).map(|(stream, end)| (stream.clone(), *end)).collect(),
            until: if self.ends.len() <= REPORT_STREAMS_MAX { self.unread.end } else { 0 },
        }
    }

    /// Notes that the report which was due is in the entry `index`.
    pub(super) fn proposed(&mut self, index: LogIndex) {
        self.reported_at = index;
        std::iter::from_fn(|| self.ends.pop_first()).take(REPORT_STREAMS_MAX).for_each(drop);
    }

    fn read_next(&mut self, cx: &mut Context, start: LogIndex) {
        let base = &cx.state.keep.compaction.base;
        // The base lacks the records that were trimmed before it was sealed.
        self.assume_lost(&cx.state.log, base.first);
        let next = if self.unread.start < base.boundary {
            self.next_in_base.max(base.seek(self.unread.start))
        } else {
            self.next
        };
        let (from, to) = (next.max(start.next()), cx.applied.index.min(cx.raft.durable()));
        if self.read.is_none() && !self.unread.is_empty() && from <= to {
            let token = *self.read.insert(cx.token());
            cx.emit_storage(StorageOutput::Fetch { token, from, to, bytes_max: READ_BYTES, whom: FetchFor::CatchUp });
        }
    }

    /// Handles the result of a read, and returns whether that read was started here.
    pub(super) fn fetched(
        &mut self,
        cx: &mut Context,
        now: Now,
        start: LogIndex,
        token: u64,
        entries: &[Entry],
    ) -> bool {
        if self.read.take_if(|own| *own == token).is_none() {
            return false;
        }
        let base = &cx.state.keep.compaction.base;
        if self.unread.start < base.boundary {
            self.add_base(&cx.state.log, base, start, entries);
        } else {
            self.assume_lost(&cx.state.log, entries.first().map_or(u64::MAX, |entry| entry.header().base_offset));
            entries.iter().for_each(|entry| self.add(entry));
        }
        self.read_next(cx, start);
        if self.unread.is_empty() {
            cx.request_tick(now);
        }
        true
    }

    fn add(&mut self, entry: &Entry) {
        let (header, batch) = (entry.header(), entry.payload());
        let offsets = header.base_offset..header.next_offset().min(self.unread.end);
        let records = offsets.zip(outlines(&batch).into_iter().flatten().flatten());
        let mut records = records.filter(|(offset, _)| *offset >= self.unread.start).peekable();
        while let Some((offset, record)) = records.next() {
            if records.peek().is_none_or(|(_, next)| next.stream != record.stream) {
                self.ends.insert(record.stream.into(), offset + 1);
            }
        }
        self.unread.start = header.next_offset().clamp(self.unread.start, self.unread.end);
        if header.next_offset() <= self.unread.end {
            self.next = header.index.next();
        }
    }

    /// Takes the deleted records from those of `entries` that belong to `base`.
    fn add_base(&mut self, log: &LogMachine, base: &Base, start: LogIndex, entries: &[Entry]) {
        let is_readable =
            start < base.plan.marker && entries.first().is_some_and(|it| it.header().index < base.sealed_at);
        self.assume_lost(log, if is_readable { base.first } else { base.boundary });
        for entry in entries {
            if let Some((carry, records)) = decode_carry(entry).filter(|(it, _)| it.marker == base.plan.marker) {
                let _ = visit_found(records, |position, record, _| {
                    if self.unread.contains(&position.offset) {
                        self.ends.insert(record.stream.into(), position.offset + 1);
                    }
                });
                self.unread.start = carry.next.clamp(self.unread.start, self.unread.end);
            }
            if self.unread.is_empty() || self.unread.start >= base.boundary {
                return;
            }
            self.next_in_base = entry.header().index.next();
        }
    }

    /// Skips the unread records before `until`, and gives each stream the highest end that it can have there.
    fn assume_lost(&mut self, log: &LogMachine, until: u64) {
        let (from, until) = (self.unread.start, until.min(self.unread.end));
        if from < until {
            let affected = log.all().filter(|(_, stream)| stream.end_max() > from);
            self.ends.extend(affected.map(|(name, stream)| (name.into(), stream.end_max().min(until))));
            self.unread.start = until;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::log::InFlight;
    use bytes::BytesMut;
    use quorate_protocol::record::{Record, encode_batch};
    use quorate_raft::Wall;

    /// Returns a log with one record for each name.
    fn log_of(streams: impl Iterator<Item = impl ToString>) -> LogMachine {
        let mut log = LogMachine::default();
        for stream in streams {
            let record = Record { stream: stream.to_string(), ..Record::of("v") };
            let mut batch = BytesMut::from(&encode_batch([record].iter()).unwrap()[..]);
            let _assigned = InFlight::default().number(&log, &mut batch).unwrap();
            log.append(log.next_offset(), 1, &batch, Some(Wall(1))).unwrap();
        }
        log
    }

    #[test]
    fn unreadable_entries_count_against_every_stream_that_may_be_in_them() {
        let (log, mut scan) = (log_of("abcdcd".chars()), DeletionScan::default());
        scan.begin_round(&log, 1..4);
        assert_eq!(scan.unread, 1..4);
        scan.assume_lost(&log, u64::MAX);
        let ends = vec![("b".into(), 2), ("c".into(), 4), ("d".into(), 4)];
        assert_eq!(scan.report(), DeletionReport { ends, until: 4 });
    }

    #[test]
    fn trim_of_one_stream_needs_no_read() {
        let mut scan = DeletionScan::default();
        scan.begin_round(&log_of("abbb".chars()), 1..3);
        assert!(scan.unread.is_empty());
        assert_eq!(scan.report(), DeletionReport { ends: vec![("b".into(), 3)], until: 3 });
    }

    #[test]
    fn only_the_last_of_several_reports_completes_a_trim() {
        let (log, mut scan) = (log_of(0..=REPORT_STREAMS_MAX), DeletionScan::default());
        scan.begin_round(&log, 0..log.next_offset());
        for expected in [(REPORT_STREAMS_MAX, 0), (1, log.next_offset())] {
            assert_eq!((scan.report().ends.len(), scan.report().until), expected);
            scan.proposed(LogIndex(1));
        }
    }
}
