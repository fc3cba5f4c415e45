//! Decides what a restore does with a log's retention policies, and with the records that they and trims had deleted.

use quorate_node::machine::State;
use quorate_node::machine::internal_command;
use quorate_raft::wal::Entry;

/// The maximum number of samples of a log. The shares of records that follow from them are accurate to about 0.05%.
const SAMPLES_MAX: usize = 8192;

/// What a restore does with retention. By default, each log is as it was at the newest backup.
#[derive(Clone, Copy, Debug, Default)]
pub struct RetentionOptions {
    /// Whether to bring back the records that only the older backups have.
    pub revives_deleted: bool,
    /// What becomes of the policies.
    pub policies: Policies,
}

/// What becomes of the retention policies of a restored log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policies {
    /// They are restored, but the restore fails with an [`ImminentLoss`] if they would undo it.
    #[default]
    Checked,
    /// They are restored, whatever they delete.
    Accepted,
    /// The new log has none.
    Dropped,
}

/// The records that a restored log's policy would delete at once.
#[derive(Debug, PartialEq, Eq)]
pub enum ImminentLoss {
    /// More than half of the records are older than the age limit.
    MostExpired {
        /// The number of those records.
        expired: u64,
        /// The number of records that were readable at the newest backup.
        readable: u64,
    },
    /// The limits would delete records that the restore was asked to bring back.
    RevivedRecords,
}

/// The totals of a log up to the end of an entry.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    next_offset: u64,
    time_us: i64,
    records: u64,
    bytes: u64,
}

/// The ages and sizes of a log's records, in bounded memory. The policy is known only after the last file, which can be a pipe.
#[derive(Debug, Default)]
pub(super) struct LogProfile {
    samples: Vec<Sample>,
    /// The number of records that may lie between two samples.
    stride: u64,
    end: Sample,
}

impl LogProfile {
    pub(super) fn add(&mut self, entry: &Entry) {
        let (header, bytes) = (entry.header(), entry.bytes().len() as u64);
        match internal_command::decode_carry(entry) {
            Some((carry, _)) => self.add_records(carry.next, carry.time, carry.size.records, bytes),
            None => self.add_records(header.next_offset(), header.time.0, header.count.into(), bytes),
        }
    }

    fn add_records(&mut self, next_offset: u64, time_us: i64, records: u64, bytes: u64) {
        self.end = Sample { next_offset, time_us, records: self.end.records + records, bytes: self.end.bytes + bytes };
        if self.end.records - self.samples.last().map_or(0, |last| last.records) <= self.stride {
            return;
        }
        if self.samples.len() == SAMPLES_MAX {
            self.samples = self.samples.iter().copied().skip(1).step_by(2).collect();
            self.stride = 2 * self.end.records / SAMPLES_MAX as u64;
        }
        self.samples.push(self.end);
    }

    /// Returns the last sample for which `is_before` holds.
    fn last_where(&self, is_before: impl Fn(&Sample) -> bool) -> Sample {
        self.samples.iter().chain([&self.end]).copied().take_while(is_before).last().unwrap_or_default()
    }

    /// Returns what the policy in `state` would delete at the time `now_us`, if that defeats the restore. The restored log
    /// begins at `first`, and the old one began at `newest_first`.
    pub(super) fn imminent_loss(
        &self,
        state: &State,
        (first, newest_first): (u64, u64),
        now_us: i64,
    ) -> Option<ImminentLoss> {
        let policy = state.keep.policy();
        let pinned = state.pins.lowest().map_or(u64::MAX, |(offset, _)| offset);
        let cutoff_us = policy.age_us.map_or(i64::MIN, |age_us| now_us.saturating_sub_unsigned(age_us));
        let by_age = self.last_where(|sample| sample.time_us <= cutoff_us && sample.next_offset <= pinned);
        let deleted = self.last_where(|sample| sample.next_offset <= newest_first).records;
        let (expired, readable) = (by_age.records.saturating_sub(deleted), self.end.records - deleted);
        if expired > readable / 2 {
            return Some(ImminentLoss::MostExpired { expired, readable });
        }
        let by_records = policy.records.map_or(0, |most| self.end.next_offset.saturating_sub(most));
        let by_bytes = self.last_where(|sample| policy.bytes.is_some_and(|most| self.end.bytes - sample.bytes >= most));
        let next_first = by_age.next_offset.max(by_records).max(by_bytes.next_offset).min(pinned);
        (first < newest_first && first < next_first).then_some(ImminentLoss::RevivedRecords)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_of_a_long_log_is_bounded_and_finds_the_records_of_an_age() {
        let mut profile = LogProfile::default();
        (1..=1_000_000).for_each(|number| profile.add_records(3 * number, number as i64, 3, 100));
        assert!(profile.samples.len() <= SAMPLES_MAX);
        for time_us in [1_000, 500_000, 999_999, 1_000_000] {
            let missed = 3 * time_us as u64 - profile.last_where(|sample| sample.time_us <= time_us).records;
            assert!(missed < 3_000_000 / 2_000, "{missed} records at {time_us}");
        }
    }
}
