//! The state of operations in flight:
//!
//! - push/pull exchanges
//! - tag fetches
//! - tests of whether datagrams reach a member
//! - the ring probe, which monitors the next member in node id order
//! - the neighbours in a large cluster, and their probes
//! - the confirmation of members after a long silence
//!
//! The logic is in `push_pull`, `tag_fetch`, `datagram_paths`, `ring_probe`, `neighbours`, `neighbour_probes` and
//! `silence`.

use crate::entry::SwimState;
use crate::timers::FocaTimer;
use crate::topology::Topology;
use crate::types::Mono;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of concurrent push/pull exchanges.
///
/// Each may hold a member table in memory on both sides (memberlist, without a limit, used 7 GB for 3,000 exchanges).
/// The limit equals the size of a small cluster, so that a node that joins such a cluster can exchange with all members
/// at once.
const EXCHANGES_MAX: usize = 32;
/// Minimum interval between queries that resolve conflicting member records. Also the minimum interval between redials
/// of a failed member that a peer reports as live.
pub(crate) const REQUERY_INTERVAL: Duration = Duration::from_secs(1);

/// When this node last heard from a peer, and which members it has not heard of since a long pause or isolation.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    /// When the last message arrived, or else when this node started.
    pub(crate) heard_at: Mono,
    /// Whether a long silence is in progress.
    pub(crate) is_silent: bool,
    /// When the silence began after which `unconfirmed` was filled.
    pub(crate) began_at: Mono,
    /// Messages before this time may have waited in a queue during a pause.
    pub(crate) trusted_from: Mono,
    /// The members that are listed as live only because of what this node knew before the silence.
    pub(crate) unconfirmed: BTreeSet<u64>,
    /// When the silence ended or a member was last confirmed. `None` during the silence.
    pub(crate) progress_at: Option<Mono>,
}

/// The push/pull exchanges in flight, by peer: the deadline, and the number of digest buckets if a digest was sent.
#[derive(Debug, Default)]
pub(crate) struct PushPullState {
    pub(crate) in_flight: BTreeMap<u64, (Mono, Option<usize>)>,
    /// The periodic push/pull exchange that is awaiting a response: its peer, and the number of earlier attempts that
    /// failed.
    pub(crate) periodic: Option<(u64, u32)>,
    pub(crate) resolve_from: Mono,
    /// Failed members that a peer reported as live, and the earliest time at which each may be redialled again.
    hinted: BTreeMap<u64, Mono>,
    /// Injected bug: redial a failed member every time a peer reports it as live, without a rate limit.
    #[cfg(any(test, feature = "mutants"))]
    pub(crate) follows_all: bool,
}

impl PushPullState {
    /// Removes expired exchanges, and returns whether another may start.
    pub(crate) fn has_capacity(&mut self, now: Mono) -> bool {
        self.in_flight.retain(|_, (until, _)| now < *until);
        self.in_flight.len() < EXCHANGES_MAX
    }

    /// Completes the exchange with a peer that has responded, and returns its state.
    pub(crate) fn end(&mut self, with: u64) -> Option<(Mono, Option<usize>)> {
        let ended = self.in_flight.remove(&with)?;
        self.periodic.take_if(|(node, _)| *node == with);
        Some(ended)
    }

    /// Returns whether to redial a failed member after a peer hinted that the member is alive. Redials are
    /// rate-limited, because the member's response may repeat the hint and so cause a loop.
    pub(crate) fn should_follow_hint(&mut self, node: u64, now: Mono) -> bool {
        #[cfg(any(test, feature = "mutants"))]
        if self.follows_all {
            return true;
        }
        self.hinted.retain(|_, again| now < *again);
        let is_new = !self.hinted.contains_key(&node);
        if is_new {
            self.hinted.insert(node, now.after(REQUERY_INTERVAL));
        }
        is_new
    }
}

/// The fetch state for a member whose tags are incomplete.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MissingTags {
    /// The peer that gossiped the tags.
    pub(crate) holder: u64,
    pub(crate) tries: u32,
    pub(crate) next: Mono,
}

/// The members whose tags are missing, and the tag fetches in flight. Each map has at most one entry per member.
#[derive(Debug, Default)]
pub(crate) struct TagFetchState {
    pub(crate) missing: BTreeMap<u64, MissingTags>,
    /// The peers with a fetch in flight, and the deadline of each.
    pub(crate) in_flight: BTreeMap<u64, Mono>,
}

impl TagFetchState {
    pub(crate) fn missing_count(&self) -> usize {
        self.missing.len()
    }
}

/// The state of the test that checks whether datagrams to and from one member are blocked.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Path {
    pub(crate) lost: u8,
    pub(crate) is_blocked: bool,
    pub(crate) ticks_until_ping: u8,
}

/// The datagram paths under test, by member.
#[derive(Debug, Default)]
pub(crate) struct Paths(pub(crate) BTreeMap<u64, Path>);

impl Paths {
    /// Iterates over the members whose datagrams are blocked in either direction.
    pub(crate) fn blocked(&self) -> impl Iterator<Item = u64> {
        self.0.iter().filter(|(_, path)| path.is_blocked).map(|(node, _)| *node)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The state of the ring probe, which monitors the next member in node id order.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RingProbe {
    /// The monitored member, or zero if there is none.
    pub(crate) node: u64,
    /// The time of the last message from the monitored member.
    pub(crate) last_received: Mono,
    /// When the pending ping was sent, if there is one.
    pub(crate) pinged_at: Option<Mono>,
}

impl RingProbe {
    /// Resets the timers after this process has stalled. It could handle no ack during the stall.
    pub(crate) fn restart(&mut self, now: Mono) {
        (self.last_received, self.pinged_at) = (now, None);
    }
}

/// This node's place in the topology.
#[derive(Debug, Default)]
pub(crate) struct Neighbours {
    pub(crate) topology: Option<Topology>,
    pub(crate) is_sparse: bool,
    /// The successor on the first ring, and then the other neighbours. Empty in a mesh.
    pub(crate) nodes: Vec<u64>,
    /// The roster's version from which `nodes` was computed.
    pub(crate) roster_version: u64,
    /// The earliest time to compute `nodes` again.
    pub(crate) next_update: Mono,
    /// Count the gossip packets and the comparisons, so that each goes to the partners in turn.
    pub(crate) gossip_turn: usize,
    pub(crate) sync_turn: usize,
    pub(crate) syncs_left: u8,
    /// The timers that resume foca's random probes when the cluster is a mesh again.
    pub(crate) withheld: Vec<FocaTimer>,
}

/// The probes of this node's neighbours.
#[derive(Debug, Default)]
pub(crate) struct NeighbourProbes {
    pub(crate) pending: BTreeMap<u64, NeighbourProbe>,
    /// When each neighbour last sent a message or had its turn.
    pub(crate) heard: BTreeMap<u64, Mono>,
    pub(crate) next_round: Mono,
}

#[derive(Debug)]
pub(crate) struct NeighbourProbe {
    /// The neighbour's state when the stage began. The probe is void once that changes.
    pub(crate) target: SwimState,
    pub(crate) stage: Stage,
    pub(crate) deadline: Mono,
}

/// The response that a probe of a neighbour is waiting for.
#[derive(Debug)]
pub(crate) enum Stage {
    /// The handshake of a neighbour that is not connected. `Indirect` follows.
    Dial,
    Datagram,
    Stream,
    /// An ack that another member forwards. `silent` has the members that were asked, and have not even sent a nack.
    Indirect {
        silent: Vec<u64>,
    },
}
