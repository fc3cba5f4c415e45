//! An operation that is pending on the leader, and the possible results of validating it.

use crate::machine::registry::Command;
use crate::node::context::Requester;
use crate::node::failures::not_applied;
use crate::node::group::QuorumShortfall;
use crate::node::message::LeaderResponse;
use quorate_protocol::api::{Code, Failure, Verb};
use quorate_protocol::topics::TopicOptions;
use quorate_raft::{Mono, NodeId};
use std::collections::BTreeSet;

/// A request from an operator, client or leaving agent that the leader has not answered yet.
#[derive(Debug)]
pub(super) struct PendingOperation {
    pub(super) requester: Requester,
    pub(super) since: Mono,
    pub(super) deadline: Mono,
    pub(super) kind: OperationKind,
    /// The voters at the time of the request.
    pub(super) voters_before: BTreeSet<NodeId>,
    /// Whether this operation's command may have been written to the log.
    pub(super) is_proposed: bool,
    /// Whether this leader has already tried to transfer leadership for this operation.
    pub(super) has_transferred: bool,
    /// The member registry command to propose, with a description for operators, if the last validation produced one.
    pub(super) command: Option<(Command, String)>,
    /// A description of what the operation was waiting for at its last validation.
    pub(super) waiting_for: String,
}

/// The kind and arguments of a pending operation.
#[derive(Debug)]
pub(super) enum OperationKind {
    /// An operator changes an agent's role, for example by draining, promoting or removing it.
    Operate { name: String, node: u64, verb: Verb },
    /// An agent leaves the cluster permanently.
    Leave { node: u64 },
    /// An operator permanently removes all failed nodes with this name.
    Forget { name: String, nodes: BTreeSet<u64> },
    /// An operator changes autopilot settings.
    Configure { set: Vec<(String, String)> },
    /// An operator creates a topic.
    CreateTopic { name: String, options: TopicOptions, nonce: [u8; 16] },
    /// An operator deletes the topic that begins with this shard.
    DeleteTopic { name: String, first_shard: u32 },
}

/// The result of validating a pending operation against the current state.
#[derive(Debug)]
pub(super) enum OperationVerdict {
    /// The operation is complete.
    Done(LeaderResponse),
    /// The operation is rejected.
    Refused(Failure),
    /// The operation needs this member registry command to be proposed. The string describes the command for operators.
    Write(Command, String),
    /// Leadership must be transferred to another voter first.
    TransferFirst,
    /// The operation must wait. The string completes the phrase "waiting for".
    Wait(String),
}

impl OperationVerdict {
    /// Rejects an operation that would endanger the Raft group.
    pub(super) fn refused(what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Refused(not_applied(Code::Refused, what, hint))
    }

    /// Returns `Done` with the response from `answer` if `is_done` is set. Otherwise returns `Wait`, with `what`
    /// describing what is awaited.
    pub(super) fn done_if(is_done: bool, answer: impl FnOnce() -> LeaderResponse, what: &str) -> Self {
        if is_done { Self::Done(answer()) } else { Self::wait(what) }
    }

    pub(super) fn wait(what: impl Into<String>) -> Self {
        Self::Wait(what.into())
    }
}

impl From<QuorumShortfall> for OperationVerdict {
    fn from(short: QuorumShortfall) -> Self {
        match short {
            QuorumShortfall::Wait(what) => Self::Wait(what),
            QuorumShortfall::Refused { what, hint } => Self::refused(what, hint),
        }
    }
}
