//! Checkpoints: files that hold the state of the built-in state machines as of one log entry, so that an agent need not
//! replay the whole log at startup.
//!
//! This module does not decide when to take a checkpoint (`node` does) and never deletes a record. If a checkpoint is
//! unusable, the agent falls back to an older one or replays the log. If the log has been trimmed, replay is not
//! enough, and another member transfers a snapshot of its state.
//!
//! | file | contents |
//! |---|---|
//! | `format` | the byte layout (header, chunks, footer) and what it does not protect against |
//! | `encode`, `decode` | serialization and deserialization, without I/O |
//! | `transfer` | reading and decoding a snapshot that is sent between members |
//! | `content` | a reader that presents verified chunks as one byte stream |
//! | `store` | files on a `wal::Disk`: atomic saves, retention of the newest two, and validation at startup |

mod content;
mod decode;
mod encode;
mod format;
mod store;
mod transfer;

pub use decode::{decode, verify};
pub use encode::{Written, encode};
pub use format::{CHUNK_BYTES_MAX, FILE_BYTES_MAX, Invalid, VERSION};
pub use store::{Loaded, RejectedCheckpoint, SaveError, Store, check_against_log};
pub use transfer::from_bytes;
pub use transfer::{check, read_range};

use crate::machine::State;
use quorate_raft::wal::EntryHeader;
use quorate_raft::{Configuration, LogIndex, NodeId, Run};

/// The replicated state as of one log entry. Cloning takes microseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The id of the cluster (the trust domain).
    pub cluster: [u8; 16],
    /// The id of the log that the state was built from.
    pub log_id: [u8; 16],
    /// The id of the node that wrote the checkpoint.
    pub node: NodeId,
    /// The header of the last applied entry: index, term, chain hash (a hash of the log up to this entry), next offset
    /// and time.
    pub last: EntryHeader,
    /// The Lamport timestamp of the last record.
    pub lamport: u64,
    /// The maximum size of a record value in this log, fixed at bootstrap.
    pub record_bytes_max: usize,
    /// The Raft configuration in effect at the last applied entry, with the index of the entry that set it.
    pub configuration: (LogIndex, Configuration),
    /// The first index of each term, up to the last applied entry.
    pub runs: Vec<Run>,
    /// The latest known process start ("boot") of each node, as `(node id, boot epoch, boot id)`. The epoch increases
    /// with each start, and the id identifies that start.
    pub boots: Vec<(NodeId, u64, u64)>,
    /// The state machines.
    pub state: State,
}

impl Checkpoint {
    /// Returns the index of the last entry included in the checkpoint.
    #[must_use]
    pub fn index(&self) -> LogIndex {
        self.last.index
    }

    /// Returns the hash of the replicated state, which is equal on all members that have applied the same entries.
    #[must_use]
    pub fn state_hash(&self) -> u128 {
        self.measure().state
    }

    /// Returns the size and the state hash of the checkpoint's file. This takes as long as encoding it.
    pub(crate) fn measure(&self) -> Written {
        let Ok(written) = encode(self, |_| Ok::<(), !>(()));
        written
    }

    /// Checks that the fields are consistent with each other. Runs before each write and after each read.
    ///
    /// # Errors
    /// Returns a description of the first inconsistency.
    pub fn examine(&self) -> Result<(), &'static str> {
        let ensure = |holds: bool, what| if holds { Ok(()) } else { Err(what) };
        let last = &self.last;
        ensure(last.index > LogIndex::ZERO, "it is older than the first entry")?;
        ensure(crate::checkpoint::seed(&self.log_id) == last.seed, "its last entry belongs to another log")?;
        ensure(self.state.log.next_offset() == last.next_offset(), "its next offset does not match its last entry")?;
        let (index, configuration) = &self.configuration;
        ensure(*index > LogIndex::ZERO && *index <= last.index, "its configuration lies outside the log")?;
        ensure(configuration.is_legal(), "its configuration is illegal")?;
        let first = self.runs.first().is_some_and(|run| run.first == LogIndex(1));
        let ascending = self.runs.windows(2).all(|pair| pair[0].first < pair[1].first && pair[0].term < pair[1].term);
        ensure(first && ascending, "its terms are not in ascending order")?;
        let newest = self.runs.last().is_some_and(|run| run.first <= last.index && run.term == last.term);
        ensure(newest, "its last term does not match its last entry")
    }
}

/// Returns the checksum seed of a log: the first eight bytes of its id.
#[must_use]
pub fn seed(log_id: &[u8; 16]) -> u64 {
    let mut first = [0; 8];
    first.copy_from_slice(&log_id[..8]);
    u64::from_le_bytes(first)
}

#[cfg(test)]
pub(crate) mod tests;
