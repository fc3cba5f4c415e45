//! The types and deterministic algorithms that Quorate's otherwise independent crates share.
//!
//! This crate is internal, and any version may change its API.

#![no_std]

#[cfg(feature = "text")]
extern crate std;

mod backoff;
mod node_id;
mod split_mix;
#[cfg(feature = "text")]
pub mod text;
mod token_bucket;

pub use backoff::Backoff;
pub use node_id::NodeId;
pub use split_mix::SplitMix64;
pub use token_bucket::TokenBucket;

/// The start of the year 2025, in seconds since the Unix epoch. A clock that shows an earlier time has not been set, so
/// nothing is founded or signed by it.
pub const EARLIEST_TIME_SECS: i64 = 1_735_689_600;
