//! Tests for truncation near damage: which damaged ranges it removes, and when it must wait for a repair.

use super::heal::{ExpectedLog, repair_all, segments};
use super::*;
use crate::wal::sim::SimDisk;
use crate::{HardState, PersistTicket};

/// Returns a disk and an open log with six synced entries of equal size.
pub(super) fn log_with_six_entries() -> (SimDisk, Opened, Vec<Entry>) {
    let disk = SimDisk::new(1);
    create(&disk.attach(), meta()).unwrap();
    let mut log = open(disk.attach(), small_options(1)).unwrap();
    let entries = chain_of(None, 1, [100; 6]);
    log.writer.write(&append(entries.clone())).unwrap();
    log.writer.sync().unwrap();
    (disk, log, entries)
}

/// Flips a bit in the payload of the entry `index`.
fn corrupt_payload(disk: &SimDisk, index: u64) {
    let frame = frame::framed_len(ENTRY_HEADER_BYTES + 100);
    let name = segments(disk).remove(0);
    assert!(disk.flip_bit(&name, 4096 + (index - 1) * frame + frame / 2, 1));
}

/// Returns a batch that truncates the log at `from` and appends two entries of a later term.
fn truncating_batch(entries: &[Entry], from: u64) -> Batch {
    let before = from.checked_sub(2).map(|at| *entries[at as usize].header());
    Batch { truncate_from: Some(LogIndex(from)), ..append(chain_of(before, 2, [60; 2])) }
}

/// A truncation without new entries is refused if the entry before the truncation point turns out to be unreadable,
/// because a log must not end in damage. Nothing is written, and the writer stays usable. Votes can still be written
/// while the truncation waits. Once the entry is repaired, the same truncation succeeds.
#[test]
fn truncation_that_would_leave_damaged_entry_last_waits_for_repair() {
    let (disk, mut log, entries) = log_with_six_entries();
    corrupt_payload(&disk, 3);
    let mut queue = Queue::default();
    let hard_state = Some(HardState { term: Term(2), vote: None });
    queue.push(PersistTicket(1), Batch { hard_state, append: Vec::new(), ..truncating_batch(&entries, 4) });
    for _ in 0..2 {
        match queue.write_next(&mut log.writer) {
            Some(Err(Error::Corrupt { entries: Some(range), .. })) => assert_eq!(range, (LogIndex(3), LogIndex(3))),
            other => panic!("{other:?}"),
        }
        assert_eq!(log.reader.last_index(), LogIndex(6), "nothing was dropped");
    }
    assert_eq!(queue.overtake(&mut log.writer).unwrap().map(|(_, state)| Some(state)), Some(hard_state));
    let repaired = Repaired::Whole { first: LogIndex(3), last: LogIndex(3) };
    assert_eq!(log.writer.repair(&entries[2..3]).unwrap(), repaired);
    assert!(queue.write_next(&mut log.writer).unwrap().is_ok());
    log.writer.sync().unwrap();
    assert_eq!(read_all(&log.reader), entries[..3]);
    drop(log);
    disk.crash_keeping(|_| false);
    let log = open(disk.attach(), small_options(2)).unwrap();
    assert_eq!((read_all(&log.reader), log.recovered.damaged.len()), (entries[..3].to_vec(), 0));
}

/// A truncation with new entries succeeds even directly after or inside a damaged range. After a power loss at any
/// step, the log has either the old or the new entries, and the remaining damage can be repaired.
#[test]
fn truncate_and_append_after_damaged_entry_is_crash_safe() {
    for (from, lost) in [(4, vec![3]), (4, vec![3, 4]), (5, vec![3, 4, 5, 6]), (3, vec![1, 2, 3]), (6, vec![5, 6])] {
        let after: Vec<Entry> = truncating_batch(&entries_of_six(), from).append;
        let (mut old, mut new) = (0, 0);
        for steps in 0_u64.. {
            assert!(steps < 200, "the cut never ends");
            let (disk, mut log, entries) = log_with_six_entries();
            for index in &lost {
                corrupt_payload(&disk, *index);
                // Alternate between damage that reads have already discovered and damage that is unknown before the
                // truncation.
                assert!(steps.is_multiple_of(2) || log.reader.read(LogIndex(*index), LogIndex(*index), 0).is_err());
            }
            disk.power_off_after(steps);
            let written = log.writer.write(&truncating_batch(&entries, from));
            assert!(!matches!(written, Err(Error::Corrupt { .. })), "{written:?}");
            let done = written.and_then(|()| log.writer.sync()).is_ok();
            drop(log);
            match steps % 3 {
                0 => disk.crash(),
                keep => disk.crash_keeping(|_| keep == 1),
            }
            let mut log = open(disk.attach(), small_options(2)).unwrap();
            let is_new = log.recovered.last.map(|last| last.term) == Some(Term(2));
            assert!(is_new || !done, "{from} {lost:?}: what was synced is gone after {steps} steps");
            let expected = if is_new { [&entries[..from as usize - 1], &after].concat() } else { entries };
            let truth = ExpectedLog { entries: expected, is_marked: true };
            repair_all(&mut log, &truth, 2);
            assert_eq!(read_all(&log.reader), truth.entries[..log.reader.last_index().0 as usize]);
            (old, new) = (old + u32::from(!is_new), new + u32::from(is_new));
            if done {
                break;
            }
        }
        assert!(old > 3 && new > 0, "{from} {lost:?}: {old} old, {new} new");
    }
}

fn entries_of_six() -> Vec<Entry> {
    log_with_six_entries().2
}

/// Truncating at or before the first entry of a damaged range removes the whole range, in whichever segments it lies.
#[test]
fn truncation_removes_damaged_ranges_in_dropped_suffix() {
    for (from, lost) in [(3, vec![3, 4]), (3, vec![3, 6]), (2, vec![3, 4, 5]), (1, vec![1, 2])] {
        let (disk, mut log, entries) = log_with_six_entries();
        for index in &lost {
            corrupt_payload(&disk, *index);
            assert!(log.reader.read(LogIndex(*index), LogIndex(*index), 0).is_err());
        }
        assert!(!log.reader.damaged().is_empty());
        log.writer.write(&truncating_batch(&entries, from)).unwrap();
        log.writer.sync().unwrap();
        let expected = [&entries[..from as usize - 1], &truncating_batch(&entries, from).append].concat();
        assert_eq!((read_all(&log.reader), log.reader.damaged()), (expected.clone(), vec![]), "{from} {lost:?}");
        drop(log);
        disk.crash_keeping(|_| false);
        let log = open(disk.attach(), small_options(2)).unwrap();
        assert_eq!((read_all(&log.reader), log.recovered.damaged), (expected, vec![]), "{from} {lost:?}");
    }
}

/// Only a trim may delete a segment: versions without trimming would take the missing file for damage.
#[test]
fn restart_keeps_superseded_segment_of_untrimmed_log() {
    let (disk, mut log, entries) = log_with_six_entries();
    let first_segment = segments(&disk).remove(0);
    let batch = truncating_batch(&entries, 1);
    log.writer.write(&batch).unwrap();
    log.writer.sync().unwrap();
    drop(log);
    assert_eq!(read_all(&open(disk.attach(), small_options(2)).unwrap().reader), batch.append);
    assert!(segments(&disk).contains(&first_segment));
}
