//! What agents say to each other about events and queries, on the connections that carry Raft as well.
//!
//! Only agents whose Hello shows [`HEARS_NEWS`](crate::node::level::HEARS_NEWS) get any of it: released programs cut off whoever
//! sends a kind of frame that they do not know.

use crate::codec::Malformed;
use crate::events;
use crate::services::Offer;
use crate::shared_facts::{self, Fact};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewsMessage {
    /// Events, in the order in which the sender has them.
    Carry {
        /// Each with its origin.
        items: Vec<Carried>,
        /// The origin does not reach everybody: whoever hears this for the first time passes it on.
        pass_on: bool,
    },
    /// How far the sender is, so that each can give the other what it has missed.
    Compare(Progress),
    /// What this member says to a query of the receiver.
    Reply {
        /// The boot id of the receiver when it asked.
        boot: u64,
        /// The number of the query among what it has sent in that life.
        seq: u64,
        /// The answer; nothing if there is no handler for it.
        #[serde(with = "serde_bytes")]
        answer: Option<Vec<u8>>,
    },
    /// The hash of all facts that the sender holds.
    FactsHash {
        /// See there.
        hash: u64,
    },
    /// Its facts are others than the receiver's: the hash of each.
    FactsHeld {
        /// By key.
        keys: BTreeMap<String, u64>,
    },
    /// It wants these.
    FactsWanted {
        /// Their keys.
        keys: Vec<String>,
    },
    /// It gives these.
    Facts {
        /// Each with all that is known of it.
        facts: Vec<(String, Fact)>,
        /// As in `Carry`.
        pass_on: bool,
    },
    /// The hash of how far the sender knows the services of each agent.
    ServicesHash {
        /// See there.
        hash: u64,
    },
    /// It knows others than the receiver.
    ServicesHeld {
        /// It wants to know what the receiver knows, if that is more.
        asks: bool,
        /// Of each agent its life, and the number of the last change in it.
        next: Vec<(u64, Life, u64)>,
    },
    /// Some services have changed.
    Services {
        /// Which.
        changes: Changes,
        /// As in `Carry`.
        pass_on: bool,
    },
    /// [`Reply`](Self::Reply) from a handler that failed or printed too much; only to agents that support feature level 5.
    PartialReply {
        /// The boot id of the receiver when it asked.
        boot: u64,
        /// The number of the query.
        seq: u64,
        /// The start of the handler's output.
        #[serde(with = "serde_bytes")]
        output: Vec<u8>,
        /// Why the handler failed.
        error: Option<String>,
        /// Whether the output was cut.
        is_truncated: bool,
    },
}

/// A life of an agent: how often its disk was started, and the boot id of the process. Of a disk that was set back the first may come
/// twice.
pub type Life = (u64, u64);

/// What has changed of the services beside one agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Which agent.
    pub node: u64,
    /// In which life.
    pub life: Life,
    /// The number of the last change before these.
    pub after: u64,
    /// The number of the last one of these.
    pub version: u64,
    /// Each service that has changed in between, with the number of its last change.
    pub offers: Vec<(u64, Offer)>,
}

/// Something that is carried to every member once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carried {
    /// Who has sent it.
    pub node: u64,
    /// The boot id of that process: a disk that was set back counts its starts anew, so their number may come twice.
    pub boot: u64,
    /// Counted from zero in each process.
    pub seq: u64,
    /// The number of the oldest one that its origin still kept when it sent this: nobody waits for earlier ones.
    pub oldest: u64,
    /// Its Lamport time.
    pub ltime: u64,
    /// Its name.
    pub name: String,
    /// What came with it.
    #[serde(with = "serde_bytes")]
    pub payload: Vec<u8>,
    /// What it is.
    pub kind: CarriedKind,
}

/// What is carried.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CarriedKind {
    /// An event.
    Event {
        /// See [`events::UserEvent::coalesce`].
        coalesce: bool,
    },
    /// A query.
    Query {
        /// How long the asker waits, in milliseconds.
        timeout_ms: u32,
        /// Who is asked; everybody if it is empty.
        only: Vec<u64>,
    },
}

/// How far an agent is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The latest Lamport time of an event or a fact that it knows.
    pub ltime: u64,
    /// The same of a query.
    pub query_ltime: u64,
    /// It knows what came before it, and wants what it has missed since.
    pub is_settled: bool,
    /// It wants to know how far the receiver is.
    pub asks: bool,
    /// Of each origin and boot id the first number that it has not heard.
    pub next: Vec<(u64, u64, u64)>,
}

impl NewsMessage {
    /// Refuses what no honest agent says.
    ///
    /// # Errors
    /// What is wrong.
    pub fn check(self) -> Result<Self, Malformed> {
        let is_legal = |item: &Carried| {
            item.node != 0
                && item.oldest <= item.seq
                && item.seq < u64::MAX
                && events::check(&item.name, &item.payload).is_ok()
        };
        let fits = |answer: &Option<Vec<u8>>| answer.as_ref().is_none_or(|a| a.len() <= events::PAYLOAD_BYTES_MAX);
        let is_honest = match &self {
            Self::Carry { items, .. } => items.iter().all(is_legal),
            Self::Compare(progress) => progress.next.iter().all(|(node, ..)| *node != 0),
            Self::Reply { answer, .. } => fits(answer),
            Self::PartialReply { output, error, .. } => {
                output.len().max(error.as_ref().map_or(0, String::len)) <= events::PAYLOAD_BYTES_MAX
            }
            Self::Facts { facts, .. } => facts.iter().all(|(key, fact)| shared_facts::is_legal(key, fact)),
            Self::Services { changes, .. } => {
                let is_new = |at: u64| at > changes.after && at <= changes.version;
                changes.node != 0
                    && changes.after <= changes.version
                    && changes.offers.iter().all(|(at, offer)| is_new(*at) && offer.is_legal())
            }
            Self::ServicesHeld { next, .. } => next.iter().all(|(node, ..)| *node != 0),
            Self::FactsHash { .. } | Self::FactsHeld { .. } | Self::FactsWanted { .. } | Self::ServicesHash { .. } => {
                true
            }
        };
        if is_honest { Ok(self) } else { Err(Malformed("news")) }
    }
}

impl Carried {
    /// About how many bytes it takes, in memory and in a frame.
    pub(crate) fn bytes(&self) -> usize {
        let only = if let CarriedKind::Query { only, .. } = &self.kind { only.len() * 8 } else { 0 };
        64 + self.name.len() + self.payload.len() + only
    }

    /// Who has sent it, in which life.
    pub(crate) fn origin(&self) -> (u64, u64) {
        (self.node, self.boot)
    }
}
