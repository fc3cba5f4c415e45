//! The state machine of the key-value store: the current values of all stores, and the results of recent writes.
//!
//! The leader has already evaluated comparisons and limits, so the records only state what changes.

mod checkpoint;
mod entry;
mod sessions;
mod state;

pub(crate) use entry::{Version, qualified};
pub(crate) use sessions::{Lookup, WriteResult, result_bytes};
pub use state::Keys;

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
