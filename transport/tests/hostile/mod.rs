//! Attacks by unauthenticated peers and misbehaving members. Each test checks
//! what the attacker receives, and that a pair of honest agents is unaffected.
#![allow(unreachable_pub)]

mod honest_pair;
mod own_cluster;
mod raw;
mod raw_peer;

mod connection_limits;
mod datagrams;
mod escapes;
mod frames;
mod joining;
mod junk;
mod protocol_violations;
mod revoked_keys;
mod secrets;
mod streams;
mod unauthenticated;
