//! Tests and fuzz targets of the decoders. The system tests compare all messages with an independent codec.

use super::batch::{Batch, BatchWriter, KafkaRecord};
use super::compression::{Failure, decompress};
use super::primitives::{Decoder, Encoder, Malformed};
use super::request::{Head, Request, VERSIONS, key};
use bytes::{BufMut, Bytes};
use std::io::Write;
use std::time::Duration;

fn fuzz_time() -> Duration {
    let seconds = std::env::var("QUORATE_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
    seconds.map_or(Duration::from_millis(500), Duration::from_secs)
}

/// Returns `data` in each encoding, with the number of its codec.
fn compressed(data: &[u8]) -> [(i16, Vec<u8>); 6] {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(data).unwrap();
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    lz4.write_all(data).unwrap();
    let snappy = |data| snap::raw::Encoder::new().compress_vec(data).unwrap();
    let mut xerial = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    data.chunks(data.len() / 2 + 1).for_each(|chunk| xerial.put_sized(&snappy(chunk)));
    let zstd = ruzstd::encoding::compress_to_vec(data, ruzstd::encoding::CompressionLevel::Fastest);
    [
        (0, data.into()),
        (1, gzip.finish().unwrap()),
        (2, snappy(data)),
        (2, xerial),
        (3, lz4.finish().unwrap()),
        (4, zstd),
    ]
}

fn edit(bytes: &mut [u8], edits: &[(u16, u8)]) {
    for (at, value) in edits.iter().take(4) {
        bytes[usize::from(*at) % bytes.len()] = *value;
    }
}

#[test]
fn varints_round_trip() {
    for value in [0, -1, 1, 63, 64, -65, i32::MAX.into(), i64::MIN, i64::MAX] {
        let mut out = Vec::new();
        out.put_varint(value);
        assert_eq!(Decoder::new(out.into()).varint(), Ok(value));
    }
    assert_eq!(Decoder::new(vec![0xac, 0x02].into()).varint(), Ok(150));
    assert_eq!(Decoder::new(vec![0xff; 11].into()).varint(), Err(Malformed::Length));
}

#[test]
fn array_count_is_checked_before_its_elements_are_read() {
    let head = Head { body_bytes: 0, key: key::METADATA, version: 1, correlation: 0 };
    let decode = |count: i32, names: usize| {
        let mut body = vec![0, 0];
        body.put_i32(count);
        body.put_bytes(0, 2 * names);
        Request::decode(head, body.into()).err()
    };
    assert_eq!(decode(8192, 8192), None);
    assert_eq!(decode(8192, 8191), Some(Malformed::Length));
    assert_eq!(decode(8193, 8193), Some(Malformed::TooManyElements));
    assert_eq!(decode(i32::MAX, 0), Some(Malformed::TooManyElements));
}

#[test]
fn each_codec_decompresses_up_to_the_limit_and_no_further() {
    let data = b"one record, and another. ".repeat(12_000);
    for (codec, bytes) in compressed(&data) {
        assert!(decompress(codec, bytes.clone().into(), data.len()).unwrap() == data, "codec {codec}");
        assert_eq!(decompress(codec, bytes.clone().into(), data.len() - 1).err(), Some(Failure::TooLarge));
        assert_eq!(decompress(codec, bytes.clone().into(), 100).err(), Some(Failure::TooLarge));
        if [1, 3, 4].contains(&codec) {
            assert_eq!(decompress(codec, bytes.repeat(2).into(), 2 * data.len()).err(), Some(Failure::Undecodable));
        }
    }
    assert_eq!(decompress(5, Bytes::new(), 100).err(), Some(Failure::Undecodable));
}

#[test]
fn fuzzed_frames_are_decoded_or_rejected() {
    bolero::check!().with_test_time(fuzz_time()).with_type::<(u8, u8, [u8; Head::BYTES], Vec<u8>)>().for_each(
        |(which, version, head, body)| {
            let (key, versions) = &VERSIONS[usize::from(*which) % VERSIONS.len()];
            let version = versions.start() + i16::from(*version) % versions.len() as i16;
            // Random lengths would rarely fit, so most bytes become zero or small.
            let body: Vec<u8> = body
                .iter()
                .map(|byte| {
                    if *byte < 176 {
                        0
                    } else if *byte < 240 {
                        byte % 3
                    } else {
                        *byte
                    }
                })
                .collect();
            let head = Head { key: *key, version, ..Head::decode(*head) };
            if let Ok((request, _)) = Request::decode(head, body.into()) {
                assert_eq!(matches!(request, Request::ApiVersions), *key == key::API_VERSIONS);
            }
        },
    );
}

#[test]
fn fuzzed_batches_are_rejected_or_have_their_count_of_records() {
    let mut writer = BatchWriter::new(0, 0);
    for offset in 0..3 {
        let headers = vec![("name", Some("value")), ("null", None)];
        writer.push(offset, &KafkaRecord { key: Some("key"), value: Some("a value, a value, a value"), headers });
    }
    let (plain, _) = writer.finish();
    let examples = compressed(&plain[61..]).map(|(codec, records)| {
        let mut batch = [&plain[..61], &records].concat();
        batch[22] = codec as u8;
        let size = batch.len() as u32 - 12;
        batch[8..12].copy_from_slice(&size.to_be_bytes());
        batch
    });
    let count = |mut bytes: Vec<u8>| {
        let checksum = crc32c::crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&checksum.to_be_bytes());
        let (batch, mut count) = (Batch::decode(bytes.into()).ok()?, 0);
        let counted = batch.for_each(|_| {
            count += 1;
            Ok(())
        });
        counted.ok().map(|()| (count, batch.count))
    };
    assert!(examples.iter().all(|example| count(example.clone()) == Some((3, 3))));
    bolero::check!().with_test_time(fuzz_time()).with_type::<(u8, Vec<(u16, u8)>)>().for_each(|(which, edits)| {
        let mut bytes = examples[usize::from(*which) % examples.len()].clone();
        edit(&mut bytes, edits);
        assert!(count(bytes).is_none_or(|(decoded, stated)| decoded == stated));
    });
}
