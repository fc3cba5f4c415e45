//! The fingerprint that is stored with an idempotency key, and distinguishes a retry from a reuse of that key.
//!
//! Fingerprints are stored in the log, so the way in which they are computed never changes.

use super::{kafka, outlines};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Hashes of what a write has stored, and of who sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    /// The stream and the key of each record, and whether it is a tombstone.
    pub targets: u32,
    /// The values.
    pub values: u32,
    /// The name in the caller's certificate.
    pub caller: u32,
}

/// A hash of a sequence of byte strings, which covers their boundaries.
#[derive(Default)]
struct Chain(u64);

impl Chain {
    fn add(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    fn of<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u32 {
        let mut chain = Self::default();
        parts.into_iter().for_each(|part| chain.add(part));
        chain.0 as u32
    }
}

impl Fingerprint {
    /// Returns the fingerprint of an append of the validated `batch`.
    pub fn of_append(caller: &str, batch: &[u8]) -> Self {
        let (mut targets, mut values) = (Chain::default(), Chain::default());
        for record in outlines(batch).into_iter().flatten().flatten() {
            let Ok(parts) = record.parts() else { break };
            targets.add(parts.stream.as_bytes());
            targets.add(parts.key.as_bytes());
            for (name, value) in parts.headers {
                if [kafka::KEY, kafka::KEY_BASE64, kafka::NULL_VALUE].contains(&name) {
                    targets.add(name.as_bytes());
                    targets.add(value.as_bytes());
                }
            }
            values.add(parts.value);
        }
        Self { targets: targets.0 as u32, values: values.0 as u32, caller: Chain::of([caller.as_bytes()]) }
    }

    /// Returns the fingerprint of a write of keys. Its keys and operations have a hash of their own.
    pub fn of_values<'a>(caller: &str, values: impl IntoIterator<Item = &'a [u8]>) -> Self {
        Self { targets: 0, values: Chain::of(values), caller: Chain::of([caller.as_bytes()]) }
    }

    /// Returns whether a write with this fingerprint counts as a retry of `first`.
    ///
    /// A retry may compute its values again, as with a timestamp in them. If another machine sends other values, however, it
    /// has more likely chosen the same key for something else.
    pub fn repeats(self, first: Self) -> bool {
        self.targets == first.targets && (self.caller == first.caller || self.values == first.values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Record, encode_batch};

    fn of(caller: &str, records: &[(&str, &str, &'static str)]) -> Fingerprint {
        let record = |&(stream, key, value): &(&str, &str, &'static str)| {
            let record = Record { stream: stream.into(), key: key.into(), ..Record::of(value) };
            if value.is_empty() { record.into_tombstone() } else { record }
        };
        Fingerprint::of_append(caller, &encode_batch(records.iter().map(record).collect::<Vec<_>>().iter()).unwrap())
    }

    #[test]
    fn retry_has_the_same_targets_and_from_another_caller_the_same_values() {
        let first = of("n1", &[("s", "k", "v")]);
        assert!(of("n1", &[("s", "k", "w")]).repeats(first) && of("n2", &[("s", "k", "v")]).repeats(first));
        assert!(!of("n2", &[("s", "k", "w")]).repeats(first));
        let others: [&[_]; 5] =
            [&[("t", "k", "v")], &[("s", "l", "v")], &[("sk", "", "v")], &[("s", "k", "")], &[("s", "k", "v"); 2]];
        for other in others {
            assert!(!of("n1", other).repeats(first), "{other:?}");
        }
    }

    #[test]
    fn stored_hashes_never_change() {
        assert_eq!(
            of("n1", &[("s", "k", "v")]),
            Fingerprint { targets: 0x4569_2aac, values: 0x3fb8_0714, caller: 0xd4b4_9b94 }
        );
    }
}
