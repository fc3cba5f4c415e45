//! Appends and their responses: acknowledged records are never lost, rejected records never appear, and every reported
//! outcome is true.

use super::plan;
use crate::node::Reply;
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::{Code, Effect};
use std::assert_matches;

/// An append times out with an unknown outcome, and its entry is committed later. The leader must handle that commit
/// correctly, although no request is waiting for it any more.
#[test]
fn append_can_commit_after_client_timeout() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    for other in (0..3).filter(|o| *o != leader) {
        w.act(&Action::Cut { from: other, to: leader });
    }
    let operation = w.begin_append(leader, 50 * MS);
    w.wait_for("it ends", 100 * MS, |w| w.is_finished(operation));
    let OperationOutcome::Answered(Err(failure)) = w.outcome(operation) else {
        panic!("expected a failure: the append cannot be confirmed")
    };
    assert_eq!((failure.code, failure.effect), (Code::Unknown, Effect::Unknown));
    w.act(&Action::Heal);
    w.wait_for("the append is committed", 5 * SECOND, |w| w.checker.offset_of(0).is_some());
    w.append_ok(leader);
}

/// Each log entry has a fixed cost, so appends that arrive while others are in flight are combined into one entry. Each
/// append still gets its own offset.
#[test]
fn concurrent_appends_are_batched_into_few_entries() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let before = w.checker.committed_len();
    let many: Vec<usize> = (0..50).map(|_| w.begin_append(leader, SECOND)).collect();
    w.wait_for("all end", SECOND, |w| many.iter().all(|o| w.is_finished(*o)));
    let offsets: Vec<u64> = many
        .iter()
        .map(|o| match w.outcome(*o) {
            OperationOutcome::Answered(Ok(Reply::Appended(appended))) if appended.first == appended.last => {
                appended.first
            }
            other => panic!("{other:?}"),
        })
        .collect();
    assert!(offsets.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{offsets:?}");
    let entries = w.checker.committed_len() - before;
    assert!(entries <= 5, "{entries} entries for 50 appends");
}

/// An append that times out while waiting for the next batch is reported as not applied. An append that times out after
/// it was proposed to Raft has an unknown outcome.
#[test]
fn append_that_times_out_before_proposal_is_reported_not_applied() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    for other in (0..3).filter(|o| *o != leader) {
        w.act(&Action::Cut { from: other, to: leader });
    }
    let many: Vec<usize> = (0..6).map(|_| w.begin_append(leader, 50 * MS)).collect();
    w.wait_for("they end", 100 * MS, |w| many.iter().all(|o| w.is_finished(*o)));
    let labels: Vec<&str> = many.iter().map(|o| w.outcome(*o).label()).collect();
    assert_eq!(labels, ["unknown", "unknown", "not-applied", "not-applied", "not-applied", "not-applied"]);
    w.act(&Action::Heal);
    w.append_ok(leader);
    w.checker.check_all_acked_committed();
}

/// A batch that the leader rejects must not leave a gap in its stream's sequence numbers, because every agent would
/// halt at the gap.
#[test]
fn rejected_batch_leaves_no_gap_in_stream_sequence_numbers() {
    let mut alone = plan(1);
    alone.knobs.uncommitted_bytes_max = 300;
    let mut w = World::new(alone);
    w.wait_for("it leads", SECOND, |w| w.leader().is_some());
    let many: Vec<usize> = (0..40).map(|_| w.begin_append(0, SECOND)).collect();
    w.wait_for("all end", 2 * SECOND, |w| many.iter().all(|o| w.is_finished(*o)));
    let refused = many.iter().filter(|o| w.outcome(**o).label() == "not-applied").count();
    assert!(refused > 0, "nothing was refused");
    w.append_ok(0);
}

/// The leader is killed repeatedly under load. Appends through another agent soon succeed again.
#[test]
fn leader_failover_loses_no_acknowledged_records() {
    let mut w = World::formed(3);
    for _ in 0..20 {
        let leader = w.leader().expect("one leads");
        let other = (leader + 1) % 3;
        w.begin_append(leader, SECOND);
        w.begin_append(other, SECOND);
        w.run_to(w.at + 3 * MS);
        w.act(&Action::Kill { agent: leader, down_us: 3 * SECOND });
        let killed_at = w.at;
        // An append forwarded to the dead leader has an unknown outcome, so the client keeps sending new ones.
        let mut pending = Vec::new();
        let acked = w.run_until(10 * SECOND, |w| {
            pending.push(w.begin_append(other, 2 * SECOND));
            pending.iter().any(|o| w.operations[*o].outcome.as_ref().is_some_and(|e| e.label() == "ok"))
        });
        assert!(acked, "no ack");
        let took = w.at - killed_at;
        println!("first ack after {} ms", took / MS);
        assert!(took < 10 * SECOND, "{took} us");
        w.wait_for("it is back", 10 * SECOND, |w| w.check_converged().is_ok());
        assert_eq!(w.voters(), 3);
    }
    w.checker.check_all_acked_committed();
    w.assert_no_violation();
}

/// All agents lose power at once during writes, and recover without intervention (`raft/tests/scenarios.md`, D4).
#[test]
fn cluster_wide_power_loss_loses_no_acknowledged_records() {
    let mut w = World::formed(3);
    for round in 0..10 {
        for agent in 0..3 {
            w.begin_append(agent, SECOND);
        }
        w.run_to(w.at + round * MS);
        w.act(&Action::CrashAll { down_us: 200 * MS });
        w.wait_converged(15 * SECOND);
        w.append_ok(0);
    }
    w.checker.check_all_acked_committed();
    w.assert_no_violation();
}

/// Without a quorum, an append fails by its deadline and reports its outcome correctly.
#[test]
fn append_without_quorum_fails_by_deadline_with_correct_outcome() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    w.act(&Action::Halves { left: vec![leader] });
    let sent = w.begin_append(leader, 400 * MS);
    w.run_to(w.at + 2 * SECOND);
    let unsent = w.begin_append(leader, 400 * MS);
    w.run_to(w.at + SECOND);
    let failure_of = |w: &World, operation| match w.outcome(operation) {
        OperationOutcome::Answered(Err(failure)) => (failure.code, failure.effect),
        other => panic!("{other:?}"),
    };
    assert_eq!(failure_of(&w, sent), (Code::Unknown, Effect::Unknown));
    assert_eq!(failure_of(&w, unsent), (Code::NoQuorum, Effect::NotApplied));
    w.act(&Action::Heal);
    w.wait_converged(15 * SECOND);
    w.append_ok(leader);
    assert_eq!(w.checker.offset_of(1), None, "what was not applied never appears");
}

/// The client needs the rest of its timeout to try another agent.
#[test]
fn agent_without_leader_refuses_append_long_before_its_deadline() {
    let mut w = World::formed(3);
    w.act(&Action::Halves { left: vec![0] });
    w.run_to(w.at + 3 * SECOND);
    let append = w.begin_append(0, 10 * SECOND);
    w.run_to(w.at + 2 * SECOND);
    let OperationOutcome::Answered(Err(failure)) = w.outcome(append) else { panic!("the append still waits") };
    assert_eq!((failure.code, failure.effect), (Code::NoQuorum, Effect::NotApplied));
}

/// The connection that carried a forwarded append fails, while the two agents stay connected by another connection. The
/// append's outcome is unknown, and the client learns that immediately rather than at its deadline.
#[test]
fn forwarded_append_fails_immediately_when_connection_breaks() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let forwarder = (leader + 1) % 3;
    // The leader receives the append but cannot respond for a while.
    for agent in 0..3 {
        w.act(&Action::SlowDisk { agent, sync_us: 900 * MS, for_us: 200 * MS });
    }
    let operation = w.begin_append(forwarder, 20 * SECOND);
    w.run_to(w.at + 20 * MS);
    assert!(!w.is_finished(operation), "it is under way");
    w.act(&Action::LoseBulk { agent: forwarder });
    w.wait_for("it ends", 10 * MS, |w| w.is_finished(operation));
    let OperationOutcome::Answered(Err(failure)) = w.outcome(operation) else {
        panic!("expected a failure: the outcome cannot be known")
    };
    assert_eq!((failure.code, failure.effect), (Code::Unknown, Effect::Unknown));
    // The append is still committed, and the next one is acknowledged.
    w.wait_for("the append is committed", 5 * SECOND, |w| w.checker.offset_of(0).is_some());
    w.append_ok(forwarder);
    w.assert_no_violation();
}

/// An agent forwards appends to the leader, restarts, and forwards more. Late responses to the appends from before the
/// restart must not be matched to any of the new requests.
#[test]
fn response_to_request_from_before_restart_is_ignored() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let (forwarder, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // Delay commits: the leader stays in contact with both followers, but the fsyncs needed for a quorum are slow.
    for agent in [leader, other] {
        w.act(&Action::SlowDisk { agent, sync_us: 900 * MS, for_us: 200 * MS });
    }
    for _ in 0..40 {
        w.begin_append(forwarder, 5 * SECOND);
    }
    w.run_to(w.at + 10 * MS);
    w.act(&Action::Kill { agent: forwarder, down_us: 20 * MS });
    w.wait_for("it is connected again", SECOND, |w| {
        let (machine, to) = (&w.machines[forwarder], w.machines[leader].node);
        machine.start_count == 2 && machine.is_up() && w.network.route(forwarder, 2, to).is_some()
    });
    let pending: Vec<usize> = (0..80).map(|_| w.begin_append(forwarder, 5 * SECOND)).collect();
    w.wait_for("all end", 6 * SECOND, |w| pending.iter().all(|o| w.is_finished(*o)));
    w.checker.check_all_acked_committed();
    w.assert_no_violation();
}

/// An isolated leader with a slow clock still considers itself leader while a new leader acknowledges appends. It must
/// not serve stale reads, because reads never depend on a clock (`raft/tests/scenarios.md`, Q4).
#[test]
fn deposed_leader_with_slow_clock_serves_no_stale_reads() {
    let mut w = World::formed(3);
    let old = w.leader().expect("one leads");
    let at = w.at;
    w.machines[old].process.as_mut().expect("it is up").clock.set_rate(at, 100);
    w.act(&Action::Isolate { agent: old });
    w.wait_for("another one leads", 2 * SECOND, |w| {
        (0..3).any(|m| m != old && w.machines[m].process.as_ref().is_some_and(|p| p.node.is_leader()))
    });
    w.append_ok((old + 1) % 3);
    assert!(w.machines[old].process.as_ref().is_some_and(|p| p.node.is_leader()), "it knows already");
    let read = w.send_request(None, old, OperationKind::Read, 300 * MS).expect("it is up");
    w.wait_for("it ends", 4 * SECOND, |w| w.is_finished(read));
    assert_ne!(w.outcome(read).label(), "ok");
    w.act(&Action::Heal);
    w.wait_converged(20 * SECOND);
}

#[test]
fn former_leader_warns_of_the_records_that_it_discards() {
    let mut w = World::formed(3);
    let agent = w.leader().unwrap();
    w.append_ok(agent);
    w.trace.keep_all();
    w.act(&Action::Isolate { agent });
    w.send_request(None, agent, OperationKind::Append { first: w.next_value, count: 3 }, SECOND);
    w.next_value += 3;
    w.run_to(w.at + 5 * SECOND);
    w.act(&Action::Heal);
    w.wait_converged(30 * SECOND);
    let lines = std::mem::take(&mut w.trace).into_lines();
    let warnings: Vec<_> = lines.iter().filter(|line| line.contains("Warn: discarding")).collect();
    assert_matches!(warnings[..], [line] if line.contains("offsets 1 to 3 "), "{warnings:?}");
}
