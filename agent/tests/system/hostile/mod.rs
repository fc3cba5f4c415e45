//! Tests a cluster of real processes against a malicious member, which has a valid cluster certificate and its own key,
//! completes the handshake, and then sends arbitrary messages. `teams` does the same for a team's member.
//! `denial_of_service` tries to exhaust an agent's resources.
//!
//! There is one test for each class of misbehaviour. `raft/tests/hostile.rs`, `membership/tests/hostile.rs` and
//! `tests/decoders` cover the rest.

mod malicious_peer;

mod denial_of_service;
mod forged_messages;
mod names;
mod secrets;
mod teams;
