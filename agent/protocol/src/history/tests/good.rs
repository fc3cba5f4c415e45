//! Generates random valid histories, in which every operation takes effect atomically at some instant between its start
//! and end.
//!
//! `injected.rs` adds anomalies to these histories.

use crate::history::{Append, History, Level, ObservedRead, Outcome, Read, Replica, Span, Tail};
use proptest::collection::vec;
use proptest::prelude::*;
use std::time::Duration;

/// The time between the effects of consecutive operations.
const STEP_MS: u64 = 10;
/// Maximum distance between an operation's effect and its start or end. It spans several steps, so operations overlap.
const OVERLAP_MS: u64 = 60;

/// A generated operation, before it is assigned a time and an offset.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Acked {
        records: u8,
    },
    Unknown {
        applied: bool,
        records: u8,
    },
    Failed,
    Linear,
    /// A stale read that lags by `behind` appends.
    Committed {
        behind: u8,
    },
    After {
        behind: u8,
    },
    Session {
        session: u8,
    },
    Tail {
        from: u8,
        ends: bool,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) operation: Operation,
    pub(super) before_ms: u64,
    pub(super) after_ms: u64,
}

pub(super) type HistoryAndReplicas = (History<u32>, Vec<Replica<u32>>);

pub(super) fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn step() -> impl Strategy<Value = Step> {
    let operation = prop_oneof![
        6 => (1..=3_u8).prop_map(|records| Operation::Acked { records }),
        1 => (any::<bool>(), 1..=3_u8).prop_map(|(applied, records)| Operation::Unknown { applied, records }),
        1 => Just(Operation::Failed),
        3 => Just(Operation::Linear),
        1 => (0..9_u8).prop_map(|behind| Operation::Committed { behind }),
        1 => (1..9_u8).prop_map(|behind| Operation::After { behind }),
        2 => (0..3_u8).prop_map(|session| Operation::Session { session }),
        1 => (any::<u8>(), any::<bool>()).prop_map(|(from, ends)| Operation::Tail { from, ends }),
    ];
    (operation, 0..OVERLAP_MS, 1..OVERLAP_MS).prop_map(|(operation, before_ms, after_ms)| Step {
        operation,
        before_ms,
        after_ms,
    })
}

/// Generates valid histories of up to `most` random operations.
pub(super) fn histories(most: usize) -> impl Strategy<Value = HistoryAndReplicas> {
    vec(step(), 1..most).prop_map(|steps| build_history(&steps))
}

/// Generates valid histories that have a fixed sequence of operations before and after the random ones. The fixed
/// operations ensure that every kind of anomaly can be injected.
pub(super) fn rich_histories() -> impl Strategy<Value = HistoryAndReplicas> {
    let plain = |operation| Step { operation, before_ms: 1, after_ms: 1 };
    let acked = plain(Operation::Acked { records: 1 });
    let head = [
        acked,
        acked,
        plain(Operation::Session { session: 9 }),
        plain(Operation::Acked { records: 3 }),
        plain(Operation::Unknown { applied: true, records: 2 }),
        plain(Operation::Failed),
        acked,
        plain(Operation::Session { session: 9 }),
        plain(Operation::Tail { from: 0, ends: true }),
        plain(Operation::Linear),
    ];
    vec(step(), 0..60).prop_map(move |rest| build_history(&[&head[..], &rest, &head[..]].concat()))
}

pub(super) fn build_history(steps: &[Step]) -> HistoryAndReplicas {
    let (mut history, mut log) = (History::default(), Vec::new());
    // The log's length after each append, oldest first.
    let mut ends = vec![0];
    // For each offset, the time at which its record took effect.
    let mut applied_at = Vec::new();
    let mut tails = Vec::new();
    for (i, step) in (0_u64..).zip(steps) {
        let at = OVERLAP_MS + i * STEP_MS;
        let span = Span { asked: ms(at - step.before_ms), ended: ms(at + step.after_ms) };
        let first = log.len() as u64;
        let values = |records: u8| (0..u32::from(records)).map(|k| i as u32 * 8 + k).collect::<Vec<_>>();
        let (values, outcome, applied) = match step.operation {
            Operation::Acked { records } => (values(records), Outcome::Acked(first), true),
            Operation::Unknown { applied, records } => (values(records), Outcome::Unknown, applied),
            Operation::Failed => (values(1), Outcome::NotApplied, false),
            Operation::Linear | Operation::Committed { .. } | Operation::After { .. } | Operation::Session { .. } => {
                history.reads.push(read(step.operation, span, &ends));
                continue;
            }
            Operation::Tail { from, ends } => {
                tails.push((span, u64::from(from) % (first + 1), ends.then_some(first)));
                continue;
            }
        };
        if applied {
            log.extend(&values);
            applied_at.resize(log.len(), at);
            ends.push(log.len() as u64);
        }
        history.appends.push(Append { values, span, outcome });
    }
    for (span, from, end) in tails {
        history.tails.push(tail(span, from, end, &log, &applied_at));
    }
    let names = ["n1", "n2", "n3"];
    let replicas = names.map(|name| Replica { name: name.into(), values: log.clone(), digest: 7 });
    (history, replicas.into())
}

fn read(operation: Operation, span: Span, ends: &[u64]) -> Read {
    let len = ends[ends.len() - 1];
    let earlier = |behind: u8| ends[(ends.len() - 1).saturating_sub(behind.into())];
    match operation {
        Operation::Committed { behind } => Read { session: None, span, level: Level::Committed, next: earlier(behind) },
        Operation::After { behind } if earlier(behind) > 0 => {
            let next = earlier(behind);
            Read { session: None, span, level: Level::After(next - 1), next }
        }
        Operation::Session { session } => {
            Read { session: Some(session.into()), span, level: Level::Committed, next: len }
        }
        _ => Read { session: None, span, level: Level::Linear, next: len },
    }
}

/// Builds a tailing read that stops at `end`, or follows the log indefinitely if `end` is `None`.
fn tail(span: Span, from: u64, end: Option<u64>, log: &[u32], applied_at: &[u64]) -> Tail<u32> {
    let until = end.unwrap_or(log.len() as u64);
    let mut at = span.ended;
    let mut seen = Vec::new();
    for offset in from..until {
        at = at.max(ms(applied_at[offset as usize] + 1));
        seen.push(ObservedRead { offset, value: log[offset as usize], at });
    }
    let level = if end.is_some() { Level::Linear } else { Level::Committed };
    Tail { asked: span.asked, level, from: Some(from), seen, ended: end.map(|_| at) }
}
