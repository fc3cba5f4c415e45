//! Snapshots of the membership state, for display, for metrics and for the caller's own decisions.
//!
//! Building a `Status` is expensive, so do it only on demand.

use crate::member::Member;
use std::collections::BTreeMap;
use std::time::Duration;

/// The lifecycle phase of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// This node is an active member.
    Member,
    /// This node has announced its intent to leave.
    Leaving,
    /// This node has left the cluster.
    Left,
}

/// The number of members in each state, including this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of members in [`State::Alive`](crate::State::Alive).
    pub alive: usize,
    /// Number of members in [`State::Suspect`](crate::State::Suspect).
    pub suspect: usize,
    /// Number of members in [`State::Leaving`](crate::State::Leaving).
    pub leaving: usize,
    /// Number of members in [`State::Left`](crate::State::Left).
    pub left: usize,
    /// Number of members in [`State::Failed`](crate::State::Failed).
    pub failed: usize,
}

/// Cumulative counters since the state machine was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Datagrams passed to the caller for sending.
    pub datagrams_sent: u64,
    /// Datagrams received and accepted.
    pub datagrams_received: u64,
    /// Datagrams, requests and responses that were refused.
    pub refused: u64,
    /// Push/pull exchanges started by this node.
    pub exchanges: u64,
    /// Push/pull exchanges that sent a full table instead of a digest.
    pub tables: u64,
    /// Push/pull exchanges skipped because too many were in flight.
    pub exchanges_skipped: u64,
    /// Requests for tags that were too large for a datagram.
    pub fetches: u64,
    /// Probes repeated over a stream because the datagram went unanswered.
    pub probes_repeated: u64,
    /// Stream probes sent in addition to the regular SWIM probes.
    pub questions: u64,
    /// Times that this node rejoined after peers had declared it failed.
    pub renewals: u64,
    /// Number of times that this process stalled for long enough to trigger push/pull exchanges with its peers.
    pub stalls: u64,
}

/// The usage and limits of one queue or store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Number of queued items.
    pub depth: usize,
    /// Maximum number of items, or `None` if only the size in bytes is limited.
    pub depth_max: Option<usize>,
    /// Current size in bytes, or `None` if unknown.
    pub bytes: Option<usize>,
    /// Maximum size in bytes.
    pub bytes_max: usize,
    /// Total number of items dropped for lack of capacity.
    pub dropped: u64,
}

/// The usage of the internal queues and the tag storage. Cheap to compute, unlike [`Status`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Loads {
    /// The queue of SWIM updates (alive, suspect, down) to gossip.
    pub updates: Load,
    /// The queue of member records to gossip.
    pub records: Load,
    /// The stored tags of all members. `depth` is the number of members whose tags are being fetched.
    pub tags: Load,
    /// The stored tags of the members that never authenticated.
    pub tags_unproven: Load,
}

/// Statistics of the broadcast queue for member records (name, version, address and tags).
///
/// The queue has two limits. It holds up to two records per member, or up to 64 records if that is more. It also holds
/// at most 128 KiB. Dropped records still spread by push/pull.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queue {
    /// Number of queued urgent records, which are sent first: announcements of a leave, and refutations of forged
    /// records.
    pub words: usize,
    /// Number of queued changes of name, version or address. These changes are sent after the queued SWIM updates
    /// (alive, suspect, down). At most one SWIM update is queued per member.
    pub cards: usize,
    /// Number of queued tag changes, which are sent last.
    pub tags: usize,
    /// Total size of the queue in bytes.
    pub bytes: usize,
    /// Age of the oldest queued record.
    pub oldest: Duration,
    /// Total number of records dropped because the queue was full.
    pub dropped: u64,
}

/// A snapshot of the membership state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This node's id.
    pub node: u64,
    /// This node's lifecycle phase.
    pub phase: Phase,
    /// Whether this node is the only live member.
    pub alone: bool,
    /// The Lamport clock.
    pub lamport: u64,
    /// The number of members in each state.
    pub counts: Counts,
    /// All members in node id order, including this node.
    pub members: Vec<Member>,
    /// Lifeguard's local health score, from 0 (healthy) to 8. Probe intervals and timeouts are multiplied by one plus
    /// this score.
    pub health: u8,
    /// Live members whose datagrams are lost in one or both directions, although streams to them work.
    pub datagrams_blocked: Vec<u64>,
    /// Names that more than one live member claims.
    pub name_conflicts: BTreeMap<String, Vec<u64>>,
    /// Number of SWIM updates (alive, suspect, down) queued in foca. At most 1,024, of up to 50 bytes each.
    pub updates_backlog: usize,
    /// Total number of new SWIM updates that were not forwarded to other members because the queue was full.
    pub updates_dropped: u64,
    /// Number of member records queued for broadcast.
    pub records_backlog: usize,
    /// Details of the record broadcast queue.
    pub queue: Queue,
    /// Size of all members' stored tags in bytes. At most 64 MiB.
    pub tag_bytes: usize,
    /// Size in bytes of the stored tags of the members that never authenticated. At most 16 MiB in total, and at most 4
    /// MiB for the members that this node learned of from any one peer.
    pub tag_bytes_unproven: usize,
    /// Number of members whose tags are being fetched.
    pub tags_wanted: usize,
    /// Cumulative counters.
    pub counters: Counters,
}
