//! The request and response types that clients and agents exchange. Plain data.
//!
//! [`crate::wire::rpc`] defines their encoding on a stream.

pub use crate::append_options::{AppendOptions, Expect, Idempotency, OpenProducerRequest, OpenProducerResponse};
pub use crate::consumers::{CONSUMERS_PAGE_MAX, Commit, ConsumerInfo, ConsumerRequest};
pub use crate::retention::{DedupRetention, Holder, HolderKind, Policy, RetentionRequest, RetentionStatus};
pub use crate::streams::{StreamInfo, StreamsRequest};
pub use quorate_protocol::api::{
    Append, AppendStages, Appended, AutopilotDecision, AutopilotExplained, AutopilotMember, AutopilotRequest,
    AutopilotResponse, AutopilotState, Code, Conflict, Counts, DamagedEntries, DiskHealth, DiskSpace, Divergence,
    Effect, Failure, Histogram, Latency, MACHINES_MAX, MachineInfo, Member, Operated, Overview, PINS_MAX, PinInfo,
    QueueLoad, ReadLevel, RecordFilter, RequestKind, ResponseKind, ScrubState, SnapshotInfo, Start, Status, TagsChange,
    TagsOf, TailFrom, Transferred, Verb,
};

// The names of earlier releases.
#[doc(hidden)]
pub use self::{
    AppendOptions as Terms, AutopilotRequest as AutopilotAsk, AutopilotResponse as AutopilotAnswer,
    CONSUMERS_PAGE_MAX as CONSUMERS_TOLD_MAX, ConsumerRequest as ConsumeAsk, DedupRetention as Memory,
    Idempotency as Once, OpenProducerRequest as Opening, OpenProducerResponse as Opened, RecordFilter as Only,
    RequestKind as Ask, ResponseKind as Answer, RetentionRequest as KeepAsk, RetentionStatus as Kept,
    StreamsRequest as StreamsAsk,
};
