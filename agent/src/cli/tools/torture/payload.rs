//! Generates self-checking records: each identifies its append and reveals any altered byte.
//!
//! No two records are equal.

use super::keys::is_store_record;
use quorate_protocol::record::Record;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The stream that the test appends to.
const STREAM: &str = "torture";
/// Number of hexadecimal digits of the record number at the start of a value.
const DIGITS: usize = 16;
/// Minimum and maximum size of a record's value in bytes. Most values are near the minimum; some are near the maximum.
const BYTES: (usize, usize) = (32, 3_000);
/// Number of different keys.
const KEYS: u64 = 128;
/// The two highest bits of the number of a record of the key-value store.
const INTERNAL_TAG: u64 = 0b10;

/// Returns the key of the record for `number`.
pub(super) fn key(number: u64) -> String {
    format!("k{}", number % KEYS)
}

/// Returns the record for `number`. Its contents are derived entirely from the number.
pub(super) fn record(number: u64) -> Record {
    // One record in sixteen is large.
    let len = if number % 16 == 3 { BYTES.1 - (number % 997) as usize } else { BYTES.0 + (number % 89) as usize };
    let mut value = format!("{number:0DIGITS$x} ");
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    while value.len() < len {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        value.push(char::from(b'a' + (state >> 59) as u8 % 26));
    }
    Record { stream: STREAM.into(), key: key(number), ..Record::of(value) }
}

/// Returns the number that is embedded in the record `of`. If the record was altered or did not come from this test,
/// the result is a number that is derived from `offset` and that no append uses. For a record of the key-value
/// store, the result is a hash for which [`is_internal`] is true.
pub(super) fn number(of: &Record, offset: u64) -> u64 {
    if is_store_record(of) {
        let parts = [of.stream.as_bytes(), of.kind.as_bytes(), of.key.as_bytes(), &of.value];
        return INTERNAL_TAG << 62 | parts.iter().fold(offset, |seed, part| xxh3_64_with_seed(part, seed)) >> 2;
    }
    let digits = of.value.get(..DIGITS).and_then(|digits| std::str::from_utf8(digits).ok());
    let number = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
    number.filter(|number| record(*number) == *of).unwrap_or(u64::MAX - offset)
}

/// Returns whether `number` represents a record of the key-value store.
pub(super) fn is_internal(number: &u64) -> bool {
    number >> 62 == INTERNAL_TAG
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_of_the_tested_store_are_internal() {
        let of = |stream: &str, value: &'static str| number(&Record { stream: stream.into(), ..Record::of(value) }, 5);
        assert!(is_internal(&of("$kv/torture", "1")) && is_internal(&of("$txn/torture", "1")));
        assert!(!is_internal(&of("$kv/other", "1")) && !is_internal(&number(&record(7), 5)));
        assert_ne!(of("$kv/torture", "1"), of("$kv/torture", "2"));
    }

    #[test]
    fn every_shard_has_a_key() {
        for shards in 1..=crate::cli::tools::torture::topic::SHARDS_MAX {
            let indexes = (0..KEYS).map(|number| quorate_protocol::topics::shard_index(key(number).as_bytes(), shards));
            assert_eq!(indexes.collect::<std::collections::BTreeSet<_>>().len(), shards as usize);
        }
    }

    #[test]
    fn torture_record_yields_its_number_unless_altered() {
        for n in [0, 1, 3, 19, 0xdead_beef] {
            assert_eq!(number(&record(n), 5), n);
            let mut altered = record(n);
            let mut value = altered.value.to_vec();
            let last = value.len() - 1;
            value[last] ^= 1;
            altered.value = value.into();
            assert_eq!(number(&altered, 5), u64::MAX - 5);
            altered = record(n);
            altered.key.push('x');
            assert_eq!(number(&altered, 6), u64::MAX - 6);
        }
    }
}
