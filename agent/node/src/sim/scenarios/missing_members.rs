//! How long the leader lists a failed agent when all agents restart, and how long an agent that never met it does.

use super::plan;
use crate::sim::plan::{Action, Plan, SECOND};
use crate::sim::world::World;

const MINUTE: u64 = 60 * SECOND;

/// Returns a plan in which failed members are listed for 15 minutes, and two agents stay outside the Raft group.
fn listing_plan() -> Plan {
    let mut plan = plan(5);
    (plan.knobs.replicas_max, plan.knobs.tombstone_us, plan.knobs.checkpoint_entries) = (3, 15 * MINUTE, 1);
    plan
}

/// Returns a cluster of that plan, and its two agents outside the Raft group.
fn cluster() -> (World, Vec<usize>) {
    let mut w = World::new(listing_plan());
    w.run_to(20 * SECOND);
    let group = w.checker.configuration().unwrap();
    let outside = (0..5).filter(|agent| !group.is_member(w.machines[*agent].node)).collect();
    (w, outside)
}

/// Runs until `minute`, and returns the names and addresses of the members that the leader lists as failed.
fn failed_at(w: &mut World, minute: u64) -> Vec<(String, String)> {
    w.run_to(minute * MINUTE);
    w.assert_no_violation();
    let leader = &w.machines[w.leader().unwrap()];
    let (members, _) = leader.process.as_ref().unwrap().node.member_report(leader.clock(w.at));
    members.into_iter().filter(|member| member.state == "failed").map(|member| (member.name, member.addr)).collect()
}

fn row(w: &World, agent: usize) -> (String, String) {
    (w.machines[agent].name.clone(), w.machines[agent].addr.to_string())
}

#[test]
fn restarts_of_all_agents_neither_shorten_nor_extend_the_listing_of_a_failed_member() {
    let (mut w, outside) = cluster();
    let (early, late) = (row(&w, outside[0]), row(&w, outside[1]));
    w.act(&Action::Kill { agent: outside[0], down_us: 25 * MINUTE });
    assert_eq!(failed_at(&mut w, 5), std::slice::from_ref(&early));
    // This agent does not return from the restart, so no agent sees it fail.
    w.act(&Action::Kill { agent: outside[1], down_us: 60 * MINUTE });
    w.act(&Action::CrashAll { down_us: SECOND });
    assert_eq!(failed_at(&mut w, 6), [early.clone(), late.clone()]);
    w.run_to(12 * MINUTE);
    w.act(&Action::CrashAll { down_us: SECOND });
    assert_eq!(failed_at(&mut w, 15), [early.clone(), late.clone()]);
    assert_eq!(failed_at(&mut w, 16), std::slice::from_ref(&late));
    assert_eq!(failed_at(&mut w, 19), [late]);
    w.act(&Action::CrashAll { down_us: SECOND });
    assert_eq!(failed_at(&mut w, 21), []);
    // An agent that has returned is listed for the whole time again.
    w.run_to(26 * MINUTE);
    w.act(&Action::Kill { agent: outside[0], down_us: 60 * MINUTE });
    w.act(&Action::CrashAll { down_us: SECOND });
    assert_eq!(failed_at(&mut w, 28), [early]);
}

#[test]
fn upgrade_does_not_list_a_member_that_an_earlier_release_has_dropped() {
    let (dropped, running) = (3, 4);
    let mut w = World::with_old_log(listing_plan(), 3, 11, |_| {});
    w.hold_down(dropped);
    assert_eq!(failed_at(&mut w, 2), []);
    w.act(&Action::Kill { agent: running, down_us: 60 * MINUTE });
    w.act(&Action::CrashAll { down_us: SECOND });
    assert_eq!(failed_at(&mut w, 4), [row(&w, running)]);
}

#[test]
fn newcomer_does_not_list_a_learner_that_it_has_dropped() {
    let mut plan = plan(5);
    (plan.knobs.replace_after_us, plan.agents[4].start_us) = (60 * MINUTE, MINUTE);
    let mut w = World::new(plan);
    w.run_to(20 * SECOND);
    let group = w.checker.configuration().unwrap();
    let learner = (0..4).find(|agent| !group.voters.contains(&w.machines[*agent].node)).unwrap();
    let node = w.machines[learner].node;
    w.act(&Action::Kill { agent: learner, down_us: 60 * MINUTE });
    assert_eq!(failed_at(&mut w, 12), [row(&w, learner)]);
    assert!(w.checker.configuration().unwrap().is_member(node));
    let newcomer = &w.machines[4];
    let (members, _) = newcomer.process.as_ref().unwrap().node.member_report(newcomer.clock(w.at));
    assert_eq!((members.len(), members.iter().any(|member| member.id == node.get())), (4, false));
}
