//! A consistency checker: verifies that the recorded client operations and responses could have come from a correct
//! log.
//!
//! The documentation for users is in `quorate::history`.

mod anomaly;
mod check;
pub mod keys;
pub mod locks;
mod silence;
pub mod trimmed;
pub(crate) mod violation;

#[cfg(test)]
mod tests;

pub use anomaly::{Anomaly, Kind, Verdict};
pub use check::check_with_internal;
pub use check::{check, check_from};
pub use silence::longest_silence;

use std::time::Duration;

/// The start and end of an operation, measured from the start of the history on a single monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The time at which the request was sent.
    pub asked: Duration,
    /// The time at which the response arrived, or the operation ended without one.
    pub ended: Duration,
}

/// The outcome of an append, as seen by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The append was acknowledged. Its records are at consecutive offsets, starting at this one.
    Acked(u64),
    /// The append definitely did not take effect.
    NotApplied,
    /// The append may or may not have taken effect.
    Unknown,
}

/// An append, as observed by the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append<V> {
    /// The records of the batch. Values must be unique across all appends, because the checker identifies records by
    /// value.
    pub values: Vec<V>,
    /// The start and end time of the append.
    pub span: Span,
    /// The outcome reported to the client.
    pub outcome: Outcome,
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// The read sees what the agent knew to be committed, which may be arbitrarily stale.
    Committed,
    /// The read sees at least the records up to and including this offset.
    After(u64),
    /// Linearizable: the read sees everything that any client had observed before the read began.
    Linear,
}

/// A read of the log's end offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    /// The session that issued the read, if any. Reads within a session must be monotonic at every consistency level.
    pub session: Option<u64>,
    /// The start and end time of the read.
    pub span: Span,
    /// The requested consistency level.
    pub level: Level,
    /// The returned end offset: all records before it were readable.
    pub next: u64,
}

/// A record that a tailing reader received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedRead<V> {
    /// The record's offset.
    pub offset: u64,
    /// The record's value.
    pub value: V,
    /// The time at which the record was delivered.
    pub at: Duration,
}

/// A tailing read of the log, from its first to its last delivered record. It may span several agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tail<V> {
    /// The time at which the tail was requested.
    pub asked: Duration,
    /// The requested consistency level.
    pub level: Level,
    /// The requested start offset, or `None` if the start was relative to the end of the log.
    pub from: Option<u64>,
    /// The delivered records, in order of delivery.
    pub seen: Vec<ObservedRead<V>>,
    /// The time at which the tailing read reported its end, or `None` if it was interrupted or follows the log
    /// indefinitely.
    pub ended: Option<Duration>,
}

/// All operations that clients performed, with their results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History<V> {
    /// The appends, in any order.
    pub appends: Vec<Append<V>>,
    /// The reads of the end offset, in any order.
    pub reads: Vec<Read>,
    /// The tailing reads, in any order.
    pub tails: Vec<Tail<V>>,
    /// Whether `appends` contains every append ever made to the log. If so, any other value in the log is an anomaly.
    pub is_closed: bool,
}

impl<V> Default for History<V> {
    fn default() -> Self {
        Self { appends: Vec::new(), reads: Vec::new(), tails: Vec::new(), is_closed: true }
    }
}

/// The final contents of one replica's log. Use [`check_from`] if the log was trimmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica<V> {
    /// The name of the agent that holds this replica.
    pub name: String,
    /// The record values in offset order, starting at the first record that has not been trimmed.
    pub values: Vec<V>,
    /// A digest of the raw bytes of all entries. Identical logs have identical digests.
    pub digest: u128,
}

impl<V> Append<V> {
    /// Returns whether the append was acknowledged.
    #[must_use]
    pub fn is_acked(&self) -> bool {
        matches!(self.outcome, Outcome::Acked(_))
    }

    /// Returns the offset after the append's last record, if it was acknowledged.
    #[must_use]
    pub fn next(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Acked(first) => Some(first.saturating_add(self.values.len() as u64)),
            Outcome::NotApplied | Outcome::Unknown => None,
        }
    }
}
