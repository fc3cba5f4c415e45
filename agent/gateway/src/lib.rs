//! The TCP ports of a Quorate agent: the HTTP API, the web console, and the ports for Kafka and Consul.
//!
//! This crate is internal, and any version may change its API. Use the crate `quorate`, which re-exports the stable
//! part.

#![cfg_attr(test, allow(clippy::unwrap_used))]

// The paths of these modules are the targets of their log lines, such as `quorate::gateway::kafka`.
pub mod accept;
#[cfg(feature = "http")]
pub mod gateway;
#[cfg(feature = "http")]
pub mod json;
