//! A connected majority serves requests, even if some of its members are behind the trim point and the other voters
//! never return.

use crate::checkpoint::{Written, seed};
use crate::node::{Input, LogMessage, LogRef, PeerMessage, StateHash, StateMessage, StorageInput};
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_raft::LogIndex;

impl World {
    /// Returns a cluster and the indexes of its three voters: the leader, a voter that has just restarted with a log
    /// that ends before the trim point, and a voter that is down.
    fn one_behind_and_one_down() -> (Self, [usize; 3]) {
        let mut w = Self::formed(3);
        w.fill(0, 20);
        let leader = w.leader().unwrap();
        let (behind, down) = ((leader + 1) % 3, (leader + 2) % 3);
        w.hold_down(behind);
        assert!(w.trim_past(&[behind]));
        w.hold_down(down);
        w.release_held(behind);
        (w, [leader, behind, down])
    }

    pub(super) fn send_state_message(&mut self, from: usize, to: usize, message: StateMessage) {
        let log_id = self.machines[to].process.as_ref().and_then(|process| process.log_id).unwrap();
        let message =
            PeerMessage::Log(LogRef::Main, LogMessage::State { seed: seed(&log_id), message: Box::new(message) });
        self.feed(to, Input::Peer { node: self.machines[from].node, message });
    }

    fn has_new_log_and_state(&self, agent: usize) -> bool {
        self.trimmed_index(agent) > 0 && self.machines[agent].has_state()
    }

    fn is_state_unconfirmed(&self, agent: usize) -> bool {
        self.machines[agent].disk.names().iter().any(|name| name == "unconfirmed")
    }

    /// Appends enough records for all running members to save a new checkpoint, and returns the log index of that
    /// checkpoint.
    fn save_checkpoints(&mut self, agent: usize) -> LogIndex {
        self.fill(agent, 25);
        self.run_to(self.at + 3 * SECOND);
        *self.machines[agent].process.as_ref().unwrap().main.store.list().unwrap().last().unwrap()
    }
}

#[test]
fn two_of_three_voters_serve_when_one_is_behind_trim_point() {
    let (mut w, [leader, behind, _]) = World::one_behind_and_one_down();
    w.wait_for("the member has a new log and a state", 20 * SECOND, |w| w.has_new_log_and_state(behind));
    w.append_ok(leader);
    w.append_ok(behind);
    w.read_ok(behind);
}

/// Two members must catch up while the trim point (the start of the leader's log) keeps advancing. Each member asks the
/// voters to confirm the trim point, and waits a while for a voter that does not respond. The trim point advances again
/// before that wait ends.
#[test]
fn two_members_behind_trim_point_catch_up_under_load() {
    for dead in [0, 2] {
        let mut w = World::formed(5);
        w.fill(0, 20);
        let leader = w.leader().unwrap();
        let others: Vec<usize> = (0..5).filter(|agent| *agent != leader).collect();
        let behind = &others[..2];
        behind.iter().for_each(|agent| w.hold_down(*agent));
        w.act(&Action::Keep { records: 10 });
        assert!(w.trim_past(behind));
        others[2..2 + dead].iter().for_each(|agent| w.hold_down(*agent));
        behind.iter().for_each(|agent| w.release_held(*agent));
        w.wait_for("both have a new log and a state", 20 * SECOND, |w| {
            w.begin_append(leader, SECOND);
            w.run_to(w.at + 50 * MS);
            behind.iter().all(|agent| w.has_new_log_and_state(*agent))
        });
        assert_eq!(w.counters.get("logs reset"), 2, "each needs one attempt");
        behind.iter().for_each(|agent| w.read_ok(*agent));
    }
}

/// A snapshot copied from another member repeats any errors of that member. Members check their states by comparing
/// hashes. Until the voters have confirmed the copied snapshot, its hash must not count as independent evidence in that
/// comparison.
#[test]
fn unconfirmed_snapshot_does_not_count_in_state_hash_majority() {
    for restarts in [false, true] {
        let (mut w, [leader, behind, down]) = World::one_behind_and_one_down();
        w.wait_for("the member has a state", 20 * SECOND, |w| w.has_new_log_and_state(behind));
        w.save_checkpoints(leader);
        if restarts {
            w.act(&Action::Kill { agent: behind, down_us: 100 * MS });
            w.run_to(w.at + 5 * SECOND);
        }
        let index = w.save_checkpoints(leader);
        assert!(w.is_state_unconfirmed(behind));
        // The member with the copied snapshot and the third voter report the same wrong state hash. If both counted,
        // they would form a majority against the leader's state and make the leader stop.
        w.feed_log(
            behind,
            LogName::Main,
            StorageInput::Checkpointed { index, result: Ok(Written { bytes: 1, state: 7 }) },
        );
        w.send_state_message(down, leader, StateMessage::Saved { index, hash: StateHash::from(7) });
        w.run_to(w.at + 3 * SECOND);
        w.assert_no_violation();
    }
}

#[test]
fn copied_snapshot_is_confirmed_when_other_voter_returns() {
    let (mut w, [leader, behind, down]) = World::one_behind_and_one_down();
    w.wait_for("the member has a state", 20 * SECOND, |w| w.has_new_log_and_state(behind));
    w.save_checkpoints(leader);
    assert!(w.is_state_unconfirmed(behind));
    w.release_held(down);
    w.wait_converged(30 * SECOND);
    w.save_checkpoints(leader);
    assert!(!w.is_state_unconfirmed(behind));
}

/// A member has no snapshot for minutes while it copies the log. If the other voters stay unresponsive for long enough,
/// a member trusts a snapshot that only one voter has reported. The time spent copying the log must not count toward
/// that wait.
#[test]
fn member_catching_up_slowly_does_not_trust_snapshot_reported_by_one_voter() {
    let (mut w, member) = World::with_slow_catch_up(3);
    w.run_to(w.at + SECOND);
    w.act(&Action::HangDisk { agent: member, for_us: 100 * SECOND });
    w.run_to(w.at + 70 * SECOND);
    assert!(!w.machines[member].has_state());
    let leader = w.leader().unwrap();
    let (index, hash) = (LogIndex(w.trimmed_index(member) + 1), StateHash::from(7));
    let requests = w.counters.get("pieces of states read");
    w.send_state_message(leader, member, StateMessage::Saved { index, hash });
    w.run_to(w.at + SECOND);
    assert_eq!(w.counters.get("pieces of states read"), requests, "it asked for a state that one voter reported");
}
