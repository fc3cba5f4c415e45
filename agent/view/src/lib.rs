//! SQL tables in PostgreSQL or SQLite that follow a Quorate log.
//!
//! This crate is internal, and any version may change its API. Use the crate `quorate`, which re-exports the stable
//! part.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod view;
