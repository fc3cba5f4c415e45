//! The decisions of a Quorate agent as one sans-I/O core, its replicated state, and the simulator that tests them.
//!
//! This crate is internal, and any version may change its API. Use the crate `quorate`, which re-exports the stable
//! part.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod bootstrap;
pub mod checkpoint;
pub mod compaction;
pub mod entry;
#[cfg(test)]
mod id_for_tests;
pub mod machine;
pub mod node;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
mod sizes;
pub mod start;
pub mod wire;
