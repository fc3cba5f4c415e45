//! Checkpoints: files that hold the state of the built-in state machines as of one log entry, so that an agent need not
//! replay the whole log at startup.
//!
//! [`quorate_node::checkpoint`] has the details.

pub use quorate_node::checkpoint::{
    CHUNK_BYTES_MAX, Checkpoint, FILE_BYTES_MAX, Invalid, Loaded, RejectedCheckpoint, SaveError, Store, VERSION,
    Written, check, check_against_log, decode, encode, read_range, seed, verify,
};

// The names of earlier releases.
#[doc(hidden)]
pub use self::{
    RejectedCheckpoint as PassedOver, SaveError as Trouble, check_against_log as stands_in, read_range as piece,
};
