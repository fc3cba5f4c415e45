//! The three measurements.

pub(crate) mod appends;
pub(crate) mod failover;
pub(crate) mod start;
mod turns;
