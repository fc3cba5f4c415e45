//! Tests for trimmed logs: only records before the trim point may be missing.
//!
//! The histories cover the whole log; only the replicas start at a later offset.

use super::good::{HistoryAndReplicas, histories, rich_histories};
use crate::history::{Kind, Outcome, check_from};
use proptest::prelude::*;

/// Removes the records before offset `first` from every replica.
fn trim((history, mut replicas): HistoryAndReplicas, first: usize) -> HistoryAndReplicas {
    for replica in &mut replicas {
        replica.values.drain(..first);
    }
    (history, replicas)
}

/// Returns the offset and value of every acknowledged single-record append.
fn acked((history, _): &HistoryAndReplicas) -> Vec<(usize, u32)> {
    let single = history.appends.iter().filter(|append| append.values.len() == 1);
    single
        .filter_map(|append| match append.outcome {
            Outcome::Acked(at) => Some((at as usize, append.values[0])),
            _ => None,
        })
        .collect()
}

proptest! {
    /// A valid history passes for any trim point, even one inside a batch, regardless of which trimmed records the
    /// clients observed.
    #[test]
    fn valid_trimmed_log_has_no_anomalies(run in histories(80), n in any::<usize>()) {
        let first = n % (run.1[0].values.len() + 1);
        let (history, replicas) = trim(run, first);
        let verdict = check_from(&history, first as u64, &replicas);
        prop_assert!(verdict.is_good(), "{:?}", verdict.anomalies);
        prop_assert_eq!(verdict.records, replicas[0].values.len() as u64);
    }

    /// The log starts one or more records after the requested trim point. It has therefore lost records that the trim
    /// should have kept.
    #[test]
    fn log_starting_after_trim_point_is_reported_as_data_loss(run in rich_histories(), n in any::<usize>()) {
        let all = acked(&run);
        let (at, _) = all[n % all.len()];
        let allowed = n % (at + 1);
        let (history, replicas) = trim(run, at + 1);
        let verdict = check_from(&history, allowed as u64, &replicas);
        prop_assert!(verdict.count(Kind::Lost) + verdict.count(Kind::Moved) > 0, "{:?}", verdict.anomalies);
    }

    #[test]
    fn missing_record_after_trim_point_is_reported_as_lost(run in rich_histories(), n in any::<usize>()) {
        let all = acked(&run);
        let (at, value) = all[n % all.len()];
        let first = n % (at + 1);
        let (history, mut replicas) = trim(run, first);
        replicas.iter_mut().for_each(|replica| replica.values.retain(|other| *other != value));
        let verdict = check_from(&history, first as u64, &replicas);
        prop_assert!(verdict.count(Kind::Lost) > 0, "{:?}", verdict.anomalies);
    }

    /// An append was acknowledged at an offset, but a reader saw a different record there. A later trim must not hide
    /// the loss of the acknowledged record.
    #[test]
    fn trim_does_not_hide_previously_lost_record(mut run in rich_histories(), n in any::<usize>()) {
        let seen: Vec<_> = run.0.tails.iter().flat_map(|tail| &tail.seen).map(|seen| seen.offset as usize).collect();
        let read: Vec<_> = acked(&run).into_iter().filter(|(at, _)| seen.contains(at)).collect();
        let (at, _) = read[n % read.len()];
        for seen in run.0.tails.iter_mut().flat_map(|tail| &mut tail.seen).filter(|seen| seen.offset == at as u64) {
            seen.value = u32::MAX;
        }
        let first = run.1[0].values.len();
        let (history, replicas) = trim(run, first);
        let verdict = check_from(&history, first as u64, &replicas);
        prop_assert!(verdict.count(Kind::Lost) > 0, "{:?}", verdict.anomalies);
    }
}
