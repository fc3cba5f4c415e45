//! Replicated state machines that run in your own process.
//!
//! The documentation for users is in `quorate::state`.

mod check;
mod encoding;
mod error;
mod feed;
mod handle;
mod hashes;
mod ids;
mod interpreter;
mod losses;
mod machine;
mod msgpack;
mod nested_options;
mod open;
mod outbox;
mod publisher;
mod replay;
mod replica;
mod reports;
mod shared;
mod snapshot_policy;
mod snapshots;
mod submitter;
mod task;

pub use check::{Fault, FaultKind, check};
pub use encoding::DROPPED_EVENT;
pub use error::{Difference, Error, Rejection, StopReason};
pub use handle::{Applied, Machine};
pub use machine::{Context, IdLimits, SnapshotError, StateMachine, from_snapshot};
pub use open::Open;
pub use quorate_protocol::api::{Divergence, MachineInfo, ReadLevel, SnapshotInfo};
pub use replay::{Replay, replay};
pub use shared::ReplicaStatus;
