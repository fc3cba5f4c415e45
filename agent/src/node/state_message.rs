//! What members say about the state that all of them compute, and about where their logs begin. Only to agents that support
//! feature level 3.

use crate::machine::keep::Place;
use quorate_raft::{LogIndex, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Bytes of one piece of a state.
pub(crate) const PIECE_BYTES_MAX: usize = 1 << 20;

/// The hash of a state: all members have the same after the same entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StateHash(u64, u64);

impl From<u128> for StateHash {
    fn from(hash: u128) -> Self {
        Self((hash >> 64) as u64, hash as u64)
    }
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateMessage {
    /// The leader says for how long somebody has led this log, in microseconds.
    Running {
        /// So long.
        us: u64,
    },
    /// The sender has saved the state after this milestone.
    Saved {
        /// The milestone.
        index: LogIndex,
        /// The hash of the state.
        hash: StateHash,
    },
    /// The sender holds the log and has no state for it.
    Lacks,
    /// The sender wants the state after this milestone.
    Ask {
        /// Names the question.
        id: u64,
        /// The milestone.
        index: LogIndex,
        /// From this byte on.
        at: u64,
    },
    /// A piece of it.
    Piece {
        /// The asker's id.
        id: u64,
        /// The length of the whole.
        len: u64,
        /// At most a mebibyte; none if there is no such state.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// The leader says that the receiver needs entries which its log does not have any more, and where another log may begin. A member
    /// with a full disk gets it too, and deletes its entries before that point.
    Behind(Beginning),
    /// Is this a place where the log may begin?
    Confirm {
        /// The place.
        place: Place,
    },
    /// An answer to that.
    Confirmed {
        /// The milestone there.
        index: LogIndex,
        /// It is, or the sender knows another history.
        holds: bool,
    },
    /// The leader says that entries up to here are to be taken although the disk is nearly full: without them nothing can be given
    /// up.
    Take {
        /// The last one.
        until: LogIndex,
        /// What they weigh.
        bytes: u64,
    },
    /// Like [`Saved`](Self::Saved), for a state that descends from a copy which no majority has confirmed. The hash has no vote in
    /// comparisons. Sent only to agents that support feature level 5.
    SavedUnconfirmed {
        /// The checkpoint marker.
        index: LogIndex,
        /// The hash of the state.
        hash: StateHash,
    },
}

/// Where a log may begin anew.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beginning {
    /// Which log.
    pub log_id: [u8; 16],
    /// Where.
    pub place: Place,
    /// Who votes now.
    pub voters: BTreeSet<NodeId>,
}
