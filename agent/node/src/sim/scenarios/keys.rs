//! The key-value store: refusals, retries, expiry, batching, limits, and agents that lack the state.

use super::plan;
use crate::node::Reply;
use crate::sim::client::OperationKind;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::store_request::{StoreRequest, decode, get, put, txn};
use crate::sim::world::World;
use quorate_protocol::api::{Effect, Failure};
use quorate_protocol::kv::request::{
    Action as KeyAction, Body, KeysRequest, KeysResponse, Mutation, Operation, Outcome,
};
use quorate_protocol::kv::{Compare, KeyValue};
use serde::de::DeserializeOwned;
use std::assert_matches;

pub(super) fn set(key: &str, ttl_ms: Option<u64>) -> Mutation {
    txn(Vec::new(), vec![put(key, "value", ttl_ms)])
}

fn create(key: &str) -> Mutation {
    txn(vec![Compare::absent(key)], vec![put(key, "created", None)])
}

pub(super) fn delete(key: &str) -> Mutation {
    txn(Vec::new(), vec![Operation::Delete(key.into())])
}

fn retry_of(first: &KeysRequest) -> KeysRequest {
    let mut retry = first.clone();
    let KeyAction::Write(write) = &mut retry.action else { panic!("{first:?} is no write") };
    write.is_retry = true;
    retry
}

impl World {
    pub(super) fn begin_store(&mut self, agent: usize, request: StoreRequest) -> usize {
        self.send_store_request(None, agent, request, 5 * SECOND).expect("the agent is up")
    }

    /// Waits for the response of a state machine.
    #[track_caller]
    pub(super) fn store_response<T: DeserializeOwned>(&mut self, operation: usize) -> Result<T, Failure> {
        let Reply::Machine(encoded) = self.wait_for_response(Some(operation))? else { panic!("wrong reply") };
        Ok(quorate_protocol::codec::decode(&encoded, "response").unwrap())
    }

    #[track_caller]
    fn keys_response(&mut self, operation: usize) -> Result<Body, Failure> {
        self.store_response(operation).map(|response: KeysResponse| response.body)
    }

    #[track_caller]
    pub(super) fn ask_keys(&mut self, agent: usize, request: KeysRequest) -> Result<Body, Failure> {
        let operation = self.begin_store(agent, StoreRequest::Keys(request));
        self.keys_response(operation)
    }

    pub(super) fn begin_write(&mut self, agent: usize, mutation: Mutation) -> usize {
        let request = self.write_in_new_session(mutation);
        self.begin_store(agent, StoreRequest::Keys(request))
    }

    #[track_caller]
    pub(super) fn write_keys(&mut self, agent: usize, mutation: Mutation) -> Result<Outcome, Failure> {
        let operation = self.begin_write(agent, mutation);
        let Body::Outcome(outcome) = self.keys_response(operation)? else { panic!("the write has no outcome") };
        Ok(outcome)
    }

    /// Asserts that a write succeeds, and returns its revision.
    #[track_caller]
    pub(super) fn write_ok(&mut self, agent: usize, mutation: Mutation) -> u64 {
        match self.write_keys(agent, mutation) {
            Ok(Outcome::Written { revision, .. }) => revision,
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    pub(super) fn get_key(&mut self, agent: usize, key: &str) -> Option<KeyValue> {
        match self.ask_keys(agent, get(key)) {
            Ok(Body::Value(found)) => found,
            other => panic!("{other:?}"),
        }
    }

    /// Makes every fsync take 300 ms, so that entries stay in flight for that long.
    pub(super) fn slow_down_disks(&mut self) {
        for agent in 0..self.machines.len() {
            self.act(&Action::SlowDisk { agent, sync_us: 300 * MS, for_us: 60 * SECOND });
        }
    }

    /// Transfers the leadership every second until `condition` is true. Returns the elapsed time.
    #[track_caller]
    pub(super) fn change_leaders_until(&mut self, condition: impl Fn(&mut Self) -> bool + Copy) -> u64 {
        let (since, term) = (self.at, self.checker.term().0);
        while !self.run_until(SECOND, condition) {
            self.assert_no_violation();
            assert!(self.at < since + 20 * SECOND, "the leader changes prevent the expiry");
            self.send_request(None, 0, OperationKind::Transfer { to: None }, SECOND);
        }
        assert!(self.checker.term().0 - term + 1 >= (self.at - since) / SECOND, "too few leader changes");
        self.at - since
    }
}

#[test]
fn deposed_leader_does_not_refuse_create_from_its_stale_state() {
    let mut w = World::formed(3);
    let old = w.leader().unwrap();
    w.write_ok(old, create("k"));
    // With a slow clock, the old leader does not notice that it has lost its quorum.
    w.act(&Action::Pace { agent: old, pace: 10 });
    w.act(&Action::Isolate { agent: old });
    w.wait_for("another agent leads", 10 * SECOND, |w| w.leader() != Some(old));
    w.run_to(w.at + 200 * MS);
    w.write_ok(w.leader().unwrap(), delete("k"));
    assert!(w.machines[old].process.as_ref().unwrap().node.is_leader());
    let (write, read) = (w.begin_write(old, create("k")), w.begin_store(old, StoreRequest::Keys(get("k"))));
    assert_eq!(w.keys_response(write).unwrap_err().effect, Effect::NotApplied);
    w.keys_response(read).unwrap_err();
    w.act(&Action::Pace { agent: old, pace: 1_000 });
    w.act(&Action::Heal);
    w.wait_converged(20 * SECOND);
    // Both sides may be dialing, and a request on the connection that they close would be lost.
    w.run_to(w.at + SECOND);
    w.write_ok(old, create("k"));
}

/// A refusal names the newest revision that it saw. A watch from there would miss a change if another record could still
/// take that offset.
#[test]
fn refusal_names_only_a_committed_revision() {
    let mut w = World::formed(3);
    let leader = w.leader().unwrap();
    w.write_ok(leader, create("k"));
    w.slow_down_disks();
    let append = w.begin_append(leader, 5 * SECOND);
    w.run_to(w.at + 20 * MS);
    let Ok(Outcome::Conflict { revision, .. }) = w.write_keys(leader, create("k")) else { panic!("no conflict") };
    assert!(revision == 0 || w.is_finished(append), "revision {revision} is not committed");
}

#[test]
fn key_expires_although_the_leader_changes_every_second() {
    let mut w = World::formed(3);
    w.write_ok(0, set("k", Some(5_000)));
    let lease_clock_us = |w: &World| w.machines.iter().flat_map(|m| &m.process).map(|p| p.node.lease_clock_us()).max();
    let deadline_us = lease_clock_us(&w).unwrap() + 5 * SECOND;
    w.change_leaders_until(|w| w.checker.expiring_keys() == 0);
    let late_us = lease_clock_us(&w).unwrap() - deadline_us;
    assert!(late_us <= 3_300 * MS, "the grace period is at most 3 s, but the key expired {late_us} us late");
    w.wait_converged(10 * SECOND);
    assert_eq!(w.get_key(1, "k"), None);
}

#[test]
fn key_outlasts_the_time_in_which_full_disks_refuse_its_refresh() {
    let mut w = World::formed(3);
    w.write_ok(0, set("k", Some(5_000)));
    for agent in 0..3 {
        w.act(&Action::FullDisk { agent, free: 32 << 10, for_us: 20 * SECOND });
    }
    w.run_to(w.at + 30 * SECOND);
    w.append_ok(0);
    assert!(w.get_key(1, "k").is_some());
    w.wait_for("the key expires", 30 * SECOND, |w| w.checker.expiring_keys() == 0);
}

#[test]
fn key_that_is_being_rewritten_at_its_deadline_does_not_expire() {
    let mut w = World::formed(3);
    w.run_to(w.at + 20 * SECOND);
    let (leader, began) = (w.leader().unwrap(), w.at);
    w.write_ok(leader, set("k", Some(1_000)));
    w.slow_down_disks();
    w.run_to(began + 950 * MS);
    let revision = w.write_ok(leader, set("k", Some(60_000)));
    assert!(w.at > began + 1_200 * MS, "the write was not in flight at the deadline");
    w.run_to(w.at + 2 * SECOND);
    assert_eq!(w.get_key(leader, "k").map(|found| found.revision), Some(revision));
    assert!(w.checker.key_expiries().is_empty());
}

#[test]
fn retry_of_applied_compare_and_swap_gets_first_revision_from_next_leader() {
    let mut w = World::formed(3);
    let leader = w.leader().unwrap();
    let revision = w.write_ok(leader, set("k", None));
    let swap = w.write_in_new_session(txn(vec![Compare::revision("k", revision)], vec![put("k", "new", None)]));
    let first = w.ask_keys(leader, swap.clone()).unwrap();
    assert_eq!(first, Body::Outcome(Outcome::Written { revision: revision + 1, deleted: 0 }));
    w.act(&Action::Kill { agent: leader, down_us: 60 * SECOND });
    w.wait_for("another agent leads", 10 * SECOND, |w| w.leader().is_some());
    w.run_to(w.at + SECOND);
    w.write_ok((leader + 2) % 3, set("k", None));
    assert_eq!(w.ask_keys((leader + 1) % 3, retry_of(&swap)), Ok(first));
}

#[test]
fn delayed_first_attempt_is_not_applied_after_its_retry_was_refused() {
    let mut w = World::formed(3);
    w.write_ok(0, set("k", None));
    let delayed = w.write_in_new_session(create("k"));
    let refusal = w.ask_keys(1, retry_of(&delayed)).unwrap();
    assert_matches!(refusal, Body::Outcome(Outcome::Conflict { .. }));
    w.write_ok(0, delete("k"));
    assert_eq!(w.ask_keys(2, delayed), Ok(refusal));
    assert_eq!(w.get_key(2, "k"), None);
}

#[test]
fn retry_is_not_applied_again_after_its_session_was_evicted() {
    let mut w = World::formed(3);
    w.write_ok(0, Mutation::SetLimit { bytes_max: 1 << 20, result_bytes_max: Some(1_024) });
    let write = w.write_in_new_session(set("k", None));
    w.ask_keys(0, write.clone()).unwrap();
    (0..8).for_each(|_| _ = w.write_ok(1, set("other", None)));
    assert_eq!(w.ask_keys(2, retry_of(&write)), Ok(Body::Forgotten));
}

/// The invariant checker limits the number of expiries in one entry.
#[test]
fn other_writes_go_on_while_many_keys_expire_at_once() {
    const KEYS: usize = 20_000;
    let mut large = plan(1);
    (large.knobs.checkpoint_entries, large.knobs.segment_bytes) = (1_000_000, 1 << 20);
    let mut w = World::new(large);
    w.wait_converged(15 * SECOND);
    w.write_ok(0, set("other", None));
    for first in (0..KEYS).step_by(100) {
        w.begin_write(0, txn(Vec::new(), (first..first + 100).map(|n| put(&n.to_string(), "", Some(5_000))).collect()));
    }
    w.wait_for("all keys are written", SECOND, |w| w.checker.expiring_keys() == KEYS);
    while w.checker.expiring_keys() == KEYS && w.checker.violation().is_none() && w.at < 60 * SECOND {
        w.run_to(w.at + MS);
    }
    let write = w.begin_write(0, set("other", None));
    while !w.is_finished(write) && w.checker.violation().is_none() {
        w.run_to(w.at + MS);
    }
    assert!(w.checker.expiring_keys() > KEYS / 2, "the write waited for the expiries");
    assert_matches!(w.keys_response(write), Ok(Body::Outcome(Outcome::Written { .. })));
    w.wait_for("all keys expire", 2 * SECOND, |w| w.checker.expiring_keys() == 0);
}

/// Each write compares with the value of its predecessor, which is still in flight.
#[test]
fn conditional_writes_share_entries() {
    let mut w = World::formed(3);
    let leader = w.leader().unwrap();
    w.write_ok(leader, txn(Vec::new(), vec![put("k", "0", None)]));
    let before = w.checker.committed_len();
    let increment = |n: u64| txn(vec![Compare::value("k", n.to_string())], vec![put("k", (n + 1).to_string(), None)]);
    let writes: Vec<usize> = (0..100).map(|n| w.begin_write(leader, increment(n))).collect();
    for write in writes {
        assert_matches!(w.keys_response(write), Ok(Body::Outcome(Outcome::Written { .. })));
    }
    let entries = w.checker.committed_len() - before;
    assert!(entries <= 5, "{entries} entries");
}

#[test]
fn concurrent_reads_share_one_read_index_round() {
    let mut batching = plan(3);
    batching.knobs.turn_us = 500;
    let mut w = World::new(batching);
    w.wait_converged(15 * SECOND);
    let (revision, follower) = (w.write_ok(0, set("k", None)), (w.leader().unwrap() + 1) % 3);
    w.trace = Default::default();
    w.trace.keep_all();
    let reads: Vec<usize> = (0..100).map(|_| w.begin_store(follower, StoreRequest::Keys(get("k")))).collect();
    for read in reads {
        assert_matches!(w.keys_response(read), Ok(Body::Value(Some(found))) if found.revision == revision);
    }
    let lines = std::mem::take(&mut w.trace).into_lines();
    assert_eq!(lines.iter().filter(|line| line.trim_end().ends_with(" read-index")).count(), 1);
}

#[test]
fn agent_outside_the_raft_group_serves_keys_and_locks() {
    let mut w = World::new(plan(8));
    w.wait_converged(30 * SECOND);
    let outside = (0..8).find(|agent| !w.checker.configuration().unwrap().is_member(w.machines[*agent].node)).unwrap();
    let revision = w.write_ok(outside, create("k"));
    assert_eq!(w.get_key(outside, "k").map(|found| found.revision), Some(revision));
    assert_matches!(w.write_keys(outside, create("k")), Ok(Outcome::Conflict { .. }));
    w.take_lock(outside, 1, 10 * SECOND);
}

#[test]
fn agent_behind_the_trim_gets_keys_sessions_and_locks_in_a_snapshot() {
    let mut w = World::formed(3);
    let behind = (w.leader().unwrap() + 1) % 3;
    let other = (behind + 1) % 3;
    w.write_ok(other, set("stale", None));
    w.hold_down(behind);
    w.write_ok(other, delete("stale"));
    let write = w.write_in_new_session(create("k"));
    let first = w.ask_keys(other, write.clone()).unwrap();
    w.write_ok(other, set("brief", Some(90_000)));
    let token = w.take_lock(other, 1, 600 * SECOND);
    assert!(w.trim_past(&[behind]));
    w.release_held(behind);
    w.wait_for("it starts", SECOND, |w| w.machines[behind].is_up());
    // Until the snapshot arrives, the agent must not answer from its own state.
    while w.counters.get("states taken from others") == 0 {
        assert!(w.at < 80 * SECOND, "no snapshot was transferred");
        let response = w.call_store(behind, StoreRequest::Keys(get("stale"))).as_ref().and_then(decode);
        assert!(response.is_none_or(|response: KeysResponse| response.body == Body::Value(None)));
        w.run_to(w.at + 20 * MS);
    }
    w.wait_converged(30 * SECOND);
    w.request(other, OperationKind::Transfer { to: Some(behind) }).unwrap();
    w.wait_converged(10 * SECOND);
    assert_eq!((w.leader(), w.get_key(behind, "stale")), (Some(behind), None));
    assert_eq!(w.ask_keys(behind, retry_of(&write)), Ok(first));
    w.write_ok(behind, txn(vec![Compare::held("x", token), Compare::value("k", "created")], vec![put("k", "", None)]));
    assert!(w.get_key(behind, "brief").is_some());
    w.wait_for("the key expires", 95 * SECOND, |w| w.checker.expiring_keys() == 0);
}

#[test]
fn at_the_limit_puts_are_refused_while_deletes_and_reads_work() {
    let mut w = World::formed(3);
    // Each key counts 70 bytes.
    w.write_ok(0, Mutation::SetLimit { bytes_max: 140, result_bytes_max: None });
    let writes = ["a", "b", "c"].map(|key| w.begin_write(w.leader().unwrap(), set(key, None)));
    let [.., last] = writes.map(|write| w.keys_response(write).unwrap());
    let Body::Outcome(Outcome::Refused(failure)) = last else { panic!("{last:?}") };
    assert!(
        failure.what.contains("140 of at most 140 bytes") && failure.hint.contains("quorate kv limit"),
        "{failure}"
    );
    w.write_ok(1, set("a", None));
    w.write_ok(0, Mutation::SetLimit { bytes_max: 70, result_bytes_max: None });
    assert!(w.get_key(2, "b").is_some());
    w.write_ok(2, delete("b"));
    w.write_ok(2, Mutation::DeletePrefix("a".into()));
    w.write_ok(1, set("c", None));
}
