//! Failure detection by neighbours.

use super::{AGENTS, IDLE_US, idle_cluster};
use crate::node::Input;
use crate::sim::plan::{Action, SECOND};
use crate::sim::world::World;
use quorate_membership::State;

#[test]
fn half_of_the_members_fail_including_all_neighbours_of_two() {
    let mut w = idle_cluster();
    let ordinary = w.ordinary();
    let among_ordinary: Vec<usize> =
        ordinary.iter().copied().filter(|it| w.neighbours(*it).iter().all(|it| ordinary.contains(it))).collect();
    let survivor = among_ordinary[0];
    let around_survivor = w.neighbours(survivor);
    let unwatched = *among_ordinary[1..].iter().find(|it| !around_survivor.contains(it)).unwrap();
    for agent in [around_survivor, w.neighbours(unwatched), vec![unwatched], ordinary].concat() {
        if agent != survivor && w.running().len() > AGENTS / 2 {
            w.kill_for_good(agent);
        }
    }
    w.wait_members(60 * SECOND);
    assert_eq!(w.counters.get("running agents failed"), 0);
    w.append_ok(survivor);
}

/// Their connections to the group end first, so only a dial can show that they are gone.
#[test]
fn members_without_a_live_neighbour_are_declared_failed() {
    let mut w = idle_cluster();
    for agent in w.ordinary().into_iter().skip(2) {
        w.kill_for_good(agent);
    }
    w.wait_members(120 * SECOND);
    assert_eq!(w.counters.get("running agents failed"), 0);
}

#[test]
fn partition_heals() {
    let mut w = idle_cluster();
    let left = w.ordinary()[..AGENTS / 2].to_vec();
    w.act(&Action::Halves { left: left.clone() });
    let lists_half = |w: &mut World| (0..AGENTS).all(|it| w.membership(it).unwrap().alive_count() == AGENTS / 2);
    w.wait_for("each half lists only itself", 120 * SECOND, lists_half);
    let failed = w.counters.get("running agents failed");
    w.act(&Action::Heal);
    w.wait_members(30 * SECOND);
    assert_eq!(w.counters.get("running agents failed"), failed, "the other half's reports fail no member");
    w.wait_converged(10 * SECOND);
    w.append_ok(left[0]);
}

#[test]
fn broken_path_between_neighbours_raises_no_suspicion() {
    let mut w = idle_cluster();
    let agent = w.ordinary()[0];
    let successor = w.neighbours(agent)[0];
    w.cut_path(agent, successor);
    w.run_to(w.at + 3 * IDLE_US);
    w.wait_members(0);
    assert_eq!(w.counters.get("suspicions"), 0);
}

#[test]
fn forged_report_fails_no_member() {
    let mut w = idle_cluster();
    let recipient = w.ordinary()[0];
    let (forger, victim) = (w.neighbours(recipient)[0], w.stranger_of(recipient));
    let identity = |agent: usize| {
        let (node, process) = (w.machines[agent].node, w.machines[agent].process.as_ref().unwrap());
        let renewal_and_address = [0, 0, 0, 0, 4, 10, 0, 0, 1, 0x1c, 0xcd];
        [&[node.get(), process.epoch, process.boot].map(u64::to_be_bytes).concat()[..], &renewal_and_address].concat()
    };
    let (incarnation, gossip_with_one_update, down) = (vec![0, 0], vec![8, 0, 1], vec![0, 0, 2]);
    let packet =
        [identity(forger), incarnation, identity(recipient), gossip_with_one_update, identity(victim), down].concat();
    let bytes = [vec![2, 0, packet.len() as u8], packet].concat();
    let (node, victim) = (w.machines[forger].node, w.machines[victim].node);
    // The second copy concerns an incarnation that the victim has refuted.
    for expected in [State::Suspect, State::Alive] {
        w.feed(recipient, Input::Datagram { node, bytes: bytes.clone() });
        assert_eq!(w.membership(recipient).unwrap().member(victim.get()).unwrap().state, expected);
        w.run_to(w.at + 20 * SECOND);
        w.wait_members(0);
    }
    assert_eq!(w.counters.get("running agents failed"), 0);
}

#[test]
fn stopped_agent_is_listed_as_left_everywhere() {
    let mut w = idle_cluster();
    let agent = w.ordinary()[0];
    let node = w.machines[agent].node;
    w.act(&Action::Leave { agent, down_us: 60 * SECOND });
    w.wait_for("it has stopped", 10 * SECOND, |w| !w.machines[agent].is_up());
    w.wait_members(4 * SECOND);
    assert!(
        w.running().into_iter().all(|it| w.membership(it).unwrap().member(node.get()).unwrap().state == State::Left)
    );
}

/// Half of the agents have an idle connection to the old process.
#[test]
fn all_learn_the_new_address_of_a_follower() {
    let mut w = idle_cluster();
    let agent = w.running().into_iter().find(|it| !w.ordinary().contains(it) && w.leader() != Some(*it)).unwrap();
    let (node, old) = (w.machines[agent].node, w.machines[agent].addr);
    w.act(&Action::Move { agent, down_us: SECOND / 10 });
    w.run_to(w.at + SECOND);
    let knows = |w: &mut World, at| w.membership(at).unwrap().member(node.get()).is_some_and(|it| it.addr != old);
    w.wait_for("all list the new address", 12 * SECOND, |w| (0..AGENTS).all(|at| knows(w, at)));
}

#[test]
fn cluster_becomes_quiet_after_an_overload() {
    let mut w = idle_cluster();
    for round in 0..8 {
        for agent in (0..AGENTS).filter(|agent| (agent + round) % 3 != 0) {
            w.act(&Action::Pause { agent, for_us: (1 + (agent * 5 + round) as u64 % 12) * SECOND });
        }
        w.run_to(w.at + 8 * SECOND);
    }
    assert!(w.counters.get("running agents failed") > 0);
    w.wait_converged(30 * SECOND);
    w.check_gossip_settles();
    w.assert_no_violation();
}
