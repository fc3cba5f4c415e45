//! Cross-checks the history checker against porcupine, a generic linearizability search that does not exploit offsets.
//!
//! Tailing reads, sessions and non-linearizable reads are left out, because they have weaker guarantees.

use super::good::{HistoryAndReplicas, histories, ms};
use crate::history::{History, Level, Outcome, Read, Span, check};
use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};
use proptest::prelude::*;
use proptest::test_runner::Config;
use std::time::Duration;

/// Timeout of the search, far above what a history of this size needs.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// A sequential model of the log that tracks only its length. Each append states its offset, and each read the length
/// it saw.
#[derive(Clone, Debug)]
struct LogModel;

#[derive(Clone, Debug)]
enum Op {
    /// An append: the number of records and the first offset.
    Append(u64, u64),
    Read(u64),
}

impl Model for LogModel {
    type State = u64;
    type Op = Op;
    type Metadata = ();

    fn init() -> u64 {
        0
    }

    fn step(len: &u64, op: &Op) -> (bool, u64) {
        match *op {
            Op::Append(records, at) => (at == *len, *len + records),
            Op::Read(next) => (next == *len, *len),
        }
    }
}

/// Converts a history to porcupine operations. An append with an unknown outcome that is in the log may have taken
/// effect at any time after its start.
fn operations(history: &History<u32>, log: &[u32]) -> Vec<Operation<LogModel>> {
    let micros = |at: Duration| i64::try_from(at.as_micros()).unwrap();
    let operation = |span: Span, forever: bool, op| Operation {
        client_id: None,
        call_time: micros(span.asked),
        return_time: if forever { i64::MAX } else { micros(span.ended) },
        op,
        metadata: None,
    };
    let appends = history.appends.iter().filter_map(|append| {
        let records = append.values.len() as u64;
        match append.outcome {
            Outcome::Acked(first) => Some(operation(append.span, false, Op::Append(records, first))),
            Outcome::Unknown => {
                let first = log.iter().position(|value| *value == append.values[0])? as u64;
                Some(operation(append.span, true, Op::Append(records, first)))
            }
            Outcome::NotApplied => None,
        }
    });
    let linear = history.reads.iter().filter(|read| read.level == Level::Linear);
    let reads = linear.map(|read| operation(read.span, false, Op::Read(read.next)));
    appends.chain(reads).collect()
}

/// Removes the operations that the linearizability search does not cover.
fn linearizable_subset(mut run: HistoryAndReplicas) -> HistoryAndReplicas {
    run.0.tails.clear();
    run.0.reads.retain(|read| read.level == Level::Linear);
    run
}

fn is_linearizable(run: &HistoryAndReplicas) -> bool {
    match check_operations_timeout::<LogModel>(&operations(&run.0, &run.1[0].values), SEARCH_TIMEOUT) {
        CheckResult::Ok => true,
        CheckResult::Illegal => false,
        CheckResult::Unknown => panic!("the linearizability check timed out"),
    }
}

proptest! {
    #![proptest_config(Config { cases: 64, ..Config::default() })]

    /// A generated history is linearizable. After a random read is added, the search and the checker must agree.
    #[test]
    fn checker_agrees_with_porcupine_linearizability_search(run in histories(40), n in any::<usize>(), by in -3..=3_i64, late in 0..400_u64) {
        let mut run = linearizable_subset(run);
        prop_assert!(is_linearizable(&run) && check(&run.0, &run.1).is_good());
        let len = run.1[0].values.len() as u64;
        let next = (n as u64 % (len + 1)).saturating_add_signed(by).min(len);
        let span = Span { asked: ms(late), ended: ms(late + 1 + n as u64 % 50) };
        run.0.reads.push(Read { session: None, span, level: Level::Linear, next });
        let verdict = check(&run.0, &run.1);
        prop_assert_eq!(is_linearizable(&run), verdict.is_good(), "{:?}", verdict.anomalies);
    }
}
