//! Fuzz tests for all decoders, using random bytes, mutated valid encodings and crafted hostile inputs. A decoder must
//! return a value or an error, never panic, and use memory proportional to its input.
//!
//! Each target runs for about a second; set `QUORATE_FUZZ_SECONDS` to run longer. Crate-private decoders are fuzzed in
//! their own crates: frames and handshakes in `quorate-transport`; on-disk frames, metadata and segments in
//! `quorate-raft`.
#![allow(clippy::unwrap_used)]

mod harness;

mod bombs;
mod checkpoint;
mod enrolment;
mod formation;
mod gossip;
mod lineage;
mod text;
mod topics;
mod wire;
