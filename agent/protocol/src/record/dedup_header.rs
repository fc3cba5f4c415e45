//! The deduplication header of an idempotent append, by which every member recognises a retry.
//!
//! The leader adds the header to the append's first record, after the client's own headers. It flags this in two
//! reserved bytes: byte 13 of the record and byte 1 of the batch. Clients never write the header, and readers hide it.
//! Being part of the record, it is preserved wherever the record is copied.
//!
//! The header's value is a keyword followed by hexadecimal numbers, separated by dots. `SINCE` is the time of the
//! append, as the total seconds for which the log has had a leader. The optional `CONSUMER` part commits a consumer's
//! position, and is `ID.TOKEN.POSITION.NUMBER`.
//!
//! ```text
//! id.ID.COUNT.SINCE                                      or `brief` for a short-lived key; feature level 4
//! producer.ID.TOKEN.AT.COUNT.SINCE[.CONSUMER]            feature level 4
//! input.ID.TOKEN.AT.LINES.HASH.COUNT.SINCE[.CONSUMER]    a producer with its input position; feature level 5
//! once.ID.TARGETS.VALUES.CALLER.COUNT.SINCE              a key with its fingerprint; feature level 14
//! ```

use super::fingerprint::Fingerprint;
use super::{BATCH_HEADER_BYTES, DEDUP_HEADER_NAME, Malformed, Outline, join, outlines};
use crate::api::progress::Progress;
use crate::limits::HEADERS_MAX;
use bytes::{BufMut, BytesMut};

/// The maximum number of bytes that a dedup header adds to a record.
pub const DEDUP_HEADER_BYTES_MAX: usize = 256;

/// The identity by which an append is deduplicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum DedupSource {
    /// The hash of the client's idempotency key.
    Id {
        id: u128,
        /// Whether the key is remembered for minutes instead of a day.
        is_brief: bool,
    },
    /// The append comes from a producer. `id` is the hash of the producer's name, and `token` is the fencing token of
    /// the producer's owner. `at` is the number of records that the producer appended before this append.
    Producer { id: u128, token: u64, at: u64 },
}

/// A consumer position that is committed atomically with the append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct ConsumerCommit {
    /// The hash of the consumer's name.
    pub id: u128,
    pub token: u64,
    pub position: u64,
    pub number: u64,
}

/// The decoded dedup header of an idempotent append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct DedupHeader {
    pub key: DedupSource,
    pub commit: Option<ConsumerCommit>,
    /// How far the producer has read its input. Ignored unless `key` is a producer.
    pub progress: Option<Progress>,
    /// What the append or write has stored. Ignored unless `key` is a long-lived idempotency key.
    pub fingerprint: Option<Fingerprint>,
    /// The number of records in the append. For a write of keys, its fingerprint, or 1 if that is unknown.
    pub count: u32,
    /// When the append was written, in seconds on a clock that advances only while the log has a leader (the lease
    /// clock).
    pub lease_clock_s: u32,
}

/// Appends a dot and `number` in hexadecimal, zero-padded to at least `digits_min` digits.
fn put_hex_field(to: &mut Vec<u8>, number: impl Into<u128>, digits_min: u32) {
    let number = number.into();
    let digits = (u128::BITS - number.leading_zeros()).div_ceil(4).max(digits_min);
    to.push(b'.');
    to.extend((0..digits).rev().map(|digit| b"0123456789abcdef"[(number >> (4 * digit)) as usize % 16]));
}

impl DedupHeader {
    /// Encodes the header value. This runs for every idempotent append, so it avoids the slower `format!`.
    fn encode(&self) -> Vec<u8> {
        let mut text = Vec::with_capacity(DEDUP_HEADER_BYTES_MAX);
        match self.key {
            DedupSource::Id { id, is_brief } => {
                let fingerprint = self.fingerprint.filter(|_| !is_brief);
                text.put_slice(match fingerprint {
                    Some(_) => b"once",
                    None if is_brief => b"brief",
                    None => b"id",
                });
                put_hex_field(&mut text, id, 32);
                if let Some(Fingerprint { targets, values, caller }) = fingerprint {
                    [targets, values, caller].into_iter().for_each(|hash| put_hex_field(&mut text, hash, 1));
                }
            }
            DedupSource::Producer { id, token, at } => {
                text.put_slice(if self.progress.is_some() { b"input" } else { b"producer" });
                put_hex_field(&mut text, id, 32);
                put_hex_field(&mut text, token, 1);
                put_hex_field(&mut text, at, 1);
                if let Some(Progress { lines, hash }) = self.progress {
                    put_hex_field(&mut text, lines, 1);
                    put_hex_field(&mut text, hash, 32);
                }
            }
        }
        put_hex_field(&mut text, self.count, 1);
        put_hex_field(&mut text, self.lease_clock_s, 1);
        if let Some(ConsumerCommit { id, token, position, number }) = self.commit {
            put_hex_field(&mut text, id, 32);
            [token, position, number].into_iter().for_each(|number| put_hex_field(&mut text, number, 1));
        }
        text
    }

    fn parse(text: &[u8]) -> Option<Self> {
        let mut parts = std::str::from_utf8(text).ok()?.split('.');
        let (kind, id) = (parts.next()?, u128::from_str_radix(parts.next()?, 16).ok()?);
        let mut number = || u64::from_str_radix(parts.next()?, 16).ok();
        let key = match kind {
            "producer" | "input" => DedupSource::Producer { id, token: number()?, at: number()? },
            "id" | "brief" | "once" => DedupSource::Id { id, is_brief: kind == "brief" },
            _ => return None,
        };
        let progress = match kind {
            "input" => Some(Progress { lines: number()?, hash: u128::from_str_radix(parts.next()?, 16).ok()? }),
            _ => None,
        };
        let mut number = || u32::from_str_radix(parts.next()?, 16).ok();
        let fingerprint = match kind {
            "once" => Some(Fingerprint { targets: number()?, values: number()?, caller: number()? }),
            _ => None,
        };
        let (count, lease_clock_s) = (number()?, number()?);
        let commit = match parts.next() {
            None => None,
            Some(id) => {
                let id = u128::from_str_radix(id, 16).ok()?;
                let mut number = || u64::from_str_radix(parts.next()?, 16).ok();
                Some(ConsumerCommit { id, token: number()?, position: number()?, number: number()? })
            }
        };
        parts.next().is_none().then_some(Self { key, commit, progress, fingerprint, count, lease_clock_s })
    }
}

/// Returns `true` if the batch's first record has room for a dedup header. A record must not have more headers than
/// readers of every version accept.
pub fn can_add_header(batch: &[u8]) -> bool {
    let first = outlines(batch).ok().and_then(|mut all| all.next()?.ok());
    first.is_some_and(|first| first.lens[5] < HEADERS_MAX)
}

/// Like [`join`], but adds `dedup_header` to the first record of `batch`.
pub fn join_with_dedup_header(
    joined: &mut BytesMut,
    batch: &[u8],
    dedup_header: &DedupHeader,
) -> Result<u32, Malformed> {
    let value_at = outlines(batch)?.next().ok_or(Malformed::Count)??.value_at()?;
    let (head, value) = batch.split_at_checked(value_at).ok_or(Malformed::Length)?;
    let text = dedup_header.encode();
    let added = 4 + DEDUP_HEADER_NAME.len() + text.len();
    let mut marked = BytesMut::with_capacity(batch.len() + added);
    marked.put_slice(head);
    marked.put_u16_le(DEDUP_HEADER_NAME.len() as u16);
    marked.put_u16_le(text.len() as u16);
    marked.put_slice(DEDUP_HEADER_NAME.as_bytes());
    marked.put_slice(&text);
    marked.put_slice(value);
    let record = marked.get_mut(BATCH_HEADER_BYTES..).and_then(|rest| rest.first_chunk_mut::<24>());
    let record = record.ok_or(Malformed::Length)?;
    let len = u32::from_le_bytes([record[0], record[1], record[2], record[3]]) + added as u32;
    record[..4].copy_from_slice(&len.to_le_bytes());
    record[13] = 1;
    let headers = u16::from_le_bytes([record[22], record[23]]) + 1;
    record[22..].copy_from_slice(&headers.to_le_bytes());
    let count = join(joined, &marked)?;
    if let Some(byte) = joined.get_mut(1) {
        *byte |= if dedup_header.commit.is_some() { 3 } else { 1 };
    }
    Ok(count)
}

impl Outline<'_> {
    /// Returns the byte offset of the record's value from the start of the batch.
    fn value_at(&self) -> Result<usize, Malformed> {
        let value = self.parts()?.value.len();
        // The record's body starts 20 bytes after the start of the sequence number field, where the fixed header ends.
        // The value is the last part of the body.
        Ok(self.seq_at + 20 + self.body.len() - value)
    }

    /// Returns the record's dedup header, if it has one. Only the first record of an idempotent append does.
    pub fn dedup_header(&self) -> Option<DedupHeader> {
        if !self.has_dedup_header {
            return None;
        }
        let last = self.raw_headers().nth(self.lens[5].checked_sub(1)?);
        last.filter(|(name, _)| *name == DEDUP_HEADER_NAME.as_bytes()).and_then(|(_, value)| DedupHeader::parse(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Record, check_batch, decode_batch, encode_batch, has_dedup_header};

    const KEYS: [DedupSource; 3] = [
        DedupSource::Id { id: 7, is_brief: false },
        DedupSource::Id { id: u128::MAX, is_brief: true },
        DedupSource::Producer { id: u128::MAX, token: u64::MAX, at: u64::MAX },
    ];

    #[test]
    fn dedup_header_is_invisible_to_record_readers() {
        let rich = Record {
            stream: "orders".into(),
            key: "k".into(),
            kind: "t".into(),
            headers: vec![("a".into(), "1".into()); HEADERS_MAX - 1],
            correlation: "c".into(),
            causation: "d".into(),
            value: "hello".into(),
        };
        let records = [rich, Record::of("")];
        let batch = encode_batch(records.iter()).unwrap();
        let mut joined = BytesMut::new();
        assert_eq!(join(&mut joined, &batch), Ok(2));
        assert!(!has_dedup_header(&joined));
        for by in KEYS {
            let consumer_commit =
                ConsumerCommit { id: u128::MAX, token: u64::MAX, position: u64::MAX, number: u64::MAX };
            let progress = Some(Progress { lines: u64::MAX, hash: u128::MAX });
            let dedup_header = DedupHeader {
                key: by,
                commit: Some(consumer_commit),
                progress,
                fingerprint: Some(Fingerprint { targets: u32::MAX, values: u32::MAX, caller: u32::MAX }),
                count: u32::MAX,
                lease_clock_s: u32::MAX,
            };
            let before = joined.len();
            assert_eq!(join_with_dedup_header(&mut joined, &batch, &dedup_header), Ok(2));
            assert!(joined.len() + BATCH_HEADER_BYTES - before - batch.len() <= DEDUP_HEADER_BYTES_MAX);
        }
        assert!(has_dedup_header(&joined));
        let dedup_headers: Vec<_> = outlines(&joined).unwrap().map(|one| one.unwrap().dedup_header()).collect();
        assert!(
            dedup_headers.iter().flatten().all(|dedup_header| dedup_header
                .commit
                .is_some_and(|consumer_commit| consumer_commit.number == u64::MAX))
        );
        let dedup_headers: Vec<_> =
            dedup_headers.into_iter().map(|dedup_header| dedup_header.map(|dedup_header| dedup_header.key)).collect();
        let [a, b, c] = KEYS.map(Some);
        assert_eq!(dedup_headers, [None, None, a, None, b, None, c, None]);
        let joined = joined.freeze();
        let read: Vec<_> = decode_batch(&joined).unwrap().into_iter().map(|stored| stored.record).collect();
        assert_eq!(read, [&records[..], &records, &records, &records].concat());
        assert!(check_batch(&joined, 100).is_err(), "no client writes a mark");
    }

    #[test]
    fn dedup_header_encoding_is_stable() {
        let by = DedupSource::Producer { id: 0xab, token: 0x10f, at: 0 };
        let dedup_header = DedupHeader {
            key: by,
            commit: Some(ConsumerCommit { id: 0xcd, token: 1, position: 16, number: 0 }),
            progress: None,
            fingerprint: None,
            count: 3,
            lease_clock_s: 255,
        };
        let text = format!("producer.{:0>32}.10f.0.3.ff.{:0>32}.1.10.0", "ab", "cd").into_bytes();
        assert_eq!((DedupHeader::parse(&text), dedup_header.encode()), (Some(dedup_header), text));
        let dedup_header =
            DedupHeader { commit: None, progress: Some(Progress { lines: 17, hash: 0xef }), ..dedup_header };
        let text = format!("input.{:0>32}.10f.0.11.{:0>32}.3.ff", "ab", "ef").into_bytes();
        assert_eq!((DedupHeader::parse(&text), dedup_header.encode()), (Some(dedup_header), text));
        let key = DedupSource::Id { id: 0xab, is_brief: false };
        let fingerprint = Some(Fingerprint { targets: 10, values: 11, caller: 12 });
        let dedup_header = DedupHeader { key, progress: None, fingerprint, ..dedup_header };
        let text = format!("once.{:0>32}.a.b.c.3.ff", "ab").into_bytes();
        assert_eq!((DedupHeader::parse(&text), dedup_header.encode()), (Some(dedup_header), text));
    }

    proptest::proptest! {
        #[test]
        fn any_parsed_dedup_header_round_trips(text in "(input|producer|id|once)(\\.[0-9a-f]{0,9}){3,12}") {
            if let Some(dedup_header) = DedupHeader::parse(text.as_bytes()) {
                assert_eq!(DedupHeader::parse(&dedup_header.encode()), Some(dedup_header));
            }
        }
    }

    /// Reserved bytes in a record flag that it has a dedup header. Older versions may have written arbitrary values
    /// there, so the flag can be set by accident. A header that only resembles a dedup header must therefore not parse
    /// as one.
    #[test]
    fn malformed_dedup_header_is_not_parsed() {
        for text in ["", "id", "id.x.1.1", "id.1.1", "id.1.1.1.1", "other.1.1.1", "producer.1.1.1", "id.1.100000000.1"]
        {
            assert_eq!(DedupHeader::parse(text.as_bytes()), None, "{text}");
        }
    }
}
