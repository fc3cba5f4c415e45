//! Checks that the data, messages and commands of every release still work.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, reason = "the system tests use the rest")]
#[path = "../harness/mod.rs"]
mod harness;

mod museum;
