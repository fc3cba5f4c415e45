//! Records, and the encoding of a record batch inside a log entry. Clients, the log and readers all use this format.
//!
//! Values are opaque. The client encodes a batch once; the leader fills in the stream sequence numbers and any dedup
//! header before it computes the checksum.
//!
//! ```text
//! batch   0  u8   version = 1
//!         1  u8   0; 1 if a record has a dedup header; 3 if a dedup header also commits a consumer position
//!         2  u16  reserved = 0
//!         4  u32  number of records
//!         8  records, concatenated
//! record  0  u32  length of the rest of the record
//!         4  u64  stream sequence number; zero until the leader sets it
//!        12  u8   stream length, 13 u8 has a dedup header, 14 u16 key length, 16 u16 type length
//!        18  u16  correlation length, 20 u16 causation length, 22 u16 number of headers
//!        24  stream, key, type, correlation, causation, then headers {u16, u16, name, value}, then the value
//! ```
//! All integers are little-endian. A batch has no checksum of its own, because the entry's CRC covers it.

pub mod dead_letter;
pub mod dedup_header;
pub mod fingerprint;
pub mod kafka;
pub mod kv;
pub mod kv_codec;

use crate::limits::{self, BATCH_BYTES_MAX, BATCH_RECORDS_MAX, Illegal};
use bytes::{BufMut, Bytes, BytesMut};

const VERSION: u8 = 1;
/// The name of the deduplication header. The leader adds it to the first record of an idempotent append, so that
/// retries can be recognized.
const DEDUP_HEADER_NAME: &str = "quorate-once";
/// The size of the batch header, in bytes.
pub const BATCH_HEADER_BYTES: usize = 8;
/// The size of a record's fixed header, in bytes, including its length field.
pub const RECORD_HEADER_BYTES: usize = 24;

/// A record to append to the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The name of the record's stream. Must not be empty.
    pub stream: String,
    /// The record's key. Empty if it has none. [`effective_key`](Self::effective_key) also finds Kafka's keys.
    pub key: String,
    /// The record's application-defined type. Empty if it has none.
    pub kind: String,
    /// The headers, as names and values in the order in which they were written.
    pub headers: Vec<(String, String)>,
    /// The correlation id: identifies the request that started a chain of records. Empty if there is none.
    pub correlation: String,
    /// The causation id: identifies the record that caused this one. Empty if there is none.
    pub causation: String,
    /// The payload. May be empty.
    pub value: Bytes,
}

/// A record as stored in the log, with its stream sequence number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The record's sequence number in its stream, starting at 1.
    pub seq: u64,
    /// The record's contents, as the client appended them.
    pub record: Record,
}

/// An error in encoding or decoding a batch. It never includes the untrusted input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The batch is truncated, has trailing bytes or is too large.
    #[error("the batch does not have the length that its header gives")]
    Length,
    /// The batch has an unknown format version.
    #[error("batch version {0} is not known; upgrade this agent")]
    Version(u8),
    /// The batch has no records, or too many.
    #[error("a batch must have 1 to {BATCH_RECORDS_MAX} records")]
    Count,
    /// A text field is not valid UTF-8.
    #[error("a stream, key, type, header or id is not UTF-8")]
    Text,
    /// A stream, key or size violates a limit.
    #[error("a record breaks a limit")]
    Limit,
}

impl Record {
    /// Creates a record with `value` in the default stream.
    pub fn of(value: impl Into<Bytes>) -> Self {
        Self { stream: limits::STREAM_DEFAULT.into(), value: value.into(), ..Self::default() }
    }

    /// Validates all fields against their limits. `value_max` is the cluster's maximum value size.
    pub fn check(&self, value_max: usize) -> Result<(), Illegal> {
        let headers = self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let Self { stream, key, kind, correlation, causation, value, .. } = self;
        Parts { stream, key, kind, correlation, causation, headers, value }.check(value_max)
    }

    /// Returns the size of the encoded record, in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(n, v)| 4 + n.len() + v.len()).sum();
        let texts =
            self.stream.len() + self.key.len() + self.kind.len() + self.correlation.len() + self.causation.len();
        RECORD_HEADER_BYTES + texts + headers + self.value.len()
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le((self.encoded_len() - 4) as u32);
        out.put_u64_le(0);
        out.put_u8(self.stream.len() as u8);
        out.put_u8(0);
        for len in [self.key.len(), self.kind.len(), self.correlation.len(), self.causation.len(), self.headers.len()] {
            out.put_u16_le(len as u16);
        }
        for text in [&self.stream, &self.key, &self.kind, &self.correlation, &self.causation] {
            out.put_slice(text.as_bytes());
        }
        for (name, value) in &self.headers {
            out.put_u16_le(name.len() as u16);
            out.put_u16_le(value.len() as u16);
            out.put_slice(name.as_bytes());
            out.put_slice(value.as_bytes());
        }
        out.put_slice(&self.value);
    }
}

/// Encodes `records` as one batch.
///
/// Each record must have passed [`Record::check`]. There must be 1 to [`BATCH_RECORDS_MAX`] records, which together
/// must fit in [`BATCH_BYTES_MAX`].
pub fn encode_batch<'a>(records: impl ExactSizeIterator<Item = &'a Record> + Clone) -> Result<Bytes, Malformed> {
    if records.len() == 0 || records.len() > BATCH_RECORDS_MAX {
        return Err(Malformed::Count);
    }
    let total = BATCH_HEADER_BYTES + records.clone().map(Record::encoded_len).sum::<usize>();
    if total > BATCH_BYTES_MAX {
        return Err(Malformed::Length);
    }
    let mut out = BytesMut::with_capacity(total);
    out.put_u8(VERSION);
    out.put_slice(&[0; 3]);
    out.put_u32_le(records.len() as u32);
    for record in records {
        record.encode(&mut out);
    }
    Ok(out.freeze())
}

/// Adds `record`, which must have passed [`Record::check`], to `batch`, which may be empty. Fails like [`encode_batch`].
pub fn add_to_batch(batch: &mut BytesMut, record: &Record) -> Result<(), Malformed> {
    let count = count(batch).unwrap_or(0) + 1;
    if count as usize > BATCH_RECORDS_MAX {
        return Err(Malformed::Count);
    }
    if batch.len().max(BATCH_HEADER_BYTES) + record.encoded_len() > BATCH_BYTES_MAX {
        return Err(Malformed::Length);
    }
    if batch.is_empty() {
        batch.reserve(BATCH_HEADER_BYTES + record.encoded_len());
        batch.put_slice(&[VERSION, 0, 0, 0, 0, 0, 0, 0]);
    }
    batch[4..BATCH_HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
    record.encode(batch);
    Ok(())
}

/// A borrowed view of one record in a batch, with only the fields that the log needs decoded.
#[derive(Clone, Copy, Debug)]
pub struct Outline<'a> {
    /// Offset of the sequence field from the start of the batch.
    pub seq_at: usize,
    /// The stream's name.
    pub stream: &'a str,
    /// The record's body after the fixed header: texts, headers, value.
    body: &'a [u8],
    lens: [usize; 6],
    seq: u64,
    /// Whether the leader has added a deduplication header to the record, so that a retry of the append can be
    /// recognized.
    has_dedup_header: bool,
}

/// An iterator over the records of a batch that validates the structure as it goes. It ends after the first error.
#[derive(Clone, Debug)]
pub struct Outlines<'a> {
    batch: &'a [u8],
    at: usize,
    left: usize,
}

/// Returns `true` if the batch also commits a consumer's read position. The leader stores that position in the
/// deduplication header, which it adds to a record to recognize retries.
pub fn has_consumer_commits(batch: &[u8]) -> bool {
    batch.get(1).is_some_and(|byte| byte & 2 != 0)
}

/// Returns `true` if any record in the batch has a deduplication header, which the leader adds to recognize retries.
pub fn has_dedup_header(batch: &[u8]) -> bool {
    batch.get(1).is_some_and(|byte| *byte != 0)
}

/// Returns an iterator over the records of `batch`. An invalid version or record count fails immediately; other errors
/// surface during iteration.
pub fn outlines(batch: &[u8]) -> Result<Outlines<'_>, Malformed> {
    let header: &[u8; BATCH_HEADER_BYTES] = batch.first_chunk().ok_or(Malformed::Length)?;
    if header[0] != VERSION {
        return Err(Malformed::Version(header[0]));
    }
    let left = u32::from_le_bytes([header[4], header[5], header[6], header[7]]) as usize;
    if left == 0 || left > BATCH_RECORDS_MAX {
        return Err(Malformed::Count);
    }
    Ok(Outlines { batch, at: BATCH_HEADER_BYTES, left })
}

/// Returns the record count from the batch header.
pub fn count(batch: &[u8]) -> Result<u32, Malformed> {
    Ok(outlines(batch)?.left as u32)
}

impl<'a> Outlines<'a> {
    /// Advances to the next record of `stream` and returns the number of records skipped. It reads only lengths and
    /// stream names, so the batch must already be validated.
    pub fn skip_to(&mut self, stream: &str) -> usize {
        let before = self.left;
        while self.left > 0
            && let Some((head, body)) =
                self.batch.get(self.at..).and_then(<[u8]>::split_first_chunk::<RECORD_HEADER_BYTES>)
        {
            // Compare from the end, where most stream names differ.
            let is_named =
                |name: &[u8]| name.len() == stream.len() && name.iter().rev().eq(stream.as_bytes().iter().rev());
            if body.get(..head[12].into()).is_none_or(is_named) {
                break;
            }
            let len = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
            (self.at, self.left) = ((self.at + 4).saturating_add(len), self.left - 1);
        }
        before - self.left
    }

    #[inline(always)]
    fn step(&mut self) -> Result<Outline<'a>, Malformed> {
        let rest = self.batch.get(self.at..).ok_or(Malformed::Length)?;
        let (head, _) = rest.split_first_chunk::<RECORD_HEADER_BYTES>().ok_or(Malformed::Length)?;
        let u16_at = |i: usize| u16::from_le_bytes([head[i], head[i + 1]]) as usize;
        let len = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        let encoded = rest.get(..len.saturating_add(4)).ok_or(Malformed::Length)?;
        let body = encoded.get(RECORD_HEADER_BYTES..).ok_or(Malformed::Length)?;
        let lens = [head[12] as usize, u16_at(14), u16_at(16), u16_at(18), u16_at(20), u16_at(22)];
        let stream = text(body.get(..lens[0]).ok_or(Malformed::Length)?)?;
        let mut seq = [0; 8];
        seq.copy_from_slice(&head[4..12]);
        let (seq, has_dedup_header) = (u64::from_le_bytes(seq), head[13] != 0);
        let outline = Outline { seq_at: self.at + 4, stream, body, lens, seq, has_dedup_header };
        self.at += encoded.len();
        self.left -= 1;
        if self.left == 0 && self.at != self.batch.len() {
            return Err(Malformed::Length);
        }
        Ok(outline)
    }
}

impl<'a> Iterator for Outlines<'a> {
    type Item = Result<Outline<'a>, Malformed>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            return None;
        }
        let item = self.step();
        if item.is_err() {
            self.left = 0;
        }
        Some(item)
    }
}

#[inline]
fn text(bytes: &[u8]) -> Result<&str, Malformed> {
    // Fast path: most text fields are empty.
    if bytes.is_empty() {
        return Ok("");
    }
    std::str::from_utf8(bytes).map_err(|_| Malformed::Text)
}

impl<'b> Outline<'b> {
    /// Returns the record's stream sequence number, which is zero until the leader sets it.
    #[must_use]
    pub fn seq(&self) -> u64 {
        self.seq
    }

    /// Returns the size of the encoded record, in bytes.
    #[expect(clippy::len_without_is_empty, reason = "a record is never empty")]
    pub fn len(&self) -> usize {
        RECORD_HEADER_BYTES + self.body.len()
    }

    /// Returns the number of headers.
    pub fn headers(&self) -> usize {
        self.lens[5]
    }

    /// Returns the encoded bytes of the record. `batch` must be the batch that contains it.
    pub fn raw<'a>(&self, batch: &'a [u8]) -> &'a [u8] {
        let end = self.seq_at + RECORD_HEADER_BYTES - 4 + self.body.len();
        batch.get(self.seq_at - 4..end).unwrap_or_default()
    }

    /// Returns the key, without decoding the other fields.
    pub fn key(&self) -> Result<&'b str, Malformed> {
        let start = self.lens[0];
        text(self.body.get(start..start + self.lens[1]).ok_or(Malformed::Length)?)
    }

    /// Returns the value of the first header called `name`, or `None` if there is none or the record is malformed.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.parts().ok()?.headers.into_iter().find(|(own, _)| *own == name).map(|(_, value)| value)
    }

    /// Returns the name and the value of each header, without validating or allocating. Ends early if one is malformed.
    fn raw_headers(&self) -> impl Iterator<Item = (&'b [u8], &'b [u8])> + use<'b> {
        let mut rest = self.body.get(self.lens[..5].iter().sum()..).unwrap_or_default();
        (0..self.lens[5]).map_while(move |_| {
            let (lens, more) = rest.split_first_chunk::<4>()?;
            let (name, more) = more.split_at_checked(u16::from_le_bytes([lens[0], lens[1]]).into())?;
            let (value, more) = more.split_at_checked(u16::from_le_bytes([lens[2], lens[3]]).into())?;
            rest = more;
            Some((name, value))
        })
    }

    /// Decodes the record's fields as slices of the batch.
    #[inline]
    fn parts(&self) -> Result<Parts<'_>, Malformed> {
        let (mut rest, stream) = (self.body, self.stream);
        take(&mut rest, self.lens[0])?;
        let key = text(take(&mut rest, self.lens[1])?)?;
        let kind = text(take(&mut rest, self.lens[2])?)?;
        let correlation = text(take(&mut rest, self.lens[3])?)?;
        let causation = text(take(&mut rest, self.lens[4])?)?;
        if self.lens[5] > limits::HEADERS_MAX + usize::from(self.has_dedup_header) {
            return Err(Malformed::Limit);
        }
        let mut headers = Vec::with_capacity(self.lens[5]);
        for _ in 0..self.lens[5] {
            let lens = take(&mut rest, 4)?;
            let (n, v) = (u16::from_le_bytes([lens[0], lens[1]]), u16::from_le_bytes([lens[2], lens[3]]));
            let name = text(take(&mut rest, n.into())?)?;
            headers.push((name, text(take(&mut rest, v.into())?)?));
        }
        if self.has_dedup_header && headers.last().is_some_and(|(name, _)| *name == DEDUP_HEADER_NAME) {
            headers.pop();
        }
        Ok(Parts { stream, key, kind, correlation, causation, headers, value: rest })
    }

    /// Decodes the complete record. `batch` must be the buffer that contains it; the returned value shares that buffer.
    pub fn read(&self, batch: &Bytes) -> Result<Stored, Malformed> {
        let Parts { stream, key, kind, correlation, causation, headers, value } = self.parts()?;
        let record = Record {
            stream: stream.into(),
            key: key.into(),
            kind: kind.into(),
            headers: headers.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
            correlation: correlation.into(),
            causation: causation.into(),
            value: batch.slice_ref(value),
        };
        Ok(Stored { seq: self.seq, record })
    }
}

/// A record's fields, borrowed from a batch. Only the header list allocates.
struct Parts<'a> {
    stream: &'a str,
    key: &'a str,
    kind: &'a str,
    correlation: &'a str,
    causation: &'a str,
    headers: Vec<(&'a str, &'a str)>,
    value: &'a [u8],
}

impl Parts<'_> {
    fn check(&self, value_max: usize) -> Result<(), Illegal> {
        limits::check_stream(self.stream)?;
        limits::check_key(self.key)?;
        limits::check_label("type", self.kind)?;
        limits::check_label("correlation id", self.correlation)?;
        limits::check_label("causation id", self.causation)?;
        if self.headers.len() > limits::HEADERS_MAX {
            let why = format!("at most {}, these are {}", limits::HEADERS_MAX, self.headers.len());
            return Err(Illegal { what: "headers", shown: String::new(), why });
        }
        for (name, value) in &self.headers {
            limits::check_header(name, value)?;
        }
        let headers: usize = self.headers.iter().map(|(n, v)| 4 + n.len() + v.len()).sum();
        let texts = [self.stream, self.key, self.kind, self.correlation, self.causation];
        let overhead = RECORD_HEADER_BYTES + headers + texts.iter().map(|text| text.len()).sum::<usize>();
        if overhead > limits::RECORD_OVERHEAD_MAX {
            let why = format!(
                "headers and names may take {} bytes together, these take {overhead}",
                limits::RECORD_OVERHEAD_MAX
            );
            return Err(Illegal { what: "record", shown: String::new(), why });
        }
        if self.value.len() > value_max {
            let why = format!("at most {value_max} bytes, this has {}", self.value.len());
            return Err(Illegal { what: "value", shown: String::new(), why });
        }
        Ok(())
    }
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Result<&'a [u8], Malformed> {
    let (head, tail) = rest.split_at_checked(len).ok_or(Malformed::Length)?;
    *rest = tail;
    Ok(head)
}

/// Decodes a single record that has no batch header. The value shares the buffer `bytes`.
pub(crate) fn read_one(bytes: &Bytes) -> Result<Stored, Malformed> {
    outline_one(bytes)?.read(bytes)
}

/// Returns the outline of a single record that has no batch header.
pub(crate) fn outline_one(bytes: &[u8]) -> Result<Outline<'_>, Malformed> {
    Outlines { batch: bytes, at: 0, left: 1 }.step()
}

/// Returns the record of a validated `batch` whose [`Outline::seq_at`] is `seq_at`.
pub fn outline_at(batch: &[u8], seq_at: usize) -> Result<Outline<'_>, Malformed> {
    Outlines { batch, at: seq_at.saturating_sub(4), left: usize::MAX }.step()
}

/// Decodes all records of a batch. Their values share the batch's buffer.
pub fn decode_batch(batch: &Bytes) -> Result<Vec<Stored>, Malformed> {
    outlines(batch)?.map(|outline| outline?.read(batch)).collect()
}

/// Appends the records of `batch` to the batch in `joined`, which may be empty, and returns the number of records
/// added. The caller must enforce the batch limits.
pub fn join(joined: &mut BytesMut, batch: &[u8]) -> Result<u32, Malformed> {
    let added = count(batch)?;
    if joined.is_empty() {
        joined.extend_from_slice(batch);
        return Ok(added);
    }
    let existing = count(joined)?;
    joined.extend_from_slice(batch.get(BATCH_HEADER_BYTES..).ok_or(Malformed::Length)?);
    if let Some(field) = joined.get_mut(4..8) {
        field.copy_from_slice(&existing.saturating_add(added).to_le_bytes());
    }
    Ok(added)
}

/// Validates an untrusted batch against all limits and returns its record count. An agent calls this before it accepts
/// an append.
pub fn check_batch(batch: &Bytes, value_max: usize) -> Result<u32, Malformed> {
    if batch.len() > BATCH_BYTES_MAX {
        return Err(Malformed::Length);
    }
    let mut n = 0;
    let outlines = outlines(batch)?;
    // Only the leader may write deduplication headers, so reject a client's batch that has one.
    if has_dedup_header(batch) && !quorate_raft::mutant!(ForgedMarkTaken) {
        return Err(Malformed::Limit);
    }
    for outline in outlines {
        let outline = outline?;
        if outline.has_dedup_header && !quorate_raft::mutant!(ForgedMarkTaken) {
            return Err(Malformed::Limit);
        }
        outline.parts()?.check(value_max).map_err(|_| Malformed::Limit)?;
        n += 1;
    }
    Ok(n)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sample_record() -> Record {
        Record {
            stream: "orders".into(),
            key: "alice".into(),
            kind: "order.created".into(),
            headers: vec![("a".into(), "1".into()), ("b".into(), String::new())],
            correlation: "c".into(),
            causation: "d".into(),
            value: Bytes::from_static(b"hello"),
        }
    }

    #[test]
    fn batch_round_trips() {
        let records = [sample_record(), Record::of("")];
        let batch = encode_batch(records.iter()).unwrap();
        let back = decode_batch(&batch).unwrap();
        assert_eq!(back.iter().map(|s| &s.record).collect::<Vec<_>>(), records.iter().collect::<Vec<_>>());
        assert_eq!(check_batch(&batch, 5), Ok(2));
        assert_eq!(check_batch(&batch, 4), Err(Malformed::Limit));
    }

    #[test]
    fn one_header_may_fill_the_metadata() {
        let with_header = |bytes| Record { headers: vec![("h".into(), "x".repeat(bytes))], ..Record::of("") };
        let fitting = limits::RECORD_OVERHEAD_MAX - with_header(0).encoded_len();
        assert!(with_header(fitting + 1).check(0).is_err());
        let batch = encode_batch([Record::of(""), with_header(fitting)].iter()).unwrap();
        assert_eq!(check_batch(&batch, 0), Ok(2));
        assert_eq!(decode_batch(&batch).unwrap()[1].record, with_header(fitting));
    }

    #[test]
    fn joined_batches_preserve_record_order() {
        let (one, two) = (
            encode_batch([sample_record()].iter()).unwrap(),
            encode_batch([Record::of("x"), sample_record()].iter()).unwrap(),
        );
        let mut joined = BytesMut::new();
        assert_eq!(join(&mut joined, &one), Ok(1));
        assert_eq!(join(&mut joined, &two), Ok(2));
        let records: Vec<_> = decode_batch(&joined.freeze()).unwrap().into_iter().map(|s| s.record).collect();
        assert_eq!(records, [sample_record(), Record::of("x"), sample_record()]);
        assert!(join(&mut BytesMut::new(), b"junk").is_err());
    }

    #[test]
    fn truncated_or_overlong_batch_is_rejected() {
        let batch = encode_batch([sample_record(), sample_record()].iter()).unwrap();
        for len in 0..batch.len() {
            assert!(decode_batch(&batch.slice(..len)).is_err(), "{len}");
        }
        let longer = Bytes::from([batch.as_ref(), b"x"].concat());
        assert_eq!(decode_batch(&longer), Err(Malformed::Length));
    }

    proptest! {
        #[test]
        fn batch_validation_never_panics_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..200), count in 1u8..4) {
            let mut junk = vec![1, 0, 0, 0, count, 0, 0, 0];
            junk.extend(bytes);
            let _ = check_batch(&Bytes::from(junk), 100);
        }
    }
}
