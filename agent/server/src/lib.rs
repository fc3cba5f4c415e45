//! The I/O layer of a Quorate agent: its sockets, threads, files, configuration and backups.
//!
//! This crate is internal, and any version may change its API. Use the crate `quorate`, which re-exports the stable
//! part.

#![cfg_attr(test, allow(clippy::unwrap_used))]

#[doc(hidden)]
pub mod backup;
pub mod config;
pub mod descriptor;
pub mod server;
