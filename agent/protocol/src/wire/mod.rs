//! The wire formats between agents, and between clients and agents. This module does no I/O and uses no clock.
//!
//! Lengths are untrusted: decoding is bounded and rejects trailing bytes.

#[doc(hidden)]
pub mod enrol;
pub mod fields;
pub mod found;
pub mod rpc;

pub use crate::codec::Malformed;
