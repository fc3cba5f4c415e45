//! Records: what clients append to a log, and what readers receive.

pub use quorate_protocol::limits::Illegal;
pub use quorate_protocol::record::{Record, Stored};
