//! Encodes and decodes the records of the key-value store, whose format [`kv`](super::kv) describes.

use super::kv::{AFTER, Kind, RESULT_STREAM, STORE_STREAM, WRITE};
use super::{BATCH_HEADER_BYTES, Malformed, Outline, RECORD_HEADER_BYTES, VERSION};
use bytes::{BufMut, BytesMut};

const LIMIT_STREAM: &str = "$kv";
const TTL: &str = "ttl";
const REVISION: &str = "revision";

/// Identifies a client's write, so that every member can store its result for retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteId {
    /// The id of the client's session.
    pub session: u64,
    /// The number of the write in that session.
    pub seq: u64,
    /// The lowest sequence number for which the client still awaits a result.
    pub awaited: u64,
}

/// The time to live of a key, in microseconds of the lease clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ttl {
    /// The leader's clock when it wrote the key.
    pub clock_us: u64,
    /// When the key expires, in microseconds of the lease clock.
    pub deadline_us: u64,
}

impl Ttl {
    /// Returns the time to live with which `record` has written its key.
    pub fn duration_of(record: &super::Record) -> Option<std::time::Duration> {
        let [clock_us, deadline_us] = numbers(&record.headers.iter().find(|(name, _)| name == TTL)?.1)?;
        Some(std::time::Duration::from_micros(deadline_us.saturating_sub(clock_us)))
    }
}

/// One record of the key-value store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct KvRecord<'a> {
    pub kind: Kind,
    pub store: &'a str,
    pub key: &'a str,
    pub value: &'a [u8],
    pub write: Option<WriteId>,
    pub after: Option<u64>,
    pub ttl: Option<Ttl>,
    pub revision: Option<u64>,
}

/// Returns whether a batch consists of records of the key-value store. Every member asks this for every entry, so it
/// reads only the first character of the first stream.
#[inline]
pub fn is_kv_batch(batch: &[u8]) -> bool {
    batch.get(BATCH_HEADER_BYTES + RECORD_HEADER_BYTES) == Some(&b'$')
}

/// Parses exactly `N` decimal numbers that are separated by dots.
pub fn numbers<const N: usize>(text: &str) -> Option<[u64; N]> {
    let (mut parts, mut numbers) = (text.split('.'), [0; N]);
    for number in &mut numbers {
        *number = parts.next()?.parse().ok()?;
    }
    parts.next().is_none().then_some(numbers)
}

impl<'a> KvRecord<'a> {
    /// Returns the two parts of the name of the record's stream.
    fn stream(&self) -> [&'a str; 2] {
        match self.kind {
            Kind::Put | Kind::Delete | Kind::Expire | Kind::DeletePrefix => [STORE_STREAM, self.store],
            Kind::Result => [RESULT_STREAM, self.store],
            Kind::Limit => [LIMIT_STREAM, ""],
        }
    }

    /// Returns the name of the record's stream.
    pub fn stream_name(&self) -> String {
        self.stream().concat()
    }

    /// Appends the record to `batch`, which may be empty. The stream sequence number is left zero.
    pub fn encode(&self, batch: &mut BytesMut) {
        if batch.is_empty() {
            batch.put_slice(&[VERSION, 0, 0, 0, 0, 0, 0, 0]);
        }
        let (start, stream, kind) = (batch.len(), self.stream(), self.kind.name());
        let headers = [self.write.is_some(), self.after.is_some(), self.ttl.is_some(), self.revision.is_some()];
        batch.put_bytes(0, 12);
        batch.put_slice(&[(stream[0].len() + stream[1].len()) as u8, 0]);
        for len in [self.key.len(), kind.len(), 0, 0, headers.into_iter().filter(|is_set| *is_set).count()] {
            batch.put_u16_le(len as u16);
        }
        for text in [stream[0], stream[1], self.key, kind] {
            batch.put_slice(text.as_bytes());
        }
        if let Some(WriteId { session, seq, awaited }) = self.write {
            put_header(batch, WRITE, &[session, seq, awaited]);
        }
        if let Some(offset) = self.after {
            put_header(batch, AFTER, &[offset]);
        }
        if let Some(Ttl { clock_us, deadline_us }) = self.ttl {
            put_header(batch, TTL, &[clock_us, deadline_us]);
        }
        if let Some(revision) = self.revision {
            put_header(batch, REVISION, &[revision]);
        }
        batch.put_slice(self.value);
        let len = (batch.len() - start - 4) as u32;
        batch[start..start + 4].copy_from_slice(&len.to_le_bytes());
        let count = u32::from_le_bytes([batch[4], batch[5], batch[6], batch[7]]) + 1;
        batch[4..8].copy_from_slice(&count.to_le_bytes());
    }

    /// Decodes a record of the key-value store: a change of keys, the result of a write, or a limit.
    pub fn decode(outline: &'a Outline<'_>) -> Result<Self, Malformed> {
        let parts = outline.parts()?;
        let decoded = || {
            let kind = Kind::named(parts.kind)?;
            let mut record = Self { kind, key: parts.key, value: parts.value, ..Self::default() };
            record.store = parts.stream.strip_prefix(record.stream()[0])?;
            for &(name, text) in &parts.headers {
                match name {
                    WRITE => {
                        let [session, seq, awaited] = numbers(text)?;
                        record.write = Some(WriteId { session, seq, awaited });
                    }
                    AFTER => record.after = Some(numbers::<1>(text)?[0]),
                    TTL => {
                        let [clock_us, deadline_us] = numbers(text)?;
                        record.ttl = Some(Ttl { clock_us, deadline_us });
                    }
                    REVISION => record.revision = Some(numbers::<1>(text)?[0]),
                    _ => return None,
                }
            }
            Some(record)
        };
        decoded().ok_or(Malformed::Limit)
    }
}

fn put_header(batch: &mut BytesMut, name: &str, numbers: &[u64]) {
    // The digits are written backwards. Three numbers of 20 digits and their dots fit.
    let (mut text, mut at) = ([b'.'; 64], 64);
    for &(mut number) in numbers.iter().rev() {
        loop {
            at -= 1;
            text[at] = b'0' + (number % 10) as u8;
            number /= 10;
            if number == 0 {
                break;
            }
        }
        at -= 1;
    }
    let text = &text[at + 1..];
    batch.put_u16_le(name.len() as u16);
    batch.put_u16_le(text.len() as u16);
    batch.put_slice(name.as_bytes());
    batch.put_slice(text);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{decode_batch, outlines};

    #[test]
    fn records_round_trip_and_are_ordinary_records_to_readers() {
        let write = Some(WriteId { session: u64::MAX, seq: u64::MAX, awaited: u64::MAX });
        let ttl = Some(Ttl { clock_us: 0, deadline_us: 10 });
        let base = KvRecord { store: "a/b", ..KvRecord::default() };
        let records = [
            KvRecord { key: "k", value: b"\0v", write, after: Some(7), ttl, ..base },
            KvRecord { kind: Kind::Expire, key: "k", revision: Some(0), ..base },
            KvRecord { kind: Kind::Result, value: b"r", ..base },
            KvRecord { kind: Kind::Limit, store: "", value: b"1.2", ..base },
        ];
        let mut batch = BytesMut::new();
        records.iter().for_each(|record| record.encode(&mut batch));
        assert!(is_kv_batch(&batch));
        for (outline, record) in outlines(&batch).unwrap().zip(records) {
            assert_eq!(KvRecord::decode(&outline.unwrap()), Ok(record));
        }
        let read = decode_batch(&batch.freeze()).unwrap();
        let streams: Vec<&str> = read.iter().map(|stored| stored.record.stream.as_str()).collect();
        assert_eq!(streams, ["$kv/a/b", "$kv/a/b", "$txn/a/b", "$kv"]);
        assert_eq!(read[0].record.headers[1..], [("after".into(), "7".into()), ("ttl".into(), "0.10".into())]);
    }
}
