//! The wire formats between agents, and between clients and agents. This module does no I/O and uses no clock.
//!
//! Lengths are untrusted: decoding is bounded and rejects trailing bytes.

pub use crate::codec::Malformed;

#[doc(hidden)]
pub mod enrol {
    //! The two frames of the ALPN `quorate-join/1`, with which an agent or a client obtains or renews its certificate.
    //!
    //! [`quorate_protocol::wire::enrol`] has the details.

    pub use quorate_protocol::wire::enrol::{
        EnrolRequest, Enrolled, decode_request, decode_response, encode_request, encode_response,
    };
}

pub mod found {
    //! The encoding of the records that match a tail's filters, each with its position in the log.
    //!
    //! [`quorate_protocol::wire::found`] has the details.

    pub use quorate_protocol::wire::found::{Found, RecordPosition, decode_found};

    // The names of earlier releases.
    #[doc(hidden)]
    pub use self::RecordPosition as Place;
}

#[cfg(feature = "node")]
pub mod peer {
    //! The frame format of messages between agents, on both the main peer connection and the bulk connection. The seed of a
    //! log id is its first eight bytes.
    //!
    //! [`quorate_node::wire`] has the details.

    pub use quorate_node::wire::{decode_peer, encode_peer};
}

pub mod rpc {
    //! The frame format of requests and responses between clients and agents, on `quorate-rpc/1` connections.
    //!
    //! [`quorate_protocol::wire::rpc`] has the details.

    #[doc(hidden)]
    pub use crate::api::{
        Answer, Ask, AutopilotAnswer, AutopilotAsk, CONSUMERS_TOLD_MAX, ConsumeAsk, KeepAsk, Kept, Memory, Once, Only,
        Opened, Opening, StreamsAsk, Terms,
    };
    pub use crate::api::{
        Append, AppendStages, Appended, AutopilotDecision, AutopilotExplained, AutopilotMember, AutopilotRequest,
        AutopilotResponse, AutopilotState, Code, Conflict, Counts, DamagedEntries, DiskHealth, DiskSpace, Divergence,
        Effect, Failure, Histogram, Latency, MACHINES_MAX, MachineInfo, Member, Operated, Overview, PINS_MAX, PinInfo,
        QueueLoad, ReadLevel, RecordFilter, RequestKind, ResponseKind, ScrubState, SnapshotInfo, Start, Status,
        TagsChange, TagsOf, TailFrom, Transferred, Verb,
    };
    pub use crate::append_options::{AppendOptions, Expect, Idempotency, OpenProducerRequest, OpenProducerResponse};
    pub use crate::consumers::{CONSUMERS_PAGE_MAX, Commit, ConsumerInfo, ConsumerRequest};
    pub use crate::retention::{DedupRetention, Holder, HolderKind, Policy, RetentionRequest, RetentionStatus};
    pub use crate::streams::{StreamInfo, StreamsRequest};
    pub use quorate_protocol::wire::rpc::{Request, Response};
}
