//! Founding and joining with a cluster token, with a fault at every moment of the founding.

use super::bootstrap_expect::identical;
use crate::sim::plan::{Action, MS, Plan, SECOND};
use crate::sim::world::World;
use quorate_protocol::levels::{FEATURE_LEVEL, LEVEL_MIN};

const EXPECT: usize = 3;
const LONG_US: u64 = 3_600 * SECOND;

fn fleet(agents: usize, seed: u64) -> World {
    let mut plan = Plan { seed, ..identical(agents, EXPECT) };
    (plan.knobs.access_us, plan.knobs.cert_ttl_secs, plan.knobs.has_cluster_token) = (100 * MS, 3_600, true);
    plan.knobs.name_hold_us = 3 * SECOND;
    let mut w = World::new(plan);
    w.clients_run = false;
    w
}

impl World {
    fn is_founded(&self) -> bool {
        self.checker.access_table().is_founded()
    }

    /// Waits for the founding, and checks that the members have not changed before.
    #[track_caller]
    fn wait_founded(&mut self, what: &str) {
        let deadline = self.at + 60 * SECOND;
        while !self.is_founded() {
            assert!(self.at < deadline, "{what}: not founded");
            let members = self.checker.configuration().map(|it| it.members().len());
            assert!(members.is_none_or(|count| count == EXPECT), "{what}: a member was added during the founding");
            self.run_to(self.at + MS);
            self.assert_no_violation();
        }
    }

    /// Waits until every agent has a certificate of the open authority, and all serve one log.
    #[track_caller]
    fn wait_complete(&mut self, what: &str) {
        self.wait_founded(what);
        self.check_access_converges();
        assert_eq!(self.checker.violation(), None, "{what}");
        self.wait_converged(60 * SECOND);
        self.assert_single_log();
        self.append_ok(0);
    }

    fn founders(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|machine| self.has_bootstrap_vote(*machine)).collect()
    }
}

/// Returns each millisecond from the first bootstrap vote to shortly after the rotation, in a run without faults.
fn moments(agents: usize, seed: u64) -> impl Iterator<Item = u64> {
    let mut w = fleet(agents, seed);
    while w.founders().is_empty() {
        w.run_to(w.at + MS);
    }
    let begin = w.at - MS;
    w.wait_founded("without faults");
    (begin..w.at + 5 * MS).step_by(MS as usize)
}

#[test]
fn first_agents_found_one_cluster_and_further_ones_join_it() {
    for (agents, seed) in [3, 4, 5].into_iter().flat_map(|agents| (1..=3).map(move |seed| (agents, seed))) {
        let mut w = fleet(agents, seed);
        w.wait_complete(&format!("{agents} agents, seed {seed}"));
        let table = w.checker.access_table();
        assert_eq!((table.authority().map(|it| it.generation), table.cluster_tokens().count()), (Some(1), 1));
    }
}

#[test]
fn founder_of_the_last_release_keeps_the_log_at_its_level() {
    for old in 0..EXPECT {
        let mut w = fleet(EXPECT, 1);
        w.machines[old].feature_level = LEVEL_MIN;
        w.wait_complete(&format!("agent {old} is old"));
        assert_eq!(w.level(), LEVEL_MIN);
        w.act(&Action::Upgrade { agent: old, down_us: SECOND });
        w.wait_for("the level is raised", 30 * SECOND, |w| w.level() == FEATURE_LEVEL);
    }
}

#[test]
fn founding_survives_a_power_loss_at_any_moment() {
    for at in moments(4, 1) {
        for victims in [0..1, 1..2, 2..3, 3..4, 0..4] {
            let mut w = fleet(4, 1);
            w.run_to(at);
            victims.clone().for_each(|agent| w.power_off(agent, 300 * MS));
            w.wait_complete(&format!("{victims:?} at {at} us"));
        }
    }
}

/// Stops one founder at each moment. It must later be able to replace the vote of another without any help.
fn stop_a_founder_at_each_moment(others_restart: bool) {
    let mut absences = 0;
    for (at, absent) in moments(3, 2).flat_map(|at| (0..3).map(move |absent| (at, absent))) {
        let (what, mut w) = (format!("{absent} at {at} us"), fleet(3, 2));
        w.run_to(at);
        w.held_down.insert(absent);
        w.power_off(absent, 0);
        let others = [(absent + 1) % 3, (absent + 2) % 3];
        if others_restart {
            others.iter().for_each(|other| w.power_off(*other, 300 * MS));
        }
        // The proposal is aborted if the agent has not signed it.
        if w.run_until(5 * SECOND, |w| w.is_founded() && others.iter().all(|it| !w.machines[*it].is_provisional())) {
            absences += 1;
            w.act(&Action::Kill { agent: others[0], down_us: LONG_US });
            w.held_down.remove(&absent);
            w.start_at(absent, w.at + MS);
            w.wait_for(&what, 30 * SECOND, |w| !w.machines[absent].is_provisional());
            w.append_ok(absent);
        } else {
            assert!(w.log_ids.is_empty(), "{what}: a majority with the log has not founded the cluster");
        }
        w.assert_no_violation();
    }
    assert!(absences > 10, "{absences}");
}

#[test]
fn founder_that_is_down_from_any_moment_on_completes_the_quorum_later() {
    stop_a_founder_at_each_moment(false);
}

/// The leader that records the founding may then never have been connected to that founder.
#[test]
fn founder_that_stays_down_after_a_power_loss_of_all_completes_the_quorum_later() {
    stop_a_founder_at_each_moment(true);
}

#[test]
fn founder_that_is_wiped_at_any_moment_rejoins() {
    for (at, wiped) in moments(3, 3).flat_map(|at| (0..3).map(move |wiped| (at, wiped))) {
        let mut w = fleet(3, 3);
        w.run_to(at);
        w.power_off(wiped, 100 * MS);
        w.empty_disk(wiped);
        w.wait_complete(&format!("{wiped} at {at} us"));
    }
}

/// The others' disks are full, so they cannot store the new signing key.
#[test]
fn members_do_not_change_while_the_rotation_waits() {
    let mut w = fleet(4, 1);
    w.machines.iter_mut().for_each(|machine| machine.identity.lacks_token = true);
    while w.checker.access_table().authority().is_none() {
        w.run_to(w.at + MS / 10);
    }
    for agent in w.founders() {
        w.act(&Action::FullDisk { agent, free: 0, for_us: 5 * SECOND });
    }
    w.run_to(w.at + 2 * SECOND);
    let leader = w.leader().expect("the founders have a leader");
    w.assert_problems_contain(leader, &["being founded"]);
    w.wait_founded("with full disks");
}

/// The survivor cannot prove the token, so the new machines see only its refusal.
#[test]
fn survivor_that_refuses_keeps_new_machines_from_founding() {
    let mut w = fleet(4, 1);
    w.wait_complete("at first");
    let survivor = w.founders()[0];
    w.machines[survivor].identity.lacks_token = true;
    for agent in (0..4).filter(|agent| *agent != survivor) {
        w.power_off(agent, 100 * MS);
        w.empty_disk(agent);
    }
    w.run_to(w.at + 30 * SECOND);
    w.assert_single_log();
    w.assert_problems_contain((survivor + 1) % 4, &["not admitted"]);
}

#[test]
fn token_enrols_after_more_rotations_than_the_table_remembers() {
    let mut w = fleet(3, 1);
    w.wait_complete("at first");
    for generation in 2..=8 {
        w.act(&Action::RotateAuthority);
        w.wait_for("a rotation", 5 * SECOND, |w| {
            w.checker.access_table().authority().is_some_and(|it| it.generation == generation)
        });
        w.check_access_converges();
    }
    w.power_off(1, 100 * MS);
    w.empty_disk(1);
    w.wait_complete("after the wipe");
}
