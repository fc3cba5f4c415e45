//! Decodes and encodes record batches in Kafka's message format 2.
//!
//! ```text
//!  0  i64  offset of the first record     23  i32  offset of the last record, relative to the first
//!  8  i32  size of the following bytes    27  i64  time of the first record, 35 i64 of the newest
//! 12  i32  leader epoch                   43  i64  producer id, 51 i16 its epoch, 53 i32 first sequence number
//! 16  i8   format = 2                     57  i32  number of records
//! 17  u32  CRC-32C of the following bytes 61  records, which may be compressed together
//! 21  i16  attributes
//! ```

use super::compression::{Failure, decompress};
use super::primitives::{Decoder, Encoder, Malformed};
use crate::gateway::kafka::error::{Error, ErrorCode};
use bytes::{BufMut, Bytes};
use quorate_protocol::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, HEADERS_MAX};

const HEADER_BYTES: usize = 61;
const FORMAT_AT: usize = 16;
const CHECKED_FROM: usize = 21;
const FORMAT: u8 = 2;
const CODEC_BITS: i16 = 0x07;
const LOG_APPEND_TIME: i16 = 0x08;
const TRANSACTIONAL_OR_CONTROL: i16 = 0x30;
/// The maximum number of headers in a record. Three reserved headers and the log's deduplication header may be added.
const RECORD_HEADERS_MAX: usize = HEADERS_MAX - 4;

/// A Kafka record. `B` is the type of its byte strings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KafkaRecord<B> {
    pub(crate) key: Option<B>,
    pub(crate) value: Option<B>,
    pub(crate) headers: Vec<(B, Option<B>)>,
}

/// An idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerId {
    pub(crate) id: i64,
    pub(crate) epoch: i16,
}

/// A produced batch with a valid header and checksum. Its records are still encoded.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    pub(crate) producer: Option<ProducerId>,
    /// The sequence number of the first record, if there is a producer.
    pub(crate) sequence: u32,
    pub(crate) count: usize,
    /// The timestamp that those of the records are relative to.
    base_time_ms: i64,
    codec: i16,
    records: Bytes,
}

impl From<Malformed> for Error {
    fn from(why: Malformed) -> Self {
        Self::new(ErrorCode::InvalidRecord, format!("the batch is malformed: {why}"))
    }
}

impl Batch {
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, Error> {
        if bytes.get(FORMAT_AT).is_some_and(|format| *format < FORMAT) {
            return Err(Error::old_format());
        }
        let from = &mut Decoder::new(bytes);
        let (_offset, size) = (from.i64()?, from.i32()?);
        if usize::try_from(size) != Ok(from.rest().len()) {
            return Err(Malformed::Length.into());
        }
        let (_leader_epoch, format, checksum) = (from.i32()?, from.i8()?, from.i32()?);
        if format != FORMAT as i8 || checksum as u32 != crc32c::crc32c(from.rest()) {
            return Err(Error::new(ErrorCode::CorruptMessage, "the batch has a wrong checksum, or an unknown format"));
        }
        let (attributes, _last_offset) = (from.i16()?, from.i32()?);
        let (base_time_ms, _latest_time) = (from.i64()?, from.i64()?);
        if attributes & TRANSACTIONAL_OR_CONTROL != 0 {
            return Err(Error::no_transactions(ErrorCode::InvalidRecord));
        }
        let (producer, sequence, count) =
            (ProducerId { id: from.i64()?, epoch: from.i16()? }, from.i32()?, from.i32()?);
        let producer = (producer.id >= 0).then_some(producer);
        if count <= 0 || producer.is_some() && sequence < 0 {
            return Err(Error::new(ErrorCode::InvalidRecord, "the batch is empty, or has a negative sequence number"));
        }
        if count as usize > BATCH_RECORDS_MAX {
            return Err(Error::batch_too_large());
        }
        let (codec, records) = (attributes & CODEC_BITS, from.rest().clone());
        Ok(Self { producer, sequence: sequence as u32, count: count as usize, base_time_ms, codec, records })
    }

    /// Returns the size of the batch as its producer has sent it.
    pub(crate) fn sent_bytes(&self) -> usize {
        HEADER_BYTES + self.records.len()
    }

    pub(crate) fn is_compressed(&self) -> bool {
        self.codec != 0
    }

    /// Decompresses the records, and passes each to `accept` with its timestamp.
    pub(crate) fn for_each(
        &self,
        mut accept: impl FnMut(KafkaRecord<Bytes>, i64) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let records =
            decompress(self.codec, self.records.clone(), BATCH_BYTES_MAX).map_err(|failure| match failure {
                Failure::TooLarge => Error::batch_too_large(),
                Failure::Undecodable => Error::new(ErrorCode::InvalidRecord, "the batch cannot be decompressed"),
            })?;
        let from = &mut Decoder::new(records);
        for _ in 0..self.count {
            let (record, time_delta) = decode_record(from)?;
            accept(record, self.base_time_ms.wrapping_add(time_delta))?;
        }
        if from.rest().is_empty() { Ok(()) } else { Err(Malformed::Length.into()) }
    }
}

fn decode_record(from: &mut Decoder) -> Result<(KafkaRecord<Bytes>, i64), Error> {
    let (size, before) = (from.varint()?, from.rest().len());
    let (_attributes, time_delta, _offset) = (from.i8()?, from.varint()?, from.varint()?);
    let (key, value, count) = (from.varint_bytes()?, from.varint_bytes()?, from.varint()?);
    if !(0..=RECORD_HEADERS_MAX as i64).contains(&count) {
        let why = format!("a record may have {RECORD_HEADERS_MAX} headers, and this has {count}");
        return Err(Error::new(ErrorCode::InvalidRecord, why));
    }
    let mut headers = Vec::with_capacity(count as usize);
    for _ in 0..count {
        headers.push((from.varint_bytes()?.ok_or(Malformed::Length)?, from.varint_bytes()?));
    }
    if size != (before - from.rest().len()) as i64 {
        return Err(Malformed::Length.into());
    }
    Ok((KafkaRecord { key, value, headers }, time_delta))
}

/// The time of a fetched record, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timestamp {
    /// The log's time, which all records of a batch must share.
    LogAppend(i64),
    /// The producer's time.
    Create(i64),
}

impl Timestamp {
    pub(crate) fn ms(self) -> i64 {
        let (Self::LogAppend(ms) | Self::Create(ms)) = self;
        ms
    }
}

/// Writes one uncompressed batch.
pub(crate) struct BatchWriter {
    out: Vec<u8>,
    first: u64,
    last: u64,
    base_time: Timestamp,
    latest_ms: i64,
    count: i32,
    /// Holds a record until its size is known.
    record: Vec<u8>,
}

impl BatchWriter {
    /// Starts a batch at the offset `first`. If it stays empty, it moves its reader past that offset.
    pub(crate) fn new(first: u64, base_time: Timestamp) -> Self {
        Self {
            out: vec![0; HEADER_BYTES],
            first,
            last: first,
            base_time,
            latest_ms: base_time.ms(),
            count: 0,
            record: Vec::new(),
        }
    }

    /// Returns whether a record can be added to this batch, unless that has reached `size` bytes.
    pub(crate) fn accepts(&self, offset: u64, time: Timestamp, size: usize) -> bool {
        let has_close_time = match (self.base_time, time) {
            // Some clients decode the difference as 32 bits.
            (Timestamp::Create(base), Timestamp::Create(ms)) => ms.abs_diff(base) <= i32::MAX as u64 / 2,
            (base, time) => base == time,
        };
        has_close_time && offset - self.first <= i32::MAX as u64 && self.out.len() < size
    }

    pub(crate) fn push(&mut self, offset: u64, time: Timestamp, record: &KafkaRecord<impl AsRef<[u8]>>) {
        self.latest_ms = self.latest_ms.max(time.ms());
        let (body, attributes) = (&mut self.record, 0);
        body.clear();
        body.put_i8(attributes);
        body.put_varint(time.ms() - self.base_time.ms());
        body.put_varint((offset - self.first) as i64);
        body.put_varint_bytes(record.key.as_ref().map(AsRef::as_ref));
        body.put_varint_bytes(record.value.as_ref().map(AsRef::as_ref));
        body.put_varint(record.headers.len() as i64);
        for (name, value) in &record.headers {
            body.put_varint_bytes(Some(name.as_ref()));
            body.put_varint_bytes(value.as_ref().map(AsRef::as_ref));
        }
        self.out.put_varint_bytes(Some(body));
        (self.last, self.count) = (offset, self.count + 1);
    }

    /// Returns the batch, and the offset after it.
    pub(crate) fn finish(mut self) -> (Bytes, u64) {
        let (size, leader_epoch, checksum) = (self.out.len() as i32 - 12, -1, 0);
        let mut header = &mut self.out[..HEADER_BYTES];
        header.put_u64(self.first);
        header.put_i32(size);
        header.put_i32(leader_epoch);
        header.put_u8(FORMAT);
        header.put_u32(checksum);
        header.put_i16(if matches!(self.base_time, Timestamp::LogAppend(_)) { LOG_APPEND_TIME } else { 0 });
        header.put_i32((self.last - self.first) as i32);
        header.put_i64(self.base_time.ms());
        header.put_i64(self.latest_ms);
        // No producer id, epoch or sequence number.
        header.put_bytes(0xff, 14);
        header.put_i32(self.count);
        let checksum = crc32c::crc32c(&self.out[CHECKED_FROM..]);
        self.out[FORMAT_AT + 1..CHECKED_FROM].copy_from_slice(&checksum.to_be_bytes());
        (self.out.into(), self.last + 1)
    }
}
