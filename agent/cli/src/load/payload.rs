//! Generates benchmark records. Each contains its number and filler bytes derived from that number.
//!
//! Every record is unique, so that a lost, duplicated or altered record can be detected.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_protocol::limits::RECORD_BYTES_MAX_CEILING;
use quorate_protocol::record::{BATCH_HEADER_BYTES, RECORD_HEADER_BYTES, Record};
use std::ops::Range;

/// The stream that the benchmark appends to.
pub const STREAM: &str = "bench";
/// Minimum value size: a header with the run id and the record number, 16 hexadecimal digits each.
pub const SIZE_MIN: usize = 32;
/// Maximum value size.
pub const SIZE_MAX: usize = RECORD_BYTES_MAX_CEILING;
/// The number of different positions in the shared filler bytes at which a record's filler can start. It is a prime.
/// The record number selects the position, so that consecutive records have different filler.
const SHIFTS: u64 = 251;

/// Returns the on-disk size of an append of `batch` records with `size`-byte values, excluding the entry header.
pub fn batch_bytes(size: u32, batch: u32) -> u64 {
    let record = u64::from(size) + (RECORD_HEADER_BYTES + STREAM.len()) as u64;
    BATCH_HEADER_BYTES as u64 + u64::from(batch) * record
}

/// Generates the records of one run.
#[derive(Clone, Debug)]
pub struct Payload {
    /// Run id, which distinguishes these records from others in the log.
    run: u64,
    /// Size of a value in bytes.
    size: usize,
    filler: Bytes,
    /// The keys that the records use in turn. Records of the main log have none.
    keys: Vec<String>,
}

impl Payload {
    /// Creates a generator. `size` is clamped between [`SIZE_MIN`] and [`SIZE_MAX`].
    pub fn new(run: u64, size: usize) -> Self {
        let size = size.clamp(SIZE_MIN, SIZE_MAX);
        let mut state = 0x9e37_79b9_7f4a_7c15_u64;
        let letters = (0..size as u64 + SHIFTS).map(|_| {
            // Pseudo-random (xorshift) filler has no simple pattern that compression, for example, could exploit. Using
            // only letters keeps the output of `quorate tail` readable.
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            b'a' + (state % 26) as u8
        });
        Self { run, size, filler: letters.collect(), keys: Vec::new() }
    }

    /// Gives each record one of `keys`.
    pub fn with_keys(self, keys: Vec<String>) -> Self {
        Self { keys, ..self }
    }

    /// Returns the record with the given number.
    pub fn record(&self, number: u64) -> Record {
        Record { stream: STREAM.into(), key: self.key(number).into(), ..Record::of(self.value(number)) }
    }

    /// Replaces `records`, which this generator has made, with the records that have these `numbers`. Reuses their memory
    /// unless something else still refers to it.
    pub(crate) fn overwrite(&self, records: &mut Vec<Record>, mut numbers: Range<u64>) {
        records.retain_mut(|record| {
            let Some(number) = numbers.next() else { return false };
            self.key(number).clone_into(&mut record.key);
            record.value = self.value_in(std::mem::take(&mut record.value).try_into_mut().unwrap_or_default(), number);
            true
        });
        records.extend(numbers.map(|number| self.record(number)));
    }

    fn key(&self, number: u64) -> &str {
        number.checked_rem(self.keys.len() as u64).map_or("", |at| &self.keys[at as usize])
    }

    /// Returns the value of the record or put with the given number.
    pub fn value(&self, number: u64) -> Bytes {
        self.value_in(BytesMut::new(), number)
    }

    fn value_in(&self, mut value: BytesMut, number: u64) -> Bytes {
        value.clear();
        value.reserve(self.size);
        put_hex(&mut value, self.run);
        put_hex(&mut value, number);
        let shift = usize::try_from(number % SHIFTS).unwrap_or(0);
        value.extend_from_slice(&self.filler[shift..shift + self.size - SIZE_MIN]);
        value.freeze()
    }

    /// Returns the run id.
    pub fn run(&self) -> u64 {
        self.run
    }

    /// Parses the run id from a record's value.
    pub fn run_of(record: &Record) -> Option<u64> {
        get_hex(record.value.get(..16)?)
    }

    /// Returns the number of `record`, or `None` if it does not belong to this run.
    pub fn number(&self, record: &Record) -> Option<u64> {
        let number = get_hex(record.value.get(16..SIZE_MIN)?)?;
        (record.stream == STREAM && Self::run_of(record) == Some(self.run)).then_some(number)
    }
}

fn put_hex(out: &mut BytesMut, n: u64) {
    let digits: [u8; 16] = std::array::from_fn(|i| b"0123456789abcdef"[(n >> (60 - 4 * i)) as usize & 15]);
    out.put_slice(&digits);
}

fn get_hex(digits: &[u8]) -> Option<u64> {
    std::str::from_utf8(digits).ok().and_then(|digits| u64::from_str_radix(digits, 16).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_bytes_matches_encoded_batch_size() {
        for (size, batch) in [(32, 1), (256, 3), (4096, 7)] {
            let payload = Payload::new(7, size as usize);
            let records: Vec<_> = (0..u64::from(batch)).map(|n| payload.record(n)).collect();
            let encoded = quorate_protocol::record::encode_batch(records.iter()).unwrap();
            assert_eq!(encoded.len() as u64, batch_bytes(size, batch));
        }
    }

    #[test]
    fn overwritten_records_equal_new_ones_and_leave_their_copies_unchanged() {
        let payload = Payload::new(7, 64).with_keys(vec!["a".into(), "longer".into()]);
        let (mut records, mut copies) = (Vec::new(), Vec::new());
        for numbers in [0..2, 2..5, 5..6] {
            payload.overwrite(&mut records, numbers.clone());
            assert_eq!(records, Vec::from_iter(numbers.map(|number| payload.record(number))));
            copies.push(records[0].clone());
        }
        assert_eq!(copies, [0, 2, 5].map(|number| payload.record(number)));
    }

    #[test]
    fn generated_record_has_requested_size_and_embeds_its_number() {
        for size in [SIZE_MIN, SIZE_MIN + 1, 256, 4096] {
            let payload = Payload::new(7, size);
            for number in [0, 1, 250, 251, u64::MAX] {
                let record = payload.record(number);
                assert_eq!(record.value.len(), size);
                assert_eq!(payload.number(&record), Some(number));
                assert_eq!(Payload::new(8, size).number(&record), None);
            }
            assert_ne!(payload.record(1), payload.record(2));
        }
        assert_eq!(Payload::new(7, 64).number(&Record::of("hello")), None);
    }
}
