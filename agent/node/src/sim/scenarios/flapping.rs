//! Flapping: an agent that repeatedly fails and recovers is not promoted. The time for which a learner has been stable
//! is preserved across a leader change.

use super::plan;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;

const FOREVER_US: u64 = 100 * 3_600 * SECOND;

fn roles(w: &World) -> (Vec<usize>, usize) {
    let (c, leader) = (w.checker.configuration().cloned().expect("there is one"), w.leader());
    let voters = (0..w.machines.len()).filter(|m| Some(*m) != leader && c.voters.contains(&w.machines[*m].node));
    let standby = (0..w.machines.len()).find(|m| c.learners.contains(&w.machines[*m].node)).expect("one learns");
    (voters.collect(), standby)
}

fn votes(w: &World, agent: usize) -> bool {
    w.checker.configuration().is_some_and(|c| c.voters.contains(&w.machines[agent].node))
}

/// A standby learner is partitioned four times, each long enough for gossip to declare it failed. When a voter dies,
/// the learner is not promoted until those failures are ten minutes old, however stable it has been since.
#[test]
fn flapping_learner_is_not_promoted_until_flap_window_passes() {
    let mut four = plan(4);
    four.knobs.replace_after_us = 15 * SECOND;
    let mut w = World::new(four);
    w.wait_converged(15 * SECOND);
    let (voters, standby) = roles(&w);
    for _ in 0..4 {
        w.act(&Action::Isolate { agent: standby });
        w.run_to(w.at + 20 * SECOND);
        w.act(&Action::Heal);
        w.run_to(w.at + 20 * SECOND);
    }
    w.wait_converged(20 * SECOND);
    let quiet_since = w.at;
    w.act(&Action::Kill { agent: voters[0], down_us: FOREVER_US });
    w.run_to(quiet_since + 400 * SECOND);
    w.assert_no_violation();
    assert!(!votes(&w, standby), "a flapping learner was promoted");
    w.wait_for("the learner is promoted", 700 * SECOND, |w| votes(w, standby));
    assert!(w.at - quiet_since >= 400 * SECOND);
    w.append_ok(standby);
}

/// A new standby learner replaces a dead voter only after its full stabilization time. A leader change neither skips
/// nor restarts that time.
#[test]
fn leader_change_neither_skips_nor_resets_learner_stabilization_time() {
    let mut four = plan(4);
    four.knobs.replace_after_us = 15 * SECOND;
    four.knobs.stabilization_us = 60 * SECOND;
    // The learner starts after a voter has already died.
    four.agents[3].start_us = 40 * SECOND;
    let mut w = World::new(four);
    w.wait_for("three vote", 20 * SECOND, |w| w.voters() == 3);
    let leader = w.leader().expect("one leads");
    let (dead, next) = ((leader + 1) % 3, (leader + 2) % 3);
    w.act(&Action::Kill { agent: dead, down_us: FOREVER_US });
    w.run_to(42 * SECOND);
    let joined_at = 40 * SECOND;
    w.wait_for("it learns", 10 * SECOND, |w| w.checker.configuration().is_some_and(|c| !c.learners.is_empty()));
    w.run_to(joined_at + 30 * SECOND);
    let transfer =
        w.send_request(None, leader, crate::sim::client::OperationKind::Transfer { to: Some(next) }, 5 * SECOND);
    w.wait_for("another one leads", 5 * SECOND, |w| w.leader() == Some(next));
    assert!(transfer.is_some());
    w.run_to(joined_at + 58 * SECOND);
    assert!(!votes(&w, 3), "an election made it stable");
    w.wait_for("it votes", 12 * SECOND, |w| votes(w, 3));
    assert!(w.at < joined_at + 75 * SECOND, "the election began it again: {} ms", (w.at - joined_at) / MS);
}

/// The leader's gossip is repeatedly lost. Each time, the others declare the leader failed, and the leader must refute
/// that. The fourth time, the leader hands over leadership, so the others need not wait for an election timeout. The
/// old leader is not reelected.
#[test]
fn flapping_leader_transfers_leadership() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let mut handed_over = false;
    for _ in 0..6 {
        w.act(&Action::LoseGossip { agent: leader, for_us: 25 * SECOND });
        for _ in 0..50 {
            w.run_to(w.at + SECOND);
            w.assert_no_violation();
            handed_over |= w.trace.tail().any(|line| line.contains("has failed too often"));
        }
    }
    assert!(handed_over, "it leads on");
    assert!(w.leader().is_some_and(|now| now != leader));
    w.append_ok(leader);
    assert_eq!(w.voters(), 3, "it remains a voter");
}
