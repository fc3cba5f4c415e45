//! The request and response types that clients and agents exchange. Plain data.
//!
//! [`crate::wire::rpc`] defines their encoding on a stream.

#[cfg(feature = "node")]
pub(crate) mod ages;
mod append;
mod autopilot;
mod conflict;
pub(crate) mod failure;
pub(crate) mod log_id;
mod machine;
pub(crate) mod measures;
mod members;
mod overview;
pub(crate) mod pins;
pub(crate) mod progress;
mod record_filter;
mod request;
mod response;
mod status;
mod tail;
mod workers;

pub use crate::append_options::{AppendOptions, Expect, Idempotency, OpenProducerRequest, OpenProducerResponse};
pub use crate::consumers::{CONSUMERS_PAGE_MAX, Commit, ConsumerInfo, ConsumerRequest};
pub use crate::retention::{DedupRetention, Holder, HolderKind, Policy, RetentionRequest, RetentionStatus};
pub use crate::streams::{StreamInfo, StreamsRequest};
pub use append::{Append, Appended};
pub use autopilot::{
    AutopilotDecision, AutopilotExplained, AutopilotMember, AutopilotRequest, AutopilotResponse, AutopilotState,
};
pub use conflict::Conflict;
pub use failure::{Code, Effect, Failure};
#[cfg(any(feature = "client", feature = "node"))]
pub(crate) use failure::{PARTIAL_TRIM, WriteEffect};
pub(crate) use machine::{MACHINE_BODY_BYTES_MAX, MachineRequest, Protocol};
pub use measures::{AppendStages, DamagedEntries, DiskHealth, DiskSpace, Histogram, Latency, QueueLoad, ScrubState};
pub use members::{Member, Operated, TagsChange, TagsOf, Transferred, Verb};
pub use overview::{Counts, Overview};
#[cfg(feature = "node")]
pub(crate) use overview::{KeyMetrics, PinMetrics, ShardMetrics};
pub use pins::{Divergence, MACHINES_MAX, MachineInfo, PINS_MAX, PinInfo, SnapshotInfo};
pub use record_filter::RecordFilter;
pub use request::RequestKind;
pub use response::ResponseKind;
pub use status::Status;
pub use tail::{ReadLevel, Start, TailFrom};
#[cfg(any(feature = "client", feature = "node"))]
pub(crate) use workers::{Directive, WorkerRequest};

// Aliases that keep the names of earlier releases working.
#[doc(hidden)]
pub use self::{
    AppendOptions as Terms, AutopilotRequest as AutopilotAsk, AutopilotResponse as AutopilotAnswer,
    CONSUMERS_PAGE_MAX as CONSUMERS_TOLD_MAX, ConsumerRequest as ConsumeAsk, DedupRetention as Memory,
    Idempotency as Once, OpenProducerRequest as Opening, OpenProducerResponse as Opened, RecordFilter as Only,
    RequestKind as Ask, ResponseKind as Answer, RetentionRequest as KeepAsk, RetentionStatus as Kept,
    StreamsRequest as StreamsAsk,
};
