//! The inputs and outputs of the Raft core.
//!
//! They never contain payloads. The caller stores the bytes, and the core refers to them by log index.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::{BootId, Configuration, LogIndex, Message, NodeId, PersistTicket, Position, Run, Term, Ticket};

/// The type of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// An application entry, which is opaque to the core.
    Normal,
    /// The empty entry that a new leader appends at the start of its term (§6.4).
    Noop,
    /// A configuration, which becomes active as soon as it is appended (§4.1).
    Configuration(Configuration),
}

/// The metadata of a log entry, without its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryShape {
    /// The index and term of the entry.
    pub position: Position,
    /// The type of the entry.
    pub kind: EntryKind,
    /// Encoded size in bytes, for flow control. Zero for entries that the core creates itself.
    pub bytes: u32,
}

/// The current term and vote. They must be durable before a message that depends on them is sent (Figure 3.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The candidate that this node voted for in `term`.
    pub vote: Option<NodeId>,
}

/// A request to write to disk. Writes must be performed in order, and within a write: hard state, truncation, append.
/// The caller makes the write durable and then reports [`Input::Persisted`]. Reporting the newest ticket also completes
/// all earlier writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persist {
    /// Sequence number of this write. It restarts at 1 when the process starts, and has no gaps.
    pub ticket: PersistTicket,
    /// The new term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// Index of the first entry to remove. All later entries are removed too. If the entry before this index is
    /// unreadable, the same write always has entries in `append`.
    pub truncate_from: Option<LogIndex>,
    /// Contiguous entries to append. The caller already has their payloads, from the input that was just handled. The
    /// exceptions are the `Noop` and `Configuration` entries that the core creates as leader, which the caller must
    /// encode.
    pub append: Vec<EntryShape>,
    /// A change to the stored vote floor, which restricts this node's votes while its disk may lack acknowledged
    /// entries. See [`Saved::suspect`].
    pub suspect: Option<Suspect>,
}

/// A change to the vote floor: the last position that this node may have acknowledged and then lost. The node votes
/// only for candidates whose log reaches it. See [`Saved::suspect`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspect {
    /// Sets the vote floor: this node now votes only for candidates whose log reaches this position.
    At(Position),
    /// Lifts the restriction on this node's votes (the vote floor). The log has again reached the position up to which
    /// entries may have been lost.
    Cleared,
}

/// The state that the caller read from disk at startup. All of it must have been fsynced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    /// The stored term and vote.
    pub hard_state: HardState,
    /// The entry just before the first retained one. Zero if the log was never compacted.
    pub start: Position,
    /// The terms of the entries after `start`, as runs of consecutive entries with the same term, ascending by index
    /// and term.
    pub runs: Vec<Run>,
    /// The last index, or `start.index` if the log is empty.
    pub last: LogIndex,
    /// All configuration entries in the log, and the one active at `start`, ascending by index.
    pub configurations: Vec<(LogIndex, Configuration)>,
    /// A lower bound for the commit index. It is only a hint, and must not exceed `last`.
    pub committed: LogIndex,
    /// The vote floor: the last position that this node may have acknowledged. It is set only if the disk lost entries
    /// and that position lies beyond `last`. Until a leader has replicated its log up to the floor, this node does not
    /// campaign, and votes only for candidates whose log reaches the floor.
    pub suspect: Option<Position>,
}

/// An event or request for the core to handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Time has advanced, so a timeout may be due.
    Timeout,
    /// A message from an authenticated peer. For an append, `entries` holds the metadata that the caller parsed from
    /// the attached entries. The message is rejected unless they match its entry range exactly.
    Message {
        /// The sender, as authenticated by the connection.
        from: NodeId,
        /// The received message.
        message: Message,
        /// The metadata of the attached entries.
        entries: Vec<EntryShape>,
    },
    /// Bootstraps a new log with this node as the only voter. Valid only once, on an empty log.
    Bootstrap,
    /// Bootstraps a new log with several voters. Each of `voters`, including this node, writes the same first entry in
    /// term 1. This input is valid only once, on an empty log. A majority of `voters` must first have agreed to
    /// bootstrap together. The agent's `bootstrap` protocol obtains that agreement.
    BootstrapJointly {
        /// The voters of the initial configuration.
        voters: alloc::collections::BTreeSet<NodeId>,
    },
    /// Proposes one entry of `bytes` bytes. If `term` is set, the proposal is rejected unless this node leads in that
    /// term (fencing).
    Propose {
        /// Identifies the proposal in [`Output::Done`].
        ticket: Ticket,
        /// Encoded size in bytes, for flow control.
        bytes: u32,
        /// The term in which this node must be the leader, if any.
        term: Option<Term>,
    },
    /// Requests a read index for a linearizable read (§6.4). Works on any member.
    Read {
        /// Identifies the read in [`Output::ReadReady`] or [`Output::Done`].
        ticket: Ticket,
    },
    /// Proposes a membership change. A change of voters goes through joint consensus, which the leader leaves
    /// automatically (§4.3).
    Change {
        /// Identifies the change in [`Output::Done`], which is emitted when the final configuration is committed.
        ticket: Ticket,
        /// The log index of the configuration that the caller expects to be active (compare-and-set).
        expected: LogIndex,
        /// The new set of voters.
        voters: BTreeSet<NodeId>,
        /// The new set of learners.
        learners: BTreeSet<NodeId>,
    },
    /// Transfers leadership to `to`, or to the most up-to-date voter if `to` is `None` (§3.10).
    Transfer {
        /// Identifies the transfer in [`Output::Done`].
        ticket: Ticket,
        /// The successor, or `None` to let the leader choose.
        to: Option<NodeId>,
    },
    /// Reports that the caller has read the entries of an append from disk, and is sending as many as fit in one
    /// network frame. If the core asked for more, the caller drops the later appends to this peer, and the core
    /// schedules them again.
    ///
    /// The core also uses `bytes` to estimate the size of older entries. It knows exact sizes only for entries appended
    /// since startup.
    Carried {
        /// The recipient of the append.
        to: NodeId,
        /// The last index that the core asked to send.
        planned: LogIndex,
        /// The first index that is sent.
        first: LogIndex,
        /// The last index that is sent.
        last: LogIndex,
        /// Total encoded size of the sent entries, in bytes.
        bytes: u64,
    },
    /// Marks this node as unfit to lead (`true`), for example because its clock or disk is faulty, or as fit again
    /// (`false`). An unfit node delays its elections so that other voters win first. It still votes, and eventually
    /// campaigns if no other node wins.
    Reluctant(bool),
    /// Reports all unreadable ranges of this node's log as ascending (first, last) pairs. Empty if the log is intact. A
    /// node with unreadable entries does not campaign, and if it leads, the caller should transfer leadership. It still
    /// votes, because it knows its last log position.
    Damaged(Vec<(LogIndex, LogIndex)>),
    /// Reports whether the entries that this node cannot read are also unreadable on a majority of voters. If they are,
    /// no better candidate exists. This node may then campaign again, provided that it knows that all those entries are
    /// committed.
    Irreparable(bool),
    /// Reports whether the disk has free space. While the disk is full, the node accepts only no-op and configuration
    /// entries, which the group needs to operate. Every append response reports the full disk to the leader, which then
    /// limits what it sends. Heartbeats, votes and reads continue.
    HasDiskSpace(bool),
    /// Makes this node step down if it is the leader. Used when its disk hangs and no successor is available for a
    /// leadership transfer (§3.10).
    StepDown,
    /// Reports that the term and vote of all writes up to `ticket` are durable, while their entries still wait for disk
    /// space. This releases the messages that depend only on term and vote.
    HardStatePersisted {
        /// The ticket of a write. The hard state of this write and of all earlier writes is durable.
        ticket: PersistTicket,
    },
    /// Reports that this node and a majority of voters have committed different entries at the same index. The core
    /// halts.
    Outvoted {
        /// The index of the diverging entry.
        index: LogIndex,
    },
    /// Reports a configuration found in an entry that was unreadable at startup and has been repaired. This input must
    /// precede the `Damaged` input that marks the entry as readable again, so that the node knows all configurations
    /// before it can lead.
    Learned {
        /// The index of the repaired entry.
        index: LogIndex,
        /// The configuration in the repaired entry.
        configuration: Configuration,
    },
    /// Reports the actual terms of repaired entries. The entries were unreadable at startup, so recovery may have
    /// guessed their terms. Like [`Input::Learned`], this input must precede the `Damaged` input that marks the entries
    /// as readable again.
    Reread {
        /// The term runs of the repaired entries, in ascending order.
        runs: Vec<Run>,
        /// The index of the last repaired entry.
        last: LogIndex,
    },
    /// Compacts the log: the caller is about to delete all entries up to and including `after`. Ignored unless that
    /// entry is committed, locally durable and still in the log. A peer that needs compacted entries is listed by
    /// [`Raft::behind`](crate::Raft::behind), and receives only heartbeats until it has caught up by other means.
    Compact {
        /// The last entry to discard.
        after: LogIndex,
    },
    /// Reports that all writes up to `ticket` are durable.
    Persisted {
        /// The newest durable write.
        ticket: PersistTicket,
    },
    /// Reports a new connection to a peer. `boot` comes from the handshake, and changes each time the peer's process
    /// starts. From now on the core accepts the peer's messages only if they carry this `boot`, so this input must
    /// precede the first such message. A leader retransmits to the peer immediately.
    PeerUp {
        /// The peer that connected.
        peer: NodeId,
        /// The peer's boot id, which changes each time its process starts.
        boot: BootId,
    },
    /// Reports that the connection to a peer was lost. This is only a hint that in-flight messages will get no
    /// response.
    PeerDown {
        /// The peer that disconnected.
        peer: NodeId,
    },
}

/// The result of a local request. Every request, identified by its ticket, completes exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The entry was committed. For a leadership transfer, the successor became leader and `position` is zero.
    Committed {
        /// The position of the committed entry.
        position: Position,
    },
    /// The request was rejected before anything was appended. It is safe to retry.
    Rejected(Reject),
    /// The entry was appended, but another leader overwrote it and it will never be committed. This outcome is reported
    /// only once a committed entry makes that certain. Until then, a node that still has a copy of the overwritten
    /// entry could become leader and commit it (Figure 3.7).
    Lost,
}

/// The reason why a local request was rejected. The state is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reject {
    /// This node is not the leader.
    NotLeader {
        /// The current leader, if known. This is only a hint.
        leader: Option<NodeId>,
    },
    /// The leader cannot currently reach a quorum.
    NoQuorum,
    /// The proposal was restricted to a term other than the current one.
    WrongTerm,
    /// Too many bytes or requests are pending. Retry later.
    Overloaded,
    /// Another membership change is in progress, or the leader has not yet committed an entry of its own term.
    ChangeInProgress,
    /// The active configuration is not the one that the caller expected.
    ConfigurationChanged,
    /// The requested configuration is illegal: it has no voters, or a voter is also a learner.
    IllegalConfiguration,
    /// A leadership transfer is in progress. Retry on the new leader.
    Transferring,
    /// The transfer target is unknown or not a voter, or another node won the election.
    BadHeir,
    /// The transfer target did not take over within an election timeout. This node remains the leader.
    HeirLate {
        /// Whether the transfer target was sent `TimeoutNow`, in which case it may still win an election. If false, the
        /// target's log did not catch up in time.
        asked: bool,
    },
    /// Bootstrap was requested, but the log is not empty.
    NotEmpty,
    /// This node's Raft core has halted.
    Halted,
}

/// The reason why the Raft core halted: its own state can no longer be trusted. The agent keeps running and reports the
/// reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt {
    /// Two different leaders sent logs that conflict with a locally committed entry. A conflict with only one leader
    /// does not halt the core, because that leader could be the faulty node. The core then only rejects the leader and
    /// raises an alarm.
    ConflictBelowCommit {
        /// The first conflicting index.
        index: LogIndex,
    },
    /// This node's log diverges from a majority of voters at a committed entry. See [`Input::Outvoted`].
    Outvoted {
        /// The index of the diverging entry.
        index: LogIndex,
    },
    /// The caller violated the contract of [`Input::Persisted`].
    StorageContract,
    /// The state restored from disk is inconsistent.
    BadSaved(&'static str),
}

/// An action for the caller to perform, or a notification from the core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Write to disk, in the order of these outputs.
    Persist(Persist),
    /// Send a message now. All state that it depends on is already durable. For an append, the caller attaches the
    /// entries in the message's range, and drops the message if the log no longer contains them.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message to send.
        message: Message,
    },
    /// The commit index advanced.
    Committed {
        /// The new commit index.
        index: LogIndex,
    },
    /// A proposal was appended to the local log. Its result follows later as `Done`. Emitted after the `Persist` that
    /// contains the entry.
    Accepted {
        /// Identifies the proposal.
        ticket: Ticket,
        /// The position of the appended entry.
        position: Position,
    },
    /// A local request completed.
    Done {
        /// Identifies the request.
        ticket: Ticket,
        /// The result of the request.
        outcome: Outcome,
    },
    /// A read may be served once the state machine has applied the log up to `index`.
    ReadReady {
        /// Identifies the read.
        ticket: Ticket,
        /// The read index, which must be applied before the read is served.
        index: LogIndex,
    },
    /// The term, the role or the known leader changed. Call `status` for details.
    RoleChanged,
    /// The active configuration changed, through an append or a truncation. Call `status` for details.
    ConfigurationChanged,
    /// A peer sent an invalid or contradictory message, which was rejected.
    Alarm {
        /// The node that caused the alarm.
        from: NodeId,
        /// A description of the problem, for logging.
        what: &'static str,
        /// Whether the message proves that the peer is faulty, in which case the caller should close the connection. If
        /// false, either the peer or this node may be at fault.
        proof: bool,
    },
    /// The Raft core has halted until the process restarts.
    Halted(Halt),
}
