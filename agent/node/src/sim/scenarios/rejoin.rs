//! Agents that rejoin at a new address, or with an empty disk under their old name.

use super::plan;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;

/// One agent restarts at a new address, then all of them at once. The Raft configuration does not change.
#[test]
fn address_changes_do_not_change_raft_configuration() {
    let mut w = World::formed(3);
    let before = w.checker.configurations().count();
    w.act(&Action::Move { agent: 1, down_us: 500 * MS });
    w.run_to(w.at + SECOND);
    w.wait_converged(20 * SECOND);
    w.append_ok(1);
    w.act(&Action::MoveAll { down_us: 500 * MS });
    w.run_to(w.at + SECOND);
    w.wait_converged(30 * SECOND);
    w.append_ok(2);
    assert_eq!(w.checker.configurations().count(), before);
}

/// A wiped agent that returns under its old name is a new node, because a node is one data directory. The new node
/// replaces the old node as voter once the old node has been silent for 30 s. The old node never votes again.
#[test]
fn wiped_agent_reclaims_its_name_after_thirty_seconds() {
    let mut w = World::formed(3);
    let old = w.machines[2].node;
    let wiped_at = w.at;
    w.act(&Action::Wipe { agent: 2, down_us: 100 * MS });
    let new = w.machines[2].node;
    assert_ne!(old, new);
    w.wait_for("the new disk votes", 90 * SECOND, |w| {
        w.checker.configuration().is_some_and(|c| c.voters.contains(&new))
    });
    assert!(w.at - wiped_at >= 30 * SECOND, "too early, after {} us", w.at - wiped_at);
    w.wait_converged(10 * SECOND);
    assert!(w.checker.configuration().is_some_and(|c| !c.is_member(old)));
    w.append_ok(2);
}

/// One member cannot reach a second member, and admits a process that runs on a copy of the second member's disk. After
/// the copy stops, the first member rejects the original, while the leader keeps replicating to the original. The
/// original's disk is intact, but the simulator must still not corrupt another disk. Otherwise two of three members
/// would be rejected, and an operator could recover neither (seed 606597).
#[test]
fn simulator_does_not_corrupt_disks_while_copied_disk_is_rejected() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let (copied, other, copy) = ((leader + 1) % 3, (leader + 2) % 3, 3);
    w.wait_for("any disk may be corrupted", 2 * SECOND, |w| (0..3).all(|agent| w.may_corrupt(agent)));
    // Without this record the copy has no rank, so no registration of the original can overrule its count.
    w.machines[copied].lineage.stored.starts = None;
    w.act(&Action::Clone { agent: copied, for_us: 4 * SECOND });
    w.network.cut.extend([(copied, other), (other, copied)]);
    w.wait_for("the copy gets in", 4 * SECOND, |w| w.machines[copy].admitted);
    w.network.cut.clear();
    w.wait_for("the copy ends", 5 * SECOND, |w| !w.machines[copy].is_up());
    w.wait_for("the other one is shut out", 10 * SECOND, |w| w.machines[copied].copy_reported);
    w.append_ok(leader);
    w.run_to(w.at + 2 * SECOND);
    assert!(
        w.machines[copied]
            .main
            .durable
            .holds(w.checker.committed_len(), w.checker.chain(w.checker.committed_len()).unwrap_or(0))
    );
    assert!(!w.may_corrupt(leader) && !w.may_corrupt(other));
    assert!(w.run_operator(), "the operator follows the agent's instructions");
    w.wait_for("it is a voter again", 90 * SECOND, |w| w.check_converged().is_ok());
    w.run_to(w.at + 2 * SECOND);
    assert!((0..3).all(|agent| w.may_corrupt(agent)));
}

/// All machines get new addresses, and the first two to restart elect a leader. The third knows only the old addresses
/// and cannot reach them, so the first two must keep resolving its host name.
#[test]
fn cluster_finds_agent_that_restarts_late_after_all_addresses_changed() {
    let mut named = plan(3);
    named.agents[1].join = vec![0, 2];
    named.agents[2].join = vec![0, 1];
    let mut w = World::new(named);
    w.wait_converged(15 * SECOND);
    w.act(&Action::Move { agent: 0, down_us: 9 * SECOND });
    w.act(&Action::Move { agent: 1, down_us: 100 * MS });
    w.act(&Action::Move { agent: 2, down_us: 100 * MS });
    w.run_to(w.at + 9 * SECOND);
    w.wait_converged(20 * SECOND);
    w.append_ok(0);
}

/// A machine that lost its disk rejoins as a new node. It loses its disk again before that node has become a voter, and
/// rejoins as yet another node. This newest node becomes the voter.
#[test]
fn agent_wiped_twice_becomes_voter_again() {
    let mut w = World::formed(3);
    let (first, registered) = (w.machines[2].node, 31 * SECOND);
    w.act(&Action::Wipe { agent: 2, down_us: 100 * MS });
    w.run_to(w.at + registered);
    w.wait_for("it learns, or votes already", 30 * SECOND, |w| {
        w.checker.configuration().is_some_and(|c| c.is_member(w.machines[2].node))
    });
    w.act(&Action::Wipe { agent: 2, down_us: 100 * MS });
    let newest = w.machines[2].node;
    w.wait_for("the newest disk votes", 120 * SECOND, |w| {
        w.checker.configuration().is_some_and(|c| c.voters.contains(&newest) && !c.is_member(first))
    });
    w.wait_converged(10 * SECOND);
}

/// A partition cuts off two voters. Meanwhile a new node (an agent with a different data directory) takes over the
/// agent name of the first voter, and then becomes leader. After the partition heals, the second voter must follow the
/// new leader, although its member registry still maps the name to the first voter. The first voter stays excluded.
#[test]
fn lagging_voter_follows_leader_that_took_over_another_nodes_name() {
    let mut six = plan(6);
    // The sixth agent has the name of the fourth, but its own disk.
    six.agents[5].name = Some("d".into());
    six.agents[5].join = vec![0, 1, 2];
    six.agents[5].start_us = 20 * SECOND;
    let mut w = World::new(six);
    let (former, lagging) = (w.machines[3].node, w.machines[4].node);
    w.wait_for("five vote", 15 * SECOND, |w| w.voters() == 5);
    w.act(&Action::Halves { left: vec![3, 4] });
    let successor = w.machines[5].node;
    w.wait_for("the new disk becomes a voter", 90 * SECOND, |w| {
        w.checker.configuration().is_some_and(|c| c.voters.contains(&successor) && !c.is_member(former))
    });
    // Kill each leader in turn until the new node is elected.
    let leads = |w: &World, agent: usize| w.machines[agent].process.as_ref().is_some_and(|p| p.node.is_leader());
    for _ in 0..60 {
        w.wait_for("a leader is elected", 20 * SECOND, |w| {
            (0..6).any(|agent| agent < 3 && leads(w, agent)) || leads(w, 5)
        });
        if leads(&w, 5) {
            break;
        }
        let leader = (0..3).find(|agent| leads(&w, *agent)).expect("one of these");
        w.act(&Action::Kill { agent: leader, down_us: 2 * SECOND });
        w.run_to(w.at + 4 * SECOND);
    }
    assert!(leads(&w, 5), "it never won an election");
    w.act(&Action::Heal);
    w.append_ok(4);
    w.read_ok(4);
    assert!(leads(&w, 5), "no election was needed");
    assert!(w.checker.configuration().is_some_and(|c| c.voters.contains(&lagging) && !c.is_member(former)));
}
