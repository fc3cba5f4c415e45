//! Dead voters are replaced, and voters that only appear dead are not. Most of these tests reproduce incidents in other
//! systems.

use super::plan;
use crate::sim::plan::{Action, Plan, SECOND};
use crate::sim::world::World;
use quorate_raft::{Configuration, NodeId};

/// A duration longer than any scenario.
pub(super) const FOREVER_US: u64 = 100 * 3_600 * SECOND;

/// Returns a plan whose autopilot replaces a dead voter after `replace_after_us`.
fn plan_with_replace_after(agents: usize, replace_after_us: u64) -> Plan {
    let mut plan = plan(agents);
    plan.knobs.replace_after_us = replace_after_us;
    plan
}

impl World {
    pub(super) fn formed_with(plan: Plan) -> Self {
        let mut w = World::new(plan);
        w.wait_converged(60 * SECOND);
        w
    }

    fn configuration(&self) -> Configuration {
        self.checker.configuration().cloned().expect("there is one")
    }

    fn configuration_count(&self) -> usize {
        self.checker.configurations().count()
    }

    /// Returns the voters other than the leader, and the learners.
    pub(super) fn followers_and_learners(&self) -> (Vec<usize>, Vec<usize>) {
        let (c, leader) = (self.configuration(), self.leader());
        let all = 0..self.machines.len();
        let followers = all.clone().filter(|m| Some(*m) != leader && c.voters.contains(&self.machines[*m].node));
        (followers.collect(), all.filter(|m| c.learners.contains(&self.machines[*m].node)).collect())
    }

    fn term(&self) -> u64 {
        self.checker.term().0
    }
}

/// Three agents are rebooted in turn, twice, each faster than any autopilot timeout (consul#8118). The configuration
/// does not change, and the cluster keeps serving.
#[test]
fn rolling_reboot_does_not_change_raft_configuration() {
    let mut w = World::formed(3);
    let before = w.configuration_count();
    for round in 0..2 {
        for agent in 0..3 {
            w.act(&Action::Stop { agent, down_us: 2 * SECOND });
            w.run_to(w.at + 4 * SECOND);
            w.wait_for("it is back", 10 * SECOND, |w| w.machines[agent].is_up() && w.leader().is_some());
            w.append_ok((agent + round) % 3);
        }
    }
    w.wait_converged(20 * SECOND);
    assert_eq!(w.configuration_count(), before);
}

/// A voter dies permanently. One more failure would stop the log, so a standby learner replaces it after two minutes.
/// That is one joint change, so there are never fewer than three voters.
#[test]
fn learner_replaces_dead_voter_atomically_after_two_minutes() {
    let mut w = World::formed(4);
    let (followers, learners) = w.followers_and_learners();
    let (dead, standby) = (followers[0], learners[0]);
    let (before, died) = (w.configuration_count(), w.at);
    w.act(&Action::Kill { agent: dead, down_us: FOREVER_US });
    w.run_to(died + 120 * SECOND);
    assert_eq!(w.configuration_count(), before, "too early");
    assert!(w.votes(dead) && !w.votes(standby));
    w.wait_for("the standby learner is promoted", 60 * SECOND, |w| w.votes(standby));
    assert_eq!(w.configuration_count(), before + 2, "the joint phase and its end");
    assert!(w.checker.configurations().skip(before).all(|c| c.voters.len() == 3));
    assert!(!w.configuration().is_member(w.machines[dead].node));
    w.append_ok(standby);

    // The dead agent returns as a learner, without causing an election.
    let (term, node) = (w.term(), w.machines[dead].node);
    w.machines[dead].starting = false;
    w.start_at(dead, w.at);
    w.wait_for("it learns", 30 * SECOND, |w| w.configuration().learners.contains(&node));
    w.wait_converged(20 * SECOND);
    w.append_ok(dead);
    assert_eq!(w.term(), term);
    assert_eq!(w.voters(), 3);
}

/// A voter's gossip is lost for minutes, so all others declare it failed, but it still responds to Raft messages. It
/// remains a voter.
#[test]
fn live_voter_declared_dead_by_gossip_is_not_replaced() {
    let mut w = World::formed_with(plan_with_replace_after(4, 15 * SECOND));
    let (followers, _) = w.followers_and_learners();
    let (victim, before) = (followers[0], w.configuration_count());
    w.act(&Action::LoseGossip { agent: victim, for_us: 300 * SECOND });
    let reports_failure = |w: &World| w.trace.tail().any(|line| line.contains("has failed"));
    let mut was_reported = false;
    for _ in 0..150 {
        w.run_to(w.at + 2 * SECOND);
        w.assert_no_violation();
        was_reported |= reports_failure(&w);
    }
    assert!(was_reported, "gossip reported no failure, so the test proves nothing");
    assert_eq!(w.configuration_count(), before);
    assert!(w.votes(victim));
    w.append_ok(victim);
}

/// A voter is partitioned for an hour and replaced by a standby learner. After healing it rejoins as a learner, without
/// causing an election.
#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn voter_returning_from_hour_long_partition_causes_no_election() {
    let mut w = World::formed(4);
    let (followers, learners) = w.followers_and_learners();
    let (cut, standby) = (followers[1], learners[0]);
    w.act(&Action::Isolate { agent: cut });
    w.run_to(w.at + 3_600 * SECOND);
    w.assert_no_violation();
    assert!(w.votes(standby) && !w.votes(cut));
    let (leader, term) = (w.leader(), w.term());
    w.act(&Action::Heal);
    let node = w.machines[cut].node;
    w.wait_for("it learns", 60 * SECOND, |w| w.configuration().learners.contains(&node));
    w.wait_converged(20 * SECOND);
    assert_eq!((w.leader(), w.term()), (leader, term));
    w.append_ok(cut);
}

/// Two of five voters are partitioned for a long time, and there is no standby learner. No voter is removed
/// (consul#5922 removed one after another), and all five are back immediately after healing.
#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn partitioned_voters_are_not_removed_without_standby_learner() {
    let mut w = World::formed_with(plan_with_replace_after(5, 10 * SECOND));
    let (followers, _) = w.followers_and_learners();
    let before = w.configuration_count();
    w.act(&Action::Halves { left: vec![followers[0], followers[1]] });
    w.run_to(w.at + 600 * SECOND);
    w.assert_no_violation();
    assert_eq!((w.configuration_count(), w.voters()), (before, 5));
    w.act(&Action::Heal);
    w.wait_converged(30 * SECOND);
    assert_eq!(w.configuration_count(), before);
}

/// Seven agents run in three zones. Voters are spread as evenly as possible, and a dead voter is replaced from its own
/// zone unless another zone has fewer voters.
#[test]
fn voters_are_spread_over_zones_and_replaced_from_same_zone() {
    let mut seven = plan_with_replace_after(7, 15 * SECOND);
    for (agent, zone) in seven.agents.iter_mut().zip(["x", "x", "x", "y", "y", "z", "z"]) {
        agent.zone = Some(zone.into());
    }
    let mut w = World::formed_with(seven);
    w.run_to(w.at + 15 * SECOND);
    w.wait_converged(30 * SECOND);
    let counts = |w: &World| {
        let zone = |n: &NodeId| w.machines.iter().find(|m| m.node == *n).and_then(|m| m.zone.clone());
        let voters: Vec<_> = w.configuration().voters.iter().filter_map(zone).collect();
        ["x", "y", "z"].map(|z| voters.iter().filter(|v| *v == z).count())
    };
    let before = counts(&w);
    assert!(before.iter().all(|n| (1..=2).contains(n)), "{before:?}");
    let (followers, learners) = w.followers_and_learners();
    let same_zone = |a: usize, b: usize| w.machines[a].zone == w.machines[b].zone;
    let pair = followers.iter().find_map(|f| Some((*f, learners.iter().copied().find(|l| same_zone(*f, *l))?)));
    let (dead, successor) = pair.expect("two of three zones have a spare");
    // Restart the learner in the dead voter's zone. The other learner has then been stable for longer, and would be
    // promoted if zones were ignored.
    w.act(&Action::Stop { agent: successor, down_us: SECOND });
    w.run_to(w.at + 20 * SECOND);
    w.wait_converged(10 * SECOND);
    w.act(&Action::Kill { agent: dead, down_us: FOREVER_US });
    w.wait_for("a standby learner is promoted", 60 * SECOND, |w| !w.votes(dead) && w.voters() == 5);
    assert!(w.votes(successor), "not the one of its zone");
    assert_eq!(counts(&w), before);
}

/// One zone has a standby learner but no voter, and another zone has too many voters. The learner replaces one voter of
/// the crowded zone, and the configuration then stays unchanged.
#[test]
fn autopilot_rebalances_one_voter_into_zone_without_voters() {
    let mut six = plan_with_replace_after(6, 15 * SECOND);
    for (agent, zone) in six.agents.iter_mut().zip(["x", "x", "x", "y", "y", "z"]) {
        agent.zone = Some(zone.into());
    }
    // The agent in the third zone starts after there are five voters.
    six.agents[5].start_us = 20 * SECOND;
    let mut w = World::new(six);
    w.wait_for("five vote", 19 * SECOND, |w| w.voters() == 5);
    w.run_to(21 * SECOND);
    let standby = 5;
    w.run_to(w.at + 8 * SECOND);
    assert!(!w.votes(standby), "it is not stable yet");
    w.wait_for("it votes", 30 * SECOND, |w| w.votes(standby));
    w.wait_converged(10 * SECOND);
    let before = w.configuration_count();
    w.run_to(w.at + 60 * SECOND);
    assert_eq!(w.configuration_count(), before);
    let learner = w.followers_and_learners().1[0];
    assert_eq!(w.machines[learner].zone.as_deref(), Some("x"), "the demoted voter is from the crowded zone");
}

/// While a voter is dead, a standby learner replaces it. Another agent then joins the Raft group and takes the last
/// free place. The dead agent returns with its old log and configuration. This agent receives the new configuration,
/// reports that it is no longer in the Raft group, and starts no election.
#[test]
fn replaced_voter_returning_to_full_group_reports_non_membership() {
    let mut w = World::formed_with(plan_with_replace_after(8, 15 * SECOND));
    let (followers, _) = w.followers_and_learners();
    let dead = followers[0];
    let node = w.machines[dead].node;
    w.act(&Action::Kill { agent: dead, down_us: FOREVER_US });
    w.wait_for("the dead voter and the promoted learner are replaced", 90 * SECOND, |w| {
        let c = w.configuration();
        c.outgoing.is_empty() && !c.is_member(node) && c.members().len() == 7
    });
    // Wait until the leader no longer treats the dead agent as a Raft peer.
    w.run_to(w.at + 5 * SECOND);
    let (term, before) = (w.term(), w.configuration_count());
    w.machines[dead].starting = false;
    w.start_at(dead, w.at);
    w.wait_for("it knows", 20 * SECOND, |w| {
        let reported = w.status(dead);
        reported.is_some_and(|s| s.raft == "none" && s.problems.iter().any(|p| p.contains("no longer a member")))
    });
    let status = w.status(dead).expect("it is up");
    assert_eq!((status.voters.len(), status.learners.len()), (5, 2));
    assert!(!status.voters.contains(&w.machines[dead].name));
    w.run_to(w.at + 20 * SECOND);
    w.assert_no_violation();
    assert_eq!((w.term(), w.configuration_count()), (term, before));
    w.append_ok(dead);
}
