//! The syntax for log positions, shared by all commands and options that take one.
//!
//! The parser does not access the log: `+5`, `-5` and times are resolved to offsets later, when the log is read.
//!
//! ```text
//! start     the first readable record
//! end       the end of the committed log: only new records
//! N         offset N
//! +N        N records after the first readable one
//! -N        N records before the end of the committed log; `quorate tail` counts only records that match its filters
//! A:B       from offset A up to, but not including, offset B
//! @TIME     the first record at or after a time: @2026-11-20T15:00:00Z, @2026-11-20, @2026-11-20 15:00, @15:00
//! @-SPAN    the first record at or after that long ago, e.g. @-1h
//! ```
//! A time is in UTC unless it has a UTC offset, as in `@2026-11-20T15:00+02:00`. A time without a date refers to today.

pub use quorate_protocol::offsets::{LogPosition, OffsetError, parse};

// The names of earlier releases.
#[doc(hidden)]
pub use self::LogPosition as Place;
