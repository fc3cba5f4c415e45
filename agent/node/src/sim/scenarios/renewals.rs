//! Renewals of leases: which of them wait for a common entry.

use crate::sim::client::OperationKind;
use crate::sim::plan::{MS, SECOND};
use crate::sim::program::{Name, Step};
use crate::sim::store_request::{StoreRequest, lock_name};
use crate::sim::world::World;
use quorate_protocol::kv::locks::{LockAction, LockCommand};

/// Renews a consumer and then a lock, `age_us` into their leases of 10 s. Returns whether the first was confirmed before
/// the second was sent, and the number of entries.
fn renew_at(age_us: u64) -> (bool, u64) {
    let mut w = World::formed(1);
    w.run_to(w.at + 20 * SECOND);
    let commit = OperationKind::Program(Step::Commit { consumer: w.acquire(0, Name::Consumer(1)) });
    w.request(0, commit).unwrap();
    w.take_lock(0, 1, 10 * SECOND);
    w.run_to(w.at + age_us);
    let before = w.checker.committed_len();
    let first = w.send_request(None, 0, commit, 5 * SECOND);
    w.run_to(w.at + 25 * MS);
    let is_prompt = w.is_finished(first.unwrap());
    let renewal = LockCommand { lock: lock_name("x"), lease: 1, action: LockAction::Renew };
    let second = w.begin_store(0, StoreRequest::Command(renewal));
    w.run_to(w.at + 40 * MS);
    for request in [first.unwrap(), second] {
        assert!(w.is_finished(request));
        w.wait_for_response(Some(request)).unwrap();
    }
    (is_prompt, w.checker.committed_len() - before)
}

#[test]
fn routine_renewals_share_an_entry() {
    assert_eq!(renew_at(2_500 * MS), (false, 1));
}

#[test]
fn early_and_late_renewals_do_not_wait() {
    assert_eq!([500 * MS, 7 * SECOND].map(renew_at), [(true, 2); 2]);
}
