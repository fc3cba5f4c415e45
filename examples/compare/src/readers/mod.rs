//! Readers of every kind, and the cluster on which they are measured.

mod endpoint;
pub(crate) mod figures;
pub(crate) mod fixture;
mod kafka;
mod native;
mod nats;
pub(crate) mod options;
mod sse;
mod tally;
