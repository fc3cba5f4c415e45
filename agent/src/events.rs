//! Cluster events and queries, as delivered to handlers, `quorate watch` and clients. Plain data.
//!
//! Names and payloads are untrusted remote input: escape them before display.

pub use quorate_protocol::events::{
    EVENTS_STREAM, Event, EventMember, EventObject, FactEvent, Filter, KINDS, LogLine, MemberChange, NAME_BYTES_MAX,
    PATHS_QUERY, PAYLOAD_BYTES_MAX, PathsSeen, PayloadObject, QueryEnd, QueryEvent, QueryFailure, QueryReply,
    RecordEvent, SeenFrom, SeenTo, ServiceChange, ServiceObject, UserEvent, check,
};
