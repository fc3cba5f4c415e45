//! The inputs, outputs and messages by which the node recognizes copies of data directories, and namesakes.

use super::references::{Answer, References};
use super::starts::{Rank, Start, Starts};
use quorate_raft::NodeId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub use super::boots::KnownStarts;

/// What the data directory holds about starts and namesakes.
#[derive(Clone, Debug, Default)]
pub struct StoredLineage {
    /// The directory's own starts, including the current one.
    pub starts: Option<Starts>,
    /// What this agent knows about the starts of its peers.
    pub known: KnownStarts,
    /// Whether this agent has run beside another holder of its name.
    pub is_namesake: bool,
    /// The id of a log that this agent has created beside its cluster's.
    pub second_log: Option<[u8; 16]>,
}

/// What an agent asks a caller in the handshake.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    pub(crate) references: References,
    /// Whether the caller has run beside another holder of its name.
    pub(crate) is_namesake: bool,
}

/// The result of a handshake.
#[doc(hidden)]
#[derive(Debug)]
pub enum LineageInput {
    /// A connection was admitted with this answer. It precedes `Input::PeerUp`.
    Answered { node: NodeId, answer: Answer },
    /// A caller was refused, because the connected process `running` has responded to a probe after the caller's answer.
    Duplicate { node: NodeId, running: Start, answer: Answer },
    /// A peer's question shows that it refuses this data directory.
    Disputed,
    /// A peer's question says that this agent is a namesake.
    Namesake,
}

/// An action for the I/O layer. A failed write only weakens the check, and is not reported.
#[doc(hidden)]
#[derive(Debug)]
pub enum LineageOutput {
    SaveStarts(Arc<Starts>),
    SaveKnown(Arc<KnownStarts>),
    SaveNamesake,
    SaveSecondLog([u8; 16]),
    /// Closes the connections to one process, which then needs a new handshake.
    Disconnect {
        node: NodeId,
        boot: u64,
    },
}

/// A message between an agent and the leader, if their handshake has included questions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LineageMessage {
    /// The leader has registered the recipient, which may have no log to learn that from.
    Registered(Rank),
    /// A peer refuses the sender, which asks to be registered again.
    Disputed,
}
