//! Agents are suspended for a simulated minute and resume. This causes no unnecessary elections.

use super::plan;
use crate::sim::plan::{Action, SECOND};
use crate::sim::world::World;

/// The duration of a pause. It is longer than every timeout between agents, and as long as the pause that the
/// documentation guarantees to tolerate.
const PAUSE: u64 = 60 * SECOND;

/// Returns the durable term of each agent, and the agents that consider themselves leader.
fn terms(w: &World) -> (Vec<u64>, Vec<usize>) {
    let leads = |at: &usize| w.machines[*at].process.as_ref().is_some_and(|p| p.node.is_leader());
    let terms = w.machines.iter().map(|m| m.main.durable.hard_state.term.0).collect();
    (terms, (0..w.machines.len()).filter(leads).collect())
}

/// A follower that resumes after a pause cannot win votes, and causes no agent's term to increase.
#[test]
fn follower_resuming_from_pause_causes_no_election() {
    for victim in [1, 2] {
        let mut w = World::formed(3);
        w.append_ok(1);
        let before = terms(&w);
        assert_eq!(before.1, [0], "the founder leads in a calm world");
        w.act(&Action::Pause { agent: victim, for_us: PAUSE });
        w.run_to(w.at + PAUSE / 2);
        w.append_ok(0);
        w.run_to(w.at + PAUSE / 2);
        w.append_ok(0);
        // The invariant checker verifies that the read sees all earlier acknowledged appends.
        w.read_ok(victim);
        w.wait_converged(5 * SECOND);
        assert_eq!(terms(&w), before);
    }
}

/// While the leader is paused, exactly one election replaces it. When the old leader resumes, it follows the new one
/// without another election (`raft/tests/scenarios.md`, D6).
#[test]
fn leader_resuming_from_pause_follows_its_replacement() {
    let mut w = World::formed(3);
    w.append_ok(1);
    let before = terms(&w);
    w.act(&Action::Pause { agent: 0, for_us: PAUSE });
    w.run_to(w.at + 5 * SECOND);
    w.append_ok(1);
    let new: Vec<usize> = terms(&w).1.into_iter().filter(|at| *at != 0).collect();
    let term = terms(&w).0[1];
    assert_eq!((new.len(), term), (1, before.0[1] + 1), "one election");
    w.run_to(w.at + PAUSE);
    w.read_ok(0);
    w.wait_converged(5 * SECOND);
    assert_eq!(terms(&w), (vec![term; 3], new), "and none when it woke");
}

/// All agents are suspended at once. After resuming, they serve again within seconds and have lost no data.
#[test]
fn cluster_serves_again_after_all_agents_resume_from_pause() {
    let mut w = World::formed(3);
    w.append_ok(1);
    for agent in 0..3 {
        w.act(&Action::Pause { agent, for_us: PAUSE });
    }
    w.run_to(w.at + PAUSE);
    w.append_ok(2);
    w.read_ok(1);
    w.wait_converged(10 * SECOND);
}

/// An agent tries to join for ten minutes. It has the same name as a healthy member, but a different disk. The voters,
/// the term and the leader do not change.
#[test]
fn agent_with_duplicate_name_of_healthy_member_never_joins() {
    let mut four = plan(4);
    four.agents[3].name = Some("b".into());
    four.agents[3].join = vec![0, 1, 2];
    four.agents[3].start_us = 10 * SECOND;
    let mut w = World::new(four);
    w.wait_for("three vote", 9 * SECOND, |w| w.voters() == 3);
    let (before, changes) = (terms(&w), w.checker.configurations().count());
    let duplicate = w.machines[3].node;
    w.run_to(w.at + 600 * SECOND);
    w.append_ok(1);
    let (now, leaders) = terms(&w);
    assert_eq!((&now[..3], leaders), (&before.0[..3], before.1));
    assert_eq!((now[3], w.checker.configurations().count()), (0, changes));
    assert!(w.checker.configuration().is_some_and(|c| !c.is_member(duplicate) && c.is_member(w.machines[1].node)));
}
