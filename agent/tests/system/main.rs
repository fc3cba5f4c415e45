//! Tests with real processes. They are one program, so that the tests of all areas run side by side.
//!
//! `.ci/full-tests` runs this program. `smoke.rs` selects the tests for `cargo test --workspace`.
#![allow(clippy::unwrap_used)]

#[path = "../harness/mod.rs"]
mod harness;

mod access;
mod claims;
mod cli;
mod hostile;
mod http;
mod kafka;
mod ledger;
mod outcomes;
mod process;
mod state;
mod topics;
mod views;
