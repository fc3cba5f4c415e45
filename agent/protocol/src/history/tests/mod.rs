//! Tests the checker on histories that are valid by construction, and on the same histories with one injected anomaly.
//!
//! The expected results do not depend on the checker: valid histories are generated from a real sequential log, and a
//! brute-force search that ignores offsets evaluates the same histories.

mod good;
mod injected;
mod keys;
mod linearizability;
mod trimmed;
