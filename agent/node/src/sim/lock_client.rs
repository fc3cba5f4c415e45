//! The state of a simulated client of locks. All clients contend for the same few locks.

use super::plan::{Plan, SECOND};
use super::random::Random;
use super::store_request::{acquire, lock_name};
use quorate_protocol::kv::locks::{LockAction, LockCommand};

const CLIENTS: usize = 3;
pub(super) const LOCKS: [&str; 4] = ["x", "x", "x", "y"];
/// The longest time to live of a lease.
pub(super) const TTL_US_MAX: u64 = 2 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Acquiring,
    Waiting,
    Holding { token: u64 },
    Releasing,
}

/// A lease as its client knows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    pub(super) id: u64,
    pub(super) lock: &'static str,
    pub(super) ttl_us: u64,
    waits: bool,
    pub(super) phase: Phase,
    /// When the last committed renewal was sent.
    pub(super) renewed_at: u64,
}

impl Lease {
    pub(super) fn draw(random: &mut Random) -> Self {
        Self {
            id: random.next(),
            lock: random.pick(&LOCKS).unwrap_or_default(),
            ttl_us: if random.chance(700) { SECOND } else { TTL_US_MAX },
            waits: random.chance(800),
            phase: Phase::Acquiring,
            renewed_at: 0,
        }
    }

    /// Returns the command that the lease sends in its phase.
    pub(super) fn command(&self) -> LockCommand {
        let action = match self.phase {
            Phase::Acquiring | Phase::Waiting => acquire(self.ttl_us, self.waits),
            Phase::Holding { .. } => LockAction::Renew,
            Phase::Releasing => LockAction::Release,
        };
        LockCommand { lock: lock_name(self.lock), lease: self.id, action }
    }

    pub(super) fn renew_at(&self) -> u64 {
        self.renewed_at + self.ttl_us / 4
    }
}

/// A client that has at most one lease.
#[derive(Debug)]
pub(super) struct LockClient {
    pub(super) random: Random,
    pub(super) lease: Option<Lease>,
}

impl LockClient {
    pub(super) fn all_of(plan: &Plan) -> Vec<Self> {
        let new = |n| Self { random: Random::of(plan.seed, "lock client", n), lease: None };
        (0..if plan.knobs.keys_us > 0 { CLIENTS } else { 0 }).map(new).collect()
    }
}
