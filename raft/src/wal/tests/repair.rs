//! Tests for repairing damaged entries: verification against the intact entries before and after the damage, input in
//! chunks, and power loss at any step.

use super::heal::{ExpectedLog, Shutdown, assess_damage, repair_all, segments, write_two_runs};
use super::*;
use crate::wal::sim::SimDisk;
use std::assert_matches;

/// Builds a log with several kinds of damage: a corrupt payload, a corrupt frame header, and adjacent corrupt entries.
/// One segment is also missing, and the end of the segment before it is damaged.
fn damaged_log() -> (SimDisk, ExpectedLog) {
    let (disk, expected_log) = write_two_runs(Shutdown::Closed);
    let names = segments(&disk);
    let frame = frame::framed_len(ENTRY_HEADER_BYTES + 200);
    disk.flip_bit(&names[0], 4096 + 2 * frame + 200, 1);
    disk.flip_bit(&names[0], 4096 + 4 * frame + 9, 1);
    disk.flip_bit(&names[0], 4096 + 5 * frame + 99, 1);
    disk.flip_bit(&names[1], 4096 + 8 * frame + 300, 1);
    disk.vanish(&names[2]);
    (disk, expected_log)
}

/// Entries from another history, for the wrong index, or with gaps are rejected, and nothing changes.
#[test]
fn repair_rejects_entries_that_differ_from_originals() {
    let (disk, expected_log) = damaged_log();
    let mut log = open(disk.attach(), small_options(9)).unwrap();
    let ranges = log.reader.damaged();
    let index_ranges: Vec<_> = ranges.iter().map(|r| (r.first.0, r.last.0)).collect();
    assert_eq!(index_ranges, [(3, 3), (5, 6), (18, 25)]);
    let before: Vec<_> = disk.names().into_iter().map(|n| (n.clone(), disk.contents(&n))).collect();
    let other = chain_of(Some(*expected_log.entries[1].header()), 1, [201]);
    let mut forged = expected_log.entries[2].bytes().to_vec();
    forged[ENTRY_HEADER_BYTES] ^= 1;
    let crc = crc32c::crc32c(&forged[ENTRY_HEADER_BYTES..]).to_le_bytes();
    forged[88..92].copy_from_slice(&crc);
    let crc = crc32c::crc32c(&forged[..92]).to_le_bytes();
    forged[92..96].copy_from_slice(&crc);
    let forged = Entry::decode(forged.into()).unwrap();
    // This entry has the right predecessor and length, but the log's next entry does not continue this entry's hash
    // chain.
    let impostor = entry_after(Some(expected_log.entries[1].header()), 1, &[9; 200]);
    for wrong in [
        &other[..],
        &[forged],
        &[impostor],
        &expected_log.entries[3..4],
        &expected_log.entries[5..6],
        &expected_log.entries[18..20],
    ] {
        match log.writer.repair(wrong) {
            Err(Error::NotRepaired { .. }) => {}
            other => panic!("{other:?}"),
        }
    }
    assert_matches!(log.writer.repair(&[]), Err(Error::Refused(_)));
    // If a valid chunk of replacement entries is followed by an invalid one, the repair of that range must start over.
    assert_eq!(log.writer.repair(&expected_log.entries[17..20]).unwrap(), Repaired::Wants(LogIndex(21)));
    assert_matches!(log.writer.repair(&expected_log.entries[22..25]), Err(Error::NotRepaired { .. }));
    assert_eq!(log.reader.damaged(), ranges);
    let after: Vec<_> = disk.names().into_iter().map(|n| (n.clone(), disk.contents(&n))).collect();
    assert_eq!(before, after);
    assert_eq!(repair_all(&mut log, &expected_log, 3), 3);
    assert_eq!(read_all(&log.reader), expected_log.entries);
    assert!(log.reader.points() > 3);
    // Appends still work after the repair.
    let more = chain_of(log.writer.last().copied(), 9, [10]);
    log.writer.write(&append(more)).unwrap();
    log.writer.sync().unwrap();
}

/// Damage in the active segment is repaired by first sealing that segment.
#[test]
fn damage_in_active_segment_can_be_repaired() {
    let (disk, mut log, entries) = super::truncation::log_with_six_entries();
    let frame = frame::framed_len(ENTRY_HEADER_BYTES + 100);
    disk.flip_bit(&segments(&disk)[0], 4096 + 2 * frame + 60, 1);
    assert!(log.reader.read(LogIndex(3), LogIndex(3), 0).is_err());
    let repaired = Repaired::Whole { first: LogIndex(3), last: LogIndex(3) };
    assert_eq!(log.writer.repair(&entries[2..3]).unwrap(), repaired);
    assert_eq!(read_all(&log.reader), entries);
    let more = chain_of(entries.last().map(|e| *e.header()), 1, [7]);
    log.writer.write(&append(more.clone())).unwrap();
    log.writer.sync().unwrap();
    drop(log);
    disk.crash_keeping(|_| false);
    assert_eq!(read_all(&open(disk.attach(), small_options(2)).unwrap().reader), [entries, more].concat());
}

#[test]
fn damage_that_a_repair_finds_beside_its_range_is_repaired_by_the_next_attempt() {
    for neighbor in [1, 3] {
        let (disk, mut log, entries) = super::truncation::log_with_six_entries();
        let flip =
            |at| disk.flip_bit(&segments(&disk)[0], 4096 + at * frame::framed_len(ENTRY_HEADER_BYTES + 100) + 60, 1);
        flip(2);
        assert!(log.reader.read(LogIndex(3), LogIndex(3), 0).is_err());
        flip(neighbor);
        assert_matches!(log.writer.repair(&entries[2..3]), Err(Error::NotRepaired { .. }));
        let both = neighbor.min(2) as usize..=neighbor.max(2) as usize;
        assert_matches!(log.writer.repair(&entries[both]), Ok(Repaired::Whole { .. }));
        assert_eq!(read_all(&log.reader), entries);
    }
}

/// The writer keeps running while a repair copies segments, and the writer's appends are preserved. The copies are
/// discarded if the writer truncates the damaged range or the entries after that range, or if more damage is found. A
/// new repair attempt then succeeds.
#[test]
fn repair_tolerates_concurrent_appends_but_aborts_on_truncation() {
    let repair_with =
        |log: &mut Opened, repairer: &mut Repairer, entries: &[Entry], interleaved: &dyn Fn(&mut Opened)| {
            let Ok(RepairProgress::Proven(proven)) = repairer.give(entries) else { panic!("they fit") };
            interleaved(log);
            log.writer.put_in_place(proven)
        };
    let truncate = |log: &mut Opened, from: usize, expected_log: &ExpectedLog| {
        let next = chain_of(from.checked_sub(2).map(|at| *expected_log.entries[at].header()), 9, [30]);
        let batch = Batch { truncate_from: Some(LogIndex(from as u64)), ..append(next) };
        log.writer.write(&batch).unwrap();
        log.writer.sync().unwrap();
    };
    let (disk, expected_log) = damaged_log();
    let frame = frame::framed_len(ENTRY_HEADER_BYTES + 200);
    let opened = |disk: &SimDisk| {
        let log = open(disk.attach(), small_options(9)).unwrap();
        let repairer = log.writer.repairer();
        (log, repairer)
    };

    // Concurrent appends do not affect the repair.
    let run = disk.fork();
    let (mut log, mut repairer) = opened(&run);
    let more = chain_of(log.writer.last().copied(), 9, [10, 700, 700, 700]);
    let appended = |log: &mut Opened| {
        log.writer.write(&append(more.clone())).unwrap();
        log.writer.sync().unwrap();
    };
    let repaired = Repaired::Whole { first: LogIndex(3), last: LogIndex(3) };
    assert_eq!(repair_with(&mut log, &mut repairer, &expected_log.entries[2..3], &appended).unwrap(), repaired);
    assert_eq!(log.reader.read(LogIndex(1), LogIndex(4), usize::MAX).unwrap(), expected_log.entries[..4]);
    assert_eq!(log.reader.last_index().0, expected_log.entries.len() as u64 + 4);

    // Invalidate the repair in three ways: truncate the range, find more damage next to it, or truncate earlier
    // entries.
    let add_damage = |log: &mut Opened, disk: &SimDisk| {
        disk.flip_bit(&segments(disk)[0], 4096 + 6 * frame + 100, 1);
        assert!(log.reader.read(LogIndex(7), LogIndex(7), 0).is_err());
    };
    type Change<'a> = &'a dyn Fn(&mut Opened, &SimDisk);
    let changes: [(&str, Change<'_>); 3] = [
        ("the range is dropped", &|log, _| truncate(log, 3, &expected_log)),
        ("more is damaged", &|log, disk| add_damage(log, disk)),
        ("what came before is dropped", &|log, _| truncate(log, 2, &expected_log)),
    ];
    for (what, change) in changes {
        let run = disk.fork();
        let (mut log, mut repairer) = opened(&run);
        let refused = repair_with(&mut log, &mut repairer, &expected_log.entries[4..6], &|log| change(log, &run));
        assert_matches!(refused, Err(Error::NotRepaired { .. }), "{what}: {refused:?}");
        assert!(run.names().iter().all(|name| !name.ends_with(".tmp")), "{what}: a copy is left");
        while let Some(range) = log.reader.damaged().first().cloned() {
            let entries = &expected_log.entries[range.first.0 as usize - 1..range.last.0 as usize];
            let Ok(RepairProgress::Proven(proven)) = repairer.give(entries) else { panic!("{what}: they fit") };
            log.writer.put_in_place(proven).unwrap();
        }
        let entries_now = read_all(&log.reader);
        let kept = entries_now.iter().zip(&expected_log.entries).take_while(|(a, b)| a == b).count();
        assert_eq!(
            entries_now.len(),
            if what == "more is damaged" { expected_log.entries.len() } else { kept + 1 },
            "{what}"
        );
    }
}

/// Without space for the segment copy, a repair changes nothing and succeeds later.
#[test]
fn repair_on_full_disk_succeeds_after_space_is_freed() {
    let (disk, expected_log) = damaged_log();
    let mut log = open(disk.attach(), small_options(9)).unwrap();
    let used: usize = disk.names().iter().map(|n| disk.contents(n).unwrap().len()).sum();
    disk.set_capacity(Some(used as u64 + 3000));
    let error = log.writer.repair(&expected_log.entries[2..3]).unwrap_err();
    assert!(error.is_retriable(), "{error}");
    assert_eq!(log.reader.damaged().len(), 3);
    disk.heal();
    assert_eq!(repair_all(&mut log, &expected_log, 3), 3);
    assert_eq!(read_all(&log.reader), expected_log.entries);
}

/// Cuts the power at every step of a repair. For each power loss, tries every combination of keeping or losing up to
/// six unsynced changes. Recovery finds either the original damage or the repaired entries, and the repair can then be
/// completed.
#[test]
fn crash_at_any_step_of_repair_leaves_log_repairable() {
    let (disk, expected_log) = damaged_log();
    let before = assess_damage(&disk.fork(), &expected_log);
    assert_eq!(before.lost.len(), 11);
    let (mut images, mut half, mut sweep) = (0_u64, 0_u64, Sweep::new());
    for steps in 0.. {
        assert!(steps < 1_000);
        let run = disk.fork();
        run.power_off_after(steps);
        let finished = open(run.attach(), small_options(30)).is_ok_and(|mut log| {
            let mut done = true;
            for range in log.reader.damaged() {
                for piece in expected_log.entries[range.first.0 as usize - 1..range.last.0 as usize].chunks(3) {
                    done = done && log.writer.repair(piece).is_ok();
                }
            }
            done && log.reader.damaged().is_empty()
        });
        let unsynced = run.unsynced();
        let free = unsynced.len().min(6);
        let fixed = unsynced.len() - free;
        for others in [false, true] {
            for subset in 0..1_u32 << free {
                if fixed == 0 && others || !sweep.should_run() {
                    continue;
                }
                let image = run.fork();
                image.crash_keeping(|item| match unsynced.iter().position(|u| u == item) {
                    Some(at) if at >= fixed => subset & (1 << (at - fixed)) != 0,
                    Some(_) => others,
                    None => true,
                });
                images += 1;
                let mut log = open(image.attach(), small_options(31)).unwrap();
                let left: Vec<u64> = log.reader.damaged().iter().flat_map(|r| r.first.0..=r.last.0).collect();
                assert!(left.iter().all(|index| before.lost.contains(index)), "{left:?}");
                half += u64::from(!left.is_empty() && left.len() < before.lost.len());
                assert_eq!(log.recovered.last.as_ref(), expected_log.entries.last().map(Entry::header));
                repair_all(&mut log, &expected_log, 4);
                assert_eq!(read_all(&log.reader), expected_log.entries);
                drop(log);
                image.crash_keeping(|_| false);
                let log = open(image.attach(), small_options(32)).unwrap();
                assert_eq!((read_all(&log.reader).len(), log.recovered.damaged.len()), (expected_log.entries.len(), 0));
            }
        }
        if finished {
            println!("{steps} steps of a repair, {images} crash images, {half} of them half repaired, 0 bad");
            assert!(steps > 30 && half > 10 / sweep.every);
            break;
        }
    }
}
