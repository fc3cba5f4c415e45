//! Tests that oversized, overstated and highly compressed input takes a bounded amount of memory.
#![cfg(target_os = "linux")]

use super::batch::{Batch, Codec, XERIAL_HEADER, put_field, put_unsigned, put_varint};
use super::connection::{Connection, encoded, frame, outcome};
use super::fixture::{cluster_of, kafka_addr, log_in, stored_values, token};
use super::requests::{self, Member, values};
use crate::harness::cluster::Cluster;
use bytes::BufMut;
use kafka_protocol::ResponseError::{CorruptMessage, InvalidRecord, MessageTooLarge};
use kafka_protocol::messages::{ApiKey, DescribeGroupsRequest};
use std::assert_matches;
use std::thread;

/// The most memory that the agent may ever have resident.
const PEAK_MIB_MAX: usize = 256;
/// The size of the largest request.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// The decompressed size of a bomb, if its format can compress that much into one request.
const BOMB_BYTES: usize = 512 << 20;
const TARGET: (&str, i32) = ("target", 0);

fn peak_mib(cluster: &Cluster) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid("n1"))).unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
    kib.map(|kib: usize| kib >> 10).expect("the agent is running")
}

/// Builds a zstd frame with a window of `1 << window_log` bytes. Each part is some bytes, and a number of zeros behind
/// them, which must be a multiple of 128 KiB.
fn zstd_frame(window_log: u8, parts: &[(&[u8], usize)]) -> Vec<u8> {
    let mut frame = vec![0x28, 0xb5, 0x2f, 0xfd, 0, (window_log - 10) << 3];
    let (run_length, last) = (0b10, 0b1);
    for &(bytes, zeros) in parts {
        frame.put_uint_le((bytes.len() as u64) << 3, 3);
        frame.put_slice(bytes);
        for _ in 0..zeros >> 17 {
            frame.put_uint_le((1 << 17 << 3) | run_length, 4);
        }
    }
    frame.put_uint_le(last, 3);
    frame
}

/// Returns batches of compressed zeros. They repeat one block, because compressing all the zeros would take minutes.
fn bombs() -> Vec<Batch> {
    let zeros = vec![0; 64 << 10];
    let repeated = |head: &[u8], block: &[u8], count, tail: &[u8]| [head, &block.repeat(count), tail].concat();

    let mut deflated = Vec::with_capacity(1024);
    let mut deflate = flate2::Compress::new(flate2::Compression::best(), false);
    deflate.compress_vec(&zeros, &mut deflated, flate2::FlushCompress::Full).unwrap();
    let empty = Codec::Gzip.compress(&[]);
    let gzip = repeated(&empty[..10], &deflated, BOMB_BYTES >> 16, &empty[10..]);

    let lz4 = Codec::Lz4.compress(&zeros);
    let lz4 = repeated(&lz4[..7], &lz4[7..lz4.len() - 4], BOMB_BYTES >> 16, &[0; 4]);

    // Snappy needs three bytes to copy 64.
    let (mut snappy, copies) = (Vec::new(), 1 << 20);
    put_unsigned(&mut snappy, 1 + 64 * copies as u64);
    let snappy = repeated(&[&snappy[..], &[0, 0]].concat(), &[0xfe, 1, 0], copies, &[]);
    let xerial = Codec::XerialSnappy.compress(&zeros);
    let xerial = repeated(XERIAL_HEADER, &xerial[XERIAL_HEADER.len()..], 1 << 10, &[]);

    // A zstd decoder holds a whole window before it returns anything.
    let zstd = [17, 26, 31].map(|window_log| (Codec::Zstd, zstd_frame(window_log, &[(&[], BOMB_BYTES)])));
    let others = [(Codec::Gzip, gzip), (Codec::Lz4, lz4), (Codec::Snappy, snappy), (Codec::XerialSnappy, xerial)];
    let batch = |(codec, records): (Codec, _)| Batch { attributes: codec.attribute(), records, ..Batch::of(&[""]) };
    others.into_iter().chain(zstd).map(batch).collect()
}

/// Returns small batches that announce two billion records, bytes or headers.
fn overstated_batches() -> Vec<Batch> {
    let with_fields = |fields: &[i64]| {
        let (mut record, mut records) = (vec![0; 3], Vec::new());
        fields.iter().for_each(|&field| put_varint(&mut record, field));
        put_field(&mut records, Some(&record));
        Batch { records, ..Batch::of(&[""]) }
    };
    let huge = i64::from(i32::MAX);
    vec![
        Batch { count: i32::MAX, ..Batch::of(&[""]) },
        Batch {
            attributes: Codec::Snappy.attribute(),
            records: vec![0xff, 0xff, 0xff, 0xff, 0x07],
            ..Batch::of(&[""])
        },
        with_fields(&[huge]),
        with_fields(&[-1, huge]),
        with_fields(&[-1, -1, huge]),
        with_fields(&[-1, -1, 1, huge]),
    ]
}

/// Returns a frame for an array of each request. The array announces `count` elements, and consists of `bytes` zeros,
/// which are valid elements.
fn arrays(count: impl Fn(usize) -> i32, bytes: usize) -> Vec<Vec<u8>> {
    let (group, one_topic) = (&b"\0\x01g"[..], &b"\0\0\0\x01\0\x01t"[..]);
    let produce = &b"\xff\xff\0\x01\0\0\x03\xe8"[..];
    let join = &b"\0\0\x27\x10\0\0\0\x08consumer"[..];
    // The request and its version, the fields before the array, the size of an element and of later fields.
    let arrays = [
        (ApiKey::Metadata, 1, vec![], 2, 0),
        (ApiKey::Produce, 3, produce.to_vec(), 6, 0),
        (ApiKey::Produce, 3, [produce, one_topic].concat(), 8, 0),
        (ApiKey::Fetch, 4, vec![0; 17], 6, 0),
        (ApiKey::Fetch, 4, [&[0; 17], one_topic].concat(), 16, 0),
        (ApiKey::ListOffsets, 1, [&[0; 4], one_topic].concat(), 12, 0),
        (ApiKey::OffsetFetch, 1, [group, one_topic].concat(), 4, 0),
        (ApiKey::OffsetCommit, 5, [group, &[0; 6], one_topic].concat(), 14, 0),
        (ApiKey::JoinGroup, 0, [group, join].concat(), 6, 0),
        (ApiKey::SyncGroup, 0, [group, &[0; 6]].concat(), 6, 0),
        (ApiKey::CreateTopics, 2, vec![], 16, 5),
    ];
    let frames = arrays.into_iter().map(|(key, version, before, size, behind)| {
        let body = [&before[..], &count(bytes / size).to_be_bytes(), &vec![0; bytes / size * size + behind]].concat();
        frame(key as i16, version, 1, &body)
    });
    frames.collect()
}

/// Returns one small Produce whose batches are each within the limits, and together larger than the cap. A producer
/// that the log does not know sends them, so they are converted but not stored.
fn many_large_batches() -> Vec<u8> {
    let value_bytes = 1 << 20;
    let starts = [0, 1, 2].map(|index| {
        let (mut start, mut fields) = (Vec::new(), vec![0, 0]);
        for field in [index, -1, value_bytes - 1] {
            put_varint(&mut fields, field);
        }
        // The last of the zeros is the number of headers.
        put_varint(&mut start, fields.len() as i64 + value_bytes);
        [start, fields].concat()
    });
    let records = zstd_frame(17, &starts.each_ref().map(|start| (&start[..], value_bytes as usize)));
    let batch = Batch { attributes: Codec::Zstd.attribute(), producer: (7, 0, 1), count: 3, records };
    let topics = (0..100).flat_map(|index| requests::produce((&format!("s{index}"), 0), &batch).topic_data);
    let request = requests::produce(TARGET, &batch).with_topic_data(topics.collect());
    frame(ApiKey::Produce as i16, 8, 1, &encoded(8, &request))
}

#[test]
fn oversized_and_highly_compressed_input_stays_under_a_memory_cap() {
    let cluster = cluster_of(1);
    let (hostile, addr) = (token(&cluster, "hostile", "admin"), kafka_addr(&cluster, "n1"));
    let mut bystander = log_in(&cluster, "n1", &token(&cluster, "bystander", "append"));
    let mut assert_healthy = |after: &str| {
        let offset = bystander.produce(("orders", 0), &Batch::of(&[after]).compressed(Codec::Gzip)).unwrap();
        assert_eq!(values(&bystander.read(("orders", 0), offset)), [after]);
        let peak = peak_mib(&cluster);
        println!("figure: the peak memory after {after} is {peak} MiB");
        assert!(peak <= PEAK_MIB_MAX, "the peak memory after {after} is {peak} MiB");
    };
    let connect = || log_in(&cluster, "n1", &hostile);
    assert_healthy("the start");

    let lengths = [REQUEST_BYTES_MAX as i32 + 100, i32::MAX, i32::MIN, -1, 0];
    let filler = vec![0; REQUEST_BYTES_MAX + 100];
    let connections = (0..50).map(|index| if index % 2 == 0 { connect() } else { Connection::plain(addr) });
    at_once(connections.zip(lengths.into_iter().cycle()), |mut kafka, length| {
        kafka.write(&length.to_be_bytes());
        kafka.write(&filler);
        assert_eq!(kafka.read_frame(), None, "length {length}");
    });
    assert_healthy("oversized frames");

    at_once(arrays(|_| i32::MAX, 64).into_iter().map(|frame| (connect(), frame)), |mut kafka, frame| {
        kafka.write(&frame);
        assert_eq!(kafka.read_frame(), None, "{frame:?}");
    });
    assert_healthy("overstated counts");

    let refuse = |mut kafka: Connection, batch: &Batch| {
        let result = kafka.produce(TARGET, batch);
        assert_matches!(result, Err(CorruptMessage | InvalidRecord | MessageTooLarge));
    };
    at_once(overstated_batches().iter().map(|batch| (connect(), batch)), refuse);
    assert_healthy("overstated batches");
    at_once(bombs().iter().cycle().take(28).map(|batch| (connect(), batch)), refuse);
    assert_healthy("bombs");

    let mut kafka = connect();
    kafka.write(&many_large_batches());
    assert!(kafka.read_frame().is_some());
    assert_healthy("many large batches in one request");

    // The agent may answer these requests or close their connections.
    outcome(kafka.call(&requests::find_coordinator("g")).error_code).unwrap();
    let full = arrays(|count| count as i32, REQUEST_BYTES_MAX - 100);
    at_once(full.iter().map(|frame| (connect(), frame)), |mut kafka, frame| {
        kafka.write(frame);
        kafka.read_frame();
    });
    assert_healthy("millions of elements");
    assert!(stored_values(&cluster, TARGET.0).is_empty());

    // The agent keeps a reader for each consumer, and must not buffer the rest of the batch for all of them.
    let offset = kafka.produce(TARGET, &Batch::of(&[&filler[..1 << 20]; 4])).unwrap();
    let request = requests::fetch(&[(TARGET, offset)]).with_max_bytes(1).with_max_wait_ms(requests::LONG_MS);
    let mut readers: Vec<_> = (0..100).map(|_| connect()).collect();
    for kafka in &mut readers {
        assert_eq!(requests::fetched(&kafka.call(&request), TARGET.0).unwrap().records.len(), 1);
    }
    assert_healthy("consumers that pause behind large batches");
}

#[test]
fn unread_descriptions_stay_under_a_memory_cap_and_delay_no_member() {
    const SUBSCRIPTION_BYTES: usize = 6 << 20;
    let cluster = cluster_of(1);
    let token = token(&cluster, "app", "append");
    let mut kafka = log_in(&cluster, "n1", &token);
    requests::retry("the group has a coordinator", || kafka.coordinator("g")).unwrap();
    let mut join = kafka.with_member_id(requests::join("g", ""));
    join.protocols[0].metadata = vec![0; SUBSCRIPTION_BYTES].into();
    let member = Member::joined("g", &kafka.call(&join));
    let mut sync = member.sync(&[(&member, "")]);
    sync.assignments[0].assignment = vec![0; 64 << 10].into();
    outcome(kafka.call(&sync).error_code).unwrap();

    let describe = DescribeGroupsRequest::default().with_groups(vec![requests::text("g")]);
    let mut monitors: Vec<_> = (0..60).map(|_| log_in(&cluster, "n1", &token)).collect();
    let pending: Vec<_> = monitors.iter_mut().map(|monitor| monitor.send(&describe)).collect();
    kafka.heartbeat(&member).unwrap();
    requests::retry("the member commits", || kafka.commit(&member, TARGET, 0)).unwrap();
    assert_eq!(kafka.call(&member.sync(&[])).assignment.len(), 64 << 10);
    at_once(monitors.into_iter().zip(pending), |mut monitor, pending| {
        assert_eq!(monitor.receive(pending).groups[0].members[0].member_metadata.len(), SUBSCRIPTION_BYTES);
    });
    let peak = peak_mib(&cluster);
    println!("figure: the peak memory after unread descriptions is {peak} MiB");
    assert!(peak <= PEAK_MIB_MAX, "the peak memory is {peak} MiB");
}

/// Opens all connections, and then runs `send` for each of them in a thread of its own.
fn at_once<T: Send>(inputs: impl Iterator<Item = (Connection, T)>, send: impl Fn(Connection, T) + Sync) {
    let (inputs, send) = (inputs.collect::<Vec<_>>(), &send);
    thread::scope(|scope| {
        for (connection, input) in inputs {
            scope.spawn(move || send(connection, input));
        }
    });
}
