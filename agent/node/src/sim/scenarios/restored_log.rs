//! New members of a restored log, which has no bootstrap entry although it may have deleted no record.

use super::plan;
use crate::sim::plan::{Action, SECOND};
use crate::sim::world::World;
use quorate_raft::mutants::{Mutant, choose};

/// Returns a restored cluster of one agent, whose log has had further markers. Two more agents start soon.
fn restored(trimmed: u64, readable: u64) -> World {
    let mut plan = plan(3);
    plan.knobs.restored = Some((trimmed, readable));
    plan.agents[1..].iter_mut().for_each(|agent| agent.start_us = 10 * SECOND);
    let mut w = World::new(plan);
    for records in [100, 200] {
        w.run_to(w.at + 4 * SECOND);
        w.act(&Action::Keep { records });
    }
    w
}

#[test]
fn new_agents_get_the_log_whatever_its_backup_contained() {
    for (trimmed, readable) in [(0, 0), (0, 3), (3, 0), (3, 3)] {
        let mut w = restored(trimmed, readable);
        w.wait_converged(20 * SECOND);
        w.append_ok(2);
    }
}

/// The leader first behaves like version 0.1.4, and is then upgraded.
#[test]
fn stalled_copy_is_reported_and_continues_after_an_upgrade() {
    choose(Some(Mutant::RestoredLogNotAnnounced));
    let mut w = restored(0, 0);
    let is_reported = |w: &mut World| w.status(0).is_some_and(|status| status.codes.contains(&Some("E0154".into())));
    w.run_to(25 * SECOND);
    assert!(!is_reported(&mut w));
    w.wait_for("the leader reports the copy", 15 * SECOND, is_reported);
    choose(None);
    w.act(&Action::Stop { agent: 0, down_us: SECOND });
    w.wait_converged(30 * SECOND);
    assert!(!is_reported(&mut w));
}

/// No entry of a restored log names the agent that has restored it.
#[test]
fn restored_agent_is_a_member_after_another_has_taken_over() {
    let mut w = restored(0, 3);
    w.wait_converged(20 * SECOND);
    w.act(&Action::Stop { agent: 0, down_us: SECOND });
    w.run_to(w.at + 5 * SECOND);
    w.wait_converged(20 * SECOND);
    let leader = w.leader().filter(|leader| *leader != 0).expect("another agent leads");
    assert_eq!(w.status(leader).expect("it runs").problems, [""; 0]);
    assert!(w.checker.is_registered(w.machines[0].node));
}
