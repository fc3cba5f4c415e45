//! The request and response types that clients and agents exchange. Plain data.
//!
//! [`crate::wire::rpc`] defines their encoding on a stream.

pub mod ages;
pub mod allowances;
mod append;
mod autopilot;
pub mod brokers;
mod conflict;
pub mod control;
pub mod deletions;
pub(crate) mod failure;
pub mod group_admission;
pub mod group_offsets;
pub mod idle;
pub mod kafka_keys;
pub mod kafka_lookup;
mod level;
pub mod log_id;
pub(crate) mod machine;
pub(crate) mod measures;
mod members;
mod overview;
pub mod pins;
pub mod progress;
pub(crate) mod reason;
mod record_filter;
mod request;
mod response;
mod status;
pub mod stream_policy;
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
pub use conflict::{Conflict, REUSED_APPEND_ID, REUSED_WRITE_ID};
pub use failure::{Code, Effect, Failure, PARTIAL_TRIM, WriteEffect, not_applied, read_failed};
pub use level::LevelProtocol;
pub use machine::{CommandProtocol, MACHINE_BODY_BYTES_MAX, MachineRequest, NoError, Protocol, QueryProtocol};
pub use measures::{AppendStages, DamagedEntries, DiskHealth, DiskSpace, Histogram, Latency, QueueLoad, ScrubState};
pub use members::{Member, Operated, TagsChange, TagsOf, Transferred, Verb};
pub use overview::{Counts, Overview};
pub use overview::{KeyMetrics, PinMetrics, ShardMetrics};
pub use pins::{Divergence, MACHINES_MAX, MachineInfo, PINS_MAX, PinInfo, SnapshotInfo, StoppedReplica};
pub use reason::Reason;
pub use record_filter::RecordFilter;
pub use request::{Repeat, RequestKind};
pub use response::ResponseKind;
pub use status::Status;
pub use tail::{ReadLevel, Start, TailFrom};
pub use workers::{Directive, WorkerRequest};
