//! Tracks the last write to each record key, for appends with the precondition that a key is unmodified.
//!
//! The tracking may report an unmodified key as modified, but never the reverse. There are two causes: a leader starts
//! tracking only when it sees the first such precondition, and many keys share each slot of the hash table.

use quorate_protocol::record::outlines;
use xxhash_rust::xxh3::Xxh3;

/// The number of hash table slots (2 MiB in total).
const SLOTS: usize = 1 << 18;

/// A lossy hash table of the last write to each record key.
#[derive(Debug, Default)]
pub(super) struct KeyWrites {
    /// For each slot, the offset after the last record whose key hashes to it. Empty until the first lookup.
    ends: Vec<u64>,
}

fn slot_of(stream: &str, key: &str) -> usize {
    let mut hash = Xxh3::new();
    hash.update(stream.as_bytes());
    hash.update(&[0]);
    hash.update(key.as_bytes());
    (hash.digest() % SLOTS as u64) as usize
}

impl KeyWrites {
    /// Returns whether any precondition has enabled key tracking.
    pub(super) fn is_tracking(&self) -> bool {
        !self.ends.is_empty()
    }

    /// Returns an upper bound for the last write to `key` in `stream`: no record at or after the returned offset has
    /// that key. `end` is the end offset of the log.
    pub(super) fn end_of(&mut self, stream: &str, key: &str, end: u64) -> u64 {
        if self.ends.is_empty() {
            self.ends = vec![end; SLOTS];
        }
        self.ends.get(slot_of(stream, key)).copied().unwrap_or(end)
    }

    /// Records the keys of a batch that was appended at offset `base`.
    pub(super) fn written(&mut self, base: u64, batch: &[u8]) {
        for (offset, outline) in (base..).zip(outlines(batch).into_iter().flatten().flatten()) {
            let key = outline.key().unwrap_or_default();
            if let Some(end) = self.ends.get_mut(slot_of(outline.stream, key)) {
                *end = offset + 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::record::{Record, encode_batch};

    #[test]
    fn written_key_is_never_reported_as_unmodified() {
        let mut touched = KeyWrites::default();
        assert_eq!(touched.end_of("orders", "a", 5), 5, "earlier writes are unknown");
        let record = |key: &str| Record { stream: "orders".into(), key: key.into(), ..Record::of("") };
        let batch = encode_batch([record("a"), record("b"), record("a")].iter()).unwrap();
        touched.written(7, &batch);
        assert_eq!((touched.end_of("orders", "a", 10), touched.end_of("orders", "b", 10)), (10, 9));
        assert_eq!(touched.end_of("other", "a", 10), 5);
    }
}
