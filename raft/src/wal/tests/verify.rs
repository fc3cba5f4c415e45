//! Tests for offline verification: it reports all damage, agrees with recovery, and changes nothing.

use super::*;
use crate::wal::sim::SimDisk;
use std::assert_matches;

/// Writes a log with several segments, a truncation that supersedes a whole segment, and a large entry.
fn write_test_log() -> SimDisk {
    let disk = SimDisk::new(3);
    create(&disk.attach(), meta()).unwrap();
    let mut log = open(disk.attach(), small_options(1)).unwrap();
    let entries = chain_of(None, 1, [200; 40]);
    for group in entries.chunks(4) {
        log.writer.write(&append(group.to_vec())).unwrap();
        log.writer.sync().unwrap();
    }
    let more = chain_of(Some(*entries[11].header()), 2, [100, 20, 3000, 61, 0, 500]);
    log.writer.write(&Batch { truncate_from: Some(LogIndex(13)), ..append(more) }).unwrap();
    log.writer.sync().unwrap();
    drop(log);
    disk.crash_keeping(|_| false);
    disk
}

fn image(disk: &SimDisk) -> Vec<(String, Option<Vec<u8>>)> {
    disk.names().into_iter().map(|name| (name.clone(), disk.contents(&name))).collect()
}

/// Verifies the log and asserts that no file was modified.
fn check(disk: &SimDisk) -> Verified {
    let before = image(disk);
    let report = verify(disk.attach().as_ref(), &mut |_| None).unwrap();
    assert_eq!(image(disk), before, "not a byte is changed");
    report
}

fn segments(disk: &SimDisk) -> Vec<String> {
    disk.names().into_iter().filter(|n| n.ends_with(".wal")).collect()
}

#[test]
fn verify_counts_entries_of_intact_log_without_modifying_it() {
    let disk = write_test_log();
    let (mut entries, mut live, mut files, mut progress) = (0, Vec::new(), Vec::new(), Vec::new());
    let on_event = &mut |event: VerifyEvent<'_>| {
        match event {
            VerifyEvent::Segment { name, .. } => files.push(name.to_owned()),
            VerifyEvent::Entry { entry, in_force: true, .. } => live.push(entry.header().index.0),
            VerifyEvent::Entry { .. } => entries += 1,
            VerifyEvent::Progress { bytes, of } => progress.push((bytes, of)),
        }
        None
    };
    let report = verify(disk.attach().as_ref(), on_event).unwrap();
    assert_eq!((report.damaged.as_slice(), report.more_damaged), ([].as_slice(), 0));
    assert_eq!((report.entries, report.records, report.last), (18, 36, Some(LogIndex(18))));
    assert_eq!((report.superseded, entries), (28, 28));
    assert_eq!(live, (1..=18).collect::<Vec<_>>(), "each once, in order");
    assert_eq!((report.segments, files), (segments(&disk).len(), segments(&disk)));
    assert!(report.torn_tail.is_none() && report.meta.is_some());
    assert!(progress.windows(2).all(|p| p[0].0 <= p[1].0));
    assert_eq!(progress.last().map(|(bytes, of)| bytes == of), Some(true), "{:?}", progress.last());
    // Recovery finds the same entries.
    let log = open(disk.attach(), small_options(9)).unwrap();
    assert_eq!(read_all(&log.reader).len(), 18);
    assert_matches!(verify(disk.attach().as_ref(), &mut |_| None), Err(Error::Locked));
    drop(log);
    // Opening the log changed only its metadata, so it still verifies cleanly.
    assert!(check(&disk).damaged.is_empty());
}

#[test]
fn verify_handles_missing_empty_and_partly_created_log() {
    let disk = SimDisk::new(1);
    assert_matches!(verify(disk.attach().as_ref(), &mut |_| None), Err(Error::Missing));
    assert!(disk.names().is_empty());
    create(&disk.attach(), meta()).unwrap();
    let report = check(&disk);
    assert_eq!((report.entries, report.segments, report.damaged.len()), (0, 0, 0));
    // A crash during creation can leave only one metadata copy, which is not damage.
    disk.vanish("meta.b");
    assert!(check(&disk).damaged.is_empty());
    assert!(open(disk.attach(), small_options(1)).is_ok());
}

/// Damages a frame body, a frame header, a segment header and a metadata copy, and zeroes two whole frames.
/// Verification lists all of this damage with the affected entries and records, and still counts the intact entries.
#[test]
fn verify_lists_all_damage_with_affected_entries_and_records() {
    let disk = SimDisk::new(3);
    create(&disk.attach(), meta()).unwrap();
    let mut log = open(disk.attach(), small_options(1)).unwrap();
    log.writer.write(&append(chain_of(None, 1, [200; 40]))).unwrap();
    log.writer.sync().unwrap();
    let more = chain_of(Some(*chain_of(None, 1, [200; 40])[39].header()), 1, [200; 40]);
    log.writer.write(&append(more)).unwrap();
    log.writer.sync().unwrap();
    drop(log);
    disk.crash_keeping(|_| false);
    let names = segments(&disk);
    let frame = frame::framed_len(ENTRY_HEADER_BYTES + 200);
    let frame_offset = |n: u64| SEGMENT_HEADER_BYTES as u64 + n * frame;
    disk.flip_bit(&names[0], frame_offset(2) + 100, 1);
    disk.flip_bit(&names[0], frame_offset(5) + 8, 1);
    for at in frame_offset(7)..frame_offset(9) {
        disk.set_byte(&names[0], at, 0);
    }
    disk.flip_bit(&names[1], 70, 1);
    disk.flip_bit("meta.a", 70, 1);
    let report = check(&disk);
    let listed: Vec<_> = report.damaged.iter().map(|d| (d.file.as_str(), d.offset, d.entries, d.records)).collect();
    let entries = |a, b| Some((LogIndex(a), Some(LogIndex(b))));
    assert_eq!(
        listed,
        [
            ("meta.a", 0, None, None),
            (names[1].as_str(), 0, None, None),
            (names[0].as_str(), frame_offset(2), entries(3, 3), Some((4, Some(5)))),
            (names[0].as_str(), frame_offset(5), entries(6, 6), Some((10, Some(11)))),
            (names[0].as_str(), frame_offset(7), entries(8, 9), Some((14, Some(17)))),
        ]
    );
    assert_eq!((report.entries, report.records, report.last), (76, 152, Some(LogIndex(80))));
    // A payload that the callback rejects is reported as damage too.
    let healthy = write_test_log();
    let mut on_event = |event: VerifyEvent<'_>| match event {
        VerifyEvent::Entry { entry, .. } if entry.header().index == LogIndex(3) => Some("no batch".into()),
        _ => None,
    };
    let report = verify(healthy.attach().as_ref(), &mut on_event).unwrap();
    assert_eq!(report.damaged.len(), 1);
    assert!(report.damaged[0].what.contains("no batch") && report.damaged[0].entries == entries(3, 3));
}

/// Simulates many power losses during a write. A torn tail is not damage, and verification reports the same bytes that
/// recovery truncates (scenario D2 in `raft/tests/scenarios.md`).
#[test]
fn verify_does_not_report_torn_write_as_damage() {
    let mut torn = 0;
    for seed in 0..200 {
        let disk = SimDisk::new(seed);
        create(&disk.attach(), meta()).unwrap();
        let mut log = open(disk.attach(), small_options(seed)).unwrap();
        let entries = chain_of(None, 1, [300, 200, 700, 40, 900, 100]);
        log.writer.write(&append(entries[..3].to_vec())).unwrap();
        log.writer.sync().unwrap();
        log.writer.write(&append(entries[3..].to_vec())).unwrap();
        disk.crash();
        let report = check(&disk);
        let log = open(disk.attach(), small_options(seed + 1)).unwrap();
        assert_eq!(report.damaged, [], "seed {seed}");
        assert_eq!(report.last, Some(log.reader.last_index()), "seed {seed}");
        let cut = report.torn_tail.map_or(0, |t| t.bytes);
        assert_eq!(cut, log.recovered.torn_bytes_cut, "seed {seed}");
        torn += u64::from(cut > 0);
    }
    println!("{torn} torn tails of 200 crashes");
    assert!(torn > 20);
}

/// A real directory that is opened read-only cannot be modified, and verification refuses a directory that is in use.
#[test]
fn read_only_disk_allows_verify_but_rejects_modifications() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let disk = dyn_disk(OsDisk::open(&path).unwrap());
    create(&disk, meta()).unwrap();
    let mut log = open(disk, Options::default()).unwrap();
    log.writer.write(&append(chain_of(None, 1, [200; 40]))).unwrap();
    log.writer.sync().unwrap();
    let read_only = OsDisk::open_read_only(&path).unwrap();
    assert_matches!(verify(&read_only, &mut |_| None), Err(Error::Locked));
    drop(log);
    assert_eq!(verify(&read_only, &mut |_| None).unwrap().records, 80);
    assert!(
        read_only.create("x").is_err()
            && read_only.remove("meta.a").is_err()
            && read_only.rename("meta.a", "x").is_err()
    );
    assert!(read_only.open("meta.a").unwrap().write_at(b"x", 0).is_err());
    assert!(OsDisk::open_read_only(dir.path().join("nowhere")).is_err());
}
