//! Boundary tests: each limit is met exactly and exceeded by one.

use bytes::Bytes;
use std::assert_matches;

use super::*;
use crate::wal::sim::SimDisk;

fn opened(disk: &SimDisk, options: Options) -> Opened {
    if !exists(&disk.attach()).unwrap() {
        create(&disk.attach(), meta()).unwrap();
    }
    open(disk.attach(), options).unwrap()
}

#[test]
fn maximum_size_payload_round_trips_through_log() {
    let payload = vec![9; ENTRY_PAYLOAD_BYTES_MAX];
    let entry = entry_after(None, 1, &payload);
    assert_eq!(entry.bytes().len(), ENTRY_BYTES_MAX);
    assert_eq!(Entry::decode(entry.bytes().clone()).unwrap().payload(), payload);
    let disk = SimDisk::new(1);
    let mut log = opened(&disk, small_options(1));
    log.writer.write(&append(vec![entry.clone()])).unwrap();
    log.writer.sync().unwrap();
    assert_eq!(log.reader.read(LogIndex(1), LogIndex(1), 0).unwrap(), std::slice::from_ref(&entry));
    drop(log);
    disk.crash_keeping(|_| false);
    assert_eq!(read_all(&opened(&disk, small_options(2)).reader), [entry]);
}

#[test]
#[should_panic(expected = "exceeds the format")]
fn encoding_entry_with_oversized_payload_panics() {
    let _ = entry_after(None, 1, &vec![9; ENTRY_PAYLOAD_BYTES_MAX + 1]);
}

/// An oversized length is rejected from the header alone, before the payload is examined.
#[test]
fn decode_rejects_oversized_payload_length() {
    let mut bytes = entry_after(None, 1, b"").bytes().to_vec();
    let announce = |bytes: &mut Vec<u8>, len: usize| {
        bytes[4..8].copy_from_slice(&(len as u32).to_le_bytes());
        let crc = crc32c::crc32c(&bytes[..92]).to_le_bytes();
        bytes[92..96].copy_from_slice(&crc);
    };
    announce(&mut bytes, ENTRY_PAYLOAD_BYTES_MAX);
    assert_eq!(Entry::decode(bytes.clone().into()).unwrap_err(), EntryError::Short);
    announce(&mut bytes, ENTRY_PAYLOAD_BYTES_MAX + 1);
    let too_long = EntryError::TooLong(ENTRY_PAYLOAD_BYTES_MAX as u32 + 1);
    assert_eq!(Entry::decode(bytes.clone().into()).unwrap_err(), too_long);
    assert_eq!(Entry::decode_many(bytes.into(), 1).unwrap_err(), too_long);
}

#[test]
fn entry_decode_rejects_truncated_or_trailing_bytes() {
    let bytes = entry_after(None, 1, b"abc").bytes().to_vec();
    for len in 0..bytes.len() {
        assert_eq!(Entry::decode(Bytes::copy_from_slice(&bytes[..len])).unwrap_err(), EntryError::Short);
    }
    let more = [&bytes[..], b"x"].concat();
    assert_eq!(Entry::decode(more.clone().into()).unwrap_err(), EntryError::Trailing);
    assert_eq!(Entry::decode_many(more.into(), 2).unwrap_err(), EntryError::Short);
    let two: Bytes = [&bytes[..], &bytes[..]].concat().into();
    assert_eq!(Entry::decode_many(two.clone(), 2).unwrap().len(), 2);
    assert_eq!(Entry::decode_many(two, 1).unwrap_err(), EntryError::TooMany);
    assert_eq!(Entry::decode_many(Bytes::new(), 0).unwrap().len(), 0);
}

/// Decoding several entries copies no payloads: the decoded entries point into the input buffer.
#[test]
fn decode_many_does_not_copy_payloads() {
    let bytes: Bytes = chain_of(None, 1, [10, 20]).iter().flat_map(|e| e.bytes().to_vec()).collect();
    let entries = Entry::decode_many(bytes.clone(), 9).unwrap();
    assert_eq!(entries[1].payload().as_ptr(), bytes[2 * ENTRY_HEADER_BYTES + 10..].as_ptr());
}

#[test]
fn entry_chain_check_rejects_mismatched_predecessor() {
    let first = entry_after(None, 2, b"a");
    let next = entry_after(Some(first.header()), 2, b"b");
    let head = *first.header();
    assert_eq!(next.follows(&head), Ok(()));
    let wrong = [
        EntryHeader { seed: 1, ..head },
        EntryHeader { index: LogIndex(2), ..head },
        EntryHeader { index: LogIndex(u64::MAX), ..head },
        EntryHeader { term: Term(3), ..head },
        EntryHeader { count: 1, ..head },
        EntryHeader { base_offset: u64::MAX, ..head },
        EntryHeader { time: Wall(i64::MAX), ..head },
        EntryHeader { chain: 0, ..head },
    ];
    for previous in wrong {
        assert_matches!(next.follows(&previous), Err(EntryError::NotNext(_)), "{previous:?}");
    }
    assert_eq!(first.chains_to(CHAIN_GENESIS), Ok(()));
    assert!(first.chains_to(1).is_err());
}

/// An entry that exactly fills the segment stays in it. An entry that is one byte larger starts a new segment.
#[test]
fn segment_rolls_over_only_when_next_entry_does_not_fit() {
    let first = 100;
    let left = 8192 - SEGMENT_HEADER_BYTES - frame::framed_len(ENTRY_HEADER_BYTES + first) as usize;
    let fits = left - frame::FRAME_HEADER_BYTES - ENTRY_HEADER_BYTES;
    for (second, files) in [(fits - 1, 1), (fits, 1), (fits + 1, 2)] {
        let disk = SimDisk::new(1);
        let mut log = opened(&disk, small_options(1));
        for size in [first, second] {
            let last = log.writer.last().copied();
            log.writer.write(&append(chain_of(last, 1, [size]))).unwrap();
        }
        assert_eq!(disk.names().iter().filter(|n| n.ends_with(".wal")).count(), files, "{second}");
        let segments = disk.names().into_iter().filter(|n| n.ends_with(".wal"));
        let bytes: usize = segments.filter_map(|n| disk.contents(&n)).map(|c| c.len()).sum();
        assert_eq!(log.reader.bytes_on_disk() as usize, bytes);
    }
}

#[test]
fn read_respects_byte_limit_but_returns_at_least_one_entry() {
    let disk = SimDisk::new(1);
    let mut log = opened(&disk, small_options(1));
    let entries = chain_of(None, 1, [100; 10]);
    log.writer.write(&append(entries.clone())).unwrap();
    let one = entries[0].bytes().len();
    let count = |from, to, bytes| log.reader.read(LogIndex(from), LogIndex(to), bytes).unwrap().len();
    assert_eq!(count(1, 10, 0), 1);
    assert_eq!(count(1, 10, 3 * one - 1), 2);
    assert_eq!(count(1, 10, 3 * one), 3);
    assert_eq!(count(10, u64::MAX, usize::MAX), 1);
    assert_eq!(count(11, u64::MAX, usize::MAX), 0);
    assert_eq!(count(5, 4, usize::MAX), 0);
    let error = log.reader.read(LogIndex(0), LogIndex(4), 0).unwrap_err();
    assert_matches!(error, Error::Trimmed { asked: LogIndex(0), first: LogIndex(1) });
    assert_eq!(log.reader.header(LogIndex(0)).unwrap(), None);
    assert_eq!(log.reader.header(LogIndex(11)).unwrap(), None);
}

/// The in-memory index has one point per `index_every_bytes`, not one per entry.
#[test]
fn in_memory_index_is_sparse() {
    let disk = SimDisk::new(1);
    let options = Options { index_every_bytes: 64 << 10, prepare_bytes: 1 << 20, seed: 1, ..Options::default() };
    let mut log = opened(&disk, options);
    log.writer.write(&append(chain_of(None, 1, [1000; 2000]))).unwrap();
    let points = log.reader.points();
    assert!((20..40).contains(&points), "{points} points for 2 MiB");
    assert_eq!(log.reader.seek_offset(3001).unwrap(), Some(LogIndex(1501)));
}

/// A log that starts after a checkpoint accepts only the entry that follows it (scenario S6 in
/// `raft/tests/scenarios.md`).
#[test]
fn log_created_at_checkpoint_accepts_only_next_entry() {
    let before = chain_of(None, 4, [10; 20]);
    let head = before[19].header();
    let start = Start { position: head.position(), chain: head.chain, next_offset: head.next_offset() };
    let disk = SimDisk::new(1);
    create(&disk.attach(), Meta { log_id: Some(LOG_ID), start, ..meta() }).unwrap();
    let mut log = opened(&disk, small_options(1));
    assert_eq!((log.reader.first_index(), log.reader.last_index()), (LogIndex(21), LogIndex(20)));
    let next = entry_after(Some(head), 4, b"next");
    let wrong_entry = entry_after(Some(before[18].header()), 4, b"other");
    assert_matches!(log.writer.write(&append(vec![wrong_entry])), Err(Error::RefusedEntry { .. }));
    log.writer.write(&append(vec![next.clone()])).unwrap();
    log.writer.sync().unwrap();
    drop(log);
    let log = opened(&disk, small_options(2));
    assert_eq!(read_all(&log.reader), [next]);
    assert_eq!(log.recovered.start, head.position());
    assert_matches!(log.reader.read(LogIndex(20), LogIndex(21), 0), Err(Error::Trimmed { .. }));
    assert_eq!(log.reader.seek_time(Wall(0)).unwrap(), Some(LogIndex(21)));
}

/// A read buffer (`Window`) reports exactly which bytes it holds, at both ends of the range. Scrubs rely on this to
/// avoid reading bytes twice.
#[test]
fn read_window_reports_exact_buffered_range() {
    let disk = SimDisk::new(1).attach();
    let file = disk.create("bytes").unwrap();
    file.write_at(&[7; 100], 0).unwrap();
    let mut window = frame::Window::new(file, 100, 40);
    assert!(!window.is_buffered(0, 1) && !window.is_buffered(10, 40));
    assert_eq!(window.get(10, 20).unwrap().len(), 20);
    assert!(
        window.is_buffered(10, 40)
            && window.is_buffered(30, 20)
            && window.is_buffered(12, 1)
            && window.is_buffered(49, 1)
    );
    assert!(
        !window.is_buffered(9, 2)
            && !window.is_buffered(10, 41)
            && !window.is_buffered(50, 1)
            && !window.is_buffered(49, 2)
    );
    assert_eq!(window.get(90, 20).unwrap().len(), 10);
    assert!(window.is_buffered(90, 10) && !window.is_buffered(90, 11) && !window.is_buffered(10, 1));
}

/// Only a few segments have their index points in memory, after appends, a restart and reads. A lookup in another
/// segment loads them from its sidecar, or from its frames if that is missing.
#[test]
fn in_memory_index_does_not_grow_with_the_log() {
    let disk = SimDisk::new(1);
    let options = Options { verify_at_open_bytes: 0, ..small_options(1) };
    let mut log = opened(&disk, options.clone());
    let entries = chain_of(None, 1, [200; 2000]);
    for entry in &entries {
        log.writer.write(&append(vec![entry.clone()])).and_then(|()| log.writer.sync()).unwrap();
    }
    let segments = log.reader.shared.view().extents.len();
    let points_max = segments + crate::wal::view::LOADED_SEGMENTS_MAX * entries.len().div_ceil(segments - 1);
    assert!(points_max < entries.len() / 4 && log.reader.points() <= points_max);
    drop(log);

    let log = opened(&disk, options);
    for has_sidecars in [true, false] {
        if !has_sidecars {
            disk.names().iter().filter(|name| name.ends_with(".idx")).for_each(|name| assert!(disk.vanish(name)));
        }
        for entry in entries.iter().step_by(7) {
            assert!(log.reader.points() <= points_max);
            let EntryHeader { index, base_offset, time, .. } = *entry.header();
            assert_eq!(log.reader.seek_offset(base_offset).unwrap(), Some(index));
            assert_eq!(log.reader.seek_time(time).unwrap(), Some(index));
            assert_eq!(log.reader.shared.view().route(index.0).unwrap().point.index, index.0, "the lookup is exact");
        }
        assert_eq!(read_all(&log.reader), entries);
    }
}
