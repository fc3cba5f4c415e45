//! Routine changes of a cluster must not be reported as faults.

use super::{World, plan};
use crate::sim::plan::{Action, SECOND};

/// Runs for two seconds, and checks the problems of all agents more often than a message takes.
fn assert_no_false_problem(w: &mut World) {
    for _ in 0..20_000 {
        w.run_to(w.at + 100);
        for problem in (0..4).filter_map(|agent| w.status(agent)).flat_map(|status| status.problems) {
            assert!(!problem.contains("has not answered Raft") && !problem.contains("of 0 voters"), "{problem}");
        }
    }
}

#[test]
fn new_or_returning_member_is_not_reported_as_unresponsive() {
    let mut plan = plan(4);
    plan.agents[3].start_us = 30 * SECOND;
    let mut w = World::new(plan);
    w.run_to(30 * SECOND);
    assert_no_false_problem(&mut w);
    w.wait_converged(SECOND);
    let follower = (w.leader().expect("one leads") + 1) % 3;
    w.act(&Action::Kill { agent: follower, down_us: 20 * SECOND });
    w.run_to(w.at + 20 * SECOND);
    assert_no_false_problem(&mut w);
    w.wait_converged(10 * SECOND);
}
