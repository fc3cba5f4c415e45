//! The requests of clients, and the node's replies.

use crate::checkpoint::Checkpoint;
use crate::machine::streams::StreamsQuery;
use crate::node::message::LeaderResponse;
use quorate_protocol::api::progress::ProducerState;
use quorate_protocol::api::{
    Append, AppendOptions, Appended, ConsumerInfo, Member, OpenProducerResponse, Overview, RequestKind, ResponseKind,
    Transferred,
};
use quorate_protocol::events::Notification;
use quorate_protocol::listing::Listing;
use quorate_protocol::retention::RetentionStatus;
use quorate_protocol::topics::TopicResponse;
use quorate_raft::{Mono, NodeId};
use std::sync::Arc;

/// A request from a client.
#[derive(Clone, Debug)]
pub struct Request {
    /// The id that the matching `Output::Answer` carries.
    pub id: u64,
    /// A human-readable description of the client, such as `client ci (append)`.
    pub who: Arc<str>,
    /// The time at which the client stops waiting.
    pub deadline: Mono,
    /// The requested operation.
    pub what: RequestBody,
}

/// The operation in a client request. The client's role has already been authorized.
#[derive(Clone, Debug)]
pub enum RequestBody {
    /// Appends a batch of records.
    Append(Append),
    /// Appends a batch with options: an idempotency key or preconditions.
    AppendOnTerms(Append, Box<AppendOptions>),
    /// Any request other than an append.
    Ask(RequestKind),
}

/// The successful response to a client request.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The response to an append.
    Appended(Appended),
    /// The response to any kind of request that has no dedicated `Reply` variant.
    Answer(ResponseKind),
    /// The response to an event or a query.
    Notification(Notification),
    /// The response to [`RequestKind::Overview`].
    Overview(Box<Overview>),
    /// The retention status, in response to [`RequestKind::Keep`].
    Kept(RetentionStatus),
    /// The opened producer, in response to [`RequestKind::Open`].
    Opened(OpenProducerResponse),
    /// The response to a producer lookup.
    Producers(Vec<Option<ProducerState>>),
    /// The response to [`RequestKind::Consume`].
    Consumers(Vec<ConsumerInfo>),
    /// The response to [`RequestKind::Streams`].
    Streams(Box<StreamsQuery>),
    /// A snapshot of the replicated state, in response to [`RequestKind::SavedState`].
    State(Box<Checkpoint>),
    /// The encoded response of a state machine.
    Machine(Vec<u8>),
    /// The response to a request about topics.
    Topics(TopicResponse),
    /// The members, and whether their list is complete.
    Members(Listing<Member>),
}

impl From<LeaderResponse> for Reply {
    fn from(answer: LeaderResponse) -> Self {
        Self::Answer(match answer {
            LeaderResponse::Kept(kept) => return Self::Kept(kept),
            LeaderResponse::Opened(opened) => return Self::Opened(opened),
            LeaderResponse::Producers(states) => return Self::Producers(states),
            LeaderResponse::Consumers(consumers) => return Self::Consumers(consumers),
            LeaderResponse::Machine(body) => return Self::Machine(body),
            LeaderResponse::Topics(body) => {
                return Self::Topics(quorate_protocol::codec::decode(&body, "topics").unwrap_or_default());
            }
            LeaderResponse::Removed => ResponseKind::Removed,
            LeaderResponse::Readable { next } => ResponseKind::Readable { next },
            LeaderResponse::Transferred { from, to, ms } => ResponseKind::Transferred(Transferred { from, to, ms }),
            LeaderResponse::Forgotten { name, nodes } => {
                ResponseKind::Forgotten { name, nodes: nodes.into_iter().map(NodeId::get).collect() }
            }
            LeaderResponse::Operated(operated) => ResponseKind::Operated(operated),
            LeaderResponse::Autopilot(answer) => ResponseKind::Autopilot(answer),
            LeaderResponse::Tags(tags) => ResponseKind::Tags(tags),
        })
    }
}
