//! Checks a client history against the final log of all replicas.
//!
//! The checker trusts neither side and performs no search: each rule is a single pass over sorted data.

use super::anomaly::{Kind, Verdict};
use super::trimmed::trimmed_records;
use super::{Append, History, Level, Outcome, Replica, Tail};
use std::collections::{BTreeMap, btree_map};
use std::fmt::Debug;
use std::time::Duration;

/// Checks all client responses and observations against the final log of `replicas`.
///
/// 1. All replicas are identical.
/// 2. No record appears twice, and every record was appended by a client.
/// 3. An acknowledged append is at its offset, a failed one is absent, and one with an unknown outcome is either
///    complete or absent.
/// 4. Tailing reads delivered the stored records without gaps, duplicates or reordering.
/// 5. An append is ordered after everything that was acknowledged or observed before it began. This also implies that
///    no record is observed before it was appended.
/// 6. A read satisfies its consistency level and never sees a partial batch, and the reads of a session are monotonic.
#[must_use]
pub fn check<V: Ord + Debug>(history: &History<V>, replicas: &[Replica<V>]) -> Verdict {
    check_from(history, 0, replicas)
}

/// Like [`check`], for a log that was trimmed up to offset `first`. Each replica's values start at that offset.
///
/// The trimmed part is reconstructed from the responses to clients, so all rules apply to it too. Take `first` from the
/// trims that you requested, not from the replicas. A log that starts after the requested offset has lost data.
#[must_use]
pub fn check_from<V: Ord + Debug>(history: &History<V>, first: u64, replicas: &[Replica<V>]) -> Verdict {
    check_with_internal(history, first, replicas, |_| false)
}

/// Like [`check_from`], for a log that also has records which the leader wrote, such as those of keys. `is_internal`
/// recognises their values. They need no append, but all replicas and readers must agree on them.
pub fn check_with_internal<V: Ord + Debug>(
    history: &History<V>,
    first: u64,
    replicas: &[Replica<V>],
    is_internal: fn(&V) -> bool,
) -> Verdict {
    let mut verdict = Verdict::default();
    let values = check_replicas(first, replicas, &mut verdict);
    verdict.records = values.len() as u64;
    let log = FinalLog { trimmed: trimmed_records(history, first), first, values };
    let offsets = index_values(&log, &mut verdict);
    let effects = check_appends(history, &log, &offsets, is_internal, &mut verdict);
    for tail in &history.tails {
        check_tail(tail, &log, &mut verdict);
    }
    let known = ObservedEnds::of(history);
    check_real_time_order(&effects, &known, &mut verdict);
    reads(history, log.end(), &known, &mut verdict);
    check_batch_atomicity(history, effects, &mut verdict);
    check_sessions(history, &mut verdict);
    verdict
}

/// The final log of the replicas, together with the known records of its trimmed prefix.
struct FinalLog<'a, V> {
    trimmed: BTreeMap<u64, &'a V>,
    /// The offset of `values[0]`.
    first: u64,
    values: &'a [V],
}

/// The content of the log at one offset.
enum OffsetContent<'a, V> {
    Holds(&'a V),
    /// The record was trimmed before any client observed it.
    TrimmedUnobserved,
    PastEnd,
}

impl<'a, V> FinalLog<'a, V> {
    fn at(&self, offset: u64) -> OffsetContent<'a, V> {
        let Some(at) = offset.checked_sub(self.first) else {
            return self.trimmed.get(&offset).copied().map_or(OffsetContent::TrimmedUnobserved, OffsetContent::Holds);
        };
        let value = usize::try_from(at).ok().and_then(|at| self.values.get(at));
        value.map_or(OffsetContent::PastEnd, OffsetContent::Holds)
    }

    fn end(&self) -> u64 {
        self.first + self.values.len() as u64
    }

    /// Returns all known records with their offsets, in order.
    fn values(&self) -> impl Iterator<Item = (u64, &'a V)> {
        let trimmed = self.trimmed.iter().map(|(offset, value)| (*offset, *value));
        trimmed.chain((self.first..).zip(self.values))
    }
}

/// Compares every replica with the longest one, and returns the longest one's values.
fn check_replicas<'a, V: Ord + Debug>(first: u64, replicas: &'a [Replica<V>], verdict: &mut Verdict) -> &'a [V] {
    let Some(longest) = replicas.iter().max_by_key(|replica| replica.values.len()) else { return &[] };
    for replica in replicas {
        let (a, b) = (&replica.name, &longest.name);
        let differ = replica.values.iter().zip(&longest.values).position(|(one, other)| one != other);
        let what = if let Some(at) = differ {
            let (one, other, at) = (&replica.values[at], &longest.values[at], first + at as u64);
            format!("at offset {at} {a} holds {one:?} and {b} holds {other:?}")
        } else if replica.values.len() != longest.values.len() {
            format!("{a} holds {} records and {b} holds {}", replica.values.len(), longest.values.len())
        } else if replica.digest != longest.digest {
            format!("{a} and {b} hold the same records in different bytes")
        } else {
            continue;
        };
        verdict.add(Kind::ReplicasDiffer, what);
    }
    &longest.values
}

/// Maps each value to its offset, and reports duplicates.
fn index_values<'a, V: Ord + Debug>(log: &FinalLog<'a, V>, verdict: &mut Verdict) -> BTreeMap<&'a V, u64> {
    let mut offsets = BTreeMap::new();
    for (offset, value) in log.values() {
        match offsets.entry(value) {
            btree_map::Entry::Vacant(entry) => {
                entry.insert(offset);
            }
            btree_map::Entry::Occupied(first) => {
                verdict.add(Kind::Doubled, format!("{value:?} is at {} and again at {offset}", first.get()));
            }
        }
    }
    offsets
}

/// An append that took effect in the log.
struct AppliedAppend {
    started: Duration,
    first: u64,
    /// The offset after the batch's last record, or `first` if the batch is not contiguous.
    next: u64,
}

/// Checks each append's reported outcome against the offsets of its values.
fn check_appends<V: Ord + Debug>(
    history: &History<V>,
    log: &FinalLog<'_, V>,
    offsets: &BTreeMap<&V, u64>,
    is_internal: fn(&V) -> bool,
    verdict: &mut Verdict,
) -> Vec<AppliedAppend> {
    let mut effects = Vec::new();
    let mut appended: BTreeMap<&V, ()> = BTreeMap::new();
    for append in &history.appends {
        for value in &append.values {
            if appended.insert(value, ()).is_some() {
                verdict.add(Kind::Reused, format!("{value:?} was appended twice by the test itself"));
            }
        }
        let located = locate_values(append, log, offsets);
        if let Some(first) = check_outcome(append, &located, verdict) {
            let next = if is_contiguous_at(first, &located) { first + located.len() as u64 } else { first };
            effects.push(AppliedAppend { started: append.span.asked, first, next });
        }
    }
    if history.is_closed {
        for (offset, value) in log.values().filter(|(_, value)| !appended.contains_key(value) && !is_internal(value)) {
            verdict.add(Kind::Phantom, format!("{value:?} is at {offset}, but was never appended"));
        }
    }
    effects
}

/// Returns the offset of each value of an append. If only some values are found, they determine where each missing
/// value should be. A missing value is given that offset only if the record there was trimmed before any client
/// observed it.
fn locate_values<V: Ord>(append: &Append<V>, log: &FinalLog<'_, V>, offsets: &BTreeMap<&V, u64>) -> Vec<Option<u64>> {
    let mut located: Vec<_> = append.values.iter().map(|value| offsets.get(value).copied()).collect();
    let known = (0_u64..).zip(&located).find_map(|(nth, slot)| Some((nth, (*slot)?)));
    if let Some((nth, at)) = known {
        for (other, slot) in (0_u64..).zip(&mut located).filter(|(_, slot)| slot.is_none()) {
            *slot = (at + other)
                .checked_sub(nth)
                .filter(|offset| matches!(log.at(*offset), OffsetContent::TrimmedUnobserved));
        }
    }
    located
}

fn is_contiguous_at(first: u64, located: &[Option<u64>]) -> bool {
    (first..).zip(located).all(|(offset, located)| *located == Some(offset))
}

/// Validates the outcome of one append. Returns the offset of the append's first record, if the log contains that
/// record.
fn check_outcome<V: Debug>(append: &Append<V>, located: &[Option<u64>], verdict: &mut Verdict) -> Option<u64> {
    let is_absent = located.iter().all(Option::is_none);
    let first = located.first().copied().flatten();
    match append.outcome {
        Outcome::Acked(at) => {
            verdict.acked += 1;
            if !is_contiguous_at(at, located) {
                let kind = if located.iter().any(Option::is_none) { Kind::Lost } else { Kind::Moved };
                verdict.add(kind, format!("{append:?} was acknowledged, but its records are at {located:?}"));
            }
        }
        Outcome::NotApplied => {
            verdict.not_applied += 1;
            if !is_absent {
                verdict.add(Kind::FailedButThere, format!("{append:?} was not applied, but is at {located:?}"));
            }
        }
        Outcome::Unknown => {
            verdict.unknown += 1;
            verdict.unknown_applied += u64::from(!is_absent);
            if !is_absent && !first.is_some_and(|first| is_contiguous_at(first, located)) {
                verdict.add(Kind::Torn, format!("{append:?} is one batch, but its records are at {located:?}"));
            }
        }
    }
    first
}

/// Checks that a tailing read delivered contiguous offsets from its start, each with the stored value.
fn check_tail<V: Ord + Debug>(tail: &Tail<V>, log: &FinalLog<'_, V>, verdict: &mut Verdict) {
    let mut expected = tail.from;
    for seen in &tail.seen {
        verdict.seen += 1;
        let (at, value) = (seen.offset, &seen.value);
        match expected {
            Some(expected) if at > expected => {
                verdict.add(Kind::Gap, format!("a tail went on with offset {at} where {expected} was next"));
            }
            Some(expected) if at < expected => {
                verdict.add(Kind::Repeated, format!("a tail delivered offset {at} where {expected} was next"));
            }
            _ => {}
        }
        expected = Some(at.saturating_add(1));
        match log.at(at) {
            OffsetContent::Holds(stored) if stored == value => {}
            OffsetContent::Holds(stored) => {
                let what = format!("a tail delivered {value:?} at offset {at}, where {stored:?} is");
                verdict.add(Kind::Disagrees, what);
            }
            // Cannot happen: the trimmed prefix includes every delivered record.
            OffsetContent::TrimmedUnobserved => {}
            OffsetContent::PastEnd => {
                let what = format!("a tail delivered {value:?} at offset {at}, and the log ends before that");
                verdict.add(Kind::ReadVanished, what);
            }
        }
    }
}

/// The log length that clients had observed, as a function of time.
struct ObservedEnds {
    /// Pairs of a time and the highest end offset (exclusive) observed by then. Both are increasing.
    steps: Vec<(Duration, u64)>,
}

impl ObservedEnds {
    /// Collects the end offsets implied by acknowledgements, read responses and records delivered to tailing reads.
    fn of<V>(history: &History<V>) -> Self {
        let acks = history.appends.iter().filter_map(|append| Some((append.span.ended, append.next()?)));
        let reads = history.reads.iter().map(|read| (read.span.ended, read.next));
        let seen = history.tails.iter().flat_map(|tail| tail.seen.iter().map(|seen| (seen.at, seen.offset + 1)));
        let mut steps: Vec<_> = acks.chain(reads).chain(seen).collect();
        steps.sort_unstable();
        let mut highest = 0;
        steps.retain(|(_, next)| {
            let grows = *next > highest;
            highest = highest.max(*next);
            grows
        });
        Self { steps }
    }

    /// Returns the highest end offset observed strictly before `moment`. An observation whose timestamp equals `moment`
    /// is excluded, because the observation may really have happened after `moment`.
    fn before(&self, moment: Duration) -> u64 {
        let count = self.steps.partition_point(|(at, _)| *at < moment);
        count.checked_sub(1).map_or(0, |last| self.steps[last].1)
    }
}

/// Checks real-time order: an append must be stored after everything that was observed before it began.
fn check_real_time_order(effects: &[AppliedAppend], known: &ObservedEnds, verdict: &mut Verdict) {
    for AppliedAppend { started, first, .. } in effects {
        let before = known.before(*started);
        if *first < before {
            let what = format!(
                "an append that began at {started:?} is at offset {first}, although everything before {before} was known then"
            );
            verdict.add(Kind::OutOfOrder, what);
        }
    }
}

/// Checks that each read satisfies its consistency level and sees nothing beyond the end of the final log.
fn reads<V: Ord + Debug>(history: &History<V>, len: u64, known: &ObservedEnds, verdict: &mut Verdict) {
    let tails = history.tails.iter().filter(|tail| tail.ended.is_some()).filter_map(|tail| {
        let end = tail.seen.last().map(|seen| seen.offset + 1).or(tail.from)?;
        Some((tail.asked, tail.level, end))
    });
    let tails: Vec<_> = tails.collect();
    verdict.reads = (history.reads.len() + tails.len()) as u64;
    for read in history.reads.iter().filter(|read| read.next > len) {
        let what = format!("{read:?} saw the log up to {}, and it ends at {len}", read.next);
        verdict.add(Kind::ReadVanished, what);
    }
    let reads = history.reads.iter().map(|read| (read.span.asked, read.level, read.next));
    for (started, level, next) in reads.chain(tails) {
        let required = match level {
            Level::Committed => 0,
            Level::After(offset) => offset.saturating_add(1),
            Level::Linear => known.before(started),
        };
        if next < required {
            let what =
                format!("a read ({level:?}) that began at {started:?} saw the log up to {next}, not to {required}");
            verdict.add(Kind::StaleRead, what);
        }
    }
}

/// Checks that no read ends in the middle of a batch, because batches are committed atomically.
fn check_batch_atomicity<V>(history: &History<V>, mut effects: Vec<AppliedAppend>, verdict: &mut Verdict) {
    effects.sort_unstable_by_key(|effect| effect.first);
    for read in &history.reads {
        let after = effects.partition_point(|effect| effect.first < read.next);
        let batch = after.checked_sub(1).map(|last| &effects[last]);
        if let Some(batch) = batch.filter(|batch| read.next < batch.next) {
            let what = format!("{read:?} ends within the batch at offsets {} to {}", batch.first, batch.next - 1);
            verdict.add(Kind::Torn, what);
        }
    }
}

/// Checks that the reads of each session are monotonic.
fn check_sessions<V>(history: &History<V>, verdict: &mut Verdict) {
    let mut by_session: BTreeMap<u64, Vec<_>> = BTreeMap::new();
    for read in &history.reads {
        if let Some(session) = read.session {
            by_session.entry(session).or_default().push(read);
        }
    }
    for (session, mut reads) in by_session {
        let mut by_end = reads.clone();
        reads.sort_by_key(|read| read.span.asked);
        by_end.sort_by_key(|read| read.span.ended);
        let (mut ended, mut before) = (by_end.into_iter().peekable(), 0);
        for read in reads {
            while let Some(done) = ended.next_if(|done| done.span.ended < read.span.asked) {
                before = before.max(done.next);
            }
            if read.next < before {
                let what = format!("session {session} had read up to {before}, and then {read:?}");
                verdict.add(Kind::WentBack, what);
            }
        }
    }
}
