//! Tests with real processes. They are one program, so that the tests of all areas run side by side.
//! Each folder covers one subject, which the first line of its `mod.rs` states.
//!
//! `.ci/full-tests` runs this program. `smoke.rs` selects the tests for `cargo test --workspace`.
#![allow(clippy::unwrap_used)]

#[path = "../harness/mod.rs"]
mod harness;

mod access;
mod backup;
mod claims;
mod cli;
mod consumers;
mod diagnostics;
mod host;
mod hostile;
mod http;
mod kafka;
mod keys;
mod ledger;
mod library;
mod manual;
mod membership;
mod outcomes;
mod procedures;
mod records;
mod replication;
mod services;
mod state;
mod storage;
mod support;
mod topics;
mod views;
