//! Bounded MessagePack encoding for control messages, and Base64 for binary data.
//!
//! Decoding treats lengths and nesting depth as untrusted, and rejects trailing bytes.

pub use quorate_protocol::codec::{Malformed, decode, encode, encode_named};
