//! Locks: expiry, renewal, handover and full disks.

use super::keys::{delete, set};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::store_request::{StoreRequest, acquire, lock_name};
use crate::sim::world::World;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::kv::locks::{LeaseState, LockAction, LockCommand, LockError, LockResponse};

/// Returns a command for the lock `x`.
fn command(lease: u64, action: LockAction) -> StoreRequest {
    StoreRequest::Command(LockCommand { lock: lock_name("x"), lease, action })
}

impl World {
    #[track_caller]
    pub(super) fn command(
        &mut self,
        agent: usize,
        lease: u64,
        action: LockAction,
    ) -> Result<Result<LeaseState, LockError>, Failure> {
        let operation = self.begin_store(agent, command(lease, action));
        self.store_response(operation)
    }

    /// Acquires the lock `x` without waiting, and returns the token.
    #[track_caller]
    pub(super) fn take_lock(&mut self, agent: usize, lease: u64, ttl_us: u64) -> u64 {
        match self.command(agent, lease, acquire(ttl_us, false)) {
            Ok(Ok(LeaseState::Holding { token })) => token,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn lock_of_dead_holder_expires_although_the_leader_changes_every_second() {
    let mut w = World::formed(3);
    let token = w.take_lock(0, 1, 5 * SECOND);
    let elapsed = w.change_leaders_until(|w| w.checker.leases() == 0);
    assert!((4_900 * MS..=8 * SECOND).contains(&elapsed), "the lock expired after {elapsed} us");
    w.wait_converged(10 * SECOND);
    assert!(w.take_lock(1, 2, SECOND) > token);
}

#[test]
fn expiry_that_follows_a_renewal_in_the_log_does_nothing() {
    let mut w = World::formed(3);
    w.run_to(w.at + 20 * SECOND);
    let (leader, began) = (w.leader().unwrap(), w.at);
    let token = w.take_lock(leader, 1, SECOND);
    w.slow_down_disks();
    // Another command is in flight at the deadline, so the renewal and the expiry wait for the same entry.
    w.run_to(began + 900 * MS);
    w.begin_store(leader, command(2, LockAction::Renew));
    w.run_to(began + 950 * MS);
    assert_eq!(w.command(leader, 1, LockAction::Renew), Ok(Ok(LeaseState::Holding { token })));
    assert_eq!(w.command(leader, 3, acquire(SECOND, false)), Ok(Err(LockError::Held)));
    assert!(w.checker.expiry_counts().contains(&("expiries overtaken", 1)));
}

#[test]
fn contended_lock_goes_to_its_waiters_in_order_within_two_commits() {
    let mut w = World::formed(3);
    let mut token = w.take_lock(0, 0, 60 * SECOND);
    for lease in 1..6 {
        assert_eq!(w.command(lease as usize % 3, lease, acquire(60 * SECOND, true)), Ok(Ok(LeaseState::Waiting)));
    }
    for lease in 1..6 {
        let grant = w.begin_store(lease as usize % 3, StoreRequest::AwaitGrant { lock: lock_name("x"), lease });
        w.run_to(w.at + 100 * MS);
        assert!(!w.is_finished(grant));
        let before = w.checker.committed_len();
        w.begin_store(0, command(lease - 1, LockAction::Release));
        let Ok(LockResponse::Lease(LeaseState::Holding { token: next })) = w.store_response(grant) else {
            panic!("lease {lease} was not granted")
        };
        assert!(next > token && w.checker.committed_len() <= before + 2);
        token = next;
    }
}

#[test]
fn append_that_requires_a_lock_is_refused_behind_its_release() {
    let mut w = World::formed(3);
    let (leader, token) = (w.leader().unwrap(), w.take_lock(0, 1, 60 * SECOND));
    let append = |value| StoreRequest::FencedAppend { value, lock: lock_name("x"), token };
    let held = w.begin_store(leader, append(1_000));
    w.wait_for_response(Some(held)).unwrap();
    w.slow_down_disks();
    w.begin_store(leader, command(1, LockAction::Release));
    w.run_to(w.at + 10 * MS);
    let late = w.begin_store(leader, append(1_001));
    assert_eq!(w.wait_for_response(Some(late)).unwrap_err().code, Code::Conflict);
}

#[test]
fn full_disks_grant_no_lock_twice_and_explain_refusals() {
    let mut w = World::formed(3);
    w.write_ok(0, set("k", None));
    let token = w.take_lock(0, 1, 5 * SECOND);
    for agent in 0..3 {
        w.act(&Action::FullDisk { agent, free: 32 << 10, for_us: 20 * SECOND });
    }
    let is_full = |w: &World, agent: usize| w.machines[agent].process.as_ref().unwrap().main.published.is_short;
    w.wait_for("all disks are full", 3 * SECOND, |w| (0..3).all(|agent| is_full(w, agent)));
    w.run_to(w.at + 8 * SECOND);
    let commands = [(1, LockAction::Renew), (1, LockAction::Release), (2, acquire(SECOND, true))];
    let refusals = commands.map(|(lease, action)| w.command(1, lease, action).unwrap_err());
    for failure in refusals.into_iter().chain([w.write_keys(2, delete("k")).unwrap_err()]) {
        assert!(failure.code == Code::NoSpace && failure.hint.contains("trim"), "{failure:?}");
    }
    assert_eq!(w.command(2, 3, acquire(SECOND, false)), Ok(Err(LockError::Held)));
    assert!(w.get_key(1, "k").is_some());
    w.wait_for("the lock expires once there is space", 30 * SECOND, |w| w.checker.leases() == 0);
    assert!(w.take_lock(1, 2, SECOND) > token);
    assert_eq!(w.command(0, 1, LockAction::Renew), Ok(Ok(LeaseState::Ended)));
    w.write_ok(2, delete("k"));
}

#[test]
fn idle_cluster_writes_entries_only_while_leases_exist() {
    let mut w = World::formed(3);
    let entries_in = |w: &mut World, us| {
        let before = w.checker.committed_len();
        w.run_to(w.at + us);
        w.checker.committed_len() - before
    };
    w.write_ok(0, set("permanent", None));
    w.write_ok(0, set("brief", Some(10_000)));
    w.take_lock(0, 1, 10 * SECOND);
    assert!(entries_in(&mut w, 9 * SECOND) > 0, "the lease clock was not written");
    w.wait_for("all leases expire", 5 * SECOND, |w| w.checker.leases() + w.checker.expiring_keys() == 0);
    assert_eq!(entries_in(&mut w, 70 * SECOND), 0);
    w.assert_no_violation();
}
