//! End-to-end damage tests. Damage is reported and is repaired with a peer's entries. Damaged data is never returned to
//! readers or mistaken for the end of the log.

use super::*;
use crate::wal::sim::SimDisk;
use std::assert_matches;
use std::collections::BTreeSet;

/// The expected contents of the log: all acknowledged entries.
pub(super) struct ExpectedLog {
    pub(super) entries: Vec<Entry>,
    /// Whether a clean close or `mark_idle` recorded all entries as durable.
    pub(super) is_marked: bool,
}

/// The effects of damage on a log, as observed after recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DamageOutcome {
    /// The indexes of the unreadable entries.
    pub(super) lost: BTreeSet<u64>,
    /// The number of entries that recovery dropped from the end of the log, and recorded as possibly acknowledged.
    pub(super) dropped: u64,
    pub(super) damaged: Vec<DamagedRange>,
    pub(super) repaired_files: Vec<String>,
}

fn lazy_options(seed: u64) -> Options {
    Options { verify_at_open_bytes: 0, ..small_options(seed) }
}

/// Reads each entry, checks that it is either correct or reported as damaged, and returns the damaged indexes.
fn lost(log: &Opened, expected_log: &ExpectedLog) -> BTreeSet<u64> {
    let mut lost = BTreeSet::new();
    for index in 1..=log.reader.last_index().0 {
        let index = LogIndex(index);
        match log.reader.read(index, index, 0) {
            Ok(found) => assert_eq!(found, expected_log.entries[index.0 as usize - 1..index.0 as usize]),
            Err(Error::Corrupt { entries: Some((first, last)), file, .. }) => {
                assert!(first <= index && index <= last, "{index} in {first}..={last} of {file}");
                lost.insert(index.0);
            }
            Err(other) => panic!("entry {index}: {other}"),
        }
    }
    lost
}

fn indexes(ranges: &[DamagedRange]) -> BTreeSet<u64> {
    ranges.iter().flat_map(|range| range.first.0..=range.last.0).collect()
}

/// Checks that five ways of finding damage all report the same damage. They are full recovery (which reads every
/// segment), lazy recovery (which reads as little as possible), ordinary reads, scrubs and offline verification.
pub(super) fn assess_damage(image: &SimDisk, expected_log: &ExpectedLog) -> DamageOutcome {
    let offline = verify(image.attach().as_ref(), &mut |_| None).unwrap();
    let lazy_image = image.fork();
    let log = open(image.attach(), small_options(9)).unwrap();
    let outcome = outcome_of(&log, expected_log);
    assert_eq!(indexes(&log.recovered.damaged), outcome.lost, "a full scan at startup finds all damage");
    if outcome.dropped == 0 {
        let mut reported = BTreeSet::new();
        for (first, last) in offline.damaged.iter().filter_map(|d| d.entries) {
            reported.extend(first.0..=last.unwrap_or(log.reader.last_index()).0);
        }
        assert_eq!(reported, outcome.lost, "offline: {:?}", offline.damaged);
    } else {
        assert!(!offline.damaged.is_empty());
    }
    // With lazy recovery, which reads as little as possible, a scrub must find the remaining damage.
    let log = open(lazy_image.attach(), lazy_options(9)).unwrap();
    assert_eq!(log.reader.last_index().0, expected_log.entries.len() as u64 - outcome.dropped);
    let (mut cursor, mut found) = (ScrubCursor::default(), log.reader.damaged().len());
    loop {
        let step = log.reader.scrub(cursor, 700).unwrap();
        found += step.damaged.len();
        let Some(next) = step.next else { break };
        assert_ne!(next, cursor);
        cursor = next;
    }
    assert_eq!(indexes(&log.reader.damaged()), outcome.lost, "a scrub finds all of it");
    assert!(found >= log.reader.damaged().len());
    drop(log);
    // After lazy recovery without a scrub, ordinary reads must find the same damage.
    let log = open(lazy_image.attach(), lazy_options(10)).unwrap();
    assert_eq!(outcome_of(&log, expected_log).lost, outcome.lost, "reads find all of it");
    outcome
}

fn outcome_of(log: &Opened, expected_log: &ExpectedLog) -> DamageOutcome {
    let is_marked = expected_log.is_marked;
    let lost = lost(log, expected_log);
    let surviving = log.reader.last_index().0;
    let acked = expected_log.entries.len() as u64;
    assert!(surviving <= acked, "{surviving} entries of {acked}");
    if surviving < acked {
        let last = expected_log.entries[acked as usize - 1].header().position();
        let suspect = log.recovered.suspect.expect("what may have been acked is remembered");
        assert!(suspect.is_at_least_as_up_to_date_as(last), "{suspect:?} is below {last:?}");
        assert_eq!(log.meta.suspect, log.recovered.suspect);
    }
    let last = surviving.checked_sub(1).map(|at| *expected_log.entries[at as usize].header());
    assert_eq!(log.recovered.last, last);
    // The term of each entry must be recovered despite the damage.
    for entry in &expected_log.entries[..surviving as usize] {
        let head = entry.header();
        let term = log.recovered.runs.iter().rev().find(|run| run.first <= head.index).map(|run| run.term);
        // The terms of damaged entries may be unknown if no sidecar index file recorded them.
        if !lost.contains(&head.index.0) || log.recovered.mended.is_empty() && is_marked {
            assert_eq!(term, Some(head.term), "term of {}", head.index);
        }
    }
    let damaged = log.reader.damaged();
    assert_eq!(indexes(&damaged), lost);
    DamageOutcome {
        lost,
        dropped: acked - surviving,
        damaged,
        repaired_files: log.recovered.mended.iter().map(|(file, _)| file.clone()).collect(),
    }
}

/// Repairs all damaged ranges, `piece` entries at a time, and returns the number of ranges.
pub(super) fn repair_all(log: &mut Opened, expected_log: &ExpectedLog, piece: usize) -> u64 {
    let mut repaired = 0;
    while let Some(range) = log.reader.damaged().first().cloned() {
        assert!(repaired < 1_000, "{range:?} stays damaged");
        let mut next = range.first;
        loop {
            let from = next.0 as usize - 1;
            let to = (from + piece).min(range.last.0 as usize);
            match log.writer.repair(&expected_log.entries[from..to]).unwrap() {
                Repaired::Wants(wanted) => {
                    assert_eq!(wanted.0 as usize, to + 1);
                    assert!(log.reader.read(range.first, range.first, 0).is_err(), "not before it is proven");
                    next = wanted;
                }
                Repaired::Whole { first, last } => {
                    assert_eq!((first, last), (range.first, range.last));
                    break;
                }
            }
        }
        repaired += 1;
    }
    repaired
}

/// Repairs the image and checks that no damage remains, even after a crash. Returns the number of ranges repaired.
pub(super) fn repair_and_check(image: &SimDisk, expected_log: &ExpectedLog, outcome: &DamageOutcome) -> u64 {
    let surviving = expected_log.entries.len() - outcome.dropped as usize;
    let mut log = open(image.attach(), small_options(20)).unwrap();
    let repaired = repair_all(&mut log, expected_log, 2);
    assert_eq!(read_all(&log.reader), expected_log.entries[..surviving]);
    drop(log);
    image.crash_keeping(|_| false);
    let offline = verify(image.attach().as_ref(), &mut |_| None).unwrap();
    assert_eq!(offline.damaged, [], "after a repair");
    let mut log = open(image.attach(), small_options(21)).unwrap();
    assert_eq!(log.recovered.damaged, []);
    assert_eq!(read_all(&log.reader), expected_log.entries[..surviving]);
    // The repaired log must accept new appends.
    let more = chain_of(log.writer.last().copied(), 99, [10, 20]);
    log.writer.write(&append(more.clone())).unwrap();
    log.writer.sync().unwrap();
    image.crash_keeping(|_| false);
    let log = open(image.attach(), small_options(22)).unwrap();
    assert_eq!(read_all(&log.reader), [&expected_log.entries[..surviving], &more].concat());
    repaired
}

pub(super) fn segments(disk: &SimDisk) -> Vec<String> {
    disk.names().into_iter().filter(|n| n.ends_with(".wal")).collect()
}

/// Writes a log with several segments, one truncation and multi-frame group commits. Everything is synced.
pub(super) fn write_first_run() -> (SimDisk, Vec<Entry>) {
    let disk = SimDisk::new(3);
    create(&disk.attach(), meta()).unwrap();
    let mut log = open(disk.attach(), small_options(1)).unwrap();
    let mut entries = chain_of(None, 1, [200; 30]);
    for group in entries.chunks(3) {
        log.writer.write(&append(group.to_vec())).unwrap();
        log.writer.sync().unwrap();
    }
    entries.truncate(25);
    let more = chain_of(entries.last().map(|e| *e.header()), 2, [333, 20, 700, 61]);
    log.writer.write(&Batch { truncate_from: Some(LogIndex(26)), ..append(more.clone()) }).unwrap();
    log.writer.sync().unwrap();
    entries.extend(more);
    drop(log);
    (disk, entries)
}

/// Writes a fully acknowledged log, with one restart, several segments and terms, control entries and one truncation.
/// `end` selects how the second process ends: with a clean close, `mark_idle` or a kill.
pub(super) fn write_two_runs(end: Shutdown) -> (SimDisk, ExpectedLog) {
    let (disk, mut entries) = write_first_run();
    let mut log = open(disk.attach(), small_options(2)).unwrap();
    let term = Some(crate::HardState { term: Term(4), vote: None });
    log.writer.write(&Batch { hard_state: term, ..Batch::default() }).unwrap();
    for payload in [&[1; 600][..], &[0; 700], b"", &[7; 900]] {
        let control =
            entry_after_with_kind(entries.last().map(Entry::header), 4, EntryKind::Configuration, 0, b"who votes");
        let normal = entry_after(Some(control.header()), 4, payload);
        log.writer.write(&append(vec![control.clone(), normal.clone()])).unwrap();
        log.writer.sync().unwrap();
        entries.extend([control, normal]);
    }
    match end {
        Shutdown::Closed => log.writer.close().unwrap(),
        Shutdown::Idle => log.writer.mark_idle(),
        Shutdown::Killed => {}
    }
    disk.crash_keeping(|_| true);
    (disk, ExpectedLog { entries, is_marked: !matches!(end, Shutdown::Killed) })
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Shutdown {
    Closed,
    Idle,
    Killed,
}

/// Flips one bit every few bytes in every file. A flip either has no effect on the log, or is reported with the right
/// file, offset and range. Reported damage is then repaired from a peer (scenario D2 in `raft/tests/scenarios.md`).
#[test]
fn every_bit_flip_that_damages_log_is_reported_and_repaired() {
    for (end, step) in [(Shutdown::Closed, 13), (Shutdown::Idle, 17), (Shutdown::Killed, 19)] {
        let (disk, expected_log) = write_two_runs(end);
        assert_eq!(assess_damage(&disk.fork(), &expected_log), DamageOutcome::default(), "{end:?}");
        let (mut images, mut ranges, mut cuts, mut mended, mut harmless) = (0_u64, 0, 0, 0, 0);
        let mut sweep = Sweep::new();
        for name in disk.names() {
            let len = disk.contents(&name).unwrap().len() as u64;
            for at in (0..len).step_by(step) {
                // Test only a sample of the header block's zero padding.
                if name.ends_with(".wal") && (200..4000).contains(&at) && at % 8 != 0 {
                    continue;
                }
                if !sweep.should_run() {
                    continue;
                }
                let image = disk.fork();
                assert!(image.flip_bit(&name, at, at as u32 % 8));
                let outcome = assess_damage(&image.fork(), &expected_log);
                for range in &outcome.damaged {
                    assert_eq!((&range.file, range.at <= at), (&name, true), "{end:?}: byte {at}: {range:?}");
                }
                assert!(
                    outcome.repaired_files.iter().all(|file| *file == name),
                    "{end:?}: byte {at} of {name}: {outcome:?}"
                );
                images += 1;
                cuts += u64::from(outcome.dropped > 0);
                mended += u64::from(!outcome.repaired_files.is_empty());
                let touched = !outcome.lost.is_empty() || outcome.dropped > 0 || !outcome.repaired_files.is_empty();
                harmless += u64::from(!touched);
                if outcome.dropped > 0 {
                    assert_matches!(
                        end,
                        Shutdown::Killed,
                        "only an unclean shutdown leaves a suspect tail: byte {at} of {name}"
                    );
                }
                ranges += repair_and_check(&image, &expected_log, &outcome);
            }
        }
        println!(
            "{end:?}: {images} flipped bits: {ranges} ranges repaired, {cuts} suspect tails, {mended} files mended, \
             {harmless} harmless"
        );
        assert!(ranges > 50 / sweep.every && mended > 50 / sweep.every);
    }
}

/// Any missing or truncated segment is reported as a damaged range and can be repaired from a peer.
#[test]
fn missing_or_truncated_segment_is_reported_and_repaired() {
    let (mut repaired, mut sweep) = (0, Sweep::new());
    for end in [Shutdown::Closed, Shutdown::Idle, Shutdown::Killed] {
        let (disk, expected_log) = write_two_runs(end);
        for name in segments(&disk) {
            let len = disk.contents(&name).unwrap().len() as u64;
            for keep in [None, Some(0), Some(100), Some(4096), Some(4100), Some(5000), Some(len - 8), Some(len - 1)] {
                // Skip this case. If neither a clean close nor `mark_idle` recorded how far the log is durable, a
                // newest segment that was cut short looks the same as a torn write.
                if !expected_log.is_marked && keep.is_some() && segments(&disk).last() == Some(&name) {
                    continue;
                }
                if !sweep.should_run() {
                    continue;
                }
                let image = disk.fork();
                match keep {
                    None => image.vanish(&name),
                    Some(keep) => image.cut(&name, keep),
                };
                let outcome = assess_damage(&image.fork(), &expected_log);
                assert!(outcome.damaged.iter().all(|range| range.file == name), "{end:?}: {keep:?} of {name}");
                repaired += repair_and_check(&image, &expected_log, &outcome);
            }
        }
    }
    println!("{repaired} ranges repaired");
    assert!(repaired > 30 / sweep.every);
}

/// Makes each page of each file unreadable in turn. Recovery treats this like bit rot. The page either has no effect on
/// the log, or is reported as damage with the OS error. A repair from a peer then removes the damage completely.
#[test]
fn every_unreadable_page_that_damages_log_is_reported_and_repaired() {
    for end in [Shutdown::Closed, Shutdown::Idle, Shutdown::Killed] {
        let (disk, expected_log) = write_two_runs(end);
        let (mut images, mut repaired) = (0, 0);
        for name in disk.names() {
            let len = disk.contents(&name).unwrap().len() as u64;
            for at in (0..len).step_by(4096) {
                let image = disk.fork();
                assert!(image.spoil(&name, at, 1));
                let outcome = assess_damage(&image.fork(), &expected_log);
                for range in &outcome.damaged {
                    assert_eq!((&range.file, range.what.contains("os error 5")), (&name, true), "{end:?}: {range:?}");
                }
                images += 1;
                repaired += repair_and_check(&image, &expected_log, &outcome);
            }
        }
        println!("{end:?}: {images} unreadable pages, {repaired} ranges repaired");
        assert!(repaired > 2);
    }
}
