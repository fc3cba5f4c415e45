//! The records that the test appends, and the numbers that represent records in the history.

use super::keys::is_store_record;
use crate::cli::tools::numbered::NumberedRecords;
use quorate_protocol::record::Record;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(super) const RECORDS: NumberedRecords = NumberedRecords { stream: "torture", keys: 128, size };
/// Minimum and maximum size of a record's value in bytes. Most values are near the minimum; some are near the maximum.
const BYTES: (usize, usize) = (32, 3_000);
/// The two highest bits of the number of a record of the key-value store.
const INTERNAL_TAG: u64 = 0b10;

fn size(number: u64) -> usize {
    // One record in sixteen is large.
    if number % 16 == 3 { BYTES.1 - (number % 997) as usize } else { BYTES.0 + (number % 89) as usize }
}

/// Returns the result of [`NumberedRecords::number`] or, for a record of the key-value store, a hash for which
/// [`is_internal`] is true.
pub(super) fn number(of: &Record, offset: u64) -> u64 {
    if is_store_record(of) {
        let parts = [of.stream.as_bytes(), of.kind.as_bytes(), of.key.as_bytes(), &of.value];
        return INTERNAL_TAG << 62 | parts.iter().fold(offset, |seed, part| xxh3_64_with_seed(part, seed)) >> 2;
    }
    RECORDS.number(of, offset)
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
        assert!(!is_internal(&of("$kv/other", "1")) && !is_internal(&number(&RECORDS.record(7), 5)));
        assert_ne!(of("$kv/torture", "1"), of("$kv/torture", "2"));
    }

    #[test]
    fn every_shard_has_a_key() {
        for shards in 1..=crate::cli::tools::torture::topic::SHARDS_MAX {
            let indexes = (0..RECORDS.keys)
                .map(|number| quorate_protocol::topics::shard_index(RECORDS.key(number).as_bytes(), shards));
            assert_eq!(indexes.collect::<std::collections::BTreeSet<_>>().len(), shards as usize);
        }
    }

    #[test]
    fn torture_record_yields_its_number_unless_altered() {
        for n in [0, 1, 3, 19, 0xdead_beef] {
            assert_eq!(number(&RECORDS.record(n), 5), n);
            let mut altered = RECORDS.record(n);
            let mut value = altered.value.to_vec();
            let last = value.len() - 1;
            value[last] ^= 1;
            altered.value = value.into();
            assert_eq!(number(&altered, 5), u64::MAX - 5);
            altered = RECORDS.record(n);
            altered.key.push('x');
            assert_eq!(number(&altered, 6), u64::MAX - 6);
        }
    }
}
