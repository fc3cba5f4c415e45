//! Flapping: what counts as a failure of an agent, and how an agent that repeatedly fails is kept from voting and leading.
//! The time for which a learner has been stable is preserved across a leader change.

use super::plan;
use crate::sim::client::OperationKind;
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
    let transfer = w.send_request(None, leader, OperationKind::Transfer { to: Some(next) }, 5 * SECOND);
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

impl World {
    /// Performs `actions` three times, and heals the network each time after gossip has declared the failures.
    pub(super) fn repeat_outage(&mut self, actions: &[Action]) {
        for _ in 0..3 {
            actions.iter().for_each(|action| self.act(action));
            self.run_to(self.at + 20 * SECOND);
            self.act(&Action::Heal);
            self.wait_for("all agents are alive", 30 * SECOND, |w| w.members_differ().is_none());
            self.wait_converged(20 * SECOND);
            self.run_to(self.at + 12 * SECOND);
        }
    }

    /// Returns the failures of each agent, as the leader counts them.
    fn flaps(&mut self) -> Vec<u32> {
        let mut members = self.autopilot_state().expect("one leads").members;
        members.sort_by(|a, b| a.name.cmp(&b.name));
        members.iter().map(|member| member.flaps).collect()
    }

    fn transfer_to(&mut self, agent: usize) {
        self.send_request(None, agent, OperationKind::Transfer { to: Some(agent) }, 5 * SECOND);
        self.wait_for("that agent leads", 5 * SECOND, |w| w.leader() == Some(agent));
        self.run_to(self.at + 500 * MS);
    }

    fn reports_handovers(&mut self, agent: usize) -> bool {
        self.status(agent).expect("it runs").problems.iter().any(|problem| problem.contains("handed over"))
    }
}

/// The learner declares all others failed in each outage, and they must refute that when it returns.
#[test]
fn outages_count_only_against_the_agent_that_was_cut_off() {
    let mut w = World::formed(4);
    let (voters, standby) = roles(&w);
    let term = w.checker.term();
    w.repeat_outage(&[Action::Isolate { agent: standby }]);
    let expected: Vec<u32> = (0..4).map(|agent| if agent == standby { 3 } else { 0 }).collect();
    assert_eq!((w.flaps(), w.checker.term()), (expected.clone(), term));
    w.transfer_to(voters[0]);
    assert_eq!(w.flaps(), expected);
}

#[test]
fn agent_that_was_cut_off_counts_no_failures_of_the_others() {
    let mut w = World::formed(3);
    w.repeat_outage(&[Action::Isolate { agent: 1 }]);
    w.run_to(w.at + 20 * SECOND);
    w.transfer_to(1);
    assert_eq!(w.flaps(), [0, 3, 0]);
}

#[test]
fn crashes_count_as_failures_and_graceful_restarts_do_not() {
    let mut w = World::formed(3);
    w.repeat_outage(&[Action::Stop { agent: 1, down_us: 20 * SECOND }]);
    w.repeat_outage(&[Action::Kill { agent: 2, down_us: 20 * SECOND }]);
    assert_eq!(w.flaps(), [0, 0, 3]);
}

/// No agent observes the failures of the others, so each would take them for better leaders than itself.
#[test]
fn leader_stays_after_outages_of_the_whole_network() {
    let mut w = World::formed(3);
    w.repeat_outage(&[0, 1].map(|agent| Action::Isolate { agent }));
    assert_eq!(w.flaps(), [3, 3, 3]);
    let term = w.checker.term();
    w.run_to(w.at + w.plan.knobs.flap_window_us);
    assert_eq!((w.flaps(), w.checker.term()), (vec![0, 0, 0], term));
}

#[test]
fn unstable_leader_with_a_hung_disk_yields_even_to_an_unstable_voter() {
    let mut w = World::formed(3);
    w.repeat_outage(&[0, 1].map(|agent| Action::Isolate { agent }));
    let leader = w.leader().expect("one leads");
    w.act(&Action::HangDisk { agent: leader, for_us: 60 * SECOND });
    w.begin_append(leader, 5 * SECOND);
    w.wait_for("another voter leads", 2 * SECOND, |w| w.leader().is_some_and(|now| now != leader));
}

#[test]
fn every_voter_reports_frequent_handovers_for_a_minute() {
    let mut w = World::formed(3);
    for turn in 1..=6 {
        assert!(!w.reports_handovers(0), "after {} handovers", turn - 1);
        w.transfer_to(turn % 3);
    }
    assert_eq!([0, 1, 2].map(|agent| w.reports_handovers(agent)), [true; 3]);
    w.run_to(w.at + 60 * SECOND);
    assert_eq!([0, 1, 2].map(|agent| w.reports_handovers(agent)), [false; 3]);
}

#[test]
fn handovers_of_leaders_that_stop_are_not_reported() {
    let mut w = World::formed(3);
    for _ in 0..4 {
        w.transfer_to(1);
        w.act(&Action::Stop { agent: 1, down_us: 100 * MS });
        w.run_to(w.at + 2 * SECOND);
        w.wait_converged(10 * SECOND);
    }
    assert!(w.checker.term().0 > 8 && w.at < 60 * SECOND);
    assert!(!w.reports_handovers(0));
}
