//! Retention: the policy for deleting old records, and the requests that manage it.
//!
//! By default no records are deleted. The policy applies to the whole log and is stored in the log.

use serde::{Deserialize, Serialize};

/// A retention policy. A record may be deleted as soon as it exceeds any one of the limits that are set. Unset limits
/// have no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Policy {
    /// The maximum age of a record, in microseconds.
    #[serde(default)]
    pub age_us: Option<u64>,
    /// A record may be deleted once this many bytes have been written to the log after it.
    #[serde(default)]
    pub bytes: Option<u64>,
    /// A record may be deleted once this many records have been written after it.
    #[serde(default)]
    pub records: Option<u64>,
}

impl Policy {
    /// Creates a policy with the given limits.
    #[must_use]
    pub fn new(age_us: Option<u64>, bytes: Option<u64>, records: Option<u64>) -> Self {
        Self { age_us, bytes, records }
    }

    /// Returns `true` if no limit is set, so that records are kept forever.
    #[must_use]
    pub fn is_off(&self) -> bool {
        *self == Self::default()
    }
}

/// How long the log remembers idempotency keys and producers for deduplication. Only time during which the log has
/// a leader counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct DedupRetention {
    /// The minimum time for which an idempotency key is remembered, in seconds. The log remembers at most 1,048,576
    /// keys at once, so a shorter time allows more new keys per second.
    pub id_s: u32,
    /// The minimum time for which a producer is remembered after its last append, in seconds.
    pub producer_s: u32,
    /// The maximum number of producers that the log remembers, from 1 to [`PRODUCERS_MAX`](Self::PRODUCERS_MAX).
    pub producers: u32,
}

impl DedupRetention {
    /// The upper limit for the number of producers. At this limit, the producers use about 10 MiB on each member.
    pub const PRODUCERS_MAX: u32 = 65_536;
}

impl Default for DedupRetention {
    fn default() -> Self {
        Self { id_s: 24 * 3600, producer_s: 24 * 3600, producers: Self::PRODUCERS_MAX }
    }
}

/// A request to the leader to read or change retention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionRequest {
    /// Returns the retention status without changing it. The read is linearizable.
    Show,
    /// Sets the log's retention policy.
    Keep(Policy),
    /// Sets the retention policy of one stream. Such a policy cannot have a limit in bytes. It hides expired records
    /// from readers but frees no disk space. Only the policy of the whole log frees disk space.
    Stream {
        /// The stream's name.
        stream: String,
        /// The stream's policy.
        policy: Policy,
    },
    /// Deletes all records before an offset, immediately and permanently.
    Trim {
        /// The offset of the first record to keep.
        before: u64,
    },
    /// Places a temporary hold on the records at or after offset `from`. The retention policy does not delete them
    /// until the hold expires. Repeating the request with the same name extends the hold.
    ///
    /// If the first offset in the response is greater than `from`, the older records were deleted before the hold was
    /// committed.
    Hold {
        /// A name for this hold on deletion, by which it can be extended or released.
        name: String,
        /// The first offset to protect.
        from: u64,
        /// How long the records are protected from deletion, in microseconds. Only time during which the log has a
        /// leader counts.
        lasts_us: u64,
    },
    /// Releases a hold on deletion, so that the retention policy applies to its records again.
    Release {
        /// The name that was given when the hold on deletion was placed.
        name: String,
    },
    /// Sets how long the log remembers idempotency keys and producers.
    Remember(DedupRetention),
}

/// A consumer, backup or member that prevents old records from being deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// Whether a consumer, a backup or a member is delaying the deletion.
    pub kind: HolderKind,
    /// The name of the consumer, backup or member that is delaying the deletion.
    pub name: String,
    /// The first offset that must not be deleted yet. `None` if the holder is a member, because the offset that a
    /// member needs is unknown.
    pub from: Option<u64>,
}

/// The kind of a [`Holder`], which prevents old records from being deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HolderKind {
    /// A consumer that was opened with the option to delay the deletion of its unread records.
    Consumer,
    /// A backup in progress.
    Backup,
    /// A member that is catching up.
    Member,
}

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = match self.kind {
            HolderKind::Consumer => "consumer",
            HolderKind::Backup => "backup",
            HolderKind::Member => "member",
        };
        write!(f, "the {kind} {}", crate::limits::printable(&self.name))?;
        self.from.map_or(Ok(()), |from| write!(f, " (from offset {from})"))
    }
}

/// The retention status of a log, as seen by its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionStatus {
    /// The current retention policy.
    pub policy: Policy,
    /// The first readable offset.
    pub first: u64,
    /// The offset that the next record will get.
    pub next: u64,
    /// The consumers, backups and members that prevent old records from being deleted. If there are many consumers,
    /// only the slowest are listed.
    #[serde(default)]
    pub held_by: Vec<Holder>,
    /// The deduplication settings for idempotency keys and producers.
    #[serde(default)]
    pub memory: DedupRetention,
}
