//! Messages for comparing state hashes, transferring snapshots and confirming trim points (positions at which the log
//! can be trimmed).

use crate::machine::retention::TrimPoint;
use quorate_raft::{LogIndex, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum size of one snapshot chunk, in bytes.
pub(crate) const SNAPSHOT_CHUNK_BYTES_MAX: usize = 1 << 20;

/// The hash of the replicated state. It is equal on all members that have applied the same entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StateHash(u64, u64);

impl From<u128> for StateHash {
    fn from(hash: u128) -> Self {
        Self((hash >> 64) as u64, hash as u64)
    }
}

/// A message about the replicated state or the start of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateMessage {
    /// The leader reports the clock on which leases expire (the lease clock): the total time during which the log had a
    /// leader.
    Running {
        /// The total time during which the log had a leader, in microseconds.
        us: u64,
    },
    /// The sender has saved a checkpoint at a checkpoint marker (a log entry at which all members save one), and
    /// reports the hash of that state.
    Saved {
        /// The log index at which the state was saved. The entry there is a checkpoint marker, at which all members
        /// save their state.
        index: LogIndex,
        /// The hash of the state.
        hash: StateHash,
    },
    /// The sender has log entries but lacks the replicated state that they build on, so it needs a snapshot.
    Lacks,
    /// Requests a chunk of the state snapshot that was taken at the given log index.
    Ask {
        /// The request id.
        id: u64,
        /// The log index at which the snapshot was taken. The entry there is a checkpoint marker, at which all members
        /// save their state.
        index: LogIndex,
        /// The byte offset at which the chunk starts.
        at: u64,
    },
    /// A chunk of a requested snapshot.
    Piece {
        /// The id from the request.
        id: u64,
        /// The total length of the snapshot.
        len: u64,
        /// The chunk, at most 1 MiB. Empty if the sender does not have the snapshot.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// The leader reports that the recipient needs entries that were trimmed. The message names the point at which the
    /// recipient can restart its log. The leader also sends this message to a member whose disk is full. That member
    /// then deletes its entries before the named point.
    Behind(LogStart),
    /// Asks the recipient to confirm that the log can start at a trim point.
    Confirm {
        /// The trim point to confirm.
        place: TrimPoint,
    },
    /// The response to `Confirm`.
    Confirmed {
        /// Identifies the trim point being confirmed, by the log index of the first entry after that point.
        index: LogIndex,
        /// `true` if the sender has the same trim point, and `false` if its history differs.
        holds: bool,
    },
    /// The leader asks the recipient to accept more entries, although the recipient's disk is nearly full. A trim would
    /// free space, but the trim cannot be committed without those entries.
    Take {
        /// The index of the last entry to accept.
        until: LogIndex,
        /// The total size of the entries.
        bytes: u64,
    },
    /// Like [`Saved`](Self::Saved), but for a state derived from a snapshot that no majority has confirmed. When
    /// members compare state hashes, this hash does not count towards a majority.
    SavedUnconfirmed {
        /// The log index at which the state was saved. The entry there is a checkpoint marker, at which all members
        /// save their state.
        index: LogIndex,
        /// The hash of the state.
        hash: StateHash,
    },
    /// A member with a full disk reports to the leader how much of its reserve is left for the snapshots of users' state
    /// machines. Sent only if the log has such a machine.
    SnapshotSpace {
        /// The last entry that was certainly on the disk when the space was measured.
        after: LogIndex,
        /// The space, in bytes.
        bytes: u64,
    },
    /// A member reports the voters that it cannot reach.
    Unreachable {
        /// The voters. Empty once the member reaches all of them again.
        voters: BTreeSet<NodeId>,
    },
    /// A member asks its leader for what it needs to delete a segment without retained records.
    WantsTrim {
        /// The last entry of the segment.
        last: LogIndex,
        /// The last entry that the member has applied. It has saved the checkpoints up to there.
        applied: LogIndex,
    },
}

/// The point at which a lagging member can start a new log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogStart {
    /// The id of the log.
    pub log_id: [u8; 16],
    /// The trim point at which the new log starts.
    pub place: TrimPoint,
    /// The current voters.
    pub voters: BTreeSet<NodeId>,
}
