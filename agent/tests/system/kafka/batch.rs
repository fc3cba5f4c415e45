//! Builds and parses Kafka's record batches by hand, because `kafka-protocol` drops duplicate headers and builds no
//! invalid batches.

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::records::RecordBatchDecoder;
use std::io::Write;

/// The attribute of a batch whose timestamps are those of the log.
const LOG_APPEND_TIME: i16 = 1 << 3;
/// The timestamp of produced records, unless a test chooses others.
const BASE_TIME_MS: i64 = 1;
/// The start of snappy's xerial framing: a magic number and two versions.
pub(super) const XERIAL_HEADER: &[u8] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";

/// A Kafka record. `None` is null.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
    pub(super) headers: Vec<(String, Option<Bytes>)>,
}

impl Message {
    pub(super) fn of(value: impl AsRef<[u8]>) -> Self {
        Self { value: Some(Bytes::copy_from_slice(value.as_ref())), ..Self::default() }
    }

    pub(super) fn key(self, key: impl AsRef<[u8]>) -> Self {
        Self { key: Some(Bytes::copy_from_slice(key.as_ref())), ..self }
    }

    pub(super) fn header(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.headers.push((name.into(), Some(Bytes::copy_from_slice(value.as_ref()))));
        self
    }

    pub(super) fn null_header(mut self, name: &str) -> Self {
        self.headers.push((name.into(), None));
        self
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Codec {
    Gzip,
    Snappy,
    XerialSnappy,
    Lz4,
    Zstd,
}

impl Codec {
    pub(super) const ALL: [Self; 5] = [Self::Gzip, Self::Snappy, Self::XerialSnappy, Self::Lz4, Self::Zstd];

    pub(super) fn attribute(self) -> i16 {
        match self {
            Self::Gzip => 1,
            Self::Snappy | Self::XerialSnappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }

    pub(super) fn compress(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Gzip => {
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
                encoder.write_all(bytes).unwrap();
                encoder.finish().unwrap()
            }
            Self::Snappy => snap::raw::Encoder::new().compress_vec(bytes).unwrap(),
            Self::XerialSnappy => bytes.chunks(32 << 10).fold(XERIAL_HEADER.to_vec(), |mut framed, chunk| {
                let block = Self::Snappy.compress(chunk);
                framed.put_i32(block.len() as i32);
                framed.put_slice(&block);
                framed
            }),
            Self::Lz4 => {
                let info = lz4_flex::frame::FrameInfo::new().block_size(lz4_flex::frame::BlockSize::Max64KB);
                let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
                encoder.write_all(bytes).unwrap();
                encoder.finish().unwrap()
            }
            Self::Zstd => ruzstd::encoding::compress_to_vec(bytes, ruzstd::encoding::CompressionLevel::Fastest),
        }
    }
}

/// A batch in message format 2. A test may set the fields to values that contradict each other.
#[derive(Clone)]
pub(super) struct Batch {
    pub(super) attributes: i16,
    /// The producer's id and epoch, and the sequence number of the first record.
    pub(super) producer: (i64, i16, i32),
    pub(super) count: i32,
    /// The encoded records, compressed if the attributes say so.
    pub(super) records: Vec<u8>,
}

impl Batch {
    pub(super) fn new(messages: &[Message]) -> Self {
        Self::stamped(messages, |_| BASE_TIME_MS)
    }

    /// Creates a batch in which the record at each index has the timestamp `time_ms(index)`.
    pub(super) fn stamped(messages: &[Message], time_ms: impl Fn(usize) -> i64) -> Self {
        let mut records = Vec::new();
        for (index, message) in messages.iter().enumerate() {
            // The attributes.
            let mut record = vec![0];
            put_varint(&mut record, time_ms(index) - BASE_TIME_MS);
            put_varint(&mut record, index as i64);
            put_field(&mut record, message.key.as_deref());
            put_field(&mut record, message.value.as_deref());
            put_varint(&mut record, message.headers.len() as i64);
            for (name, value) in &message.headers {
                put_field(&mut record, Some(name.as_bytes()));
                put_field(&mut record, value.as_deref());
            }
            put_field(&mut records, Some(&record));
        }
        Self { attributes: 0, producer: (-1, -1, -1), count: messages.len() as i32, records }
    }

    /// Creates a batch of records that have only a value.
    pub(super) fn of(values: &[impl AsRef<[u8]>]) -> Self {
        Self::new(&values.iter().map(Message::of).collect::<Vec<_>>())
    }

    pub(super) fn by(self, producer: i64, epoch: i16, sequence: i32) -> Self {
        Self { producer: (producer, epoch, sequence), ..self }
    }

    pub(super) fn compressed(self, codec: Codec) -> Self {
        Self { attributes: codec.attribute(), records: codec.compress(&self.records), ..self }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut checked = Vec::new();
        checked.put_i16(self.attributes);
        checked.put_i32(self.count.wrapping_sub(1));
        // The first and the greatest timestamp. Brokers ignore the second.
        checked.put_i64(BASE_TIME_MS);
        checked.put_i64(BASE_TIME_MS);
        checked.put_i64(self.producer.0);
        checked.put_i16(self.producer.1);
        checked.put_i32(self.producer.2);
        checked.put_i32(self.count);
        checked.put_slice(&self.records);

        let mut batch = vec![0; 8];
        batch.put_i32(checked.len() as i32 + 9);
        batch.put_i32(-1);
        batch.put_i8(2);
        batch.put_u32(crc32c::crc32c(&checked));
        batch.put_slice(&checked);
        batch.into()
    }
}

/// A record in the response to Fetch.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Fetched {
    pub(super) offset: i64,
    pub(super) time_ms: i64,
    /// Whether the time is marked as `LogAppendTime`.
    pub(super) is_log_time: bool,
    pub(super) message: Message,
}

/// Parses the batches of one partition. Returns their records, and the offset at which a client continues.
#[track_caller]
pub(super) fn parse(mut bytes: Bytes) -> (Vec<Fetched>, Option<i64>) {
    // The independent decoder verifies the checksums.
    let sets = RecordBatchDecoder::decode_all(&mut bytes.clone()).unwrap();
    let (mut records, mut next) = (Vec::new(), None);
    while bytes.has_remaining() {
        let (base, length) = (bytes.get_i64(), bytes.get_i32());
        let mut batch = bytes.split_to(length as usize);
        assert_eq!((batch.get_i32(), batch.get_i8()), (-1, 2), "the leader epoch and the format");
        batch.advance(4);
        let attributes = batch.get_i16();
        assert_eq!(attributes & !LOG_APPEND_TIME, 0);
        let is_log_time = attributes == LOG_APPEND_TIME;
        next = Some(base + i64::from(batch.get_i32()) + 1);
        let (first_time_ms, greatest_ms) = (batch.get_i64(), batch.get_i64());
        batch.advance(14);
        for _ in 0..batch.get_i32() {
            let mut record = get_field(&mut batch).unwrap();
            record.advance(1);
            let time_ms = first_time_ms + get_varint(&mut record);
            // Some clients add the delta although the attribute tells them to use the batch's greatest timestamp.
            assert!(time_ms == greatest_ms || time_ms < greatest_ms && !is_log_time);
            let offset = base + get_varint(&mut record);
            let (key, value) = (get_field(&mut record), get_field(&mut record));
            let headers = (0..get_varint(&mut record))
                .map(|_| (String::from_utf8(get_field(&mut record).unwrap().into()).unwrap(), get_field(&mut record)))
                .collect();
            assert!(record.is_empty() && Some(offset) < next);
            records.push(Fetched { offset, time_ms, is_log_time, message: Message { key, value, headers } });
        }
        assert!(batch.is_empty());
    }
    let offsets = sets.iter().flat_map(|set| &set.records).map(|record| record.offset);
    assert!(offsets.eq(records.iter().map(|record| record.offset)));
    (records, next)
}

/// Writes an unsigned integer in groups of seven bits.
pub(super) fn put_unsigned(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

pub(super) fn put_varint(out: &mut Vec<u8>, value: i64) {
    put_unsigned(out, ((value << 1) ^ (value >> 63)) as u64);
}

pub(super) fn put_field(out: &mut Vec<u8>, field: Option<&[u8]>) {
    put_varint(out, field.map_or(-1, |bytes| bytes.len() as i64));
    out.extend_from_slice(field.unwrap_or_default());
}

fn get_varint(bytes: &mut Bytes) -> i64 {
    let (mut zigzag, mut shift) = (0_u64, 0);
    loop {
        let byte = bytes.get_u8();
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64);
        }
        shift += 7;
    }
}

fn get_field(bytes: &mut Bytes) -> Option<Bytes> {
    usize::try_from(get_varint(bytes)).ok().map(|length| bytes.split_to(length))
}
