//! The invariant checker's observations of elections, clocks, retention, producers, consumers, keys and locks.

use super::key_model::KeyModel;
use super::lock_model::LockModel;
use crate::sim::program::{KnownOwnership, Name, Owned};
use quorate_protocol::kv::locks::{LeaseState, LockCommand, LockError, LockName};
use quorate_protocol::kv::request::{Body, KeysRequest, Mutation};
use quorate_raft::{Mono, NodeId, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// Observations of elections and leaders.
#[derive(Debug, Default)]
pub(super) struct Elections {
    /// The nodes that granted a vote, by log, term and candidate.
    pub(super) grants: BTreeMap<(u64, Term, NodeId), BTreeSet<NodeId>>,
    /// The time at which each leader sent its first message, on the leader's own clock, by log and term.
    pub(super) since: BTreeMap<(u64, Term), Mono>,
    /// For each committed entry, an upper bound on the term in which it was committed.
    pub(super) known_in: Vec<Term>,
    /// The highest commit index that any leader has announced, by log.
    pub(super) announced_commit: BTreeMap<u64, u64>,
    /// For each process (machine and run ID), the time of the last Raft message from each node, on the process's clock.
    pub(super) last_received: BTreeMap<(usize, u64), BTreeMap<NodeId, Mono>>,
}

impl Elections {
    /// Returns when `process` last received a Raft message from `node`, on its own clock.
    pub(super) fn last_received_from(&self, process: (usize, u64), node: NodeId) -> Option<Mono> {
        self.last_received.get(&process)?.get(&node).copied()
    }

    /// Records that another entry of `term` is committed.
    pub(super) fn on_commit(&mut self, term: Term) {
        let latest_led = self.since.keys().map(|(_, term)| *term).max();
        self.known_in.push(latest_led.unwrap_or_default().max(term));
    }
}

/// Observations of wall clocks, used to check the timestamps that leaders write.
#[derive(Debug, Default)]
pub(super) struct ClockObservations {
    /// Each machine's wall clock offset at the last check. `walls_max` has the largest offsets seen.
    pub(super) walls: Vec<i64>,
    pub(super) walls_max: Vec<i64>,
    /// The machines on which each node runs or has run. This lets the checker find the clock of a voter even after that
    /// voter's disk is gone.
    pub(super) node_machines: BTreeSet<(NodeId, usize)>,
    /// The time at which a clock jump was last observed.
    pub(super) jumped_at: u64,
}

/// Observations of trims and retention policies.
#[derive(Debug, Default)]
pub(super) struct RetentionObservations {
    /// The first readable offset according to the committed entries.
    pub(super) first: u64,
    /// The highest trim offset that an operator has requested.
    pub(super) trimmed_to: u64,
    /// The smallest record limit of any requested policy.
    pub(super) records_min: Option<u64>,
    /// The smallest size limit of any requested policy, in bytes.
    pub(super) bytes_min: Option<u64>,
    pub(super) age_us_min: Option<u64>,
}

/// Observations of producers and consumers.
#[derive(Debug, Default)]
pub(super) struct Owners {
    pub(super) known: BTreeMap<Name, KnownOwnership>,
    /// For each consumer, the highest position that any of its owners has tried to commit.
    pub(super) furthest: BTreeMap<Name, u64>,
    /// Maps each value that is not yet committed to the producer that appends it. If the value is the result of
    /// processing a record, the map also holds the consumer that read that record.
    pub(super) produced: BTreeMap<u64, (Owned, Option<Owned>)>,
    /// For each producer and consumer, the fencing token and position with which its last committed value was appended.
    pub(super) last: BTreeMap<Name, Owned>,
}

/// A write of keys, with all its attempts.
#[derive(Debug)]
pub(in crate::sim) struct KeyWrite {
    pub(in crate::sim) store: String,
    pub(in crate::sim) mutation: Mutation,
    pub(super) id: Option<String>,
    /// When the first attempt reached an agent.
    pub(in crate::sim) sent_at: u64,
    pub(in crate::sim) committed: Option<CommittedWrite>,
    /// What the client has reported to its caller: an outcome, or `None` for a definite failure.
    pub(super) reported: Option<Option<Body>>,
}

/// The entry and the outcome of a write that is in the log.
#[derive(Clone, Debug)]
pub(in crate::sim) struct CommittedWrite {
    pub(in crate::sim) index: u64,
    /// When an agent first applied the entry.
    #[cfg(test)]
    pub(in crate::sim) at: u64,
    pub(in crate::sim) outcome: Body,
}

/// The expiry of a key.
#[cfg(test)]
#[derive(Clone, Debug)]
pub(in crate::sim) struct Expiry {
    pub(in crate::sim) store: String,
    pub(in crate::sim) key: String,
    pub(in crate::sim) revision: u64,
    /// The earliest time at which the key could expire, and the time at which an agent first applied the expiry.
    pub(in crate::sim) during: (u64, u64),
}

/// What a response claims about the state of keys or locks.
#[derive(Debug)]
pub(in crate::sim) enum Claim {
    Keys(KeysRequest, Body),
    Command(LockCommand, Result<LeaseState, LockError>),
    Lease(LockName, u64, LeaseState),
    /// The lock is not held with this token.
    NotHeld(LockName, u64),
}

/// A command for a lock, with its log index and its result.
type CommittedCommand = (u64, LockCommand, Result<LeaseState, LockError>);

/// Observations of keys and locks.
#[derive(Debug, Default)]
pub(super) struct Stores {
    pub(super) keys: KeyModel,
    pub(super) locks: LockModel,
    /// The rate of the fastest clock of the run, in thousandths of real time.
    pub(super) clock_rate_max: u64,
    /// The writes by session and sequence number.
    pub(super) writes: BTreeMap<(u64, u64), KeyWrite>,
    /// The outcome of the write that was applied with each idempotency key.
    pub(super) ids: BTreeMap<String, Body>,
    /// The offset of the last record of each store's stream.
    pub(super) last_changes: BTreeMap<String, u64>,
    /// The committed commands of each lease.
    pub(super) commands: BTreeMap<u64, Vec<CommittedCommand>>,
    /// For each lock, the newest token that a client was given, and until when that client relies on it.
    pub(super) holders: BTreeMap<String, (u64, u64)>,
    /// The lock and token that the append of each value requires.
    pub(super) fenced_values: BTreeMap<u64, (LockName, u64)>,
    /// The claims that the committed entries do not explain yet, each with the log indexes at which it may be true.
    pub(super) claims: Vec<(Claim, RangeInclusive<u64>)>,
    pub(super) keys_expired: u64,
    pub(super) leases_expired: u64,
    /// The number of expiries that did not end their lease, because it had been renewed.
    pub(super) expiries_overtaken: u64,
    #[cfg(test)]
    pub(super) expiries: Vec<Expiry>,
}
