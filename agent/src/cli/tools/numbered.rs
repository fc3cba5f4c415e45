//! Generates self-checking records: each contains its number, and reveals any altered byte.

use quorate_protocol::record::Record;

/// Number of hexadecimal digits of the record number at the start of a value.
const DIGITS: usize = 16;

/// The records of one load. The contents of each are derived entirely from its number, so no two are equal.
pub(crate) struct NumberedRecords {
    pub(crate) stream: &'static str,
    /// Number of different keys.
    pub(crate) keys: u64,
    /// Returns the size in bytes of the value of the record with a given number.
    pub(crate) size: fn(u64) -> usize,
}

impl NumberedRecords {
    pub(crate) fn key(&self, number: u64) -> String {
        format!("k{}", number % self.keys)
    }

    pub(crate) fn record(&self, number: u64) -> Record {
        let (mut value, size) = (format!("{number:0DIGITS$x} "), (self.size)(number));
        let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        while value.len() < size {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            value.push(char::from(b'a' + (state >> 59) as u8 % 26));
        }
        Record { stream: self.stream.into(), key: self.key(number), ..Record::of(value) }
    }

    /// Returns the number that is embedded in the record `of`. If the record was altered or did not come from this
    /// load, the result is a number that is derived from `offset` and that no append uses.
    pub(crate) fn number(&self, of: &Record, offset: u64) -> u64 {
        let digits = of.value.get(..DIGITS).and_then(|digits| std::str::from_utf8(digits).ok());
        let number = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
        number.filter(|number| self.record(*number) == *of).unwrap_or(u64::MAX - offset)
    }
}
