//! Routine changes of a cluster must not be reported as faults.

use super::{World, plan};
use crate::sim::plan::{Action, SECOND};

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
