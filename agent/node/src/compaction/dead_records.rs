//! Finds the records whose keys have newer ones, in bounded memory.
//!
//! A pass admits keys until its table is full, and then only follows those to the end. The next pass begins at the
//! first record that was not admitted.

use crate::machine::round_step::Size;
use crate::sizes;
use quorate_raft::mutant;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};

/// The first 128 bits of a cryptographic hash, so that no writer can choose a key that replaces another.
type KeyHash = [u8; 16];

/// The newest record of a key. The number is stored as bytes, so that the table needs no padding.
#[derive(Clone, Copy, Debug)]
struct Newest {
    number: [u8; 8],
    bytes: u32,
}

/// The dead ones among some records, which are numbered consecutively from 0.
#[derive(Debug, Default)]
pub(super) struct DeadRecords {
    bits: Vec<u64>,
    pub(super) size: Size,
    keys: HashMap<KeyHash, Newest, BuildHasherDefault<DefaultHasher>>,
}

impl DeadRecords {
    pub(super) fn contains(&self, number: u64) -> bool {
        self.bits.get((number / 64) as usize).is_some_and(|word| word >> (number % 64) & 1 == 1)
    }

    /// Notes the next record of this pass, which is not known to be dead. Returns `false` if its key is not admitted.
    pub(super) fn add(&mut self, number: u64, stream: &str, key: &[u8], bytes: usize) -> bool {
        let hash = hash_of(if mutant!(StreamsShareKeys) { "" } else { stream }, key);
        let newest = Newest { number: number.to_le_bytes(), bytes: bytes as u32 };
        if let Some(known) = self.keys.get_mut(&hash) {
            let replaced = std::mem::replace(known, newest);
            assert!(u64::from_le_bytes(replaced.number) < number, "a record would replace a newer one");
            self.mark(replaced);
        } else if self.keys.len() < sizes::current().pass_keys_max {
            self.keys.insert(hash, newest);
        } else {
            return false;
        }
        true
    }

    fn mark(&mut self, record: Newest) {
        let number = u64::from_le_bytes(record.number);
        assert!(!self.contains(number), "a dead record would be counted twice");
        let word = (number / 64) as usize;
        self.bits.resize(self.bits.len().max(word + 1), 0);
        self.bits[word] |= 1 << (number % 64);
        self.size.records += 1;
        self.size.bytes += u64::from(record.bytes);
    }

    /// Forgets the keys. After the last pass, also frees their table.
    pub(super) fn end_pass(&mut self, is_last: bool) {
        self.keys.clear();
        if is_last {
            self.keys.shrink_to_fit();
        }
    }
}

fn hash_of(stream: &str, key: &[u8]) -> KeyHash {
    let digest = Sha256::new().chain_update([stream.len() as u8]).chain_update(stream).chain_update(key).finalize();
    std::array::from_fn(|at| digest[at])
}
