//! The measurements.

pub(crate) mod appends;
pub(crate) mod failover;
pub(crate) mod hard_loads;
pub(crate) mod readers;
pub(crate) mod start;
mod turns;
