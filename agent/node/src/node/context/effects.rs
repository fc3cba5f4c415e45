//! The effects of the node's components: outputs for the I/O layer and signals for other components.

use crate::bootstrap::Proposal;
use crate::node::io::Output;
use crate::node::log_ref::LogRef;
use crate::node::message::{LeaderRequest, LeaderResponse, LogMessage, PeerMessage};
use quorate_protocol::api::Failure;
use quorate_raft::{LogIndex, Mono, NodeId, Outcome};
use std::collections::{BTreeSet, VecDeque};

/// The party that waits for the response to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A local client whose request can be retried safely.
    Client(u64),
    /// A local client that requests a cluster change. The request is sent only once, because the first attempt may have
    /// taken effect.
    Operator(u64),
    /// A local client that requests an idempotent cluster change. This agent retries until a leader responds.
    RetriedCommand(u64),
    /// This agent itself, requesting to leave the cluster.
    Leave,
    /// The reads of keys that share the read barrier with this id.
    KeyReads(u64),
    /// Another agent, with its own request id.
    Agent { node: NodeId, id: u64 },
}

/// The reason for a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transfer {
    /// An operator requested the transfer. `named` is set if the operator chose the successor.
    Requested { named: bool },
    /// The leader is leaving the cluster.
    Leaving,
    /// The process is shutting down.
    Stopping,
    /// The leader's clock is far from those of the other voters.
    Clock,
    /// The leader's disk is lagging: the other voters already have entries that this disk has not made durable.
    Disk,
    /// The leader's disk is nearly full.
    DiskFull,
    /// The leader's state machines have halted or need a snapshot.
    Machine,
    /// The leader cannot read part of its log.
    Damaged,
    /// An operator is draining the leader.
    Drained,
    /// An operator is demoting or removing the leader.
    Operator,
    /// The leader has failed and recovered too often.
    Flaps,
    /// A majority of voters runs a newer version.
    Upgrade,
    /// The catalog names another agent as the shard's leader.
    Preferred,
    /// The leader's replica of a shard moves to another agent.
    Moving,
    /// The leader has no connection to a voter that the successor reaches.
    BrokenLink,
    /// The leader cannot obtain the signing key, which another voter has.
    SigningKey,
}

/// A notification from one component of the node to others. `Node` dispatches it, because components never call each
/// other.
#[derive(Debug)]
pub(crate) enum Signal {
    Replica(ReplicaSignal),
    Node(NodeSignal),
}

/// A signal for the components of a replica, which may be that of the main log or of a shard.
#[derive(Debug)]
pub(crate) enum ReplicaSignal {
    /// The Raft core has finished a proposal, configuration change, transfer or read.
    Ended { ticket: u64, outcome: Outcome },
    /// A linearizable read is confirmed. It can be answered once the entry `index` is applied.
    ReadReady { ticket: u64, index: LogIndex },
    /// The term, leader or role has changed.
    RoleChanged,
    /// This agent is outside the Raft group and has learned of a new leader.
    LeaderChanged,
    /// More entries were applied. `control` is set if any of them was not a record batch.
    Applied { control: bool },
    /// Bootstrap a log with this agent as its only member.
    Bootstrap,
    /// Bootstrap a log together with the other members of this proposal.
    BootstrapJointly(Box<Proposal>),
    /// Transfer leadership to the best candidate.
    Transfer(Transfer),
    /// Transfer leadership to one of the given voters.
    TransferToOneOf(BTreeSet<NodeId>, Transfer),
    /// Take a checkpoint soon. If `durable` is set, skip the checkpoint unless all applied entries are already durable.
    Checkpoint { durable: bool },
    /// The read barrier `id`, for which reads of keys wait, has ended.
    KeyBarrier { id: u64, result: Result<LeaderResponse, Failure> },
}

/// A signal for the components that exist once for the whole agent, and work with the main log.
#[derive(Debug)]
pub(crate) enum NodeSignal {
    /// A confirmation of the leader that `access` requested has ended.
    AccessConfirmation { ticket: u64, is_confirmed: bool },
    /// This agent has joined a log, and so must not bootstrap one.
    JoinedLog,
    /// Send a request to the leader, which may be this agent.
    RequestLeader { requester: Requester, deadline: Mono, request: LeaderRequest },
    /// The response to a request that this agent made for itself or on behalf of an operator.
    Answered { requester: Requester, result: Result<LeaderResponse, Failure> },
    /// Dial a member, or keep its connection from being closed as idle.
    Connect { node: NodeId },
    /// Gossip has reported a membership event.
    Member(Box<quorate_membership::Event>),
    /// Gossip sees no other member, so retry the join addresses.
    SeedsWanted,
    /// Enough members have been notified that this agent is leaving.
    LeaveAnnounced,
    /// Graceful shutdown has finished, and the process can exit.
    Stopped,
}

impl From<ReplicaSignal> for Signal {
    fn from(signal: ReplicaSignal) -> Self {
        Self::Replica(signal)
    }
}

impl From<NodeSignal> for Signal {
    fn from(signal: NodeSignal) -> Self {
        Self::Node(signal)
    }
}

/// The queues of pending outputs and signals, and the counter for request tokens.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(super) outputs: VecDeque<Output>,
    pub(super) signals: VecDeque<Signal>,
    pub(super) tokens: u64,
}

impl Effects {
    /// Creates empty queues. `tokens` is the initial value of the counter for request ids. The value should be random,
    /// so that ids differ across restarts. Otherwise a late response to an old request could match a new request.
    pub(crate) fn new(tokens: u64) -> Self {
        Self { tokens, ..Self::default() }
    }

    pub(crate) fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns whether a Raft message of the main log is about to be sent.
    pub(crate) fn has_raft_message(&self) -> bool {
        self.outputs.iter().any(|output| {
            matches!(output, Output::Send { message: PeerMessage::Log(LogRef::Main, LogMessage::Raft(_)), .. })
        })
    }

    #[inline]
    pub(crate) fn has_signal(&self) -> bool {
        !self.signals.is_empty()
    }

    pub(crate) fn next_signal(&mut self) -> Option<Signal> {
        self.signals.pop_front()
    }
}
