//! Newtypes for the core's terms, indexes, ids and timestamps.
//!
//! Each type offers only the arithmetic that is meaningful for it.

use crate::mutant;
use core::fmt;
use core::time::Duration;
use serde::{Deserialize, Serialize};

pub use quorate_primitives::NodeId;

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl $name {
            /// Zero, which precedes the first valid value.
            pub const ZERO: Self = Self(0);
            /// Returns the next value.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0 + 1)
            }
            /// Returns the previous value, saturating at zero.
            #[must_use]
            pub fn prev(self) -> Self {
                Self(self.0.saturating_sub(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter! {
    /// A Raft term: a period with at most one leader (Figure 3.2). Zero precedes the first election.
    Term
}
counter! {
    /// The index of a log entry, starting at 1. Zero is the position before the first entry.
    LogIndex
}
counter! {
    /// Identifies a local request: a proposal, read, membership change or transfer. The caller chooses it, and must not
    /// reuse it until the process restarts.
    Ticket
}
counter! {
    /// Sequence number of a [`Persist`](crate::Persist) write. The core assigns it, counting from 1 without gaps.
    PersistTicket
}
counter! {
    /// Random id that a process gets each time it starts. It distinguishes the process's messages from those sent
    /// before a restart. Zero means unknown.
    BootId
}

/// The index and term of a log entry. Two logs that share a position are identical up to it (§3.5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The index of the entry.
    pub index: LogIndex,
    /// The term of the entry.
    pub term: Term,
}

impl Position {
    /// The position before the first entry.
    pub const ZERO: Self = Self { index: LogIndex::ZERO, term: Term::ZERO };
    /// Returns whether a log that ends at `self` is at least as up-to-date as one that ends at `other`. The later term
    /// wins, then the higher index (§3.6.1).
    #[must_use]
    pub fn is_at_least_as_up_to_date_as(self, other: Self) -> bool {
        if mutant!(UpToDateByIndexOnly) {
            return self.index >= other.index;
        }
        (self.term, self.index) >= (other.term, other.index)
    }
}

/// A run of consecutive entries with the same term. It ends just before the next run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The first index of the run.
    pub first: LogIndex,
    /// The term of all entries in the run.
    pub term: Term,
}

/// A monotonic instant, in microseconds since an origin that the caller chooses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mono(pub u64);

impl Mono {
    /// Returns the instant `d` after this one, saturating on overflow.
    #[must_use]
    pub fn after(self, d: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(d.as_micros()).unwrap_or(u64::MAX)))
    }
    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

/// Wall-clock time in microseconds since the Unix epoch. The core only passes this time on, and bases no decision on
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Wall(pub i64);

/// The current readings of the caller's clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// The monotonic clock, which must not decrease between calls.
    pub mono: Mono,
    /// The wall clock, which may jump.
    pub wall: Wall,
}
