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
