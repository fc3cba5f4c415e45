//! An operation that is pending on the leader, and the shorthands with which validators build their verdicts.

use crate::node::failures::not_applied;
use crate::node::group::QuorumShortfall;
use crate::node::message::LeaderResponse;
use crate::node::queue::Verdict;
use quorate_protocol::api::{Code, Verb};
use quorate_protocol::topics::{KafkaRequest, TopicChange, TopicOptions};
use quorate_raft::NodeId;
use std::collections::BTreeSet;

/// A request from an operator, client or leaving agent.
#[derive(Debug)]
pub(super) struct Operation {
    pub(super) kind: OperationKind,
    /// The voters at the time of the request.
    pub(super) voters_before: BTreeSet<NodeId>,
}

#[derive(Debug)]
pub(super) enum OperationKind {
    /// An operator changes an agent's role, for example by draining, promoting or removing it.
    Operate { name: String, node: NodeId, verb: Verb },
    /// An agent leaves the cluster permanently.
    Leave { node: NodeId },
    /// An operator permanently removes all failed nodes with this name.
    Forget { name: String, nodes: BTreeSet<NodeId> },
    /// An operator changes autopilot settings.
    Configure { set: Vec<(String, String)> },
    /// An operator creates a topic.
    CreateTopic { name: String, options: TopicOptions, nonce: [u8; 16] },
    /// An operator changes the settings of the topic that begins with this shard.
    AlterTopic { name: String, first_shard: u32, change: Box<TopicChange> },
    /// An operator deletes the topic that begins with this shard.
    DeleteTopic { name: String, first_shard: u32 },
    /// An operator rebuilds the lost replicas of an agent, or that of one shard.
    Rebuild { name: String, node: NodeId, shard: Option<u32> },
    /// A client creates, changes or deletes a Kafka name, or changes the Kafka settings.
    Kafka(KafkaRequest),
}

impl Verdict {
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

impl From<QuorumShortfall> for Verdict {
    fn from(short: QuorumShortfall) -> Self {
        match short {
            QuorumShortfall::Wait(what) => Self::Wait(what),
            QuorumShortfall::Refused { what, hint } => Self::refused(what, hint),
        }
    }
}
