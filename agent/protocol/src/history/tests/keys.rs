//! Tests the checkers of keys and locks on a valid history, and on that history with one injected anomaly.

use super::good::ms;
use crate::history::Span;
use crate::history::keys::{self, Change, KeyHistory, Operation, Request, Response, Version, Watch};
use crate::history::locks::{self, FencedWrite, Grant};
use crate::history::violation::{Violation, Violations};

fn span(asked: u64, ended: u64) -> Span {
    Span { asked: ms(asked), ended: ms(ended) }
}

fn operation(asked: u64, ended: u64, request: Request, response: Response) -> Operation {
    Operation { key: 0, span: span(asked, ended), request, response }
}

fn read(revision: u64, value: u64) -> Response {
    Response::Read(Some(Version { revision, value }))
}

fn change(value: Option<u64>) -> Change {
    Change { key: 0, value }
}

/// One key is created at 10, overwritten at 20, deleted at 30 with an unknown outcome, and written again at 40.
fn valid() -> KeyHistory {
    let changes = vec![(10, change(Some(1))), (20, change(Some(2))), (30, change(None)), (40, change(Some(4)))];
    KeyHistory {
        operations: vec![
            operation(0, 5, Request::Swap { expected: None, value: 1 }, Response::Written(10)),
            operation(10, 20, Request::Swap { expected: Some(10), value: 2 }, Response::Written(20)),
            operation(15, 25, Request::Get, read(10, 1)),
            operation(30, 35, Request::Swap { expected: Some(10), value: 3 }, Response::Conflict(Some(20))),
            operation(40, 41, Request::Delete, Response::Unknown),
            operation(42, 45, Request::Get, read(20, 2)),
            operation(50, 55, Request::Get, Response::Read(None)),
            operation(60, 65, Request::Put(4), Response::Written(40)),
            operation(70, 75, Request::Put(5), Response::Unknown),
            operation(80, 85, Request::Put(6), Response::NotApplied),
        ],
        log: changes.iter().copied().collect(),
        watches: vec![Watch { from: 0, changes }],
        unread: [].into(),
        stores: vec![("n1".into(), [(0, Version { revision: 40, value: 4 })].into())],
    }
}

fn kinds(violations: &Violations) -> Vec<Violation> {
    violations.by_kind.keys().copied().collect()
}

#[test]
fn valid_key_history_passes_and_resolves_unknown_writes() {
    let verdict = keys::check(&valid());
    assert_eq!(verdict.violations.descriptions, [""; 0]);
    assert_eq!((verdict.unknown_applied, verdict.unverified), ([(4, 30)].into(), 0));
}

#[test]
fn each_injected_key_anomaly_is_reported_as_its_kind() {
    use Violation::*;
    type Injection = fn(&mut KeyHistory);
    let cases: [(Violation, Injection); 15] = [
        (WriteLost, |h| h.operations[8].response = Response::Written(50)),
        (WriteDoubled, |h| {
            h.log.insert(50, change(Some(4)));
            h.stores.clear();
        }),
        (WriteUnexpected, |h| h.operations[7].response = Response::NotApplied),
        (WriteUnexpected, |h| h.operations[4].response = Response::NotApplied),
        (WriteOutOfOrder, |h| h.operations[2].response = read(40, 4)),
        (WriteOutOfOrder, |h| h.operations[4].span = span(56, 57)),
        (WrongCondition, |h| h.operations[1].request = Request::Swap { expected: None, value: 2 }),
        (WrongCondition, |h| h.operations[3].request = Request::Swap { expected: Some(20), value: 3 }),
        (StaleRead, |h| h.operations[2].span = span(21, 25)),
        (StaleRead, |h| h.operations[2].response = read(10, 2)),
        (StaleRead, |h| h.operations[6].span = span(66, 67)),
        (StaleRead, |h| h.operations.push(operation(56, 57, Request::Get, read(20, 2)))),
        (WatchDiffers, |h| h.watches[0].changes.retain(|(revision, _)| *revision != 20)),
        (WatchDiffers, |h| h.watches[0].changes.insert(1, (10, change(Some(1))))),
        (StoreDiffers, |h| h.stores.push(("n2".into(), [].into()))),
    ];
    for (n, (kind, inject)) in cases.into_iter().enumerate() {
        let mut history = valid();
        inject(&mut history);
        let violations = keys::check(&history).violations;
        assert!(kinds(&violations).contains(&kind), "case {n}: {violations:?}");
    }
}

#[test]
fn unread_records_explain_results_but_do_not_hide_stale_reads() {
    let mut history = valid();
    history.watches.clear();
    history.log.retain(|revision, _| *revision == 40);
    history.unread = (0..40).collect();
    let verdict = keys::check(&history);
    assert_eq!((kinds(&verdict.violations), verdict.unverified), (vec![], 1));
    history.operations[2].span = span(21, 25);
    assert_eq!(kinds(&keys::check(&history).violations), [Violation::StaleRead]);
}

#[test]
fn each_injected_lock_anomaly_is_reported_as_its_kind() {
    use Violation::*;
    let grant = |token, span, until, released: Option<u64>| Grant {
        token,
        span,
        held_until: Some(ms(until)),
        released: released.map(ms),
    };
    let write = |token, asked, offset| FencedWrite { token, asked: ms(asked), offset };
    // The first holder loses the lock, and the others release it.
    let grants =
        [grant(1, span(0, 1), 9, None), grant(2, span(2, 12), 19, Some(21)), grant(3, span(25, 26), 29, Some(30))];
    let writes = [write(1, 10, 100), write(2, 13, 101), write(3, 27, 102)];
    type Injection = fn(&mut [Grant], &mut [FencedWrite]);
    let cases: [(&[Violation], Injection); 7] = [
        (&[], |_, _| {}),
        (&[TwoHolders], |grants, _| grants[0].held_until = Some(ms(13))),
        (&[TokenOrder], |grants, writes| (grants[2].token, writes[2].token) = (0, 0)),
        (&[TokenOrder], |grants, writes| (grants[2].token, writes[2].token) = (2, 2)),
        (&[NotFenced], |_, writes| writes[0].offset = 103),
        (&[NotFenced], |_, writes| writes[0].asked = ms(13)),
        (&[NotFenced], |_, writes| writes[2].asked = ms(31)),
    ];
    for (n, (expected, inject)) in cases.into_iter().enumerate() {
        let (mut grants, mut writes, mut violations) = (grants, writes, Violations::default());
        inject(&mut grants, &mut writes);
        locks::check(&grants, &writes, &mut violations);
        assert_eq!(kinds(&violations).first(), expected.first(), "case {n}: {violations:?}");
    }
}
