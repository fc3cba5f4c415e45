//! Tests a cluster of real processes against a malicious member, which has a valid cluster certificate and its own key,
//! completes the handshake, and then sends arbitrary messages. `teams` does the same for a team's member.
//!
//! There is one test for each class of misbehaviour. `raft/tests/hostile.rs`, `membership/tests/hostile.rs` and
//! `tests/decoders` cover the rest.
#![allow(clippy::unwrap_used)]

#[allow(dead_code)]
#[path = "../process/cluster.rs"]
mod cluster;
mod malicious_peer;
#[allow(dead_code)]
#[path = "../process/program.rs"]
mod program;
#[allow(dead_code)]
#[path = "../process/said.rs"]
mod said;
#[allow(dead_code)]
#[path = "../access/team_member.rs"]
mod team_member;

mod forged_messages;
mod names;
mod secrets;
mod teams;
