//! The messages between agents, other than gossip: Raft, forwarded requests, and the leader's description of the Raft
//! group for agents outside it.
//!
//! This module defines only the types. `wire::peer` defines their encoding.

use super::access_io::AccessMessage;
use super::broadcast_message::BroadcastMessage;
use super::lineage_io::LineageMessage;
use super::log_ref::LogRef;
use super::shard_message::ShardsMessage;
use super::signing_io::{EnrolCall, JoiningAgent, KeyMessage};
use super::state_message::StateMessage;
use crate::bootstrap::Report;
use quorate_protocol::access::AccessCall;
use quorate_protocol::api::progress::{ProducerLookup, ProducerState};
use quorate_protocol::api::{
    Append, AppendOptions, Appended, AutopilotRequest, AutopilotResponse, ConsumerInfo, ConsumerRequest, Failure,
    MachineRequest, OpenProducerRequest, OpenProducerResponse, Operated, TagsChange, TagsOf, Verb, WorkerRequest,
};
use quorate_protocol::kv::request::KeysRequest;
use quorate_protocol::retention::{RetentionRequest, RetentionStatus};
use quorate_protocol::topics::{TopicRequest, TopicResponse};
use quorate_raft::wal::Entry;
use quorate_raft::{LogIndex, Message, NodeId, Term, Wall};
use serde::{Deserialize, Serialize};

/// The maximum number of unreachable members in one report. This exceeds the size of any Raft group.
pub const MISSED_MAX: usize = 64;

/// A message between two agents that have completed the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// A message between the replicas of one log. An agent without that replica drops it.
    Log(LogRef, LogMessage),
    /// The leader's description of the Raft group (term, members and commit index), sent to agents outside the group.
    View(View),
    /// Announces that the sender has joined a log since it sent its Hello.
    Joined {
        /// The id of the log.
        log_id: [u8; 16],
    },
    /// Reports the members that the sender considers down: failed in gossip and not connected. Members of the Raft
    /// group send this to the leader periodically.
    Missed {
        /// The first eight bytes of the log id.
        seed: u64,
        /// The node ids of the unreachable members, at most [`MISSED_MAX`].
        nodes: Vec<NodeId>,
    },
    /// A message of the protocol by which several agents bootstrap a log together. Sent only to agents that were
    /// started with `--expect`.
    Founding(Box<Report>),
    /// A broadcast message, such as an event or a query.
    News(Box<BroadcastMessage>),
    /// A message about the catalog or about an agent's replicas.
    Shards(Box<ShardsMessage>),
    /// A message about the access table.
    Access(Box<AccessMessage>),
    /// A message about the signing key of the cluster's own authority.
    SigningKey(Box<KeyMessage>),
    /// A message about the registration of a start.
    Lineage(LineageMessage),
    /// The sender's counts of failures.
    Stability(StabilityReport),
}

/// A message between the replicas of one log, which is the main log or a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogMessage {
    /// A Raft message. A node that belongs to another log rejects it.
    Raft(Box<RaftMessage>),
    /// A client's append, forwarded to the leader. It is never forwarded a second time.
    Forward {
        /// The request id, chosen by the sender.
        id: u64,
        /// The client's append.
        append: Append,
    },
    /// A forwarded append with an idempotency key or preconditions.
    ForwardOnTerms {
        /// The request id, chosen by the sender.
        id: u64,
        /// The client's append.
        append: Append,
        /// The append options.
        terms: Box<AppendOptions>,
    },
    /// The response to a `Forward`.
    Forwarded {
        /// The id from the request.
        id: u64,
        /// The outcome of the append.
        result: Result<Appended, Failure>,
    },
    /// A request to the leader.
    Ask {
        /// The request id, chosen by the sender.
        id: u64,
        /// How long the requester waits for the response, in milliseconds.
        timeout_ms: u32,
        /// The request.
        ask: LeaderRequest,
    },
    /// The response to an `Ask`.
    Answered {
        /// The id from the request.
        id: u64,
        /// The outcome of the request.
        result: Result<LeaderResponse, Failure>,
    },
    /// Requests copies of entries that the sender can no longer read from its own log.
    RepairRequest {
        /// The request id, chosen by the sender.
        id: u64,
        /// The first eight bytes of the log id.
        seed: u64,
        /// The index of the first requested entry.
        first: LogIndex,
        /// The index of the last requested entry.
        last: LogIndex,
    },
    /// The response to a `RepairRequest`.
    RepairReply {
        /// The id from the request.
        id: u64,
        /// The requested entries, or the reason why they are unavailable.
        has: RepairResponse,
    },
    /// Reports the chain hash of the sender's log at an applied entry. A chain hash is a running hash of that entry and
    /// all earlier ones. The recipient uses it to detect diverging logs.
    Chain {
        /// The first eight bytes of the log id.
        seed: u64,
        /// The entry's position and chain hash.
        mark: ChainPoint,
    },
    /// A message about state hashes, snapshots or the points at which the log can be trimmed.
    State {
        /// The first eight bytes of the log id.
        seed: u64,
        /// The message body.
        message: Box<StateMessage>,
    },
}

/// What an agent reports to a peer about their failures, whenever that changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StabilityReport {
    /// The number of the sender's failures within `flap_window`.
    pub(crate) flaps: u32,
    /// The number of the recipient's failures that the sender has observed in that time.
    pub(crate) observed_flaps: u32,
    /// Whether the process is stopping gracefully, so that its disappearance is no failure.
    pub(crate) is_stopping: bool,
}

/// The chain hash of the log at one entry: a running hash of that entry and all earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChainPoint {
    /// The entry's index.
    pub index: LogIndex,
    /// The entry's term.
    pub term: Term,
    /// The chain hash, which covers this entry and all earlier ones.
    pub chain: u64,
}

/// An agent's response to a request for entries that another agent has lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairResponse {
    /// At least one entry, starting at the first requested index.
    Entries(Vec<Entry>),
    /// The responder's copy of the entries is also damaged.
    Damaged,
    /// The entries are outside the range of the responder's log.
    Absent,
    /// The responder is overloaded. The requester should retry later.
    Busy,
    /// The responder has trimmed the entries, and all other members will eventually do so too.
    Trimmed,
}

/// A message between Raft cores, together with the entries that it refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftMessage {
    /// The first eight bytes of the log id. This prevents two different logs from exchanging Raft messages.
    pub seed: u64,
    /// The sender's wall clock.
    pub wall: Wall,
    /// The message from the Raft core.
    pub message: Message,
    /// The entries that the message refers to, in order.
    pub entries: Vec<Entry>,
}

/// A request from another agent to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderRequest {
    /// Permanently removes the requester, which is leaving the cluster.
    Remove {
        /// The node to remove. Must be the requester.
        node: NodeId,
    },
    /// A linearizable read barrier.
    Barrier,
    /// Transfers leadership.
    Transfer {
        /// The name of the transfer target, or `None` to let the leader choose.
        to: Option<String>,
    },
    /// Permanently removes a failed agent.
    Forget {
        /// The agent's name.
        name: String,
    },
    /// Changes an agent's role in the Raft group, for example by draining, promoting or removing it.
    Operate {
        /// The target agent's name.
        name: String,
        /// The target's node id, if the requester knows it. The id identifies the target's data directory. A retry
        /// therefore cannot affect another node that has taken over the name since.
        node: Option<NodeId>,
        /// The operation to perform.
        verb: Verb,
    },
    /// Changes the recipient's own tags and returns them. The recipient need not be the leader.
    Tags(TagsChange),
    /// Announces that the sender is transferring leadership or was just deposed. The sender will answer forwarded
    /// appends once it knows the new leader. This message has no response.
    HandingOver,
    /// Announces that the sender is drained and has finished all client requests. This message has no response.
    Drained,
    /// A request to the autopilot.
    Autopilot(AutopilotRequest),
    /// A retention request.
    Keep(RetentionRequest),
    /// Opens a producer.
    Open(OpenProducerRequest),
    /// A consumer request.
    Consume(ConsumerRequest),
    /// Looks up producers.
    Producers(ProducerLookup),
    /// A command or query for a state machine.
    Machine(MachineRequest),
    /// Reads or writes keys.
    Keys(Box<KeysRequest>),
    /// Lists, creates or deletes topics.
    Topics(TopicRequest),
    /// A request about the worker groups of a shard.
    Workers(WorkerRequest),
    /// A request about the access table.
    Access(AccessCall),
    /// A request to join or to renew.
    Enrol(Box<EnrolCall>),
    /// Like `Enrol`, for an agent that joins. Requires a leader whose greeting has offered `lineage`.
    Join(Box<EnrolCall>, JoiningAgent),
}

/// The leader's response to a request from another agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderResponse {
    /// The removal is committed.
    Removed,
    /// The response to a read barrier: all records before this offset are readable.
    Readable {
        /// The first offset that is not readable yet.
        next: u64,
    },
    /// Leadership was transferred, or the target was already the leader.
    Transferred {
        /// The name of the previous leader.
        from: String,
        /// The name of the current leader.
        to: String,
        /// The duration of the transfer, in milliseconds.
        ms: u64,
    },
    /// The failed agent was permanently removed.
    Forgotten {
        /// The agent's former name.
        name: String,
        /// The ids of all removed nodes (data directories) that had this name.
        nodes: Vec<NodeId>,
    },
    /// The requested role change is complete.
    Operated(Operated),
    /// The autopilot's response.
    Autopilot(Box<AutopilotResponse>),
    /// The responder's own tags.
    Tags(TagsOf),
    /// The retention status, in response to a retention request.
    Kept(RetentionStatus),
    /// The producer was opened.
    Opened(OpenProducerResponse),
    /// The state of the requested consumers.
    Consumers(Vec<ConsumerInfo>),
    /// The state of each producer that was looked up, if the log knows it.
    Producers(Vec<Option<ProducerState>>),
    /// The encoded response of a state machine.
    Machine(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A `TopicResponse` as MessagePack with field names, so that later versions can add fields.
    Topics(#[serde(with = "serde_bytes")] Vec<u8>),
}

impl From<TopicResponse> for LeaderResponse {
    fn from(response: TopicResponse) -> Self {
        Self::Topics(quorate_protocol::codec::encode_named(&response))
    }
}

/// The leader's description of the Raft group and the log's progress, sent to agents outside the group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The id of the log.
    pub log_id: [u8; 16],
    /// The current Raft term.
    pub term: u64,
    /// The leader, if the sender knows one.
    #[serde(with = "zero_if_none")]
    pub leader: Option<NodeId>,
    /// The node ids of the voters.
    pub voters: Vec<NodeId>,
    /// The node ids of the learners.
    pub learners: Vec<NodeId>,
    /// The commit index.
    pub committed: u64,
    /// The offset of the next record.
    pub next: u64,
    /// The reason why the recipient has not been added to the Raft group, if there is one.
    pub waiting: Option<String>,
    /// Whether the log records the recipient as having left permanently, which the recipient itself may not know yet.
    pub departed: bool,
    /// The nodes that an operator has permanently removed.
    #[serde(default)]
    pub forgotten: Vec<NodeId>,
    /// The nodes that are draining or drained.
    #[serde(default)]
    pub draining: Vec<NodeId>,
    /// Whether the recipient was removed by an operator instead of leaving voluntarily.
    #[serde(default)]
    pub removed: bool,
    /// The log's feature level. Omitted below 14, because agents of 0.1.5 cannot decode it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<u32>,
    /// Whether the recipient belongs to another log, although its name votes in this one. It is sent only with `level`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub name_votes: bool,
}

/// Encodes an optional id as an integer, with zero for `None`.
mod zero_if_none {
    use quorate_raft::NodeId;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(node: &Option<NodeId>, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(node.map_or(0, NodeId::get))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<NodeId>, D::Error> {
        u64::deserialize(deserializer).map(NodeId::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::codec::{decode, encode_named};

    #[test]
    fn view_without_leader_carries_zero() {
        #[derive(Deserialize)]
        struct Sent {
            leader: u64,
        }
        for (leader, sent) in [(None, 0), (Some(NodeId::MAX), u64::MAX)] {
            let view = View { leader, ..View::default() };
            let bytes = encode_named(&view);
            assert_eq!(decode::<Sent>(&bytes, "view").unwrap().leader, sent);
            assert_eq!(decode(&bytes, "view"), Ok(view));
        }
    }
}
