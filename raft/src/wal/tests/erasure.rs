//! Tests for ending segments early, so that a trim can delete the records in them.

use super::heal::segments;
use super::*;
use crate::PersistTicket;
use crate::wal::sim::SimDisk;

fn new_log() -> (SimDisk, Opened) {
    let disk = SimDisk::new(1);
    create(&disk.attach(), meta()).unwrap();
    let log = open(disk.attach(), small_options(1)).unwrap();
    (disk, log)
}

/// Appends `count` entries of two records each.
fn write(log: &mut Opened, count: usize) {
    log.writer.write(&append(chain_of(log.writer.last().copied(), 1, vec![10; count]))).unwrap();
    log.writer.sync().unwrap();
}

#[test]
fn active_segment_is_sealed_once_it_has_a_deleted_record() {
    let (disk, mut log) = new_log();
    write(&mut log, 3);
    assert_eq!(log.writer.find_erasable(0).unwrap(), Erasable { checked_until: 0, last: None });
    assert_eq!(segments(&disk).len(), 1);
    // The segment still has retained records, but no later one will keep it on the disk.
    assert_eq!(log.writer.find_erasable(1).unwrap(), Erasable { checked_until: 1, last: None });
    write(&mut log, 2);
    assert_eq!(log.writer.find_erasable(5).unwrap().last, None);
    assert_eq!(log.writer.find_erasable(6).unwrap().last, Some(LogIndex(3)));
    assert_eq!(segments(&disk).len(), 2);
    for _ in 0..2 {
        assert_eq!(log.writer.find_erasable(10).unwrap().last, Some(LogIndex(5)));
        assert_eq!(segments(&disk).len(), 3);
    }
}

#[test]
fn search_on_a_full_disk_can_be_repeated() {
    let (disk, mut log) = new_log();
    write(&mut log, 3);
    disk.set_capacity(Some(disk.used()));
    assert_eq!(log.writer.find_erasable(6).unwrap(), Erasable { checked_until: 0, last: None });
    disk.set_capacity(None);
    assert_eq!(log.writer.find_erasable(6).unwrap(), Erasable { checked_until: 6, last: Some(LogIndex(3)) });
}

#[test]
fn configuration_that_follows_data_starts_a_segment() {
    use EntryKind::{Configuration, Normal};
    let (disk, mut log) = new_log();
    let mut entries: Vec<Entry> = Vec::new();
    for kind in [Normal, Configuration, Configuration, Normal, Normal, Configuration] {
        let count = u32::from(kind == Normal);
        entries.push(entry_after_with_kind(entries.last().map(Entry::header), 1, kind, count, &[1; 10]));
    }
    let mut queue = Queue::default();
    queue.begin_segments_at_configurations();
    queue.push(PersistTicket::default(), append(entries.clone()));
    queue.write_next(&mut log.writer).unwrap().unwrap();
    log.writer.sync().unwrap();
    assert_eq!((segments(&disk).len(), read_all(&log.reader)), (3, entries));
    assert_eq!(log.writer.find_erasable(1).unwrap().last, Some(LogIndex(1)));
}

#[test]
fn configuration_that_cannot_start_a_segment_on_a_full_disk_is_written_and_reported() {
    let (disk, mut log) = new_log();
    write(&mut log, 1);
    let mut queue = Queue::default();
    for is_full in [true, false] {
        disk.set_capacity(is_full.then(|| disk.used()));
        let entry = entry_after_with_kind(log.writer.last(), 1, EntryKind::Configuration, 0, &[1; 10]);
        queue.begin_segments_at_configurations();
        queue.push(PersistTicket::default(), append(vec![entry]));
        queue.write_next(&mut log.writer).unwrap().unwrap();
        assert_eq!((queue.take_missed_segment(), segments(&disk).len()), (is_full, if is_full { 1 } else { 2 }));
    }
}
