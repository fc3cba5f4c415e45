//! The load that `quorate bench` generates, and its measurements.

pub mod generator;
pub mod keys;
pub mod latency;
mod pacer;
pub mod payload;
pub mod run;
pub mod shards;
