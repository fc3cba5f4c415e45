//! Injects one anomaly of each kind into a valid history. The checker must always detect the anomaly and report the
//! right kind.
//!
//! The test fails if a history contains nothing that an injection could corrupt. The history is never adapted to fit
//! the injection.

use super::good::{HistoryAndReplicas, histories, ms, rich_histories};
use crate::history::{Append, Kind, Level, Outcome, Read, Replica, Span, check};
use proptest::prelude::*;
use proptest::test_runner::Config;

/// An anomaly to inject: its description, the expected kind, and the function that corrupts a history.
type Injection = (&'static str, Kind, fn(&mut HistoryAndReplicas, usize));

const INJECTIONS: [Injection; 18] = [
    ("a lost write", Kind::Lost, lose),
    ("a lost last write", Kind::Lost, lose_the_last),
    ("a write that moved", Kind::Moved, shift),
    ("a duplicate", Kind::Doubled, double),
    ("a failed append that is there", Kind::FailedButThere, fail),
    ("half a batch", Kind::Torn, tear),
    ("half a batch in a read", Kind::Torn, read_partial_batch),
    ("a value of nobody's", Kind::Phantom, insert_phantom),
    ("a pair that changed places", Kind::OutOfOrder, reorder),
    ("a record seen before it was appended", Kind::OutOfOrder, read_before_append),
    ("a stale linearizable read", Kind::StaleRead, stale),
    ("a linearizable tail that ends too early", Kind::StaleRead, cut_short),
    ("a read that is too old for its level", Kind::StaleRead, too_old),
    ("a read of what is no longer there", Kind::ReadVanished, read_past_end),
    ("a session that goes back", Kind::WentBack, go_back),
    ("a gap in a tail", Kind::Gap, leave_out),
    ("a record that a tail delivers twice", Kind::Repeated, repeat),
    ("another value in a tail", Kind::Disagrees, alter),
];

/// Returns element `n` of `all`, wrapping around.
fn pick<T>(mut all: Vec<T>, n: usize) -> T {
    let at = n % all.len();
    all.swap_remove(at)
}

fn acked((history, _): &mut HistoryAndReplicas) -> Vec<&mut Append<u32>> {
    history.appends.iter_mut().filter(|append| append.is_acked()).collect()
}

fn change_all_replicas((_, replicas): &mut HistoryAndReplicas, change: impl Fn(&mut Vec<u32>)) {
    replicas.iter_mut().for_each(|replica| change(&mut replica.values));
}

fn lose(run: &mut HistoryAndReplicas, n: usize) {
    let value = pick(acked(run), n).values[0];
    change_all_replicas(run, |log| log.retain(|other| *other != value));
}

fn lose_the_last(run: &mut HistoryAndReplicas, _: usize) {
    change_all_replicas(run, |log| {
        log.pop();
    });
}

/// Leaves the log unchanged, but changes the offset in one acknowledgement.
fn shift(run: &mut HistoryAndReplicas, n: usize) {
    let append = pick(acked(run), n);
    let Outcome::Acked(first) = append.outcome else { unreachable!() };
    append.outcome = Outcome::Acked(first + 1);
}

fn double(run: &mut HistoryAndReplicas, n: usize) {
    let value = pick(acked(run), n).values[0];
    change_all_replicas(run, |log| log.push(value));
}

fn fail(run: &mut HistoryAndReplicas, n: usize) {
    pick(acked(run), n).outcome = Outcome::NotApplied;
}

fn tear(run: &mut HistoryAndReplicas, n: usize) {
    let log = run.1[0].values.clone();
    let is_stored_batch =
        |a: &&Append<u32>| a.outcome == Outcome::Unknown && a.values.len() > 1 && log.contains(&a.values[0]);
    let value = pick(run.0.appends.iter().filter(is_stored_batch).collect(), n).values[1];
    change_all_replicas(run, |log| log.retain(|other| *other != value));
}

fn read_partial_batch(run: &mut HistoryAndReplicas, n: usize) {
    let append = pick(acked(run).into_iter().filter(|a| a.values.len() > 1).collect(), n).clone();
    let read = Read { session: None, span: append.span, level: Level::Committed, next: append.next().unwrap() - 1 };
    run.0.reads.push(read);
}

fn insert_phantom(run: &mut HistoryAndReplicas, n: usize) {
    let at = n % (run.1[0].values.len() + 1);
    change_all_replicas(run, |log| log.insert(at, u32::MAX));
}

/// Swaps two records whose appends did not overlap in time. All responses still match the log, so only real-time order
/// is violated.
fn reorder(run: &mut HistoryAndReplicas, n: usize) {
    let singles: Vec<_> = acked(run).into_iter().filter(|a| a.values.len() == 1).map(|a| a.clone()).collect();
    let mut pairs = Vec::new();
    for one in &singles {
        pairs.extend(singles.iter().filter(|other| one.span.ended < other.span.asked).map(|other| (one, other)));
    }
    let (one, other) = pick(pairs, n);
    let (Outcome::Acked(a), Outcome::Acked(b)) = (one.outcome, other.outcome) else { unreachable!() };
    let swapped = |value: u32| match value {
        value if value == one.values[0] => other.values[0],
        value if value == other.values[0] => one.values[0],
        value => value,
    };
    for append in acked(run) {
        match append.values[0] {
            value if value == one.values[0] => append.outcome = Outcome::Acked(b),
            value if value == other.values[0] => append.outcome = Outcome::Acked(a),
            _ => {}
        }
    }
    for seen in run.0.tails.iter_mut().flat_map(|tail| &mut tail.seen) {
        seen.value = swapped(seen.value);
    }
    change_all_replicas(run, |log| log.iter_mut().for_each(|value| *value = swapped(*value)));
}

fn read_before_append(run: &mut HistoryAndReplicas, n: usize) {
    let append = pick(acked(run), n).clone();
    let Outcome::Acked(first) = append.outcome else { unreachable!() };
    let before = append.span.asked - ms(1);
    let span = Span { asked: before - ms(1).min(before), ended: before };
    run.0.reads.push(Read { session: None, span, level: Level::Committed, next: first + 1 });
}

fn stale(run: &mut HistoryAndReplicas, n: usize) {
    let append = pick(acked(run), n).clone();
    let (asked, next) = (append.span.ended + ms(1), append.next().unwrap() - 1);
    let span = Span { asked, ended: asked + ms(1) };
    run.0.reads.push(Read { session: None, span, level: Level::Linear, next });
}

fn cut_short(run: &mut HistoryAndReplicas, n: usize) {
    let acked: Vec<_> = acked(run).into_iter().map(|a| (a.span.ended, a.next().unwrap())).collect();
    let tails = run.0.tails.iter_mut().filter(|tail| tail.level == Level::Linear && tail.ended.is_some());
    let tail = pick(tails.collect(), n);
    // Make the tailing read end one record too early. Of the records that were acknowledged before the read began, the
    // last one is now missing.
    let known = acked.iter().filter(|(ended, _)| *ended < tail.asked).map(|(_, next)| *next).max().unwrap();
    tail.from = tail.from.map(|from| from.min(known - 1));
    tail.seen.retain(|seen| seen.offset + 1 < known);
}

fn too_old(run: &mut HistoryAndReplicas, n: usize) {
    let append = pick(acked(run), n).clone();
    let offset = append.next().unwrap() - 1;
    let span = Span { asked: append.span.ended + ms(1), ended: append.span.ended + ms(2) };
    run.0.reads.push(Read { session: None, span, level: Level::After(offset), next: offset });
}

fn read_past_end(run: &mut HistoryAndReplicas, _: usize) {
    let span = Span { asked: ms(1_000_000), ended: ms(1_000_001) };
    let next = run.1[0].values.len() as u64 + 1;
    run.0.reads.push(Read { session: None, span, level: Level::Committed, next });
}

fn go_back(run: &mut HistoryAndReplicas, n: usize) {
    let last = pick(run.0.reads.iter().filter(|r| r.session == Some(9) && r.next > 0).collect(), n);
    let again = Span { asked: last.span.ended + ms(1), ended: last.span.ended + ms(2) };
    let read = Read { span: again, next: last.next - 1, ..*last };
    run.0.reads.push(read);
}

fn long_tails((history, _): &mut HistoryAndReplicas) -> Vec<&mut crate::history::Tail<u32>> {
    history.tails.iter_mut().filter(|tail| tail.seen.len() > 2).collect()
}

fn leave_out(run: &mut HistoryAndReplicas, n: usize) {
    let tail = pick(long_tails(run), n);
    // Never remove the last record, because a tail that stops early has no gap.
    let at = n % (tail.seen.len() - 1);
    tail.seen.remove(at);
}

fn repeat(run: &mut HistoryAndReplicas, n: usize) {
    let tail = pick(long_tails(run), n);
    let at = n % tail.seen.len();
    let again = tail.seen[at].clone();
    tail.seen.insert(at + 1, again);
}

fn alter(run: &mut HistoryAndReplicas, n: usize) {
    let tail = pick(long_tails(run), n);
    let at = n % tail.seen.len();
    tail.seen[at].value = u32::MAX;
}

proptest! {
    #![proptest_config(Config { cases: 256, ..Config::default() })]

    /// The checker must not report false positives.
    #[test]
    fn valid_history_has_no_anomalies((history, replicas) in histories(120)) {
        let verdict = check(&history, &replicas);
        prop_assert!(verdict.is_good(), "{:?}", verdict.anomalies);
        prop_assert_eq!(verdict.records, replicas[0].values.len() as u64);
    }

    #[test]
    fn history_has_no_anomalies_before_one_is_injected((history, replicas) in rich_histories()) {
        let verdict = check(&history, &replicas);
        prop_assert!(verdict.is_good(), "{:?}", verdict.anomalies);
    }

    /// Every injected anomaly is detected and reported with the expected kind.
    #[test]
    fn every_injected_anomaly_is_detected(run in rich_histories(), n in any::<usize>()) {
        for (what, kind, inject) in INJECTIONS {
            let mut run = run.clone();
            inject(&mut run, n);
            let verdict = check(&run.0, &run.1);
            prop_assert!(verdict.count(kind) > 0, "{what} was not found: {:?}", verdict.anomalies);
        }
    }

    /// Covers a replica with one different record, one that lacks the last record, and one with a different digest.
    #[test]
    fn diverging_replicas_are_detected((history, replicas) in rich_histories(), n in any::<usize>()) {
        let index = n % replicas.len();
        let changes: [fn(&mut Replica<u32>, usize); 3] = [
            |replica, n| { let at = n % replica.values.len(); replica.values[at] = u32::MAX; },
            |replica, _| { replica.values.pop(); },
            |replica, _| replica.digest += 1,
        ];
        for change in changes {
            let mut replicas = replicas.clone();
            change(&mut replicas[index], n);
            let verdict = check(&history, &replicas);
            prop_assert!(verdict.count(Kind::ReplicasDiffer) > 0, "{:?}", verdict.anomalies);
        }
    }
}

/// Checking a large history must cost no more than a sort: no rule may be quadratic.
#[test]
fn checker_scales_to_half_a_million_operations() {
    use super::good::{Operation, Step, build_history};
    let step = |i: u64| {
        let operation = if i.is_multiple_of(10) { Operation::Linear } else { Operation::Acked { records: 1 } };
        Step { operation, before_ms: i % 60, after_ms: 1 + i % 50 }
    };
    let steps: Vec<_> = (0..500_000).map(step).collect();
    let (history, replicas) = build_history(&steps);
    let verdict = check(&history, &replicas);
    assert!(verdict.is_good(), "{:?}", verdict.anomalies);
    assert_eq!((verdict.acked, verdict.reads), (450_000, 50_000));
}

#[test]
fn unrecorded_value_is_anomaly_only_if_history_is_complete() {
    let replica = Replica { name: "n1".into(), values: vec![1_u32], digest: 0 };
    let mut history = crate::history::History::default();
    assert_eq!(check(&history, std::slice::from_ref(&replica)).count(Kind::Phantom), 1);
    history.is_closed = false;
    assert!(check(&history, &[replica]).is_good());
}

#[test]
fn value_reused_by_two_appends_is_reported() {
    let span = Span { asked: ms(0), ended: ms(1) };
    let append = Append { values: vec![1_u32], span, outcome: Outcome::Unknown };
    let history = crate::history::History { appends: vec![append.clone(), append], ..Default::default() };
    assert_eq!(check(&history, &[]).count(Kind::Reused), 1);
}
