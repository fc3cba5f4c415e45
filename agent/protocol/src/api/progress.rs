//! Tracks how far a producer has read its input. When `append - --id` or `import` is run again, the command skips the
//! lines that it has already appended. It uses the stored progress to verify that those lines are unchanged.
//!
//! The log stores these values and never interprets them. The `pub` types appear in wire enums, but are not exported.

use serde::{Deserialize, Serialize};

/// The maximum number of producer names in one lookup. With names of 256 bytes, the request stays below 70 KiB.
pub const LOOKUP_NAMES_MAX: usize = 256;

/// The prefix of an input that a producer has read, described by its line count and its hash. The default value means
/// that nothing has been read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The number of input lines read so far.
    pub lines: u64,
    /// A chained XXH3 hash of those lines, as [`advance`](Self::advance) computes it. Zero if there are none.
    pub hash: u128,
}

impl Progress {
    /// Adds `line` to the line count and the hash of the input read so far. The hash is stored in the replicated log,
    /// so the way it is computed must never change.
    pub fn advance(&mut self, line: &[u8]) {
        use xxhash_rust::xxh3::xxh3_128;
        self.hash = xxh3_128([self.hash.to_le_bytes(), xxh3_128(line).to_le_bytes()].as_flattened());
        self.lines += 1;
    }
}

/// How far a producer had read its input at its last append, as stored in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredProgress {
    /// The part of the input that had been read at the last append.
    pub progress: Progress,
    /// The offset of the producer's first record that was appended together with a progress value (how far the input
    /// had been read).
    pub first_offset: u64,
}

/// A read-only request for the state of some producers. Unlike a request to open a producer, a lookup never creates the
/// producer and never fences off its current owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerLookup {
    /// The name of the client; the agent fills it in from the certificate.
    pub who: String,
    /// The names of the producers to look up.
    pub names: Vec<String>,
    /// The newest fencing token that the client has received for a producer. The leader must apply the entry that
    /// issued this token before it responds.
    pub min_token: u64,
}

/// The state of a producer, as stored in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerState {
    /// The number of records that the producer has appended.
    pub appended: u64,
    /// The input progress stored with the producer's last append, if any.
    pub stored: Option<StoredProgress>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(lines: &[&str]) -> Progress {
        let mut progress = Progress::default();
        lines.iter().for_each(|line| progress.advance(line.as_bytes()));
        progress
    }

    #[test]
    fn input_hash_covers_contents_order_and_line_boundaries() {
        for other in [["a", "bd"], ["bc", "a"], ["ab", "c"], ["abc", ""]] {
            assert_ne!(of(&["a", "bc"]).hash, of(&other).hash, "{other:?}");
        }
    }

    #[test]
    fn input_hash_matches_known_value() {
        assert_eq!(of(&["a", "bc"]), Progress { lines: 2, hash: 0x68b8_63b8_e95d_bb94_e91d_7d9c_5123_2072 });
    }
}
