//! Tests and fuzz targets of the decoders. The system tests compare all messages with an independent codec.

use super::admin::Setting;
use super::batch::{Batch, BatchWriter, KafkaRecord, Timestamp};
use super::compression::{Failure, decompress};
use super::primitives::{Decoder, Encoder, Malformed};
use super::request::{Head, Request, VERSIONS, key};
use super::response::Response;
use super::unsupported::FORMATS;
use crate::gateway::kafka::partition::map_partitions;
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
    let refused = FORMATS.iter().map(|format| (format.0, format.1.clone()));
    let requests: Vec<_> = VERSIONS.into_iter().map(|(key, versions, _)| (key, versions)).chain(refused).collect();
    bolero::check!().with_test_time(fuzz_time()).with_type::<(u8, u8, [u8; Head::BYTES], Vec<u8>)>().for_each(
        |(which, version, head, body)| {
            let (key, versions) = &requests[usize::from(*which) % requests.len()];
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
            let topics = super::request::subscribed_topics(&body.clone().into());
            assert!(topics.unwrap_or_default().len() <= body.len());
            let head = Head { key: *key, version, ..Head::decode(*head) };
            if let Ok((request, _)) = Request::decode(head, body.into()) {
                assert_eq!(matches!(request, Request::ApiVersions), *key == key::API_VERSIONS);
            }
        },
    );
}

/// Starts from valid requests, because random bytes rarely reach their nested arrays.
#[test]
fn fuzzed_administration_requests_are_answered_or_rejected() {
    const NAMES: &[u8] = b"\0\0\0\x02\0\x03one\0\x03two\0\0\0\0";
    let examples: [(i16, std::ops::RangeInclusive<i16>, &[u8]); 16] = [
        (key::LIST_GROUPS, 0..=2, b""),
        (key::LIST_GROUPS, 3..=4, b"\0\x02\x06Empty\0"),
        (key::DESCRIBE_GROUPS, 0..=4, NAMES),
        (key::DELETE_GROUPS, 0..=1, NAMES),
        (key::DELETE_TOPICS, 0..=3, NAMES),
        (key::DELETE_TOPICS, 4..=5, b"\x01\x07\x03tag\x03\x04one\x04two\0\0\0\0\0"),
        (key::DESCRIBE_CONFIGS, 0..=2, b"\0\0\0\x01\x02\0\x03one\0\0\0\x01\0\x03key\0"),
        (21, 0..=1, b"\0\0\0\x01\0\x03one\0\0\0\x01\0\0\0\x05\0\0\0\0\0\0\0\x09\0\0\0\0"),
        (21, 2..=2, b"\0\x02\x04one\x02\0\0\0\x05\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0"),
        (33, 0..=1, b"\0\0\0\x01\x02\0\x03one\0\0\0\x01\0\x03key\xff\xff\0"),
        (33, 2..=2, b"\0\x02\x02\x04one\x02\x04key\0\0\0\0\0"),
        (37, 0..=1, b"\0\0\0\x01\0\x03one\0\0\0\x05\0\0\0\x01\0\0\0\x01\0\0\0\x07"),
        (37, 2..=3, b"\0\x02\x04one\0\0\0\x05\x02\x02\0\0\0\x07\0\0"),
        (44, 0..=0, b"\0\0\0\x01\x02\0\x03one\0\0\0\x01\0\x03key\x01\xff\xff\0"),
        (44, 1..=1, b"\0\x02\x02\x04one\x02\x04key\x01\0\0\0\0\0"),
        (key::OFFSET_DELETE, 0..=0, b"\0\x01g\0\0\0\x01\0\x03one\0\0\0\x01\0\0\0\x05"),
    ];
    let frames = examples.into_iter().flat_map(|(key, versions, body)| {
        versions
            .map(move |version| (Head { body_bytes: 0, key, version, correlation: 0 }, [b"\0\x02id", body].concat()))
    });
    let frames: Vec<_> = frames.collect();
    for (head, body) in &frames {
        assert!(answer(*head, body.clone()).is_ok(), "{head:?}");
    }
    bolero::check!().with_test_time(fuzz_time()).with_type::<(u8, Vec<(u16, u8)>)>().for_each(|(which, edits)| {
        let (head, mut body) = frames[usize::from(*which) % frames.len()].clone();
        edit(&mut body, edits);
        let bytes_max = 64 * body.len();
        assert!(answer(head, body).unwrap_or_default().len() <= bytes_max);
    });
}

/// Decodes an administration request, and encodes a response that repeats its names.
fn answer(head: Head, body: Vec<u8>) -> Result<Vec<u8>, Malformed> {
    fn each<N, T, E>(names: Vec<N>, value: impl Fn() -> T) -> Vec<(N, Result<T, E>)> {
        names.into_iter().map(|name| (name, Ok(value()))).collect()
    }
    let settings = || vec![Setting { name: "key", value: "v".into(), is_default: true, is_read_only: true }];
    let response = match Request::decode(head, body.into())?.0 {
        Request::ListGroups { .. } => Response::ListGroups(Ok(Default::default())),
        Request::DescribeGroups(groups) => Response::DescribeGroups(each(groups, Default::default)),
        Request::DeleteGroups(groups) => Response::DeleteGroups(each(groups, || ())),
        Request::DeleteTopics { topics, .. } => Response::DeleteTopics(each(topics, || ())),
        Request::DescribeConfigs(resources) => Response::DescribeConfigs(each(resources, settings)),
        Request::AlterConfigs { alterations, .. } => {
            Response::AlterConfigs(alterations.into_iter().map(|it| (it.resource, Ok(()))).collect())
        }
        Request::CreateTopics { topics, .. } => {
            Response::CreateTopics(topics.into_iter().map(|it| (it.name, Ok(()))).collect())
        }
        Request::DeleteRecords { offsets, .. } => Response::DeleteRecords(map_partitions(offsets, |_, _, _| Ok(0))),
        Request::OffsetDelete { partitions, .. } => {
            Response::OffsetDelete(Ok(map_partitions(partitions, |_, _, ()| Ok(()))))
        }
        Request::Unsupported(refusal) => Response::Unsupported(refusal),
        other => panic!("{head:?} is decoded as {other:?}"),
    };
    Ok(response.encode(head))
}

#[test]
fn versions_0_and_1_of_create_topics_have_their_layouts() {
    let body = |version, validate_only: &[u8]| {
        let request = [b"\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\x01\0\0\0\0\0\0\0\0\0\0\0\0", validate_only].concat();
        answer(Head { body_bytes: 0, key: key::CREATE_TOPICS, version, correlation: 0 }, request).unwrap().split_off(8)
    };
    assert_eq!(body(0, b""), b"\0\0\0\x01\0\x01t\0\0");
    assert_eq!(body(1, b"\0"), b"\0\0\0\x01\0\x01t\0\0\xff\xff");
}

/// The independent codec lacks these versions, which Kafka 4.0 has removed.
#[test]
fn version_0_of_delete_topics_and_describe_configs_has_its_layout() {
    let body = |key, request: &[u8]| {
        answer(Head { body_bytes: 0, key, version: 0, correlation: 0 }, request.into()).unwrap().split_off(8)
    };
    assert_eq!(body(key::DELETE_TOPICS, b"\0\0\0\0\0\x01\0\x01t\0\0\0\0"), b"\0\0\0\x01\0\x01t\0\0");
    assert_eq!(
        body(key::DESCRIBE_CONFIGS, b"\0\0\0\0\0\x01\x02\0\x01t\xff\xff\xff\xff"),
        b"\0\0\0\0\0\0\0\x01\0\0\xff\xff\x02\0\x01t\0\0\0\x01\0\x03key\0\x01v\x01\x01\0"
    );
}

#[test]
fn fuzzed_batches_are_rejected_or_have_their_count_of_records() {
    let mut writer = BatchWriter::new(0, Timestamp::Create(0));
    for offset in 0..3 {
        let headers = vec![("name", Some("value")), ("null", None)];
        writer.push(
            offset,
            Timestamp::Create(1),
            &KafkaRecord { key: Some("key"), value: Some("a value, a value, a value"), headers },
        );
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
        let counted = batch.for_each(|_, _| {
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
