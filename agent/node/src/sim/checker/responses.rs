//! Checks the responses to clients and consumers against the committed log.
//!
//! No response is trusted: a record that a client was shown must stay at that offset forever.

use super::super::invariant::Invariant;
use super::InvariantChecker;
use quorate_raft::wal::Entry;

impl InvariantChecker {
    /// Checks an acknowledgment of `count` values at offsets `first..=last`. `acked_before` is the offset after the
    /// last record that had been acknowledged when the request was sent.
    pub(in super::super) fn acked(&mut self, first_value: u64, count: u64, first: u64, last: u64, acked_before: u64) {
        self.check(last + 1 == first + count, Invariant::AckedStands, || {
            format!("{count} records were acked as offsets {first} to {last}")
        });
        self.check(first >= acked_before, Invariant::RealTime, || {
            format!("acked at {first}, but {acked_before} was acked before the request was sent")
        });
        for at in 0..count {
            let (value, offset) = (first_value + at, first + at);
            if let Some(other) = self.acked.insert(offset, value) {
                self.report_violation(
                    Invariant::AckedStands,
                    format!("offset {offset} was acked for value {other} and for value {value}"),
                );
            }
            let committed = self.values.get(offset as usize).copied();
            self.check(committed.is_none_or(|s| s == value), Invariant::AckedStands, || {
                format!("value {value} was acked at {offset}, where value {} is committed", committed.unwrap_or(0))
            });
        }
        self.acked_next = self.acked_next.max(last + 1);
    }

    /// Records that the append of `count` values starting at `first_value` was reported as not applied, and checks that
    /// none of them is committed.
    pub(in super::super) fn failed(&mut self, first_value: u64, count: u64) {
        for value in first_value..first_value + count {
            self.failed.insert(value);
            let offset = self.offset_of(value);
            self.check(offset.is_none(), Invariant::FailedStaysOut, || {
                format!(
                    "the append of value {value} was reported as not applied, but is committed at {}",
                    offset.unwrap_or(0)
                )
            });
        }
    }

    /// Checks the response to a deduplicated retry. The response claims that the `count` values starting at
    /// `first_value` were already committed, starting at offset `first`.
    pub(in super::super) fn on_duplicate(&mut self, first_value: u64, count: u64, first: u64) {
        for (value, offset) in (first_value..first_value + count).zip(first..) {
            let committed = self.values.get(offset as usize).copied();
            let known = *self.acked.entry(offset).or_insert(value);
            self.check(known == value && committed.is_none_or(|s| s == value), Invariant::AckedStands, || {
                format!("value {value} was reported as a duplicate at {offset}, where value {known} was acked")
            });
        }
    }

    /// Records that a conditional append was rejected because another record has `offset`.
    pub(in super::super) fn on_offset_conflict(&mut self, offset: u64) {
        self.taken.push(offset);
    }

    /// Checks that a record is committed at every offset for which a conditional append was rejected as conflicting.
    /// Called after more entries were committed.
    pub(in super::super) fn check_offset_conflicts(&mut self) {
        let end = self.values.len() as u64;
        if let Some(offset) = std::mem::take(&mut self.taken).into_iter().find(|offset| *offset >= end) {
            let what = format!("a record was refused offset {offset}, but no other record is committed there");
            self.report_violation(Invariant::HonestFailure, what);
        }
    }

    /// Checks that a linearizable read saw everything that was acknowledged before it began.
    pub(in super::super) fn read(&mut self, next: u64, acked_before: u64) {
        self.check(next >= acked_before, Invariant::RealTime, || {
            format!("a linearizable read saw {next}, and {acked_before} was acked before it began")
        });
    }

    /// Checks an entry that agent `name` returned to a consumer that has read everything before offset `next`.
    pub(in super::super) fn consumed(&mut self, name: &str, entry: &Entry, next: u64) {
        let header = entry.header();
        let index = header.index.0;
        self.check(self.chain(index) == Some(header.chain), Invariant::SameEntries, || {
            format!("{name} gave a consumer an entry {index} that differs from the committed one")
        });
        self.check(header.next_offset() >= next, Invariant::OffsetsDense, || {
            format!("{name} gave a consumer entry {index} again, which ends before {next}")
        });
        self.check(Entry::decode(entry.bytes().clone()).is_ok(), Invariant::Decodes, || {
            format!("{name} gave a consumer a damaged entry {index}")
        });
    }

    /// Checks at the end of a run that every acknowledged value is committed at its offset.
    pub(in super::super) fn check_all_acked_committed(&mut self) {
        let missing = self.acked.iter().find(|(offset, value)| self.values.get(**offset as usize) != Some(value));
        if let Some((offset, value)) = missing {
            let what = format!("value {value} was acked at {offset}, but is not committed there");
            self.report_violation(Invariant::AckedStands, what);
        }
    }
}
