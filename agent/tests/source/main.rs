//! Checks rules about the source code itself.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, reason = "these tests have no prerequisites")]
#[path = "../harness/skip.rs"]
mod skip;

mod cancel_safety;
mod ci_index;
mod files;
mod imports;
mod levels;
mod profiles;
mod reference_tables;
mod skipped_tests;
