//! Format tests for segment headers, file names and metadata. Valid input round-trips, and each invalid field gives the
//! right error.

use super::*;
use crate::wal::segment::{self, FileKind, PreviousSegment, SegmentHeader};
use crate::wal::sim::SimDisk;
use crate::{HardState, Position};
use std::assert_matches;

/// Recomputes the checksum at offset `at`, which covers all preceding bytes.
pub(super) fn fix_crc_at(bytes: &mut [u8], at: usize) {
    let crc = crc32c::crc32c(&bytes[..at]).to_le_bytes();
    bytes[at..at + 4].copy_from_slice(&crc);
}

fn header() -> SegmentHeader {
    let previous = PreviousSegment { uid: 5, len: 6_000, base: 3 };
    let node = NodeId::new(42).unwrap();
    SegmentHeader { cluster: [7; 16], node, log_id: LOG_ID, uid: 0xabc, seq: 0x1f, base_index: 42, previous }
}

#[test]
fn segment_header_decode_validates_every_field() {
    let good = header();
    let (block, name) = (good.encode(), good.name());
    assert_eq!(name, "000000000000001f-00000000000000000042-0000000000000abc.wal");
    assert_eq!(block.len(), SEGMENT_HEADER_BYTES);
    assert_eq!(SegmentHeader::decode(&block, &name).unwrap(), good);
    assert_eq!(SegmentHeader::decode(&[&block[..], &[1; 9]].concat(), &name).unwrap(), good);
    let edited = |edits: &[(usize, u8)]| {
        let mut block = block.clone();
        edits.iter().for_each(|(at, value)| block[*at] = *value);
        fix_crc_at(&mut block, SEGMENT_HEADER_BYTES - 4);
        SegmentHeader::decode(&block, &name)
    };
    let is_corrupt = |result: Result<SegmentHeader, Error>| matches!(result, Err(Error::Corrupt { .. }));
    assert!(is_corrupt(SegmentHeader::decode(&block[..SEGMENT_HEADER_BYTES - 1], &name)));
    let mut flipped = block.clone();
    flipped[30] ^= 1;
    assert!(is_corrupt(SegmentHeader::decode(&flipped, &name)), "the checksum");
    assert!(is_corrupt(edited(&[(0, b'X')])), "the magic");
    assert!(is_corrupt(edited(&[(40, 0)])), "a node of zero");
    assert!(is_corrupt(edited(&[(20, 1)])), "the length of the block");
    for at in [112, 500, SEGMENT_HEADER_BYTES - 5] {
        assert!(is_corrupt(edited(&[(at, 1)])), "something at {at}");
    }
    assert!(is_corrupt(SegmentHeader::decode(&block, "000000000000001f-00000000000000000042-0000000000000abd.wal")));
    for zero in [SegmentHeader { seq: 0, ..good }, SegmentHeader { base_index: 0, ..good }] {
        assert!(is_corrupt(SegmentHeader::decode(&zero.encode(), &zero.name())), "{zero:?}");
    }
    for (at, value) in [(8, 0), (8, 3), (16, 1), (19, 128)] {
        assert_matches!(edited(&[(at, value)]), Err(Error::Newer { .. }), "{value} at {at}");
    }
    assert_eq!(edited(&[(12, 1)]).unwrap(), good, "an unknown compatible feature");
    // Version 1 has no field for the previous segment's base index.
    assert!(is_corrupt(edited(&[(8, 1)])));
    let previous = PreviousSegment { base: 0, ..good.previous };
    assert_eq!(edited(&[(8, 1), (104, 0)]).unwrap(), SegmentHeader { previous, ..good });
}

#[test]
fn log_file_names_are_parsed_and_classified() {
    let name = header().name();
    let stem = name.strip_suffix(".wal").unwrap();
    assert_eq!(segment::parse(&name), Some((0x1f, 42, 0xabc)));
    for malformed in ["x.wal", &format!("{stem}-1.wal"), &format!("{stem}.idx"), "1-x-1.wal", "x-1-1.wal", "1-1-x.wal"]
    {
        assert_eq!(segment::parse(malformed), None, "{malformed}");
    }
    let classes = [
        (name.clone(), FileKind::Segment(0x1f)),
        (format!("{name}.tmp"), FileKind::Leftover),
        (format!("{stem}.idx"), FileKind::Sidecar),
        (format!("{stem}.idx.tmp"), FileKind::Leftover),
        ("meta.a.tmp".to_owned(), FileKind::Leftover),
        ("meta.b.tmp".to_owned(), FileKind::Leftover),
        ("notes.tmp".to_owned(), FileKind::Foreign),
        ("meta.a".to_owned(), FileKind::Foreign),
        ("lock".to_owned(), FileKind::Foreign),
        ("notes.idx".to_owned(), FileKind::Foreign),
        ("notes.wal".to_owned(), FileKind::Malformed),
        (format!("{stem}-1.wal"), FileKind::Malformed),
        (name.replacen("0000", "000", 1), FileKind::Malformed),
        (name.replace("-0000", "-000"), FileKind::Malformed),
        (name.replace("42", "042"), FileKind::Malformed),
        (name.replace("0abc", "00abc"), FileKind::Malformed),
        (name.replace("1f-", "1x-"), FileKind::Malformed),
    ];
    for (name, class) in classes {
        assert_eq!(segment::classify(&name), class, "{name}");
    }
    assert_eq!(segment::SEGMENT_BYTES_MAX, 1_073_741_824);
}

fn full_meta() -> Meta {
    let last = *entry_after(None, 6, b"last").header();
    let start = Start { position: Position { index: LogIndex(3), term: Term(2) }, chain: 77, next_offset: 9 };
    let tail = Tail { seq: 4, uid: 8, base: 2, durable: 5_000, last: Some(last), ends: true };
    Meta {
        log_id: Some(LOG_ID),
        boot_epoch: 11,
        hard_state: HardState { term: Term(12), vote: NodeId::new(13) },
        start,
        tail: Some(tail),
        suspect: Some(Position { index: LogIndex(14), term: Term(15) }),
        ..meta()
    }
}

fn encode_meta(meta: &Meta) -> Vec<u8> {
    let disk = SimDisk::new(1);
    MetaFiles::create(disk.attach().as_ref(), meta, false).unwrap();
    assert_eq!(disk.contents("meta.a"), disk.contents("meta.b"));
    disk.contents("meta.a").unwrap()
}

/// The metadata round-trips with every combination of optional fields.
#[test]
fn metadata_file_round_trips_with_all_optional_field_combinations() {
    let full = full_meta();
    let tail = full.tail.unwrap();
    for bits in 0..32_u32 {
        let is = |bit: u32| bits & (1 << bit) != 0;
        let tail = Tail { last: tail.last.filter(|_| is(2)), ends: is(3), ..tail };
        let meta = Meta {
            log_id: full.log_id.filter(|_| is(0)),
            suspect: full.suspect.filter(|_| is(1)),
            tail: is(4).then_some(tail),
            ..full
        };
        let bytes = encode_meta(&meta);
        assert_eq!(bytes.len(), META_BYTES);
        assert_eq!(meta::decode(&bytes, "meta.a").unwrap(), (1, meta));
        assert_eq!(meta.seed(), is(0).then(seed));
    }
}

#[test]
fn metadata_file_decoder_validates_every_field() {
    let full = full_meta();
    let bytes = encode_meta(&full);
    let edited = |edits: &[(usize, u8)]| {
        let mut bytes = bytes.clone();
        edits.iter().for_each(|(at, value)| bytes[*at] = *value);
        fix_crc_at(&mut bytes, 508);
        meta::decode(&bytes, "meta.a").map(|(_, meta)| meta)
    };
    assert_eq!(edited(&[]).unwrap(), full);
    let is_corrupt = |result: Result<Meta, Error>| matches!(result, Err(Error::Corrupt { .. }));
    for len in [0, 511, 513] {
        let mut other = bytes.clone();
        other.resize(len, 0);
        assert!(is_corrupt(meta::decode(&other, "meta.a").map(|(_, meta)| meta)), "{len} bytes");
    }
    assert!(is_corrupt(edited(&[(0, b'X')])), "the magic");
    assert!(is_corrupt(edited(&[(48, 0)])), "a node of zero");
    assert!(is_corrupt(edited(&[(20, 31)])), "an unknown flag");
    for at in [176, 280, 507] {
        assert!(is_corrupt(edited(&[(at, 1)])), "something at {at}");
    }
    assert!(is_corrupt(edited(&[(190, 99)])), "the header of the last entry");
    for (at, value) in [(8, 0), (8, 3), (16, 4), (19, 128)] {
        assert_matches!(edited(&[(at, value)]), Err(Error::Newer { .. }), "{value} at {at}");
    }
    assert_eq!(edited(&[(12, 1)]).unwrap(), full, "an unknown compatible feature");
    // Version 1 of the metadata has only one flag, the one for the log id. The field for the newest segment's base
    // index and all later fields do not exist in that version.
    let first: Vec<(usize, u8)> = (152..280).map(|at| (at, 0)).chain([(8, 1), (20, 1)]).collect();
    let tail = Tail { base: 0, last: None, ends: false, ..full.tail.unwrap() };
    assert_eq!(edited(&first).unwrap(), Meta { suspect: None, tail: Some(tail), ..full });
    for (at, value) in [(20, 3), (20, 5), (20, 9), (152, 1), (279, 1)] {
        assert!(is_corrupt(edited(&[&first[..], &[(at, value)]].concat())), "{value} at {at}");
    }
}

/// In a log that starts after a checkpoint, the first entry must match the start's index, term, offset and chain hash.
#[test]
fn first_entry_after_checkpoint_must_match_log_start() {
    let start = Start { position: Position { index: LogIndex(6), term: Term(3) }, chain: 99, next_offset: 20 };
    let meta = Meta { log_id: Some(LOG_ID), start, ..meta() };
    let fields = |index, term, base_offset| EntryFields {
        seed: seed(),
        index: LogIndex(index),
        term: Term(term),
        kind: EntryKind::Normal,
        base_offset,
        count: 1,
        time: Wall(5),
        lamport: 1,
        shard: 0,
        session: 0,
        seq: 0,
    };
    for (index, term, offset, chain, is_next) in [
        (7, 3, 20, 99, true),
        (7, 4, 20, 99, true),
        (7, 2, 20, 99, false),
        (6, 3, 20, 99, false),
        (8, 3, 20, 99, false),
        (7, 3, 19, 99, false),
        (7, 3, 21, 99, false),
        (7, 3, 20, 98, false),
    ] {
        let entry = Entry::seal(fields(index, term, offset), chain, b"x");
        assert_eq!(meta.check_next(&entry, None).is_ok(), is_next, "{index} {term} {offset} {chain}");
    }
    let entry = Entry::seal(EntryFields { seed: 1, ..fields(7, 3, 20) }, 99, b"x");
    assert!(meta.check_next(&entry, None).is_err());
    assert!(Meta { log_id: None, ..meta }.check_next(&entry, None).is_err());
}

/// Each metadata change increments the generation counter in both copies. A copy whose file is too long is truncated,
/// and that repair is reported only once.
#[test]
fn metadata_write_increments_generation_in_both_copies() {
    let disk = SimDisk::new(1);
    create(&disk.attach(), meta()).unwrap();
    let generation = || meta::decode(&disk.contents("meta.a").unwrap(), "meta.a").unwrap().0;
    assert_eq!(generation(), 1);
    let mut log = open(disk.attach(), small_options(1)).unwrap();
    assert_eq!((generation(), log.recovered.mended.len()), (2, 0));
    for term in 1..4 {
        let hard_state = Some(HardState { term: Term(term), vote: None });
        log.writer.write(&Batch { hard_state, ..Batch::default() }).unwrap();
        assert_eq!(generation(), 2 + term);
        assert_eq!(disk.contents("meta.a"), disk.contents("meta.b"));
    }
    drop(log);
    disk.attach().open("meta.b").unwrap().write_at(&[7; 600], 0).unwrap();
    let log = open(disk.attach(), small_options(2)).unwrap();
    let mended = &log.recovered.mended;
    assert_eq!((mended.len(), mended[0].0.as_str()), (1, "meta.b"));
    assert!(mended[0].1.contains("length"), "{mended:?}");
    assert_eq!(disk.contents("meta.a"), disk.contents("meta.b"));
    drop(log);
    assert_eq!(open(disk.attach(), small_options(3)).unwrap().recovered.mended, []);
}

/// An unreadable metadata copy is recreated and reported. If both are unreadable, the log is corrupt, as with flipped
/// bits.
#[test]
fn metadata_file_read_error_is_treated_as_corruption() {
    let disk = SimDisk::new(1);
    create(&disk.attach(), meta()).unwrap();
    assert!(disk.spoil("meta.b", 0, 1));
    let log = open(disk.attach(), small_options(1)).unwrap();
    let [(file, what)] = log.recovered.mended.as_slice() else { panic!("{:?}", log.recovered.mended) };
    assert!(file == "meta.b" && what.contains("os error 5"), "{file}: {what}");
    drop(log);
    assert!(disk.spoil("meta.a", 0, 1) && disk.spoil("meta.b", 0, 1));
    for error in [peek(disk.attach().as_ref()).unwrap_err(), open(disk.attach(), small_options(2)).unwrap_err()] {
        assert_matches!(&error, Error::Corrupt { what, .. } if what.contains("os error 5"), "{error}");
    }
}

/// A crash between the writes of the two copies leaves one of them stale.
#[test]
fn peek_returns_the_newer_metadata_copy() {
    for name in ["meta.a", "meta.b"] {
        let disk = SimDisk::new(1);
        create(&disk.attach(), meta()).unwrap();
        let stale = disk.contents(name).unwrap();
        let hard_state = HardState { term: Term(5), vote: None };
        let mut log = open(disk.attach(), small_options(1)).unwrap();
        log.writer.write(&Batch { hard_state: Some(hard_state), ..Batch::default() }).unwrap();
        drop(log);
        disk.attach().open(name).unwrap().write_at(&stale, 0).unwrap();
        assert_eq!(peek(disk.attach().as_ref()).unwrap().hard_state, hard_state, "{name} is stale");
    }
}

#[test]
fn log_reset_forgets_the_segments_but_keeps_the_promises() {
    let position = |term| Position { term: Term(term), index: LogIndex(9) };
    let old = Meta {
        log_id: Some([1; 16]),
        hard_state: HardState { term: Term(5), vote: NodeId::new(7) },
        tail: Some(meta::Tail { seq: 1, uid: 2, base: 3, durable: 4096, last: None, ends: false }),
        suspect: Some(position(3)),
        ..meta()
    };
    let later = HardState { term: Term(6), vote: None };
    for (term, hard_state) in [(4, old.hard_state), (5, old.hard_state), (6, later)] {
        let start = Start { position: position(term), chain: 8, next_offset: 20 };
        let expected = Meta { log_id: Some(LOG_ID), hard_state, start, tail: None, ..old };
        assert_eq!(old.after_reset(LOG_ID, start), expected, "a start in term {term}");
    }
}
