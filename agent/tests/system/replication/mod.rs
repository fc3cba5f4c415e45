//! Tests that the log survives failovers, restarts, pauses and the loss of a quorum, and that replicas catch up.

pub(crate) mod catchup;
mod failover;
mod pause;
mod power;
mod quorum;
mod restart;
mod transfer;
