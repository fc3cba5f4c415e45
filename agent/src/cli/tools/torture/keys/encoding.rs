//! The names of the test's store, keys and lock, and the conversion between their text and the checker's numbers.

use quorate_protocol::history::keys::{Change, Version};
use quorate_protocol::kv::KeyValue;
use quorate_protocol::record::Record;
use quorate_protocol::record::kv::{Kind, STORE_STREAM};

pub(super) const STORE: &str = "torture";
pub(super) const LOCK: &str = "torture";
/// Number of keys. It is small, so that operations often conflict.
pub(super) const KEYS: u64 = 4;

/// Returns the text of a key or a value.
pub(super) fn text(number: u64) -> String {
    number.to_string()
}

/// Parses a key or a value. Text that the test has not written becomes a number that the test never uses.
pub(super) fn number(text: &[u8]) -> u64 {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}

pub(super) fn version(found: &KeyValue) -> Version {
    Version { revision: found.revision, value: number(&found.value) }
}

/// Returns whether the leader wrote `record` for the test's store: a change, or the result of a write.
pub(crate) fn is_store_record(record: &Record) -> bool {
    [STORE_STREAM, "$txn/"].iter().any(|prefix| record.stream.strip_prefix(prefix) == Some(STORE))
}

/// Returns the change of the test's store that `record` makes, if any.
pub(super) fn change(record: &Record) -> Option<Change> {
    let value = || (record.kind != Kind::Delete.name()).then(|| number(&record.value));
    let is_change = record.stream.strip_prefix(STORE_STREAM) == Some(STORE);
    is_change.then(|| Change { key: number(record.key.as_bytes()), value: value() })
}
