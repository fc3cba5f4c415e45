//! Tuning options for the log. They affect disk and memory use, never durability.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::segment::{SEGMENT_BYTES_MAX, SEGMENT_HEADER_BYTES};

/// Tuning options for an open log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size at which a segment is full, in bytes, between 8 KiB and 1 GiB. A larger batch gets its own segment.
    /// Smaller segments make retention and repair more fine-grained, and larger ones mean fewer files. Defaults to 64
    /// MiB.
    pub segment_bytes: u64,
    /// The largest number of bytes preallocated with zeros at a time. The steps of a new segment grow to this size. A
    /// larger step means fewer syncs that also change the file length, but longer pauses. Defaults to 1 MiB.
    pub prepare_bytes: u64,
    /// The number of log bytes between points of the sparse in-memory index. A lookup reads about this much. Defaults
    /// to 64 KiB.
    pub index_every_bytes: u64,
    /// The number of bytes at the end of the log that every startup reads and verifies, even if index files for those
    /// segments exist. A small log is thus verified entirely. Older data is verified only when it is read or scrubbed
    /// (reread to detect corruption), so that startup time does not depend on the log's length. Defaults to 256 MiB,
    /// which takes about a quarter of a second.
    pub verify_at_open_bytes: u64,
    /// The random seed from which unique segment ids are derived. It must differ between startups, and need not be
    /// secret.
    pub seed: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            prepare_bytes: 1 << 20,
            index_every_bytes: 64 << 10,
            verify_at_open_bytes: 256 << 20,
            seed: 0,
        }
    }
}

impl Options {
    /// Clamps the options to their valid ranges.
    pub(super) fn clamped(mut self) -> Self {
        self.segment_bytes = self.segment_bytes.clamp(2 * SEGMENT_HEADER_BYTES as u64, SEGMENT_BYTES_MAX);
        self.prepare_bytes = self.prepare_bytes.clamp(SEGMENT_HEADER_BYTES as u64, self.segment_bytes);
        self
    }

    /// Derives a segment's unique id. It is never zero, and differs for each sequence number, seed and `boot_epoch`
    /// (the number of times the log has been opened).
    pub(super) fn uid(&self, boot_epoch: u64, seq: u64) -> u64 {
        let mut input = [0; 16];
        input[..8].copy_from_slice(&boot_epoch.to_le_bytes());
        input[8..].copy_from_slice(&seq.to_le_bytes());
        xxh3_64_with_seed(&input, self.seed).max(1)
    }
}
