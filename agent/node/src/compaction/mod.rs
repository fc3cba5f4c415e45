//! The parts of compaction that read the disk, and therefore run outside the event loop.
//!
//! `machine/retention/compaction.rs` has the replicated state, and `node/replica/log/compactor.rs` leads the rounds.

mod dead_records;
mod job;
mod records;

pub use crate::sizes::CARRY_BYTES;
pub use job::{Job, JobResult};
pub use records::{BaseReader, RecordRef, offset_at, position_in};
