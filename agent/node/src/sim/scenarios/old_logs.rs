//! Logs that older releases have written: the first leader raises them to the minimum feature level, and the agents of
//! those releases are refused.

use super::plan;
use crate::machine::bootstrap::{Bootstrap, Registration};
use crate::machine::registry::Command;
use crate::sim::boot::RECORD_BYTES_MAX;
use crate::sim::client::OperationKind;
use crate::sim::history::{History, LOG_ID};
use crate::sim::plan::{Action, MS, Plan, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::Code;
use quorate_protocol::codec;
use quorate_protocol::levels::{FEATURE_LEVEL, LEVEL_BASE, LEVEL_MIN};
use quorate_raft::Configuration;
use quorate_raft::wal::EntryKind;

/// The number of records in the logs of [`old_cluster`].
const RECORDS: u64 = 20;

impl World {
    /// Returns a world whose first `voters` agents have a log at the feature level `level`, with the entries that
    /// `extend` adds. All agents are registered, and none has started.
    pub(super) fn with_old_log(mut plan: Plan, voters: usize, level: u32, extend: impl FnOnce(&mut History)) -> Self {
        let agents = plan.agents.len();
        plan.agents.iter_mut().for_each(|agent| agent.join = (0..agents).collect());
        let mut w = Self::new(plan);
        let mut founders = Vec::from_iter((0..voters).map(|agent| w.registration_of(agent)));
        founders.sort_by_key(|founder| founder.node);
        let nodes = w.machines[..voters].iter().map(|machine| machine.node).collect();
        let bootstrap = Bootstrap {
            log_id: LOG_ID,
            configuration: Configuration { voters: nodes, ..Configuration::default() },
            founder: founders.remove(0),
            record_bytes_max: RECORD_BYTES_MAX as u64,
            others: founders,
        };
        let mut history = History::new(w.machines[0].wall(0));
        history.push(EntryKind::Founding, 0, &codec::encode(&bootstrap));
        (voters..agents).for_each(|agent| history.push_registry(&Command::Register(w.registration_of(agent))));
        if level > LEVEL_BASE {
            history.push_registry(&Command::RaiseLevel { level });
        }
        extend(&mut history);
        (0..voters).for_each(|agent| w.store_history(agent, &history, 0));
        w.checker.commit_prebuilt(&history.entries);
        w
    }

    fn registration_of(&self, agent: usize) -> Registration {
        let machine = &self.machines[agent];
        Registration { node: machine.node, name: machine.name.clone(), epoch: 0, boot: 0 }
    }

    /// Runs until `condition` is true, in steps that are shorter than any sync or message.
    #[track_caller]
    fn step_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = self.at + 20 * SECOND;
        while !condition(self) {
            self.assert_no_violation();
            assert!(self.at < deadline, "{what}: not in time");
            self.run_to(self.at + MS / 10);
        }
    }

    /// Returns whether the log of `agent` has an entry that raises the level, and whether that entry is durable.
    fn raise_in_log_of(&self, agent: usize) -> (bool, bool) {
        let machine = &self.machines[agent];
        let entries = machine.process.iter().flat_map(|process| &process.main.entries);
        let mut new = entries.skip(self.checker.prebuilt_entries as usize).map(|entry| entry.header());
        let raise = new.find(|header| header.kind == EntryKind::Registry);
        (raise.is_some(), raise.is_some_and(|raise| machine.main.durable.holds(raise.index.0, raise.chain)))
    }
}

/// Returns a cluster of three voters with a log of `level`.
fn old_cluster(level: u32) -> World {
    World::with_old_log(plan(3), 3, level, |history| (0..RECORDS).for_each(|_| history.push_records(1)))
}

#[test]
fn old_log_rises_to_the_highest_level_once_all_members_support_it() {
    let mut w = old_cluster(2);
    w.wait_converged(15 * SECOND);
    w.wait_for("the level is raised", 5 * SECOND, |w| w.level() == FEATURE_LEVEL);
    w.append_ok(0);
}

/// The absent voter may run the last release, so the log must stay at a level that it supports.
#[test]
fn old_log_rises_although_a_voter_is_down() {
    for level in [1, 2, 8, 12] {
        let mut w = old_cluster(level);
        w.hold_down(2);
        w.wait_for("two agents run", SECOND, |w| w.machines[0].is_up() && w.machines[1].is_up());
        // These arrive before the election, and wait for the raise.
        let appends = [0, 1].map(|agent| {
            let append = OperationKind::IdempotentAppend { first: 1_000 + agent as u64, count: 1 };
            w.send_request(None, agent, append, 10 * SECOND)
        });
        for append in appends {
            w.wait_for_response(append).unwrap();
        }
        w.run_to(w.at + 10 * SECOND);
        assert_eq!(w.level(), LEVEL_MIN, "from level {level}");

        w.machines[2].feature_level = LEVEL_MIN;
        w.release_held(2);
        w.wait_converged(15 * SECOND);
        w.append_ok(2);
        assert_eq!(w.level(), LEVEL_MIN);
        w.act(&Action::Upgrade { agent: 2, down_us: SECOND });
        w.wait_for("the level is raised", 15 * SECOND, |w| w.level() == FEATURE_LEVEL);
    }
}

/// The leader would validate the request against a state in which its feature does not exist.
#[test]
fn request_must_be_retried_until_the_raise_is_applied() {
    let mut w = old_cluster(2);
    w.step_until("the raise is proposed", |w| w.leader().is_some_and(|leader| w.raise_in_log_of(leader).0));
    let (leader, trim) = (w.leader().unwrap(), OperationKind::Trim { before: RECORDS });
    assert_eq!(w.request(leader, trim).map(drop).map_err(|failure| failure.code), Err(Code::NoQuorum));
    w.wait_for("the level is raised", SECOND, |w| w.level() >= LEVEL_MIN);
    w.request(leader, trim).unwrap();
}

/// The moments around the raise at which its leader crashes.
#[derive(Clone, Copy, Debug)]
enum Moment {
    Elected,
    Proposed,
    DurableOnLeader,
    Committed,
}

impl Moment {
    const ALL: [Self; 4] = [Self::Elected, Self::Proposed, Self::DurableOnLeader, Self::Committed];

    /// Runs until this moment, and crashes the leader.
    fn crash_leader(self, w: &mut World, down_us: u64) {
        w.step_until(&format!("{self:?}"), |w| {
            w.leader().is_some_and(|leader| match self {
                Self::Elected => true,
                Self::Proposed => w.raise_in_log_of(leader).0,
                Self::DurableOnLeader => w.raise_in_log_of(leader).1,
                Self::Committed => w.level() >= LEVEL_MIN,
            })
        });
        w.act(&Action::Crash { agent: w.leader().unwrap(), down_us });
    }
}

#[test]
fn raise_survives_the_crashes_of_two_leaders() {
    for (first, second) in Moment::ALL.into_iter().flat_map(|first| Moment::ALL.map(|second| (first, second))) {
        println!("{first:?}, then {second:?}");
        let mut w = old_cluster(2);
        first.crash_leader(&mut w, SECOND);
        second.crash_leader(&mut w, SECOND);
        w.wait_converged(30 * SECOND);
        w.wait_for("the level is raised", 5 * SECOND, |w| w.level() == FEATURE_LEVEL);
        w.append_ok(0);
    }
}

#[test]
fn raise_survives_a_leader_that_never_returns() {
    for moment in Moment::ALL {
        println!("{moment:?}");
        let mut w = old_cluster(12);
        moment.crash_leader(&mut w, 3_600 * SECOND);
        w.wait_for("another agent leads", 10 * SECOND, |w| w.leader().is_some() && w.level() >= LEVEL_MIN);
        w.append_ok(w.leader().unwrap());
    }
}

/// A trim needs a leader that accepts requests, so the raise must fit into the reserve of the disks.
#[test]
fn full_disks_accept_the_raise_and_then_a_trim() {
    for moment in Moment::ALL {
        println!("{moment:?}");
        let mut w = old_cluster(12);
        w.step_until("all agents run", |w| w.machines.iter().all(|machine| machine.is_up()));
        (0..3).for_each(|agent| w.act(&Action::FullDisk { agent, free: 40 << 10, for_us: 3_600 * SECOND }));
        moment.crash_leader(&mut w, SECOND);
        w.run_to(w.at + 10 * SECOND);
        assert!(w.level() >= LEVEL_MIN);
        assert!(w.machines.iter().all(|machine| machine.process.as_ref().is_some_and(|p| p.main.published.is_short)));
        w.request(w.leader().unwrap(), OperationKind::Trim { before: RECORDS }).unwrap();
        assert_eq!(w.checker.first_offset(), RECORDS);
    }
}

#[test]
fn old_agent_gives_no_quorum_to_a_log_of_its_own_level() {
    let mut w = old_cluster(12);
    w.hold_down(1);
    w.machines[2].feature_level = 12;
    w.run_to(20 * SECOND);
    w.assert_no_violation();
    assert_eq!((w.leader(), w.level()), (None, 12));
    let problems = w.problems_of(2);
    assert!(problems.contains("this program supports only 12") && problems.contains("upgrade them"), "{problems}");
    w.act(&Action::Upgrade { agent: 2, down_us: SECOND });
    w.wait_for("the level is raised", 15 * SECOND, |w| w.level() == LEVEL_MIN);
}

/// The agent has lost its disk, and its unit still has `--bootstrap`. It cannot learn whether the old agent has a log.
#[test]
fn agent_creates_no_log_beside_one_of_an_old_release() {
    let mut w = World::with_old_log(plan(4), 3, 12, |_| {});
    (1..3).for_each(|agent| w.hold_down(agent));
    w.machines[0].feature_level = 12;
    w.machines[3].bootstrap = true;
    let has_log = |w: &World| w.machines[3].process.as_ref().unwrap().log_id.is_some();
    w.run_to(20 * SECOND);
    assert!(!has_log(&w));
    // All old agents stop for the upgrade.
    w.act(&Action::Upgrade { agent: 0, down_us: 20 * SECOND });
    w.run_to(w.at + 15 * SECOND);
    assert!(!has_log(&w));
    (1..3).for_each(|agent| w.release_held(agent));
    w.run_to(w.at + 10 * SECOND);
    w.wait_converged(30 * SECOND);
}
