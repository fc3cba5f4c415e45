//! The checker's result types: anomalies and their counts.
//!
//! The rules are in [`check`](super::check()).

use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of anomalies stored with a description. All anomalies are counted.
const ANOMALIES_STORED_MAX: usize = 100;

/// A kind of consistency violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// An acknowledged record is missing from the log.
    Lost,
    /// An acknowledged record is stored at a different offset than its acknowledgement reported.
    Moved,
    /// A record appears in the log more than once.
    Doubled,
    /// An append that was reported as not applied is in the log.
    FailedButThere,
    /// A batch is only partly stored, was only partly visible, or is out of order.
    Torn,
    /// The log contains a record that no client appended.
    Phantom,
    /// An append is stored ahead of an earlier append, although the earlier one had completed before the later one
    /// began.
    OutOfOrder,
    /// A read missed records that had been acknowledged or observed before it began.
    StaleRead,
    /// A read saw records beyond the end of the final log.
    ReadVanished,
    /// A read returned a lower end offset than an earlier read of the same session.
    WentBack,
    /// A tailing read skipped records.
    Gap,
    /// A tailing read delivered a record twice, or out of order.
    Repeated,
    /// A tailing read delivered a value that differs from the final log's value at that offset.
    Disagrees,
    /// Two replicas hold different logs.
    ReplicasDiffer,
    /// Two appends used the same value, so the history itself is invalid.
    Reused,
}

impl Kind {
    /// Returns the machine-readable name of this kind.
    #[must_use]
    pub fn code(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Moved => "moved",
            Self::Doubled => "doubled",
            Self::FailedButThere => "failed_but_there",
            Self::Torn => "torn",
            Self::Phantom => "phantom",
            Self::OutOfOrder => "out_of_order",
            Self::StaleRead => "stale_read",
            Self::ReadVanished => "read_vanished",
            Self::WentBack => "went_back",
            Self::Gap => "gap",
            Self::Repeated => "repeated",
            Self::Disagrees => "disagrees",
            Self::ReplicasDiffer => "replicas_differ",
            Self::Reused => "reused",
        }
    }
}

/// A consistency violation found by the checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// The kind of violation.
    pub kind: Kind,
    /// A one-sentence description of the violation.
    pub what: String,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind.code(), self.what)
    }
}

/// The result of checking a history: operation counts and anomalies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The number of acknowledged appends.
    pub acked: u64,
    /// The number of appends that definitely did not take effect.
    pub not_applied: u64,
    /// The number of appends with an unknown outcome.
    pub unknown: u64,
    /// The number of appends with an unknown outcome that are in the log.
    pub unknown_applied: u64,
    /// The number of records in the log.
    pub records: u64,
    /// The number of reads that were checked.
    pub reads: u64,
    /// The number of records delivered to tailing reads.
    pub seen: u64,
    /// The first anomalies found, with their descriptions.
    pub anomalies: Vec<Anomaly>,
    /// The total number of anomalies of each kind.
    pub by_kind: BTreeMap<Kind, u64>,
}

impl Verdict {
    /// Returns whether no anomaly was found.
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.by_kind.is_empty()
    }

    /// Returns the number of anomalies of this kind.
    #[must_use]
    pub fn count(&self, kind: Kind) -> u64 {
        self.by_kind.get(&kind).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, kind: Kind, what: String) {
        *self.by_kind.entry(kind).or_default() += 1;
        if self.anomalies.len() < ANOMALIES_STORED_MAX {
            self.anomalies.push(Anomaly { kind, what });
        }
    }
}
