//! The measurements.

pub(crate) mod appends;
pub(crate) mod failover;
pub(crate) mod readers;
pub(crate) mod start;
mod turns;
