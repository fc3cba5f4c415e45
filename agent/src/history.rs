//! A consistency checker: verifies that the recorded client operations and responses could have come from a correct
//! log.
//!
//! The checker never contacts a cluster. The caller records a [`History`], reads the replicas and passes both in, so
//! the same checker serves `quorate torture`, the multi-process tests and your own tests.
//!
//! Offsets totally order all effects, so no search is needed. A history is valid exactly if the log matches the
//! responses, and every operation is ordered after all those that completed before it began. [`check`] therefore takes
//! O(n log n) and handles millions of operations.

pub use quorate_protocol::history::{
    Anomaly, Append, History, Kind, Level, ObservedRead, Outcome, Read, Replica, Span, Tail, Verdict, check,
    check_from, longest_silence,
};
