//! The I/O layer of a Quorate agent: its sockets, threads, files, configuration, backups and HTTP API.
//!
//! This crate is internal, and any version may change its API. Use the crate `quorate`, which re-exports the stable
//! part.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod accept;
#[doc(hidden)]
pub mod backup;
pub mod config;
pub mod descriptor;
#[cfg(feature = "gateway")]
pub mod gateway;
#[cfg(feature = "gateway")]
pub mod json;
pub mod server;
