//! Routine changes of a cluster must not be reported as faults.

use super::{World, plan};
use crate::sim::client::OperationKind;
use crate::sim::plan::{Action, SECOND};
use quorate_protocol::diagnosis::Cause;

/// Runs for a second, and checks the problems that the leader and `agent` report meanwhile.
fn assert_no_false_problem(w: &mut World, agent: usize) {
    let agents = [w.leader().expect("one leads"), agent];
    for _ in 0..4_000 {
        w.run_to(w.at + 250);
        for problem in agents.into_iter().filter_map(|agent| w.status(agent)).flat_map(|status| status.problems) {
            let false_texts = ["has not answered Raft", "of 0 voters", "no longer a member"];
            assert!(!false_texts.iter().any(|text| problem.contains(text)), "{problem}");
        }
    }
}

#[test]
fn new_or_returning_member_is_not_reported_as_unresponsive() {
    let mut plan = plan(4);
    plan.agents[3].start_us = 30 * SECOND;
    let mut w = World::new(plan);
    w.run_to(30 * SECOND);
    assert_no_false_problem(&mut w, 3);
    w.wait_converged(2 * SECOND);
    let follower = (w.leader().expect("one leads") + 1) % 3;
    w.act(&Action::Kill { agent: follower, down_us: 20 * SECOND });
    w.run_to(w.at + 20 * SECOND);
    assert_no_false_problem(&mut w, follower);
    w.wait_converged(10 * SECOND);
}

#[test]
fn new_leader_does_not_report_a_lost_quorum_before_the_first_answers() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let successor = (leader + 1) % 3;
    w.send_request(None, leader, OperationKind::Transfer { to: Some(successor) }, SECOND).expect("it is up");
    for _ in 0..2_000 {
        w.run_to(w.at + 100);
        let status = w.status(successor).expect("it is up");
        assert!(!status.codes.contains(&Some(Cause::QuorumDown.code())), "{:?}", status.problems);
    }
    assert_eq!(w.leader(), Some(successor));
}

#[test]
fn voters_are_to_be_started_only_once_they_are_known_to_have_failed() {
    let mut w = World::formed(3);
    w.act(&Action::Isolate { agent: 1 });
    w.act(&Action::Reset { agent: 1 });
    w.wait_for("the quorum is missed", 5 * SECOND, |w| w.problems_of(1).contains("reaches only 1"));
    let problems = w.problems_of(1);
    assert!(problems.contains("may still run") && !problems.contains("; start "), "{problems}");
    w.wait_for("the voters have failed", 120 * SECOND, |w| w.problems_of(1).contains("; start any 1 of a"));
}
