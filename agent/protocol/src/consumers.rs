//! Consumers: named readers whose position is stored in the log.
//!
//! A consumer has one owner at a time. Each owner gets a fencing token that is larger than those of all previous
//! owners.

use crate::limits::Illegal;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The maximum number of consumers in one response.
pub const CONSUMERS_PAGE_MAX: usize = 500;
/// The duration of a lease, unless its owner has chosen another.
pub const LEASE_DEFAULT: Duration = Duration::from_secs(10);
/// A renewal with a shorter timeout lasts only four fifths of the lease while commits are too slow for it. Clients
/// of 0.1.5 rely on no more than that, and never wait longer, so they could not commit at all on slow disks otherwise.
pub const SHORT_RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Validates the duration of a lease.
pub fn check_lease(lease: Duration) -> Result<(), Illegal> {
    if (Duration::from_secs(2)..=Duration::from_hours(1)).contains(&lease) {
        return Ok(());
    }
    Err(Illegal { what: "lease", shown: String::new(), why: "use 2 seconds to 1 hour".into() })
}

/// A consumer position to commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The consumer's name.
    pub consumer: String,
    /// The owner's fencing token.
    pub token: u64,
    /// The next offset to read.
    pub position: u64,
    /// The stream sequence number of the record after the last processed one. Zero if unknown.
    pub number: u64,
}

/// The position that the coordinator of a group stores for a consumer without an owner. It may be lower than the last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedCommit {
    /// The consumer's name.
    pub name: String,
    /// The stream that a new consumer reads. `None` means all records.
    pub stream: Option<String>,
    /// The coordinator's fencing token.
    pub token: u64,
    /// Orders the commits with one token, from 1. A commit that a later one has overtaken succeeds without an effect.
    pub counter: u64,
    /// The epoch that [`ConsumerRequest::Fence`] has returned. It ends when the consumer is moved, opened or dropped.
    pub epoch: u64,
    /// The offset of the next record to process.
    pub position: u64,
    /// The stream sequence number of the first record at or after `position`. Zero if unknown.
    pub number: u64,
    /// The name in the client's certificate. The agent fills it in.
    pub who: String,
    /// What a Kafka client has committed along with the position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<Box<CommitNote>>,
}

/// What a Kafka client stores with an offset. The log does not interpret it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitNote {
    /// The leader epoch that the client has committed.
    pub leader_epoch: i32,
    /// The client's own text.
    pub metadata: String,
}

impl CommitNote {
    /// The maximum size of the metadata, which is Kafka's default.
    pub const METADATA_BYTES_MAX: usize = 4096;
}

/// A request to list, open or change consumers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsumerRequest {
    /// Lists up to [`CONSUMERS_PAGE_MAX`] consumers, ordered by name.
    List {
        /// The name at which the page starts (inclusive).
        from: String,
    },
    /// Acquires ownership of a consumer, and creates it if necessary.
    Open {
        /// The consumer's name.
        name: String,
        /// The stream that a new consumer reads. `None` means all records.
        stream: Option<String>,
        /// The start offset of a new consumer. If `None`, the consumer must already exist.
        begin: Option<u64>,
        /// A random nonce that stays the same across retries of this request.
        claim: u64,
        /// Whether to take the consumer over from its current owner.
        takes_over: bool,
        /// Whether the consumer's unread records are kept beyond the retention policy. This protection ends when the
        /// log holds twice as much as the policy allows.
        #[serde(default)]
        holds_back: bool,
        /// The stream sequence number of the first record at or after `begin`. Zero if unknown.
        #[serde(default)]
        number: u64,
        /// The name in the client's certificate. The agent fills it in.
        #[serde(default)]
        who: String,
    },
    /// Commits the owner's position and renews its lease.
    Commit {
        /// The position to commit.
        commit: Commit,
        /// Whether to release the lease, so that another client can open the consumer.
        releases: bool,
    },
    /// Moves a consumer forward or backward. The consumer must have no owner.
    Seek {
        /// The consumer's name.
        name: String,
        /// The next offset to read.
        position: u64,
        /// The stream sequence number of the first record at or after `position`. Zero if unknown.
        #[serde(default)]
        number: u64,
    },
    /// Moves a consumer's position forward or backward at the request of its current owner. The owner receives a new
    /// fencing token.
    Move {
        /// The consumer's name.
        name: String,
        /// The owner's current fencing token.
        token: u64,
        /// A random nonce that stays the same across retries of this request.
        claim: u64,
        /// The next offset to read.
        position: u64,
        /// The stream sequence number of the first record at or after `position`. Zero if unknown.
        #[serde(default)]
        number: u64,
    },
    /// Deletes a consumer. The consumer must have no owner.
    Drop {
        /// The consumer's name.
        name: String,
    },
    /// Like [`Open`](Self::Open), with a lease of another duration than 10 s.
    #[doc(hidden)]
    OpenWithLease {
        name: String,
        stream: Option<String>,
        begin: Option<u64>,
        claim: u64,
        takes_over: bool,
        holds_back: bool,
        number: u64,
        who: String,
        lease_ms: u32,
    },
    /// Makes the log refuse the commits of coordinators with a lower token. It creates no consumer.
    ///
    /// The response is linearizable, and is a [`RaisedFence`].
    #[doc(hidden)]
    Fence { name: String, stream: Option<String>, token: u64, who: String },
    /// Stores a position, and creates the consumer if necessary. Fails with `Conflict` if there is a later coordinator
    /// or an owner, and with `NotFound` if the epoch has ended.
    FencedCommit(FencedCommit),
    /// Like [`List`](Self::List), for at most `limit` consumers.
    #[doc(hidden)]
    ListUpTo { from: String, limit: usize },
}

impl ConsumerRequest {
    /// Gives a request to open a consumer the duration `lease`, which must be valid.
    #[must_use]
    pub fn with_lease(self, lease: Duration) -> Self {
        match self {
            Self::Open { name, stream, begin, claim, takes_over, holds_back, number, who }
                if lease != LEASE_DEFAULT =>
            {
                let lease_ms = lease.as_millis() as u32;
                Self::OpenWithLease { name, stream, begin, claim, takes_over, holds_back, number, who, lease_ms }
            }
            other => other,
        }
    }

    /// Returns the duration of the lease, if this request opens a consumer.
    #[must_use]
    pub fn lease(&self) -> Option<Duration> {
        match self {
            Self::Open { .. } => Some(LEASE_DEFAULT),
            Self::OpenWithLease { lease_ms, .. } => Some(Duration::from_millis((*lease_ms).into())),
            _ => None,
        }
    }

    /// Returns the name of the consumer that the request targets, or `None` for a list request.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::List { .. } | Self::ListUpTo { .. } => None,
            Self::Commit { commit, .. } => Some(&commit.consumer),
            Self::Open { name, .. }
            | Self::OpenWithLease { name, .. }
            | Self::Seek { name, .. }
            | Self::Move { name, .. }
            | Self::Fence { name, .. }
            | Self::FencedCommit(FencedCommit { name, .. })
            | Self::Drop { name } => Some(name),
        }
    }
}

/// The response to [`ConsumerRequest::Fence`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaisedFence {
    /// The epoch for the coordinator's commits.
    pub epoch: u64,
    /// The consumer, if it exists.
    pub consumer: Option<ConsumerInfo>,
}

impl RaisedFence {
    /// Converts to the wire format: a list of consumers, the first of which has only the epoch, as its token.
    #[must_use]
    pub fn into_wire(self) -> Vec<ConsumerInfo> {
        let epoch = ConsumerInfo { token: self.epoch, ..ConsumerInfo::default() };
        [epoch].into_iter().chain(self.consumer).collect()
    }

    /// Converts from the wire format. Returns `None` if the list is empty.
    #[must_use]
    pub fn from_wire(list: &[ConsumerInfo]) -> Option<Self> {
        Some(Self { epoch: list.first()?.token, consumer: list.get(1).cloned() })
    }
}

/// The state of a consumer, as seen by the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerInfo {
    /// The consumer's name.
    pub name: String,
    /// The stream that the consumer reads. `None` means all records.
    pub stream: Option<String>,
    /// The next offset to read.
    pub position: u64,
    /// The number of records that the consumer has not processed yet, if known.
    pub lag: Option<u64>,
    /// The fencing token of the most recent owner.
    pub token: u64,
    /// Whether the consumer currently has an owner.
    pub is_owned: bool,
    /// Whether the consumer's unread records are kept even when the retention policy would delete them.
    #[serde(default)]
    pub holds_back: bool,
    /// The approximate number of bytes that the log retains for this consumer beyond the retention policy.
    #[serde(default)]
    pub holds_bytes: u64,
    /// The name in the current owner's certificate, if there is an owner.
    #[serde(default)]
    pub owner: Option<String>,
    /// The stream sequence number of the next record to read, if the consumer reads one stream and the number is
    /// known.
    #[serde(default)]
    pub number: Option<u64>,
    /// In a compacted shard, the boundary under which the consumer has begun to read, unless that is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub boundary: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raised_fence_keeps_its_released_encoding() {
        let epoch = ConsumerInfo { token: 7, ..ConsumerInfo::default() };
        let consumer = ConsumerInfo { name: "group".into(), token: 3, ..ConsumerInfo::default() };
        for wire in [vec![epoch.clone()], vec![epoch, consumer]] {
            let fence = RaisedFence { epoch: 7, consumer: wire.get(1).cloned() };
            assert_eq!(RaisedFence::from_wire(&wire).as_ref(), Some(&fence));
            assert_eq!(fence.into_wire(), wire);
        }
        assert_eq!(RaisedFence::from_wire(&[]), None);
    }
}
