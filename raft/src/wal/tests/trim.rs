//! Tests for trimming the log, combined with concurrent readers, restarts, crashes and damage.

use super::*;
use crate::PersistTicket;
use crate::wal::sim::{Injection, Op, SimDisk};
use std::assert_matches;

fn start_of(entry: &Entry) -> Start {
    let head = entry.header();
    Start { position: head.position(), chain: head.chain, next_offset: head.next_offset() }
}

/// Writes a log of about twenty small segments.
fn write_test_log(disk: &SimDisk) -> (Opened, Vec<Entry>) {
    create(&disk.attach(), meta()).unwrap();
    let mut log = open(disk.attach(), small_options(1)).unwrap();
    let mut entries: Vec<Entry> = Vec::new();
    for term in 1..41 {
        let more = chain_of(entries.last().map(|e| *e.header()), term / 4 + 1, [900, 900, 900, 900]);
        log.writer.write(&append(more.clone())).unwrap();
        entries.extend(more);
    }
    log.writer.sync().unwrap();
    (log, entries)
}

fn segments(disk: &SimDisk) -> usize {
    disk.names().iter().filter(|name| name.ends_with(".wal")).count()
}

#[test]
fn trim_deletes_old_segments_and_keeps_later_entries() {
    let disk = SimDisk::new(1);
    let (mut log, entries) = write_test_log(&disk);
    let (files, bytes) = (segments(&disk), log.reader.bytes_on_disk());
    assert!(files > 15, "{files} segments");
    // Make the reader cache a handle to the first segment.
    log.reader.read(LogIndex(1), LogIndex(2), 0).unwrap();

    let mut outdated = log.writer.begin(start_of(&entries[99])).unwrap();
    assert_eq!(log.reader.first_index(), LogIndex(101));
    assert_matches!(log.reader.read(LogIndex(100), LogIndex(120), 0), Err(Error::Trimmed { first: LogIndex(101), .. }));
    assert_eq!(segments(&disk), files, "no segment has been removed yet");
    while outdated.remove_next().unwrap() {}
    assert!(segments(&disk) < files / 2, "{} of {files} are left", segments(&disk));
    assert!(log.reader.bytes_on_disk() < bytes / 2);
    assert!(disk.names().iter().filter(|name| name.ends_with(".idx")).count() <= segments(&disk));
    assert_eq!(read_all(&log.reader), entries[100..]);
    assert_eq!(log.reader.seek_offset(entries[98].header().base_offset).unwrap(), None);
    assert_eq!(log.reader.seek_time(Wall(0)).unwrap(), Some(LogIndex(101)));

    // Appending still works, and a restart recovers the same log.
    let more = chain_of(entries.last().map(|e| *e.header()), 50, [10, 2000]);
    log.writer.write(&append(more.clone())).unwrap();
    log.writer.sync().unwrap();
    drop(log);
    for verify_at_open_bytes in [0, u64::MAX] {
        let log = open(disk.attach(), Options { verify_at_open_bytes, ..small_options(2) }).unwrap();
        super::model::check_summary(&log);
        assert_eq!(read_all(&log.reader), [&entries[100..], &more].concat());
        assert_eq!((log.recovered.damaged.len(), log.recovered.start), (0, entries[99].header().position()));
    }
    let report = verify(disk.attach().as_ref(), &mut |_| None).unwrap();
    assert_eq!((report.damaged, report.superseded, report.entries), (vec![], 0, 62));
}

/// A read that races with the deletion of the oldest segment gets `Error::Trimmed`. The file is not reported as
/// damaged, and no open handle keeps its space allocated.
#[test]
fn read_racing_with_segment_deletion_returns_trimmed_error() {
    let disk = SimDisk::new(1);
    let (mut log, entries) = write_test_log(&disk);
    let route = log.reader.shared.view().route(1).unwrap();
    let mut outdated = log.writer.begin(start_of(&entries[99])).unwrap();
    let mut read = Vec::new();
    log.reader
        .walk(&route, 0, |entry| {
            read.push(entry);
            true
        })
        .unwrap();
    assert!(!read.is_empty() && entries.starts_with(&read), "the file is still there");
    while outdated.remove_next().unwrap() {}
    assert!(log.reader.shared.file(&route.segment).unwrap().is_none(), "it is still open");
    let result = log.reader.walk(&route, 0, |_| true);
    assert_matches!(result, Err(Error::Trimmed { first: LogIndex(101), .. }));
    assert_eq!(log.reader.damaged(), []);
}

#[test]
fn missing_oldest_segment_is_damage_and_not_a_trim() {
    let disk = SimDisk::new(1);
    let (log, _) = write_test_log(&disk);
    drop(log);
    let log = open(disk.attach(), Options { verify_at_open_bytes: 0, ..small_options(2) }).unwrap();
    let route = log.reader.shared.view().route(1).unwrap();
    assert!(disk.vanish(&route.segment.name));
    let result = log.reader.walk(&route, 0, |_| true);
    assert_matches!(result, Err(Error::Corrupt { .. }));
    assert_eq!(log.reader.damaged().len(), 1);
}

/// After an interrupted trim, a restart deletes every segment before the one that has the log's first entry. The test
/// puts that entry at every position in a segment.
#[test]
fn restart_completes_an_interrupted_trim() {
    let disk = SimDisk::new(1);
    let (log, entries) = write_test_log(&disk);
    drop(log);
    for trimmed in 90..110 {
        let disk = disk.fork();
        open(disk.attach(), small_options(2)).unwrap().writer.begin(start_of(&entries[trimmed - 1])).unwrap();
        let log = open(disk.attach(), small_options(3)).unwrap();
        assert_eq!(read_all(&log.reader), entries[trimmed..]);
        let first_needed = log.reader.shared.view().route(trimmed as u64 + 1).unwrap().segment;
        let oldest = disk.names().into_iter().filter(|name| name.ends_with(".wal")).min().unwrap();
        assert_eq!(oldest, first_needed.name, "{trimmed} entries are trimmed");
    }
}

/// Trimming may delete every segment except the newest, which the metadata refers to.
#[test]
fn log_can_be_trimmed_to_empty_and_appended_to() {
    let disk = SimDisk::new(1);
    let (mut log, entries) = write_test_log(&disk);
    let mut outdated = log.writer.begin(start_of(&entries[159])).unwrap();
    // A search by time finds nothing: the segment files still contain entries with that timestamp, but those entries
    // are trimmed.
    assert_eq!(log.reader.seek_time(entries[100].header().time).unwrap(), None);
    while outdated.remove_next().unwrap() {}
    assert_eq!((segments(&disk), log.reader.last_index()), (1, LogIndex(160)));
    drop(log);
    let mut log = open(disk.attach(), small_options(2)).unwrap();
    assert_eq!((log.recovered.last, log.recovered.runs.len(), read_all(&log.reader).len()), (None, 0, 0));
    let next = chain_of(Some(*entries[159].header()), 50, [10]);
    log.writer.write(&append(next.clone())).unwrap();
    log.writer.sync().unwrap();
    drop(log);
    assert_eq!(read_all(&open(disk.attach(), small_options(3)).unwrap().reader), next);
}

#[test]
fn trim_rejects_start_position_that_is_not_in_log() {
    let disk = SimDisk::new(1);
    let (mut log, entries) = write_test_log(&disk);
    let start = start_of(&entries[49]);
    let position = |index| Start { position: crate::Position { index: LogIndex(index), ..start.position }, ..start };
    for wrong in [position(0), position(161), Start { chain: 1, ..start }, Start { next_offset: 1, ..start }] {
        assert_matches!(log.writer.begin(wrong), Err(Error::Refused(_)), "{wrong:?}");
    }
    log.writer.begin(start).unwrap();
    assert_matches!(log.writer.begin(start), Err(Error::Refused(_)), "it begins there already");
    assert_matches!(log.writer.begin(start_of(&entries[20])), Err(Error::Refused(_)), "it begins later already");
}

/// `forbid_older` sets a feature bit in both metadata copies. The bit makes older versions, which do not support
/// trimming, refuse to open the log directory.
#[test]
fn incompatible_feature_bit_is_persisted_in_both_metadata_files() {
    let disk = SimDisk::new(1);
    let (mut log, entries) = write_test_log(&disk);
    let bits = || ["meta.a", "meta.b"].map(|name| disk.contents(name).unwrap()[16]);
    assert_eq!(bits(), [0, 0]);
    log.writer.forbid_older().unwrap();
    assert_eq!(bits(), [1, 1]);
    let writes = disk.counters().writes;
    log.writer.forbid_older().unwrap();
    assert_eq!(disk.counters().writes, writes, "once is enough");
    drop(log);
    let mut log = open(disk.attach(), small_options(2)).unwrap();
    assert_eq!(bits(), [1, 1]);
    log.writer.begin(start_of(&entries[9])).unwrap();
    assert_eq!(bits(), [1, 1]);
}

#[test]
fn feature_bit_for_shards_is_independent_of_trimming() {
    let disk = SimDisk::new(1);
    let (mut log, entries) = write_test_log(&disk);
    let bits = |disk: &SimDisk| ["meta.a", "meta.b"].map(|name| disk.contents(name).unwrap()[16]);
    assert!(!log.writer.has_shards() && !peek_has_shards(disk.attach().as_ref()).unwrap());
    log.writer.set_has_shards().unwrap();
    assert_eq!(bits(&disk), [2, 2]);
    log.writer.begin(start_of(&entries[9])).unwrap();
    assert_eq!(bits(&disk), [3, 3]);
    drop(log);
    assert!(peek_has_shards(disk.attach().as_ref()).unwrap());
    assert!(open(disk.attach(), small_options(2)).unwrap().writer.has_shards());
    let new = SimDisk::new(2);
    create_marked(&new.attach(), meta(), true).unwrap();
    assert_eq!(bits(&new), [2, 2]);
}

/// Damage in trimmed entries is no longer reported, and the log can be trimmed up to an unreadable entry.
#[test]
fn trimming_damaged_entries_clears_their_damage_report() {
    let disk = SimDisk::new(1);
    let (log, entries) = write_test_log(&disk);
    drop(log);
    let first = disk.names().into_iter().filter(|name| name.ends_with(".wal")).min().unwrap();
    for at in [5_000, 6_500] {
        assert!(disk.flip_bit(&first, at, 3));
    }
    let mut log = open(disk.attach(), small_options(2)).unwrap();
    let damaged = log.reader.damaged();
    let last = damaged.last().unwrap().last;
    assert!(!damaged.is_empty() && last.0 < 8, "{damaged:?}");
    // The files are not deleted here, so the damaged entries are still on disk after the trim.
    log.writer.begin(start_of(&entries[last.0 as usize - 1])).unwrap();
    assert_eq!(log.reader.damaged(), []);
    assert_eq!(read_all(&log.reader), entries[last.0 as usize..]);
    drop(log);
    let log = open(disk.attach(), small_options(3)).unwrap();
    assert_eq!((log.recovered.damaged.len(), read_all(&log.reader).len()), (0, 160 - last.0 as usize));
    drop(log);
    let report = verify(disk.attach().as_ref(), &mut |_| None).unwrap();
    assert_eq!(report.damaged, []);
}

/// Cuts the power at every I/O step of a trim. After recovery the log is intact and begins at either the old or the new
/// start.
#[test]
fn crash_at_any_step_of_trim_leaves_log_intact() {
    let (disk, mut sweep) = (SimDisk::new(1), Sweep::new());
    let (log, entries) = write_test_log(&disk);
    drop(log);
    let (mut old, mut new) = (0, 0);
    for steps in 0.. {
        assert!(steps < 2_000, "it never ends");
        let attempt = disk.fork();
        let mut log = open(attempt.attach(), small_options(2)).unwrap();
        attempt.power_off_after(steps);
        let trimmed = log.writer.begin(start_of(&entries[99]));
        let is_durable = trimmed.is_ok();
        let is_done = trimmed.is_ok_and(|mut outdated| {
            loop {
                match outdated.remove_next() {
                    Ok(true) => {}
                    Ok(false) => break true,
                    Err(_) => break false,
                }
            }
        });
        drop(log);
        for keep in 0..4 {
            if !sweep.should_run() {
                continue;
            }
            let image = attempt.fork();
            match keep {
                0 => image.crash_keeping(|_| false),
                1 => image.crash_keeping(|_| true),
                _ => image.crash(),
            }
            let log = open(image.attach(), small_options(3)).unwrap();
            super::model::check_summary(&log);
            let from = log.reader.first_index().0 as usize - 1;
            assert!(from == 100 || (from == 0 && !is_durable), "it begins at {from} after {steps} steps");
            assert_eq!(read_all(&log.reader), entries[from..]);
            assert_eq!(log.recovered.damaged, []);
            (old, new) = (old + usize::from(from == 0), new + usize::from(from == 100));
            let has_outdated = segments(&image) > segments(&disk) / 2;
            assert!(from == 0 || !has_outdated, "a start removes what is left: {} segments", segments(&image));
        }
        if is_done {
            break;
        }
    }
    assert!(old > 0 && new > 20 / sweep.every as usize, "{old} began as before, {new} later");
}

/// If a trim moves the log start into a damaged range, the rest of that range can still be repaired, although the
/// trimmed entries are unavailable.
#[test]
fn partly_trimmed_damaged_range_can_be_repaired() {
    for pieces in [1, 2, 100] {
        let disk = SimDisk::new(1);
        let (mut log, entries) = write_test_log(&disk);
        // Damage three adjacent entries in one segment. The log is then trimmed to begin with the second.
        let route = log.reader.shared.view().route(50).unwrap();
        let (name, first) = (route.segment.name.clone(), segment::parse(&route.segment.name).unwrap().1 as usize);
        let frame = frame::framed_len(ENTRY_HEADER_BYTES + 900);
        for frames in 0..3 {
            disk.flip_bit(&name, 4096 + frames * frame + 9, 1);
        }
        drop(log);
        log = open(disk.attach(), Options { verify_at_open_bytes: u64::MAX, ..small_options(2) }).unwrap();
        let damaged_ranges =
            |log: &Opened| log.reader.damaged().iter().map(|r| (r.first.0, r.last.0)).collect::<Vec<_>>();
        assert_eq!(damaged_ranges(&log), [(first as u64, first as u64 + 2)]);
        let mut outdated = log.writer.begin(start_of(&entries[first - 1])).unwrap();
        while outdated.remove_next().unwrap() {}
        assert_eq!(damaged_ranges(&log), [(first as u64 + 1, first as u64 + 2)]);

        let impostor = entry_after(Some(entries[first - 1].header()), entries[first].header().term.0, &[7; 900]);
        assert_matches!(log.writer.repair(&[impostor, entries[first + 1].clone()]), Err(Error::NotRepaired { .. }));
        for piece in entries[first..first + 2].chunks(pieces) {
            log.writer.repair(piece).unwrap();
        }
        assert_eq!((damaged_ranges(&log), read_all(&log.reader)), (vec![], entries[first..].to_vec()));
        drop(log);
        for verify_at_open_bytes in [0, u64::MAX] {
            let log = open(disk.attach(), Options { verify_at_open_bytes, ..small_options(3) }).unwrap();
            assert_eq!((damaged_ranges(&log), read_all(&log.reader)), (vec![], entries[first..].to_vec()));
        }
    }
}

/// A deleted segment's space is freed in steps, by shrinking the file. A segment that is hard-linked into a backup copy
/// is not shrunk, and keeps its contents.
#[cfg(unix)]
#[test]
fn deleted_segments_shrink_gradually_unless_hard_linked() {
    let dir = tempfile::tempdir().unwrap();
    let disk = dyn_disk(OsDisk::open(dir.path().join("log")).unwrap());
    create(&disk, meta()).unwrap();
    let mut log = open(disk.clone(), small_options(1)).unwrap();
    let entries = chain_of(None, 1, [900; 40]);
    for entry in &entries {
        log.writer.write(&append(vec![entry.clone()])).unwrap();
    }
    let mut names: Vec<String> = disk.list().unwrap().into_iter().filter(|name| name.ends_with(".wal")).collect();
    names.sort();
    let copy = dir.path().join("copy");
    std::fs::hard_link(dir.path().join("log").join(&names[0]), &copy).unwrap();
    let (linked, second) = (std::fs::read(&copy).unwrap(), disk.open(&names[1]).unwrap());
    let mut outdated = log.writer.begin(start_of(&entries[35])).unwrap();
    while outdated.remove_next_slowly(1024, || true).unwrap() {}
    assert!(second.len().unwrap() <= 1024);
    assert!(std::fs::read(&copy).unwrap() == linked);
    assert_eq!(read_all(&log.reader), entries[36..]);
}

/// Writes a log with `count` entries in one segment, and queues three more that are to start another.
fn log_with_queued_segment(disk: &SimDisk, count: usize) -> (Opened, Queue, Vec<Entry>) {
    create(&disk.attach(), meta()).unwrap();
    let mut log = open(disk.attach(), Options { segment_bytes: 1 << 20, ..small_options(1) }).unwrap();
    let entries = chain_of(None, 1, vec![900; count + 3]);
    log.writer.write(&append(entries[..count].to_vec())).unwrap();
    log.writer.sync().unwrap();
    let mut queue = Queue::default();
    queue.begin_segment();
    queue.push(PersistTicket(1), append(entries[count..].to_vec()));
    (log, queue, entries)
}

/// The trim may end at any entry of the batch, as it does for a checkpoint marker inside a batch.
#[test]
fn batch_that_begins_a_segment_lets_a_trim_delete_the_previous_one() {
    for start in [9, 10, 11] {
        let disk = SimDisk::new(1);
        let (mut log, mut queue, entries) = log_with_queued_segment(&disk, 10);
        assert!(queue.write_group(&mut log.writer).held.is_none());
        let mut outdated = log.writer.begin(start_of(&entries[start])).unwrap();
        while outdated.remove_next().unwrap() {}
        assert!(segments(&disk) == 1 && log.reader.bytes_on_disk() < 12_000, "{:?}", disk.names());
        assert_eq!(read_all(&log.reader), entries[start + 1..]);
    }
}

#[test]
fn no_segment_is_begun_after_a_small_one_or_without_space() {
    for (count, fault) in [(0, None), (10, Some(Op::Create)), (10, Some(Op::Write))] {
        let disk = SimDisk::new(1);
        let (mut log, mut queue, entries) = log_with_queued_segment(&disk, count);
        fault.into_iter().for_each(|op| disk.inject(Injection::error(op, "", std::io::ErrorKind::StorageFull)));
        assert!(queue.write_group(&mut log.writer).held.is_none());
        assert_eq!((segments(&disk), read_all(&log.reader)), (1, entries));
    }
}

#[test]
fn crash_while_a_segment_is_begun_loses_no_durable_entry() {
    for steps in 0.. {
        let disk = SimDisk::new(steps);
        let (mut log, mut queue, entries) = log_with_queued_segment(&disk, 10);
        disk.power_off_after(steps);
        let is_durable = queue.write_group(&mut log.writer).held.is_none() && log.writer.sync().is_ok();
        drop(log);
        disk.crash();
        let found = read_all(&open(disk.attach(), small_options(2)).unwrap().reader);
        assert!(entries.starts_with(&found) && found.len() >= if is_durable { 13 } else { 10 }, "{steps} steps");
        if is_durable {
            return assert_eq!(segments(&disk), 2);
        }
    }
}

#[test]
fn lower_segment_size_ends_the_active_segment() {
    let disk = SimDisk::new(1);
    let (mut log, _, mut entries) = log_with_queued_segment(&disk, 10);
    log.writer.set_segment_bytes(8192);
    entries.extend(chain_of(entries.last().map(|e| *e.header()), 1, [900; 30]));
    entries[10..].iter().for_each(|entry| log.writer.write(&append(vec![entry.clone()])).unwrap());
    assert!(segments(&disk) > 6, "{:?}", disk.names());
    assert_eq!(read_all(&log.reader), entries);
}
