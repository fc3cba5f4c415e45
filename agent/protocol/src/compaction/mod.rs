//! Compaction by key: a topic's settings, a shard's status, and the request for a round.
//!
//! A *round* copies the live records below an offset, the *boundary*, into new entries. Those records form the *base*.

mod guard;

pub use guard::{BaseInfo, BaseVerdict, ReadGuard};

use crate::api::failure::{Code, Failure, not_applied};
use crate::api::machine::{CommandProtocol, NoError, Protocol, QueryProtocol};
use serde::{Deserialize, Serialize};
use std::time::Duration;

const DAY: Duration = Duration::from_hours(24);

/// The settings of a compacted topic, which keeps at least the last record of each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Compaction {
    /// How long every record is kept, even if its key has a newer one. One minute by default.
    pub min_lag: Duration,
    /// After how long new records are compacted, even if they are few. Seven days by default.
    pub max_lag: Duration,
    /// How long a tombstone is kept after the first round that has seen it. One day by default.
    pub tombstone_retention: Duration,
    /// Whether a Kafka client has given the topic `cleanup.policy=compact,delete`.
    #[doc(hidden)]
    pub allows_deletion: bool,
}

impl Default for Compaction {
    fn default() -> Self {
        Self { min_lag: Duration::from_mins(1), max_lag: 7 * DAY, tombstone_retention: DAY, allows_deletion: false }
    }
}

impl Compaction {
    /// Sets the minimum lag.
    #[must_use]
    pub fn min_lag(self, min_lag: Duration) -> Self {
        Self { min_lag, ..self }
    }

    /// Sets the maximum lag. A longer minimum lag takes precedence.
    #[must_use]
    pub fn max_lag(self, max_lag: Duration) -> Self {
        Self { max_lag, ..self }
    }

    /// Sets the retention of tombstones. A reader that falls further behind may have to start again.
    #[must_use]
    pub fn tombstone_retention(self, tombstone_retention: Duration) -> Self {
        Self { tombstone_retention, ..self }
    }

    /// Returns the settings that a user has given, with defaults for the others.
    #[doc(hidden)]
    #[must_use]
    pub fn or_defaults(
        min_lag: Option<Duration>,
        max_lag: Option<Duration>,
        tombstone_retention: Option<Duration>,
    ) -> Self {
        let default = Self::default();
        let max_lag = max_lag.unwrap_or(default.max_lag);
        Self {
            min_lag: min_lag.unwrap_or(default.min_lag.min(max_lag)),
            max_lag,
            tombstone_retention: tombstone_retention.unwrap_or(default.tombstone_retention),
            ..default
        }
    }
}

/// A change of the settings of a compacted topic. The settings that it does not name keep their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CompactionChange {
    /// The new [`Compaction::min_lag`].
    pub min_lag: Option<Duration>,
    /// The new [`Compaction::max_lag`].
    pub max_lag: Option<Duration>,
    /// The new [`Compaction::tombstone_retention`].
    pub tombstone_retention: Option<Duration>,
    #[doc(hidden)]
    pub allows_deletion: Option<bool>,
}

impl CompactionChange {
    /// Changes the minimum lag.
    #[must_use]
    pub fn min_lag(self, min_lag: Duration) -> Self {
        Self { min_lag: Some(min_lag), ..self }
    }

    /// Changes the maximum lag. A longer minimum lag takes precedence.
    #[must_use]
    pub fn max_lag(self, max_lag: Duration) -> Self {
        Self { max_lag: Some(max_lag), ..self }
    }

    /// Changes the retention of tombstones, also of those that are stored already.
    #[must_use]
    pub fn tombstone_retention(self, tombstone_retention: Duration) -> Self {
        Self { tombstone_retention: Some(tombstone_retention), ..self }
    }

    /// Returns the change of the minimum lag, the maximum lag and the retention of tombstones, as far as they are given.
    #[doc(hidden)]
    #[must_use]
    pub fn of([min_lag, max_lag, tombstone_retention]: [Option<Duration>; 3]) -> Self {
        Self { min_lag, max_lag, tombstone_retention, allows_deletion: None }
    }

    /// Returns `settings` with this change.
    #[doc(hidden)]
    #[must_use]
    pub fn applied_to(self, settings: Compaction) -> Compaction {
        Compaction {
            min_lag: self.min_lag.unwrap_or(settings.min_lag),
            max_lag: self.max_lag.unwrap_or(settings.max_lag),
            tombstone_retention: self.tombstone_retention.unwrap_or(settings.tombstone_retention),
            allows_deletion: self.allows_deletion.unwrap_or(settings.allows_deletion),
        }
    }
}

/// The progress of compaction in one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactionStatus {
    /// The offset before which each key has at most one record.
    pub boundary: u64,
    /// The number of records that the last round found live.
    pub live_records: u64,
    /// The size of those records.
    pub live_bytes: u64,
    /// The number of rounds that have ended, including those that found too little to delete.
    pub rounds: u64,
    /// When the last round ended, in microseconds since the Unix epoch.
    pub last_round: Option<i64>,
}

/// Requests a round, and asks whether it has ended.
#[derive(Debug)]
pub struct RoundProtocol;

impl Protocol for RoundProtocol {
    const ID: u16 = 18;
}

impl CommandProtocol for RoundProtocol {
    type Command = ();
    /// The index of the request's entry.
    type Output = u64;
    type Error = NoError;
}

impl QueryProtocol for RoundProtocol {
    /// The output of a request, or 0.
    type Query = u64;
    /// The status, once all records before that request are compacted.
    type Response = Option<CompactionStatus>;

    fn response_bytes_max(_: &u64) -> usize {
        256
    }
}

/// Returns the error for a feature, named in the plural, that needs all records of its log.
#[must_use]
pub fn unsupported(feature: &str) -> Failure {
    not_applied(Code::Refused, format!("a compacted topic cannot have {feature}"), "use a topic without compaction")
}

/// Returns the error for a request to compact a log that keeps all records.
#[must_use]
pub fn not_compacted() -> Failure {
    not_applied(Code::Refused, "this topic is not compacted", "create one with `quorate topic create --compact`")
}
