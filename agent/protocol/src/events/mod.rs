//! Cluster events and queries, as delivered to handlers, `quorate watch` and clients. Plain data.
//!
//! Names and payloads are untrusted remote input: escape them before display.

mod filter;
mod object;

pub use filter::{Filter, KINDS};
pub use object::{EventObject, PayloadObject, ServiceObject};

use crate::services::Service;
use crate::shared_facts::Fact;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The event type name of [`Event::Fact`], which reports a change to a gossiped key-value pair.
pub const FACT: &str = "fact";
/// The maximum length of an event or query name, in bytes.
pub const NAME_BYTES_MAX: usize = 128;
/// The maximum size of an event payload, a query payload or a query reply, in bytes.
pub const PAYLOAD_BYTES_MAX: usize = 64 << 10;

/// A cluster change that an agent observed, or a user event or query that it received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Event {
    /// A member joined, left, failed or changed, as observed by this agent.
    Member {
        /// The kind of change.
        change: MemberChange,
        /// The member's current state.
        member: EventMember,
    },
    /// A user broadcast an event to all members.
    User(UserEvent),
    /// A user sent a query to the members.
    Query(QueryEvent),
    /// The cluster has a new leader.
    LeaderChanged {
        /// The new leader's name.
        leader: String,
        /// The leader's Raft term. Zero if this agent has no copy of the log.
        term: u64,
    },
    /// This agent has lost contact with the leader, so appends through it fail.
    QuorumLost,
    /// This agent has regained contact with a leader.
    QuorumBack {
        /// The leader's name.
        leader: String,
    },
    /// A service failed, recovered or changed.
    Service {
        /// Whether the service failed or recovered.
        change: ServiceChange,
        /// The service's current state.
        service: Service,
    },
    /// A record was appended to a stream that a handler follows.
    Record(RecordEvent),
    /// The subscriber missed events, because it was too slow or switched to another agent.
    Missed {
        /// The number of missed events. Zero if unknown.
        count: u64,
    },
    /// A fact (a gossiped key-value pair) changed at this agent. A filter must name the type `fact` explicitly to
    /// select this event.
    Fact(FactEvent),
}

/// The new state of a fact (a gossiped key-value pair) that has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FactEvent {
    /// The key of the gossiped key-value pair that changed.
    pub key: String,
    /// The latest value; `None` if the key was deleted.
    pub value: Option<String>,
    /// The name of the agent through which the latest value was written.
    pub writer: String,
    /// Whether the key also has other values, from concurrent writes.
    pub is_conflict: bool,
}

/// The kind of a membership change. The names follow Serf.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MemberChange {
    /// The member joined or rejoined.
    Joined,
    /// The member left gracefully.
    Left,
    /// The member stopped responding.
    Failed,
    /// The member's address, version or tags changed.
    Updated,
    /// The member was removed from the member list, after a long absence or by an operator.
    Reaped,
}

/// The kind of a change in a service's health.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ServiceChange {
    /// The service fails its health check, or its agent is unreachable.
    Failed,
    /// The service became healthy, for the first time or after a failure, or it is healthy and has new tags.
    Back,
}

impl ServiceChange {
    /// Returns the event type: `service-failed` or `service-back`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Failed => "service-failed",
            Self::Back => "service-back",
        }
    }
}

/// The description of a member in an event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventMember {
    /// The member's name.
    pub name: String,
    /// The member's node id.
    pub id: u64,
    /// The member's advertised address, as `HOST:PORT`.
    pub addr: String,
    /// The member's software version.
    pub version: String,
    /// The member's tags.
    pub tags: BTreeMap<String, String>,
}

/// An event sent with `quorate event` or by a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserEvent {
    /// The event name.
    pub name: String,
    /// The event payload.
    #[serde(with = "serde_bytes")]
    pub payload: Vec<u8>,
    /// The event's Lamport time, which is greater than that of every event that its sender had seen.
    pub ltime: u64,
    /// The name of the agent through which the event was sent.
    pub from: String,
    /// Whether handlers receive only the last of several events with this name that arrive in quick succession.
    pub coalesce: bool,
    /// The event's offset in the log, if the event is durable (appended to the log instead of only being
    /// broadcast).
    pub offset: Option<u64>,
}

/// A query, as received by a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryEvent {
    /// The query name.
    pub name: String,
    /// The query payload.
    #[serde(with = "serde_bytes")]
    pub payload: Vec<u8>,
    /// The query's Lamport time.
    pub ltime: u64,
    /// The name of the agent through which the query was sent.
    pub from: String,
    /// The time for which the requester waits for replies, in milliseconds.
    pub timeout_ms: u32,
}

/// The stream that stores durable events. Each record's key is the event name, and its value is the payload.
pub const EVENTS_STREAM: &str = "quorate/events";

/// A record, as delivered to handlers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordEvent {
    /// The record's offset.
    pub offset: u64,
    /// The record's stream.
    pub stream: String,
    /// The record's key, as `Record::key_text` returns it. Empty if it has none.
    pub key: String,
    /// The record's type.
    pub kind: String,
    /// The timestamp of the record's entry, in microseconds since the Unix epoch.
    pub time: i64,
    /// The record's value.
    #[serde(with = "serde_bytes")]
    pub value: Vec<u8>,
    /// Whether a Kafka producer wrote a null value.
    #[serde(skip)]
    pub is_tombstone: bool,
}

/// A message that an agent sends to a client. It answers a request to send an event or query, to subscribe, or to
/// access the facts (gossiped key-value pairs). One request may produce several messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notification {
    /// The event is being broadcast to all members.
    Sent {
        /// The event's Lamport time.
        ltime: u64,
    },
    /// One member's reply to a query. More replies may follow.
    Reply(QueryReply),
    /// The query has finished.
    Asked(QueryEnd),
    /// All of the cluster's gossiped key-value facts, or only the one that the request wrote.
    Facts(Vec<(String, Fact)>),
    /// A log line of a monitored agent.
    Line(LogLine),
    /// The number of log lines that were dropped because they were not read fast enough.
    LinesMissed(u64),
    /// The subscription is active: everything from this point on is delivered.
    Watching,
    /// An event that the agent observed or received.
    #[serde(rename = "Happened")]
    Event {
        /// The time of the event by the agent's clock, in microseconds since the Unix epoch.
        time: i64,
        /// The event that the agent observed or received.
        event: Event,
    },
    /// A reply from a member whose handler failed or produced so much output that it was truncated.
    PartialReply {
        /// The member, and the output of its handler.
        reply: QueryReply,
        /// The reason why the handler failed, if it did.
        error: Option<String>,
        /// Whether the output was truncated.
        is_truncated: bool,
    },
    /// Changes of the directory of services.
    Directory {
        /// A list of `DirectoryChange`, encoded as MessagePack with field names.
        #[serde(with = "serde_bytes")]
        changes: Vec<u8>,
        /// Whether the changes complete a version.
        is_last: bool,
    },
}

/// One member's reply to a query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryReply {
    /// The name of the member that replied.
    pub from: String,
    /// The output of the member's handler.
    #[serde(with = "serde_bytes")]
    pub payload: Vec<u8>,
    /// Whether the handler printed more than [`PAYLOAD_BYTES_MAX`] bytes.
    #[serde(skip)]
    pub is_truncated: bool,
}

/// A member whose handler failed for a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryFailure {
    /// The member, and the output of its handler.
    pub reply: QueryReply,
    /// A description of the failure, such as `exit status: 1`.
    pub error: String,
}

/// The summary of a finished query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryEnd {
    /// The number of replies received.
    pub answered: u32,
    /// The members that did not respond in time.
    pub silent: Vec<String>,
    /// Members that have no handler for this query, or whose handler has failed.
    pub unhandled: Vec<String>,
}

/// The name of the built-in query that asks agents to measure their network paths. The query's payload identifies the
/// measurement.
pub const PATHS_QUERY: &str = "quorate/paths";

/// One agent's measurements of the network paths to and from its peers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PathsSeen {
    /// The round-trip times to the connected agents.
    pub to: Vec<SeenTo>,
    /// The datagram delivery rates from the connected agents.
    pub from: Vec<SeenFrom>,
}

/// The round-trip time to one peer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SeenTo {
    /// The peer's name.
    pub name: String,
    /// The round-trip time, in milliseconds.
    pub rtt_ms: Option<f64>,
}

/// The fraction of one peer's datagrams that arrived, from 0 to 1.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SeenFrom {
    /// The peer's name.
    pub name: String,
    /// The delivery rate of small datagrams.
    pub small: f64,
    /// The delivery rate of datagrams that fill a packet.
    pub large: f64,
}

/// One line of an agent's log output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// The timestamp, in microseconds since the Unix epoch.
    pub time: i64,
    /// The severity: `ERROR`, `WARN`, `INFO`, `DEBUG` or `TRACE`.
    pub level: String,
    /// The module that logged the line.
    pub target: String,
    /// The log message.
    pub text: String,
}

impl MemberChange {
    /// Returns the event type as Serf names it, such as `member-join`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Joined => "member-join",
            Self::Left => "member-leave",
            Self::Failed => "member-failed",
            Self::Updated => "member-update",
            Self::Reaped => "member-reap",
        }
    }
}

impl Event {
    /// Returns the event type, such as `member-join`, `user` or `leader-changed`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Member { change, .. } => change.word(),
            Self::User(_) => "user",
            Self::Query(_) => "query",
            Self::LeaderChanged { .. } => "leader-changed",
            Self::QuorumLost => "quorum-lost",
            Self::QuorumBack { .. } => "quorum-back",
            Self::Record(_) => "record",
            Self::Service { change, .. } => change.word(),
            Self::Missed { .. } => "missed",
            Self::Fact(_) => FACT,
        }
    }

    /// Returns the name that a filter such as `user:deploy` is compared with. This is the name of a user event, query
    /// or service, the stream of a record, or the key of a fact (a gossiped key-value pair).
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::User(event) => Some(&event.name),
            Self::Query(query) => Some(&query.name),
            Self::Record(record) => Some(&record.stream),
            Self::Service { service, .. } => Some(&service.name),
            Self::Fact(fact) => Some(&fact.key),
            _ => None,
        }
    }
}

/// Validates the name and payload of an event or query.
///
/// # Errors
/// Returns the violated limit as a phrase without a subject, such as "has no name", so that the caller can complete the
/// sentence.
pub fn check(name: &str, payload: &[u8]) -> Result<(), String> {
    if name.is_empty() {
        return Err("has no name".into());
    }
    if name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return Err(format!("needs a name of at most {NAME_BYTES_MAX} bytes without control characters"));
    }
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(format!("may have a payload of at most {PAYLOAD_BYTES_MAX} bytes, and this one is larger"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_name_and_payload_limits_are_exact() {
        assert_eq!(check(&"n".repeat(NAME_BYTES_MAX), &[0; PAYLOAD_BYTES_MAX]), Ok(()));
        for (name, bytes) in [
            (String::new(), 0),
            ("a\nb".into(), 0),
            ("n".repeat(NAME_BYTES_MAX + 1), 0),
            ("n".into(), PAYLOAD_BYTES_MAX + 1),
        ] {
            assert!(check(&name, &vec![0; bytes]).is_err(), "{name:?} {bytes}");
        }
    }
}
