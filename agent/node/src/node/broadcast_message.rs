//! Broadcast messages between agents: events, queries, facts (gossiped key-value pairs) and services. They share the
//! connections that carry Raft.

use quorate_membership::NAME_BYTES_MAX;
use quorate_protocol::codec::Malformed;
use quorate_protocol::events;
use quorate_protocol::services::ServiceState;
use quorate_protocol::services::registration::Registration;
use quorate_protocol::shared_facts::{self, Fact};
use quorate_raft::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A message of the broadcast protocol for events, queries, facts and services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BroadcastMessage {
    /// Reports which events and queries the sender has received, so that each side can resend what the other has
    /// missed.
    Compare(Progress),
    /// The sender's reply to a query from the recipient.
    Reply {
        /// The recipient's boot id at the time of the query.
        boot: u64,
        /// The sequence number of the query within that boot.
        seq: u64,
        /// The handler's output, or `None` if no handler matches the query.
        #[serde(with = "serde_bytes")]
        answer: Option<Vec<u8>>,
    },
    /// Reports a hash of all key-value facts that the sender has. The recipient compares it with the hash of its own
    /// facts to detect differences.
    FactsHash {
        /// The hash of all facts.
        hash: u64,
    },
    /// Lists a hash for each of the sender's key-value facts. Sent when a `FactsHash` has shown that the two agents'
    /// facts differ.
    FactsHeld {
        /// The hash of each key-value fact, by key.
        keys: BTreeMap<String, u64>,
    },
    /// Requests the gossiped key-value facts with the given keys.
    FactsWanted {
        /// The keys of the requested facts.
        keys: Vec<String>,
    },
    /// Delivers gossiped key-value facts to the recipient.
    Facts {
        /// Each key with its complete fact.
        facts: Vec<(String, Fact)>,
        /// Whether a recipient must relay facts that are new to it.
        pass_on: bool,
    },
    /// Sent by 0.1.5, which replicates a second map of offers: the hash of its versions.
    ServicesHash {
        /// The hash of all versions.
        hash: u64,
    },
    /// Sent by 0.1.5: the version of each agent's offers.
    ServicesHeld {
        /// Whether the sender requests any newer changes that the recipient has.
        asks: bool,
        /// For each agent: its node id, its process, and the number of its last known change.
        next: Vec<(NodeId, ProcessRun, u64)>,
    },
    /// Sent by 0.1.5: changes to the offers of one agent. They repeat its registrations, and are discarded.
    Services {
        /// The changed offers.
        changes: Changes<Offer>,
        /// Whether a recipient must relay changes that are new to it.
        pass_on: bool,
    },
    /// A [`Reply`](Self::Reply) from a handler that failed or exceeded the output limit.
    PartialReply {
        /// The recipient's boot id at the time of the query.
        boot: u64,
        /// The sequence number of the query.
        seq: u64,
        /// The start of the handler's output.
        #[serde(with = "serde_bytes")]
        output: Vec<u8>,
        /// Why the handler failed.
        error: Option<String>,
        /// Whether the output was truncated.
        is_truncated: bool,
    },
    /// Delivers events and queries with their times, in the sender's order.
    CarryDated {
        /// The events and queries.
        items: Vec<DatedItem>,
        /// Whether a recipient must relay the items that it has not seen before. Relaying is needed if the agent that
        /// first sent the items is not connected to all members.
        pass_on: bool,
        /// The sender's clock.
        clock: ClockReading,
        /// The recipient's boot id, and the time of its start on the sender's clock, if the sender knows that.
        recipient_start: Option<ClockReading>,
    },
    /// Reports the sender's clock.
    Clock {
        /// The sender's clock.
        clock: ClockReading,
        /// Whether the sender requests the recipient's clock in return.
        asks: bool,
        /// In a response, the clock of the request.
        request: Option<ClockReading>,
    },
    /// Replicates the agents' service instances.
    Registrations(SyncMessage),
}

/// A message that replicates the agents' maps of registrations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncMessage {
    /// A hash of the versions of all maps that the sender has. A recipient with other versions replies with them.
    Hash(u64),
    /// The version of each map that the sender has.
    Versions {
        /// Whether the sender requests the recipient's versions, if the recipient lacks changes.
        asks: bool,
        /// For each agent: its node id, its process, and the number of its last known change.
        next: Vec<(NodeId, ProcessRun, u64)>,
    },
    /// Changes to the map of one agent.
    Changes {
        /// The changed instances.
        changes: Changes,
        /// Whether a recipient must relay changes that are new to it.
        pass_on: bool,
    },
}

/// The short form of a registration, which 0.1.5 sends too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    name: String,
    address: String,
    tags: BTreeMap<String, String>,
    state: Option<ServiceState>,
    since: i64,
    reason: String,
}

/// A time on the monotonic clock of one process, in microseconds since its start. Earlier times are negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Uptime(pub i64);

impl Uptime {
    /// The start of the process.
    pub(crate) const START: Self = Self(0);

    pub(crate) fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)))
    }

    /// Returns the time elapsed since `earlier`, or zero if that is later.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(u64::try_from(self.minus(earlier).0).unwrap_or(0))
    }

    /// Converts a time on a peer's clock, given the time at which that clock read zero.
    pub(crate) fn plus(self, origin: Self) -> Self {
        Self(self.0.saturating_add(origin.0))
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

/// A time together with the process that it concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    /// The boot id of the process. A frame can outlive the process that sent it, or reach the recipient's successor.
    pub boot: u64,
    /// The time.
    pub uptime: Uptime,
}

/// An event or query with the time at which it was first sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatedItem {
    /// The event or query.
    pub item: BroadcastItem,
    /// When its origin sent it, on the clock of the agent that relays it.
    pub sent: Uptime,
    /// The name of its origin, or empty if unknown.
    pub origin_name: String,
}

/// Identifies one run of an agent's process, from start to exit, as `(boot epoch, boot id)`. The epoch counts the
/// agent's starts, and the id is random. The epoch alone is not enough, because it can repeat if the data directory was
/// rolled back.
pub type ProcessRun = (u64, u64);

/// A range of changes to the services of one agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes<T = Registration> {
    /// The agent's node id.
    pub node: NodeId,
    /// Identifies the agent process that made the changes, by its boot epoch (start count) and random boot id.
    pub life: ProcessRun,
    /// The number of the last change before this range.
    pub after: u64,
    /// The number of the last change in this range.
    pub version: u64,
    /// Each service that changed in the range, with the number of its latest change.
    pub offers: Vec<(u64, T)>,
}

impl Changes {
    fn is_valid(&self) -> bool {
        let is_new = |at: u64| at > self.after && at <= self.version;
        self.after <= self.version && self.offers.iter().all(|(at, it)| is_new(*at) && it.is_legal())
    }
}

/// An event or query that is delivered once to every member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BroadcastItem {
    /// The node id of the agent that first sent the event or query (its origin).
    pub node: NodeId,
    /// The random boot id of the process that first sent the item. The boot epoch (start count) is not used, because it
    /// can repeat after a data directory is rolled back.
    pub boot: u64,
    /// The sequence number, starting at zero in each process.
    pub seq: u64,
    /// The oldest sequence number that the originating agent could still resend when this item was sent. Recipients do
    /// not wait for items with lower numbers.
    pub oldest: u64,
    /// The item's Lamport timestamp.
    pub ltime: u64,
    /// The name of the event or query.
    pub name: String,
    /// The user-supplied payload.
    #[serde(with = "serde_bytes")]
    pub payload: Vec<u8>,
    /// Whether the item is an event or a query.
    pub kind: BroadcastKind,
}

/// The kind of a broadcast item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BroadcastKind {
    /// A user event.
    Event {
        /// See [`events::UserEvent::coalesce`].
        coalesce: bool,
    },
    /// A query.
    Query {
        /// How long the requester waits for replies, in milliseconds.
        timeout_ms: u32,
        /// The ids of the nodes that should reply, or empty for all members.
        only: Vec<NodeId>,
    },
}

/// A summary of the broadcasts that an agent has received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The highest Lamport timestamp of any known event or fact.
    pub ltime: u64,
    /// The highest Lamport timestamp of any known query.
    pub query_ltime: u64,
    /// Whether the sender has received a peer's summary since it started, or has stopped waiting for one.
    pub is_settled: bool,
    /// Whether the sender requests the recipient's progress in return.
    pub asks: bool,
    /// The first sequence number not yet received from each originating process, as
    /// `(node id, boot id, sequence number)`.
    pub next: Vec<(NodeId, u64, u64)>,
}

impl BroadcastMessage {
    /// Validates a received message, rejecting content that a correct agent never sends.
    ///
    /// # Errors
    /// Fails if a field is out of range or inconsistent.
    pub fn check(self) -> Result<Self, Malformed> {
        let is_legal = |item: &BroadcastItem| {
            item.oldest <= item.seq && item.seq < u64::MAX && events::check(&item.name, &item.payload).is_ok()
        };
        let fits = |answer: &Option<Vec<u8>>| answer.as_ref().is_none_or(|a| a.len() <= events::PAYLOAD_BYTES_MAX);
        let is_valid = match &self {
            Self::CarryDated { items, .. } => {
                items.iter().all(|dated| is_legal(&dated.item) && dated.origin_name.len() <= NAME_BYTES_MAX)
            }
            Self::Reply { answer, .. } => fits(answer),
            Self::PartialReply { output, error, .. } => {
                output.len().max(error.as_ref().map_or(0, String::len)) <= events::PAYLOAD_BYTES_MAX
            }
            Self::Facts { facts, .. } => facts.iter().all(|(key, fact)| shared_facts::is_legal(key, fact)),
            Self::Registrations(SyncMessage::Changes { changes, .. }) => changes.is_valid(),
            Self::Compare(_)
            | Self::ServicesHeld { .. }
            | Self::Registrations(SyncMessage::Versions { .. })
            | Self::FactsHash { .. }
            | Self::FactsHeld { .. }
            | Self::FactsWanted { .. }
            | Self::ServicesHash { .. }
            | Self::Services { .. }
            | Self::Registrations(SyncMessage::Hash(_))
            | Self::Clock { .. } => true,
        };
        if is_valid { Ok(self) } else { Err(Malformed("news")) }
    }
}

impl BroadcastItem {
    /// Returns the approximate size of the item, both in memory and in a frame.
    pub(crate) fn bytes(&self) -> usize {
        let only = if let BroadcastKind::Query { only, .. } = &self.kind { only.len() * 8 } else { 0 };
        64 + self.name.len() + self.payload.len() + only
    }

    /// Returns the node id and boot id of the origin.
    pub(crate) fn origin(&self) -> (NodeId, u64) {
        (self.node, self.boot)
    }
}
