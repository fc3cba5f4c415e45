//! The range, filters and consistency level of a read.

use serde::{Deserialize, Serialize};

/// The range, filters and consistency level of a tail (a sequential read of the log).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TailFrom {
    /// The position at which to start reading.
    pub start: Start,
    /// The offset before which to stop reading.
    pub until: Option<u64>,
    /// Whether to wait for new records at the end of the committed log.
    pub follow: bool,
    /// If set, only the records of this stream are read. Otherwise those of all streams are, except the internal ones, whose
    /// names begin with `$`. A reader of whole entries also gets the other records in them.
    pub stream: Option<String>,
    /// If set, only the records with this key are read, including those that Kafka's producers have written.
    pub key: Option<String>,
    /// The consistency level: how up to date the agent must be before it serves the read.
    pub read: ReadLevel,
    /// The number of times the request was forwarded: 0 from a client, 1 from an agent that has no log and reads on
    /// behalf of its client.
    pub hops: u8,
}

/// The position in the log at which reading starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// The first readable record.
    #[default]
    First,
    /// The end of the committed log, so that only new records are read.
    End,
    /// The record at this offset.
    Offset(u64),
    /// The position this many records after the first readable record.
    AfterFirst(u64),
    /// The position this many records before the end of the committed log. A reader of all streams does not count those
    /// of internal ones.
    BeforeEnd(u64),
    /// The first record at or after this wall-clock time, in microseconds since the Unix epoch.
    Time(i64),
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadLevel {
    /// Reads the records that the serving agent knows to be committed. They may lag behind the leader.
    Committed,
    /// Linearizable: includes every record that any agent acknowledged before the read began.
    Linear,
    /// The read includes at least all records up to and including this offset.
    After(u64),
    /// [`Linear`](Self::Linear) for a read that ends by itself, and [`Committed`](Self::Committed) for one that follows
    /// the log, because that gets every record eventually.
    // The client resolves it, so agents never receive it.
    #[default]
    #[serde(rename = "Linear", skip_deserializing)]
    Auto,
}

impl ReadLevel {
    /// Replaces [`Auto`](Self::Auto) by the level that it means for a read that does or does not `follow` the log.
    #[doc(hidden)]
    #[must_use]
    pub fn resolve(self, follow: bool) -> Self {
        match self {
            Self::Auto if follow => Self::Committed,
            Self::Auto => Self::Linear,
            level => level,
        }
    }
}
