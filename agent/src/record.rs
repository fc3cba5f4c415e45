//! Records, and the encoding of a record batch inside a log entry. Clients, the log and readers all use this format.
//!
//! [`quorate_protocol::record`] has the details.

pub use quorate_protocol::record::{
    BATCH_HEADER_BYTES, Malformed, Outline, Outlines, RECORD_HEADER_BYTES, Record, Stored, check_batch, count,
    decode_batch, encode_batch, join, outlines,
};
