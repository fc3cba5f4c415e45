//! Copies of data directories, and honest agents that must not be mistaken for them.

use super::plan;
use crate::node::Starts;
use crate::sim::invariant::Invariant;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_raft::mutants::{Mutant, choose};

const CLONE: usize = 3;

impl World {
    fn restart_at_once(&mut self, agent: usize) {
        self.end_process(agent);
        self.machines[agent].disk.kill();
        self.start(agent);
    }

    fn has_connection(&self, at: usize, to: usize) -> bool {
        let links = self.network.links_of(at, self.machines[at].start_count);
        links
            .into_iter()
            .map(|(link, side)| &self.network.links[&link].ends[1 - side])
            .any(|end| end.up && end.machine == to && self.is_alive(to, end.run_id))
    }

    fn knows_its_registration(&self, agent: usize) -> bool {
        let machine = &self.machines[agent];
        let rank = machine.lineage.stored.starts.as_ref().and_then(Starts::rank);
        rank.zip(machine.process.as_ref()).is_some_and(|(rank, process)| rank.start.boot == process.boot)
    }
}

/// Clones the third agent, stops the original, and restarts everything else.
fn outlive_original(is_stopped: bool) -> World {
    let mut w = World::formed(3);
    w.act(&Action::StartClone { agent: 2, is_stopped, for_us: 20 * SECOND });
    w.run_to(w.at + 5 * SECOND);
    assert!(w.has_seen_fork(0, CLONE) && w.has_seen_fork(1, CLONE));
    w.act(&Action::Crash { agent: 2, down_us: 10 * SECOND });
    (0..2).for_each(|agent| w.restart_at_once(agent));
    w.act(&Action::RestartClones { times: 40 });
    w.run_to(w.at + 5 * SECOND);
    w
}

#[test]
fn clone_stays_refused_after_restarts_and_without_its_original() {
    for (is_stopped, bug) in [(true, Mutant::CloneAdmittedByCount), (false, Mutant::RefusedStartForgotten)] {
        let mut w = outlive_original(is_stopped);
        assert!(w.machines[CLONE].copy_reported && !w.machines[CLONE].admitted);
        w.run_to(w.at + 10 * SECOND);
        w.wait_converged(20 * SECOND);
        w.append_ok(2);

        choose(Some(bug));
        let w = outlive_original(is_stopped);
        choose(None);
        assert_eq!(w.checker.violation().map(|it| it.invariant), Some(Invariant::OneLife), "{bug:?}");
    }
}

/// A follower that is cut off from the original admits a snapshot of it, with a higher count. The original neither
/// restarts nor is wiped.
#[test]
fn repeated_registration_overrules_a_copy_that_one_follower_has_admitted() {
    for is_leader_copied in [false, true] {
        let mut w = World::formed(5);
        let leader = w.leader().unwrap();
        let original = if is_leader_copied { leader } else { (leader + 1) % 5 };
        let (follower, copy) = ((leader + 2) % 5, 5);
        w.run_to(w.at + 5 * SECOND);
        w.report_service(original, 2);
        w.act(&Action::Clone { agent: original, for_us: 60 * SECOND });
        w.network.cut.extend([(original, follower), (follower, original)]);
        w.wait_for("the follower admits the copy", 4 * SECOND, |w| w.has_connection(follower, copy));
        w.report_service(copy, 7);
        let lists = |w: &World, agent: usize, name: &str| {
            w.machines[agent].process.as_ref().unwrap().node.services().iter().map(|it| &it.name).eq([name])
        };
        w.wait_for("it lists the copy's service", 5 * SECOND, |w| lists(w, follower, "s3"));
        w.network.cut.clear();

        w.wait_for("the original is back", 30 * SECOND, |w| w.has_connection(follower, original));
        assert!(w.admits(follower, copy).is_err());
        w.wait_for("all list the original's service", 20 * SECOND, |w| (0..5).all(|agent| lists(w, agent, "s2")));
        w.stop_copy(copy);
        w.wait_converged(30 * SECOND);
        w.restart_at_once(follower);
        assert_eq!(w.admits(follower, original), Ok(()));
        assert_eq!(w.machines[original].start_count, 1);
    }
}

#[test]
fn agent_is_admitted_after_2000_restarts_while_cut_off() {
    let mut w = World::formed(3);
    w.act(&Action::Halves { left: vec![2] });
    (0..2_000).for_each(|_| w.restart_at_once(2));
    w.act(&Action::Heal);
    w.wait_for("it is registered", 20 * SECOND, |w| w.knows_its_registration(2));
    w.append_ok(2);
}

/// A crash after the epoch was written, a full disk and version 0.1.4 all leave an older record behind.
#[test]
fn agent_is_admitted_with_an_outdated_or_lost_record_at_any_address() {
    let mut w = World::formed(3);
    let mut records = vec![None, w.machines[1].lineage.stored.starts.clone()];
    for round in 0..6 {
        records.push(w.machines[2].lineage.stored.starts.clone());
        w.act(&Action::Move { agent: 2, down_us: 10 * MS });
        w.machines[2].lineage.stored.starts.clone_from(&records[round]);
        w.wait_for("it is registered", 20 * SECOND, |w| w.knows_its_registration(2));
        w.wait_converged(20 * SECOND);
    }
}

/// Without its rank, an agent could lose against a copy.
#[test]
fn leader_and_agent_without_the_log_learn_their_ranks() {
    let mut plan = plan(4);
    plan.knobs.replicas_max = 3;
    let mut w = World::formed_with(plan);
    w.run_to(w.at + SECOND);
    (0..4).for_each(|agent| w.restart_at_once(agent));
    w.wait_for("all are registered", 20 * SECOND, |w| (0..4).all(|agent| w.knows_its_registration(agent)));
}
