//! Tests for files that are deleted or shortened while the log is open, on a real file system.
#![cfg(unix)]

use super::real::temp;
use super::*;
use std::fs;
use std::path::PathBuf;

/// An open log of three segments.
struct Fixture {
    dir: tempfile::TempDir,
    disk: Arc<dyn Disk>,
    log: Opened,
    entries: Vec<Entry>,
}

impl Fixture {
    fn new() -> Self {
        let (dir, disk) = temp();
        create(&disk, meta()).unwrap();
        let log = open(disk.clone(), small_options(1)).unwrap();
        let mut fixture = Self { dir, disk, log, entries: Vec::new() };
        while fixture.segments().len() < 3 {
            fixture.append();
        }
        (0..3).for_each(|_| fixture.append());
        assert_eq!(fixture.segments().len(), 3);
        fixture
    }

    fn append(&mut self) {
        let next = chain_of(self.log.writer.last().copied(), 1, [200]);
        self.log.writer.write(&append(next.clone())).unwrap();
        self.log.writer.sync().unwrap();
        self.entries.extend(next);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("a/b").join(name)
    }

    fn segments(&self) -> Vec<PathBuf> {
        let names = self.disk.list().unwrap();
        names.iter().filter(|name| name.ends_with(".wal")).map(|name| self.path(name)).collect()
    }

    fn repair_all(&mut self) {
        let damaged = self.log.reader.damaged();
        assert_ne!(damaged, []);
        for range in damaged {
            let originals = &self.entries[range.first.0 as usize - 1..range.last.0 as usize];
            let repaired = self.log.writer.repair(originals).unwrap();
            assert_eq!(repaired, Repaired::Whole { first: range.first, last: range.last });
        }
    }

    fn assert_survives_a_restart(mut self) {
        self.append();
        assert!(!self.log.reader.check_names().unwrap());
        drop(self.log);
        let log = open(self.disk, small_options(2)).unwrap();
        assert_eq!((read_all(&log.reader), log.reader.damaged()), (self.entries, Vec::new()));
    }
}

fn shorten(path: &PathBuf, len: u64) {
    fs::OpenOptions::new().write(true).open(path).unwrap().set_len(len).unwrap();
}

#[test]
fn intact_log_has_no_findings() {
    let (fixture, mut cursor) = (Fixture::new(), LengthCursor::default());
    (0..20).for_each(|_| fixture.log.reader.check_lengths(&mut cursor));
    assert_eq!(fixture.log.reader.damaged(), []);
    fixture.assert_survives_a_restart();
}

#[test]
fn deleted_files_that_are_still_open_are_restored_with_later_appends() {
    let mut fixture = Fixture::new();
    // The read opens the older segments.
    read_all(&fixture.log.reader);
    let files = [fixture.segments(), vec![fixture.path("meta.a"), fixture.path("meta.b")]].concat();
    files.iter().for_each(|path| fs::remove_file(path).unwrap());
    fixture.append();
    assert!(fixture.log.reader.check_names().unwrap());
    let restored = std::iter::from_fn(|| fixture.log.writer.restore_file().unwrap()).count();
    assert_eq!(restored, files.len());
    fixture.assert_survives_a_restart();
}

#[test]
fn deleted_segment_stays_open_after_it_is_sealed() {
    let mut fixture = Fixture::new();
    fs::remove_file(fixture.segments().pop().unwrap()).unwrap();
    while fixture.segments().len() < 4 {
        fixture.append();
    }
    assert!(fixture.log.reader.check_names().unwrap());
    assert!(fixture.log.writer.restore_file().unwrap().is_some());
    fixture.assert_survives_a_restart();
}

#[test]
fn deleted_segment_that_was_closed_is_repaired() {
    let mut fixture = Fixture::new();
    drop(fixture.log);
    fixture.log = open(fixture.disk.clone(), small_options(2)).unwrap();
    fs::remove_file(&fixture.segments()[1]).unwrap();
    assert!(!fixture.log.reader.check_names().unwrap());
    fixture.repair_all();
    fixture.assert_survives_a_restart();
}

#[test]
fn shortened_segment_is_found_without_a_read_and_repaired() {
    for (segment, len) in [(0, 5_000), (1, 4_096), (1, 0), (2, 4_500), (2, 0)] {
        let (mut fixture, mut cursor) = (Fixture::new(), LengthCursor::default());
        shorten(&fixture.segments()[segment], len);
        (0..20).for_each(|_| fixture.log.reader.check_lengths(&mut cursor));
        fixture.repair_all();
        assert_eq!(fixture.log.reader.scrub(ScrubCursor::default(), u64::MAX).unwrap().other, [], "{segment}, {len}");
        fixture.assert_survives_a_restart();
    }
}

/// The append gives the file its length back.
#[cfg(target_os = "linux")]
#[test]
fn active_segment_that_is_emptied_before_an_append_is_found() {
    let mut fixture = Fixture::new();
    shorten(&fixture.segments()[2], 0);
    fixture.append();
    fixture.log.reader.check_lengths(&mut LengthCursor::default());
    fixture.repair_all();
    fixture.assert_survives_a_restart();
}

/// A cut within the last block leaves no hole after an append, only zeros.
#[test]
fn active_segment_that_loses_a_few_bytes_before_an_append_is_found() {
    let (mut fixture, mut cursor) = (Fixture::new(), LengthCursor::default());
    fixture.log.reader.check_lengths(&mut cursor);
    let active = &fixture.segments()[2];
    let last_byte = fs::read(active).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
    shorten(active, last_byte as u64 - 10);
    fixture.append();
    fixture.log.reader.check_lengths(&mut cursor);
    fixture.repair_all();
    fixture.assert_survives_a_restart();
}
