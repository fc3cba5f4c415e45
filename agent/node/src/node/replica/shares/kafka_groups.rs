//! Applies a team's shares to the keys and locks that agents hold for its Kafka groups.
//!
//! A coordinator asks before it takes on a new group. The lock of an existing group counts, but is never refused.

use super::share::{Scope, Share};
use crate::machine::State;
use crate::node::host::Host;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::kafka_names::{STORE, members_key};
use quorate_protocol::kv::request::{Mutation, Operation, Write};
use quorate_protocol::kv::{Compare, LOCK_LEASES_MAX};

/// The bytes of keys that a team must have left for a new group: about those of a group with one member.
const NEW_GROUP_BYTES: u64 = 512;
/// The key of an existing group may grow to this size beyond the share, so that a dozen members can be stored.
pub(crate) const EXISTING_GROUP_BYTES: usize = 4 << 10;

/// Returns why the team of `group` may not have another group, if so.
pub(crate) fn refusal(host: &Host, state: &State, group: &str) -> Option<Failure> {
    let share = Share::of(host, group)?;
    let used_up = |table, remedy| Some(share.used_up(Code::Refused, Scope::Own, table, remedy));
    if state.locks.teams().get(share.team) >= share.limit(LOCK_LEASES_MAX) {
        return used_up((LOCK_LEASES_MAX, "holders and waiters of locks"), "release locks, stop Kafka groups");
    }
    let keys = &state.keys;
    let fits = |bytes| bytes + NEW_GROUP_BYTES <= share.limit(keys.bytes_max());
    if fits(keys.bytes()) || fits(share.key_bytes(keys, Scope::Own)) {
        return None;
    }
    let remedy = "delete keys, drop unused Kafka groups with `quorate consumer drop --idle DURATION`";
    used_up((keys.bytes_max(), "bytes of keys"), remedy)
}

/// Returns the group whose coordinator saves it with `write`, if this is such a write.
pub(crate) fn saved_by<'w>(store: &str, write: &'w Write) -> Option<&'w str> {
    let Mutation::Txn(txn) = &write.mutation else { return None };
    match (&txn.compares[..], &txn.operations[..]) {
        ([Compare::Held { lock, .. }], [Operation::Put { key, .. }]) if store == STORE && *key == members_key(lock) => {
            Some(lock)
        }
        _ => None,
    }
}
