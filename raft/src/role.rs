//! The state of each Raft role. Each variant owns only the data of that role.
//!
//! Transitions are implemented elsewhere. A role's data is dropped when the role ends, so a late response cannot affect
//! it.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use crate::progress::Progress;
use crate::reads::ReadRounds;
use crate::{BootId, LogIndex, Mono, NodeId, PersistTicket, Role, Term, Ticket};

#[derive(Clone, Debug)]
pub(crate) enum RoleState {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Follower {
    /// The leader of the current term, once this node has heard from it.
    pub(crate) following: Option<Following>,
}

/// A follower's state for its current leader.
#[derive(Clone, Debug)]
pub(crate) struct Following {
    pub(crate) leader: NodeId,
    /// The leader's boot id, which changes when the leader restarts. Responses echo it, so that the leader can detect
    /// stale ones. For the same reason they echo the latest `admitted`, the index of the entry that added this node to
    /// the group.
    pub(crate) leader_boot: BootId,
    pub(crate) admitted: LogIndex,
    /// The last index at which this log is known to match the leader's.
    pub(crate) verified: LogIndex,
    /// The last index acknowledged in this term.
    pub(crate) acked: LogIndex,
    /// The latest ReadIndex round received from the leader.
    pub(crate) round: u64,
    pub(crate) ack: PendingAck,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PendingAck {
    /// No acknowledgement is pending.
    None,
    /// Acknowledge when the durable index advances, which yields one acknowledgement per fsync instead of per message.
    WhenDurable,
    /// Acknowledge immediately.
    Now,
}

#[derive(Clone, Debug)]
pub(crate) struct PreCandidate {
    /// Identifies this pre-vote attempt. Grants for other attempts are ignored.
    pub(crate) round: u64,
    pub(crate) tally: Tally,
    /// Whether a late response to an earlier attempt has already extended this one.
    pub(crate) has_backed_off: bool,
    /// This node's election in the current term, which has timed out. Votes from slow disks can still win it.
    pub(crate) candidacy: Option<Candidate>,
}

#[derive(Clone, Debug)]
pub(crate) struct Leader {
    pub(crate) peers: BTreeMap<NodeId, Progress>,
    /// Index of the first entry of this term. Committing it also commits all earlier entries (§3.6.2).
    pub(crate) first_index_of_term: LogIndex,
    /// Time at which this node became leader. It counts as the last contact for peers that have not responded yet.
    pub(crate) since: Mono,
    /// How long the votes took to arrive, which is at least a round trip.
    pub(crate) vote_delay: Duration,
    pub(crate) read_rounds: ReadRounds,
}

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    pub(crate) ticket: Ticket,
    pub(crate) successor: NodeId,
    pub(crate) deadline: Mono,
    /// The time by which each step of the transfer extends the deadline. It is zero unless disks or links are slow.
    pub(crate) step_time: Duration,
    /// The term in which the transfer started.
    pub(crate) term: Term,
    /// Whether `TimeoutNow` was sent to the successor.
    pub(crate) timeout_now_sent: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    /// The write that stores the candidate's own vote. Only once that write is durable does the candidate count its own
    /// vote and request the votes of others.
    pub(crate) ticket: PersistTicket,
    /// When that write completed, and the vote requests were sent.
    pub(crate) requested_at: Option<Mono>,
    pub(crate) tally: Tally,
}

/// What a node has observed since it last knew a leader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ElectionHistory {
    /// The time that is added to the election timeouts.
    pub(crate) backoff: Duration,
    /// The number of votes that this node has made durable.
    pub(crate) votes: u32,
    /// When the last of those votes became durable.
    pub(crate) voted_at: Option<Mono>,
}

/// The voters that granted their vote or pre-vote.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) granted: BTreeSet<NodeId>,
}

impl RoleState {
    /// Returns this node's own election in the current term, while it can still be won.
    pub(crate) fn candidacy(&mut self) -> Option<&mut Candidate> {
        match self {
            Self::Candidate(candidate) => Some(candidate),
            Self::PreCandidate(pre_candidate) => pre_candidate.candidacy.as_mut(),
            Self::Follower(_) | Self::Leader(_) => None,
        }
    }

    pub(crate) fn name(&self) -> Role {
        match self {
            Self::Follower(_) => Role::Follower,
            Self::PreCandidate(_) => Role::PreCandidate,
            Self::Candidate(_) => Role::Candidate,
            Self::Leader(_) => Role::Leader,
        }
    }
}
