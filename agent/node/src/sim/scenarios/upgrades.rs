//! Rolling upgrades: agents run mixed versions, and agents with the newer version replace the voters. The feature level
//! (the cluster-wide format version) rises only after the last agent is upgraded.

use super::plan;
use crate::node::level::FEATURE_LEVEL;
use crate::sim::client::OperationKind;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::program::{Name, Step};
use crate::sim::world::World;
use quorate_protocol::api::Code;
use quorate_protocol::levels::LEVEL_MIN;

impl World {
    /// Restarts the agent with `version`. `supports` is the highest feature level (cluster-wide format version) that
    /// this version supports.
    pub(super) fn upgrade_to(&mut self, agent: usize, version: &str, supports: u32) {
        self.machines[agent].version = version.into();
        self.machines[agent].feature_level = supports;
        self.act(&Action::Stop { agent, down_us: SECOND });
        self.run_to(self.at + 2 * SECOND);
        self.wait_for("it is back", 10 * SECOND, |w| w.machines[agent].is_up() && w.leader().is_some());
        self.run_to(self.at + 3 * SECOND);
        self.assert_no_violation();
    }

    pub(super) fn level(&self) -> u32 {
        self.checker.level().map_or(1, |(level, _)| level)
    }
}

/// Five agents are upgraded one at a time through an intermediate version, so three versions run at once for a while.
/// The feature level (the cluster-wide format version) rises only when the last agent supports the new level. The
/// voters do not change, and the cluster serves throughout. An agent that then joins with the original version is
/// rejected, and reports the reason.
#[test]
fn rolling_upgrade_raises_feature_level_after_last_agent() {
    let mut six = plan(6);
    // The sixth agent starts at the end, with the original version.
    six.agents[5].start_us = 1_000 * SECOND;
    let mut w = World::new(six);
    for machine in &mut w.machines {
        (machine.version, machine.feature_level) = ("1.0.0".into(), FEATURE_LEVEL);
    }
    w.wait_for("five vote", 20 * SECOND, |w| w.voters() == 5);
    w.wait_for("a level", 5 * SECOND, |w| w.level() == FEATURE_LEVEL);
    let before = w.checker.configurations().count();
    let steps = [(0, "1.1.0", 0), (1, "1.1.0", 0), (2, "1.2.0", 1), (0, "1.2.0", 1), (3, "1.2.0", 1), (1, "1.2.0", 1)];
    for (agent, version, more) in steps {
        w.upgrade_to(agent, version, FEATURE_LEVEL + more);
        w.append_ok(agent);
        assert_eq!(w.level(), FEATURE_LEVEL, "raised before the last one supports it");
    }
    w.upgrade_to(4, "1.2.0", FEATURE_LEVEL + 1);
    w.wait_for("the level is raised", 5 * SECOND, |w| w.level() == FEATURE_LEVEL + 1);
    // A checkpoint marker repeats the configuration.
    let since: Vec<_> = w.checker.configurations().skip(before - 1).collect();
    assert!(since.iter().all(|later| *later == since[0]), "the configuration has changed: {since:?}");
    assert_eq!(w.voters(), 5);

    w.machines[5].starting = false;
    w.start_at(5, w.at);
    w.run_to(w.at + 10 * SECOND);
    w.assert_no_violation();
    assert!(w.checker.configuration().is_some_and(|c| !c.is_member(w.machines[5].node)));
    let problems = w.status(5).expect("it is up").problems;
    let level = format!("feature level {}", FEATURE_LEVEL + 1);
    assert!(problems.iter().any(|p| p.contains(&level) && p.contains("upgrade it")), "{problems:?}");
    w.machines[5].feature_level = FEATURE_LEVEL + 1;
    w.machines[5].version = "1.2.0".into();
    w.act(&Action::Kill { agent: 5, down_us: SECOND });
    w.wait_for("upgraded it joins", 30 * SECOND, |w| {
        w.checker.configuration().is_some_and(|c| c.is_member(w.machines[5].node))
    });
}

/// Machines with a newer version join a cluster of older ones. Once stable they become voters, and one of them becomes
/// leader. The replaced voters remain learners until an operator removes them.
#[test]
fn agents_with_newer_version_become_voters_and_leader() {
    let mut seven = plan(7);
    (5..7).for_each(|agent| seven.agents[agent].start_us = 20 * SECOND);
    seven.knobs.replace_after_us = 20 * SECOND;
    let mut w = World::new(seven);
    for machine in &mut w.machines[5..7] {
        machine.version = "1.1.0".into();
    }
    w.wait_for("five vote", 19 * SECOND, |w| w.voters() == 5);
    let votes = |w: &World, agent: usize| {
        w.checker.configuration().is_some_and(|c| c.outgoing.is_empty() && c.voters.contains(&w.machines[agent].node))
    };
    w.run_to(28 * SECOND);
    assert!(!votes(&w, 5) && !votes(&w, 6), "not stable yet");
    w.wait_for("the new ones vote", 30 * SECOND, |w| votes(w, 5) && votes(w, 6));
    assert_eq!(w.voters(), 5);
    w.wait_converged(10 * SECOND);
    // Upgrade one of the existing voters. A majority of the voters then runs the newer version, so the leader, which
    // runs the older one, transfers leadership.
    let third = (0..5).find(|a| votes(&w, *a) && w.leader() != Some(*a)).expect("three old ones vote");
    w.upgrade_to(third, "1.1.0", FEATURE_LEVEL);
    w.wait_for("a newer one leads", 40 * SECOND, |w| {
        w.leader().is_some_and(|leader| w.machines[leader].version == "1.1.0")
    });
    w.append_ok(third);
}

/// There is only one voter so far, and another agent has a newer version. That agent must not become the sole voter,
/// because a crash during the change would leave the cluster without a leader forever. The group grows first.
#[test]
fn sole_voter_is_not_swapped_for_newer_version_before_group_grows() {
    let mut five = plan(5);
    // Make the stabilization time shorter than the delay before the group grows, so that the newer agent qualifies as a
    // replacement first. Otherwise the group would grow first anyway, and the test would prove nothing.
    five.knobs.stabilization_us = 100 * MS;
    let mut w = World::new(five);
    for (agent, machine) in w.machines.iter_mut().enumerate() {
        machine.version = if agent == 3 { "1.1.0" } else { "1.0.0" }.into();
    }
    w.wait_for("five vote", 30 * SECOND, |w| w.voters() == 5);
    let voters: Vec<_> = w.checker.configurations().map(|c| c.voters.clone()).collect();
    let next = voters.windows(2).find(|two| two[0].len() == 1 && two[1] != two[0]).map(|two| two[1].len());
    assert!(next > Some(1), "{voters:?}");
    w.assert_no_violation();
}

/// The group is full, and agents with a newer version wait outside it. The new disk of a voter joins as an extra learner.
/// If it were evicted for its version, it would be added again at once, and the group would grow each time.
#[test]
fn wiped_voter_with_older_version_does_not_let_the_group_outgrow_its_limit() {
    let mut six = plan(6);
    (six.knobs.replicas_max, six.knobs.name_hold_us) = (3, 5 * SECOND);
    (3..6).for_each(|agent| six.agents[agent].start_us = 10 * SECOND);
    let mut w = World::new(six);
    (3..6).for_each(|agent| w.machines[agent].version = "1.1.0".into());
    w.wait_for("three vote", 9 * SECOND, |w| w.voters() == 3);
    w.run_to(12 * SECOND);
    w.act(&Action::Wipe { agent: 1, down_us: 300 * MS });
    w.wait_for("the new disk votes", 30 * SECOND, |w| {
        w.checker.configuration().is_some_and(|c| c.outgoing.is_empty() && c.voters.contains(&w.machines[1].node))
    });
    let configuration = w.checker.configuration().expect("there is a log");
    assert_eq!(configuration.members().len(), 3, "{configuration:?}");
}

/// The last release can found a cluster together with this one, even if the first leader is of this one.
#[test]
fn joint_bootstrap_with_an_old_agent_stays_at_its_level() {
    for old in 0..3 {
        let mut three = plan(3);
        for agent in &mut three.agents {
            (agent.bootstrap, agent.expect, agent.join) = (false, 3, vec![0, 1, 2]);
        }
        three.agents[old].old = true;
        let mut w = World::new(three);
        w.wait_converged(15 * SECOND);
        w.append_ok(old);
        assert_eq!(w.level(), LEVEL_MIN);
    }
}

fn open(name: Name) -> OperationKind {
    OperationKind::Program(Step::Open { name, claim: 1, takes_over: true })
}

/// Every log starts at feature level 1 (the cluster-wide format version), and the first leader then raises the level. An
/// append that arrives before the raise waits, and other requests fail with a retryable error.
#[test]
fn requests_wait_or_get_retryable_error_until_feature_level_is_first_raised() {
    let mut slow = plan(1);
    (slow.knobs.sync_us_min, slow.knobs.sync_us_max) = (100 * MS, 120 * MS);
    let mut w = World::new(slow);
    w.wait_for("it starts", 5 * SECOND, |w| w.machines[0].is_up());
    let idempotent = w.send_request(None, 0, OperationKind::IdempotentAppend { first: 1_000, count: 1 }, 10 * SECOND);
    let mut too_early = 0;
    while w.level() < FEATURE_LEVEL {
        for kind in [open(Name::Producer(0)), open(Name::Consumer(0)), OperationKind::Trim { before: 0 }] {
            if let Err(failure) = w.request(0, kind) {
                assert_eq!(failure.code, Code::NoQuorum, "{failure:?}");
                // The bootstrap entry is the first of the leader's term.
                too_early += usize::from(w.checker.configuration().is_some());
            }
        }
        w.run_to(w.at + 10 * MS);
    }
    assert!(too_early >= 3, "too few requests arrived between the election and the new level");
    w.wait_for_response(idempotent).unwrap();
}
