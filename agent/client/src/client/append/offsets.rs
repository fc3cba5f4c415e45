//! Validates the offsets in an agent's response to an append.

use quorate_protocol::api::Appended;

/// The reason why the offsets of a committed append are unknown.
pub(super) const MISMATCH: &str = "the response does not match the batch";

pub(super) fn matches_record_count(appended: &Appended, records: usize) -> bool {
    appended.last.checked_sub(appended.first).is_some_and(|more| more + 1 == records as u64)
}
