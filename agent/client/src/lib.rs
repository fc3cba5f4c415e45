//! The client of a Quorate cluster, and the replicas of users' state machines that are built on it.
//!
//! This crate is internal, and any version may change its API. Use the crate `quorate`, which re-exports the stable
//! part.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod client;
pub mod id_map;
pub mod mutex;
pub mod named_file;
pub mod resolver;
pub mod state;
#[cfg(feature = "trust")]
pub mod trust;
