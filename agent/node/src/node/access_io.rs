//! The messages, inputs and outputs of the node that concern the access table.

use super::signing_io::SigningKey;
use crate::machine::access::AccessTable;
use serde::{Deserialize, Serialize};

/// A copy of the access table, with the id of the log that it comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessCopy {
    /// The id of the main log that the table belongs to.
    pub log_id: [u8; 16],
    /// The table itself.
    pub table: AccessTable,
}

/// What an agent finds in the file of the access table when it starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AccessFile {
    /// There is no such file.
    #[default]
    Missing,
    /// The file is corrupt or unreadable.
    Invalid,
    /// The file is intact.
    Valid(AccessCopy),
}

/// An action for the I/O layer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessOutput {
    /// Enforces this table from now on, also on open connections.
    Publish(AccessTable),
    /// Reports that the table has the changes from before this process started.
    CaughtUp,
    /// Stores the table durably. The result is [`AccessInput::Saved`]. At most one is in flight.
    Save(AccessCopy),
    /// Reads the file of the signing keys, before any later write. The result is [`AccessInput::SigningKeysRead`].
    ReadSigningKeys,
}

/// The result of an [`AccessOutput`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessInput {
    /// The table was stored, or the reason why not.
    Saved(Result<(), String>),
    /// The content of the file of the signing keys, or the reason why it cannot be used.
    SigningKeysRead(Result<Vec<SigningKey>, String>),
}

/// A message between the leader and another agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessMessage {
    /// The leader asks for a [`Report`](Self::Report).
    Probe {
        /// The id of the leader's log.
        #[serde(with = "serde_bytes")]
        log_id: [u8; 16],
        /// Whether its table was never used, so that there is nothing to send.
        is_empty: bool,
        /// Always true. An agent of 0.1.5 without the log serves the members of teams only after it has seen this.
        has_teams: bool,
        /// Always true. An agent of 0.1.5 without the log appends to its files only after it has seen this.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        may_append: bool,
    },
    /// A part of an encoded delta, from the leader. The response is a [`Report`](Self::Report).
    Chunk {
        /// The id of the leader's log.
        #[serde(with = "serde_bytes")]
        log_id: [u8; 16],
        /// The position of `bytes` in the delta.
        offset: u32,
        /// The length of the delta.
        total: u32,
        /// The part.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// An agent describes its copy.
    Report {
        /// The log that the copy comes from.
        #[serde(with = "serde_bytes")]
        log_id: [u8; 16],
        /// The version that it enforces, or `None` if it has no valid copy.
        version: Option<u64>,
        /// The version that survives its restart.
        saved: Option<u64>,
        /// The number of bytes that it has of an incomplete delta.
        received: u32,
    },
}
