//! Trimming deletes old records, including the log entries from which the state machine built its state. A member that
//! lacks entries or a snapshot gets them from its peers.

use crate::node::{Input, LogMessage, LogRef, PeerMessage, StateMessage, StorageInput};
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;

/// The time limit for a trim to reach the disks. It allows for committing one checkpoint marker (the entry that makes
/// members save a checkpoint) and for two checkpoint saves.
const CHECKPOINT_WITHIN_US: u64 = 20 * SECOND;

impl World {
    /// Returns the index of the last entry that was trimmed from the agent's disk.
    pub(super) fn trimmed_index(&self, agent: usize) -> u64 {
        self.machines[agent].process.as_ref().map_or(0, |process| process.main.reader.first_index().0 - 1)
    }

    /// Trims all but the last `behind` records, and waits until every running agent has deleted entries.
    pub(super) fn trim_and_wait(&mut self, behind: u64) {
        let before: Vec<u64> = (0..self.machines.len()).map(|agent| self.trimmed_index(agent)).collect();
        self.act(&Action::Trim { behind });
        self.wait_for("the disks follow", CHECKPOINT_WITHIN_US, |w| {
            let up = (0..w.machines.len()).filter(|agent| w.machines[*agent].is_up());
            up.into_iter().all(|agent| w.trimmed_index(agent) > before[agent])
        });
    }

    /// Kills the agent for a minute. Meanwhile, appends and trims until the logs of the other agents start beyond the
    /// end of the killed agent's log.
    pub(super) fn fall_behind_trim(&mut self, agent: usize) {
        self.act(&Action::Kill { agent, down_us: 60 * SECOND });
        let other = (agent + 1) % 3;
        let had = self.machines[agent].main.durable.log.len() as u64;
        // An agent keeps all entries after the older of its two checkpoints, so several rounds of appends and trims are
        // needed.
        while self.trimmed_index(other) <= had {
            self.fill(other, 25);
            self.trim_and_wait(0);
        }
    }
}

/// While a member is down, its peers trim all entries that it has. It recovers on its own: it resets its log, keeps its
/// persisted Raft term and vote, and receives a snapshot from its peers.
#[test]
fn member_behind_trim_point_resets_log_and_keeps_its_persisted_vote() {
    let mut w = World::formed(3);
    w.fill(0, 20);
    let leader = (w.leader().unwrap() + 1) % 3;
    w.request(leader, crate::sim::client::OperationKind::Transfer { to: Some(leader) }).unwrap();
    w.append_ok(leader);
    let away = (leader + 1) % 3;
    w.fall_behind_trim(away);
    let before = w.machines[away].main.durable.hard_state;
    assert!(before.vote.is_some());
    w.wait_for("the log is reset and the snapshot is installed", 90 * SECOND, |w| {
        w.machines[away].has_state() && w.counters.get("logs reset") == 1
    });
    assert_eq!(w.machines[away].main.durable.hard_state, before);
    w.wait_converged(CHECKPOINT_WITHIN_US);
    w.append_ok(away);
    w.read_ok(away);
}

/// A member with a trimmed log and no checkpoint cannot rebuild its state. The member still votes and stores entries,
/// but the reported fault tolerance drops by one. The member still knows the settings made at bootstrap, such as the
/// maximum record size. It reads them from a checkpoint marker, the log entry that makes members save a checkpoint.
#[test]
fn member_without_snapshot_reduces_reported_fault_tolerance() {
    let mut w = World::formed(3);
    w.fill(0, 30);
    w.trim_and_wait(0);
    let leader = w.leader().unwrap();
    let stateless = (leader + 1) % 3;
    assert_eq!(w.status(leader).unwrap().tolerates, 1);
    w.act(&Action::LoseStates { agent: stateless, down_us: 100 * MS });
    w.wait_for("it is back without a state", 5 * SECOND, |w| {
        w.machines[stateless].is_up() && !w.machines[stateless].has_state()
    });
    let record_limit = w.machines[stateless].process.as_ref().map(|process| process.main.published.record_bytes_max);
    assert_eq!(record_limit, Some(64 << 10));
    w.wait_for("it gets one", CHECKPOINT_WITHIN_US, |w| w.machines[stateless].has_state());
    // The member got a snapshot before the test could observe the drop in fault tolerance. So send the member's "no
    // snapshot" report to the leader again. The leader keeps that report until the member's next checkpoint.
    let (from, log_id) = (w.machines[stateless].node, w.machines[stateless].process.as_ref().unwrap().log_id.unwrap());
    let lacks = PeerMessage::Log(
        LogRef::Main,
        LogMessage::State { seed: crate::checkpoint::seed(&log_id), message: Box::new(StateMessage::Lacks) },
    );
    w.feed(leader, Input::Peer { node: from, message: lacks });
    assert_eq!(w.status(leader).unwrap().tolerates, 0);
    w.wait_for("all is well again", 60 * SECOND, |w| w.status(leader).is_some_and(|status| status.tolerates == 1));
    w.append_ok(stateless);
}

/// No peer can repair the corrupt entries, because all peers have trimmed them. The entries are no longer needed, so
/// the agent trims them too and reports no data loss.
#[test]
fn corrupt_entries_trimmed_by_all_peers_are_discarded() {
    let mut w = World::formed(3);
    w.fill(0, 60);
    let leader = w.leader().unwrap();
    let victim = (leader + 1) % 3;
    w.act(&Action::Kill { agent: victim, down_us: 40 * SECOND });
    w.trim_and_wait(0);
    w.corrupt_segment(victim, 0);
    w.wait_for("it is back", 60 * SECOND, |w| w.machines[victim].is_up());
    w.scrub(victim);
    w.wait_for("the damage is gone", CHECKPOINT_WITHIN_US, |w| w.all_logs_intact() && w.trimmed_index(victim) > 0);
    w.wait_converged(CHECKPOINT_WITHIN_US);
    let problems = w.status(victim).unwrap().problems;
    assert!(problems.iter().all(|problem| !problem.contains("lost")), "{problems:?}");
}

/// Every disk is full. Records that were accepted just before the trim command are ahead of that command in the log.
/// The trim must still free space.
#[test]
fn trim_frees_full_disks_and_appends_resume() {
    let mut w = World::formed(3);
    w.fill(0, 500);
    for agent in 0..3 {
        w.act(&Action::FullDisk { agent, free: 64 << 10, for_us: 3_600 * SECOND });
    }
    w.wait_for("no disk takes any more", 10 * SECOND, |w| {
        let operation = w.begin_append(0, SECOND);
        w.run_to(w.at + 2 * SECOND);
        w.outcome(operation).label() != "ok"
    });
    w.act(&Action::Trim { behind: 0 });
    w.wait_for("there is free space again", 60 * SECOND, |w| {
        let operation = w.begin_append(0, SECOND);
        w.run_to(w.at + 2 * SECOND);
        w.outcome(operation).label() == "ok"
    });
}

/// One member supplies a well-formed but wrong snapshot. The snapshot does not match the state hashes that the other
/// members report, so the receiver rejects it and asks another member.
#[test]
fn forged_snapshot_is_rejected() {
    let mut forgeries = 0;
    for (forger, stateless) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let mut w = World::formed(3);
        w.fill(0, 30);
        w.trim_and_wait(0);
        w.forger = Some(forger);
        w.act(&Action::LoseStates { agent: stateless, down_us: 100 * MS });
        w.wait_for("it lacks one", 5 * SECOND, |w| w.machines[stateless].is_up() && !w.machines[stateless].has_state());
        w.wait_for("it gets the right one", 60 * SECOND, |w| w.machines[stateless].has_state());
        w.forger = None;
        w.wait_converged(CHECKPOINT_WITHIN_US);
        w.append_ok(stateless);
        forgeries += w.counters.get("snapshots forged");
    }
    assert!(forgeries > 0, "no receiver has asked the forger");
}

/// An idle cluster with a trimmed log appends no further entries.
#[test]
fn idle_trimmed_log_appends_no_entries() {
    let mut w = World::formed(3);
    w.fill(0, 30);
    w.trim_and_wait(0);
    w.run_to(w.at + 30 * SECOND);
    let committed = w.checker.committed_len();
    w.run_to(w.at + 300 * SECOND);
    assert_eq!(w.checker.committed_len(), committed);
}

/// A checkpoint marker is a log entry that makes members save a checkpoint and that repeats the Raft configuration.
/// Here a marker follows every entry. Markers are therefore appended after the autopilot has read the configuration and
/// before the autopilot changes it. The Raft group must still grow and converge.
#[test]
fn raft_group_grows_despite_constant_checkpoint_markers() {
    let mut five = super::plan(5);
    five.knobs.checkpoint_entries = 1;
    let mut w = World::new(five);
    w.wait_for("five vote", 30 * SECOND, |w| {
        if w.machines[0].is_up() {
            let _ = w.begin_append(0, SECOND);
        }
        w.run_to(w.at + 50 * MS);
        w.voters() == 5
    });
    w.wait_converged(CHECKPOINT_WITHIN_US);
}

/// Bit rot corrupts a checkpoint that the agent is not reading. The background scrubber detects the corruption, and the
/// next checkpoint replaces the corrupt one.
#[test]
fn corrupt_checkpoint_found_by_scrubber_is_replaced() {
    let mut w = World::formed(3);
    w.fill(0, 60);
    w.trim_and_wait(0);
    let checkpoints = |w: &World| w.machines[1].process.as_ref().unwrap().main.store.list().unwrap();
    w.wait_for("two states", CHECKPOINT_WITHIN_US, |w| checkpoints(w).len() == 2);
    let oldest = w.machines[1].disk.names().into_iter().find(|name| name.ends_with(".ckpt")).unwrap();
    assert!(w.machines[1].disk.flip_bit(&oldest, 200, 3));
    let (intact, damaged) = w.machines[1].process.as_ref().unwrap().main.store.scrub().unwrap();
    assert_eq!((intact.len(), damaged.len()), (1, 1));
    w.feed_log(1, LogName::Main, StorageInput::StatesDamaged { kept: intact, damaged });
    assert!(w.status(1).unwrap().problems.iter().any(|problem| problem.contains(&oldest)));
    w.fill(0, 3);
    w.wait_for("there are two again", CHECKPOINT_WITHIN_US, |w| checkpoints(w).len() == 2);
    assert!(w.status(1).unwrap().problems.is_empty());
}
