//! Parsing and formatting of human-readable durations: `250ms`, `10s`, `5m`, `2h`, `7d`, `1h30m`.
//!
//! A number without a unit is rejected, except for 0.

pub use quorate_protocol::duration::{DURATION_MAX, DurationError, parse, written};
