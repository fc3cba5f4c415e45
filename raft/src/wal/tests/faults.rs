//! Tests for a full disk, I/O errors, and syncs that fail once and then falsely report success.

use std::assert_matches;
use std::io;

use super::crash::{ScriptRun, run, script};
use super::*;
use crate::HardState;
use crate::wal::sim::{Fault, Injection, Op, SimDisk};

fn opened(disk: &SimDisk) -> Opened {
    if !exists(&disk.attach()).unwrap() {
        create(&disk.attach(), meta()).unwrap();
    }
    open(disk.attach(), small_options(1)).unwrap()
}

/// For any disk size, a batch that does not fit is rejected entirely, votes still succeed, and appends resume once
/// there is space.
#[test]
fn full_disk_rejects_appends_until_space_is_freed() {
    let mut refused = 0;
    for free_bytes in (0..30_000).step_by(997) {
        let disk = SimDisk::new(free_bytes);
        let mut log = opened(&disk);
        disk.set_capacity(Some(2 * META_BYTES as u64 + free_bytes));
        let mut written: Vec<Entry> = Vec::new();
        for round in 0..12 {
            let batch = append(chain_of(written.last().map(|e| *e.header()), 1, [400, 700]));
            match log.writer.write(&batch) {
                Ok(()) => written.extend(batch.append),
                Err(error) => {
                    assert!(error.is_retriable(), "{error}");
                    refused += 1;
                    assert_eq!(log.reader.last_index().0 as usize, written.len());
                }
            }
            let hard_state = Some(HardState { term: Term(round), vote: None });
            log.writer.write(&Batch { hard_state, ..Batch::default() }).unwrap();
            log.writer.sync().unwrap();
        }
        // The log must also open with no free space.
        drop(log);
        disk.crash_keeping(|_| false);
        let used: usize = disk.names().iter().map(|n| disk.contents(n).unwrap().len()).sum();
        disk.set_capacity(Some(used as u64));
        let mut log = open(disk.attach(), small_options(2)).unwrap();
        assert_eq!(read_all(&log.reader), written);
        assert_eq!(log.meta.hard_state.term, Term(11));
        let more = append(chain_of(written.last().map(|e| *e.header()), 12, [900]));
        assert!(log.writer.write(&more).unwrap_err().is_retriable());
        disk.heal();
        log.writer.write(&more).unwrap();
        log.writer.sync().unwrap();
        written.extend(more.append);
        disk.crash_keeping(|_| false);
        assert_eq!(read_all(&open(disk.attach(), small_options(3)).unwrap().reader), written);
    }
    assert!(refused > 50, "only {refused} refusals");
}

/// A failed write or sync disables the writer permanently, but readers keep working (scenarios R16 and D3 in
/// `raft/tests/scenarios.md`).
#[test]
fn writer_stays_poisoned_after_failed_write_or_sync() {
    for (op, file) in [(Op::Write, ".wal"), (Op::Sync, ".wal"), (Op::Write, "meta"), (Op::Sync, "meta.b")] {
        let disk = SimDisk::new(1);
        let mut log = opened(&disk);
        let first = chain_of(None, 1, [100, 100]);
        log.writer.write(&append(first.clone())).unwrap();
        log.writer.sync().unwrap();
        disk.inject(Injection::error(op, file, io::ErrorKind::Other));
        let hard_state = Some(HardState { term: Term(1), vote: None });
        let second = chain_of(first.last().map(|e| *e.header()), 1, [50]);
        let batch = Batch { hard_state, ..append(second) };
        let result = log.writer.write(&batch).and_then(|()| log.writer.sync());
        assert_matches!(result, Err(Error::Io { .. }));
        for _ in 0..2 {
            assert_matches!(log.writer.sync(), Err(Error::Poisoned(_)));
            assert_matches!(log.writer.write(&Batch::default()), Err(Error::Poisoned(_)));
        }
        assert_eq!(log.reader.read(LogIndex(1), LogIndex(2), usize::MAX).unwrap(), first);
    }
}

/// After a failed sync, the OS marks the pages clean although they may not be on disk ("fsyncgate"). When the process
/// restarts, recovery must report the entries synced earlier, and beyond them only data that is really on disk, so that
/// a later power loss changes nothing. If the OS does not evict its cache, recovery rewrites the data (scenario D3 in
/// `raft/tests/scenarios.md`).
#[test]
fn recovery_after_failed_fsync_reports_only_durable_entries() {
    for seed in 0..50 {
        let disk = SimDisk::new(seed);
        disk.set_keeps_cache(seed.is_multiple_of(2));
        let mut log = opened(&disk);
        let first = chain_of(None, 1, [100, 700]);
        log.writer.write(&append(first.clone())).unwrap();
        log.writer.sync().unwrap();
        let second = chain_of(first.last().map(|e| *e.header()), 1, [600, 30, 800]);
        log.writer.write(&append(second.clone())).unwrap();
        disk.inject(Injection::error(Op::Sync, ".wal", io::ErrorKind::Other));
        log.writer.sync().unwrap_err();
        disk.kill();
        let log = open(disk.attach(), small_options(2)).unwrap();
        let found = read_all(&log.reader);
        assert!(found.starts_with(&first) && [first, second].concat().starts_with(&found));
        disk.crash_keeping(|_| false);
        assert_eq!(read_all(&open(disk.attach(), small_options(3)).unwrap().reader), found);
    }
}

/// Fails each disk call of the scripted workload in turn. Whether the process aborts or continues, no acknowledged data
/// is lost.
#[test]
fn io_error_at_any_call_loses_no_acknowledged_data() {
    let script = script();
    let mut fired = 0;
    let every = Sweep::new().every;
    let all_ops = [
        Op::List,
        Op::Open,
        Op::Create,
        Op::Rename,
        Op::Remove,
        Op::SyncDir,
        Op::Read,
        Op::Write,
        Op::Sync,
        Op::Len,
        Op::SetLen,
    ];
    for op in all_ops {
        for skip in (0..).step_by(every as usize) {
            let disk = SimDisk::new(skip);
            disk.inject(Injection { op, name: String::new(), skip, fault: Fault::Error(io::ErrorKind::Other) });
            let run = run(&disk, &script);
            if disk.counters().errors == 0 {
                break;
            }
            fired += 1;
            for crash in [false, true] {
                let image = disk.fork();
                validate_recovery(&image, &run, crash);
            }
        }
    }
    println!("{fired} failing calls");
    assert!(fired > 200 / every);
}

fn validate_recovery(image: &SimDisk, run: &ScriptRun, crash: bool) {
    image.heal();
    if crash {
        image.crash();
    } else {
        image.kill();
    }
    if !exists(&image.attach()).unwrap() {
        assert_eq!(run.model.boot_epoch, 0);
        return;
    }
    let log = open(image.attach(), small_options(50)).unwrap();
    run.validate(&log);
    let (found, hard_state) = (read_all(&log.reader), log.meta.hard_state);
    image.crash_keeping(|_| false);
    let log = open(image.attach(), small_options(51)).unwrap();
    assert_eq!((read_all(&log.reader), log.meta.hard_state), (found, hard_state));
}

/// An invalid batch is rejected before anything is written.
#[test]
fn invalid_batch_is_rejected_without_writing() {
    let disk = SimDisk::new(1);
    let mut log = opened(&disk);
    let entries = chain_of(None, 2, [10, 10, 10]);
    let without_log_id = Batch { append: entries.clone(), ..Batch::default() };
    assert_matches!(log.writer.write(&without_log_id), Err(Error::RefusedEntry { .. }));
    let vote = |term, node| Some(HardState { term: Term(term), vote: NodeId::new(node) });
    log.writer.write(&Batch { hard_state: vote(2, 1), ..append(entries.clone()) }).unwrap();
    log.writer.sync().unwrap();
    let last = *entries[2].header();
    let next = entry_after(Some(&last), 2, b"");
    let mut other_chain = last;
    other_chain.chain += 1;
    let steps = disk.steps();
    let batches = [
        Batch { hard_state: vote(1, 1), ..Batch::default() },
        Batch { hard_state: vote(2, 2), ..Batch::default() },
        Batch { hard_state: vote(2, 0), ..Batch::default() },
        Batch { log_id: Some([1; 16]), ..Batch::default() },
        Batch { truncate_from: Some(LogIndex(0)), ..Batch::default() },
        Batch { truncate_from: Some(LogIndex(5)), ..Batch::default() },
        append(vec![entry_after(Some(&last), 1, b"a lower term")]),
        append(vec![entry_after(Some(&other_chain), 2, b"another history")]),
        append(vec![entry_after(Some(entries[1].header()), 2, b"there is one")]),
        append(vec![next.clone(), next.clone()]),
        Batch { truncate_from: Some(LogIndex(3)), ..append(vec![next.clone()]) },
    ];
    for batch in batches {
        let error = log.writer.write(&batch).unwrap_err();
        assert_matches!(error, Error::Refused(_) | Error::RefusedEntry { .. }, "{error}");
    }
    assert_eq!(disk.steps(), steps);
    log.writer.write(&append(vec![next])).unwrap();
    log.writer.sync().unwrap();
    assert_eq!(read_all(&log.reader).len(), 4);
}

/// If the disk loses or misdirects a confirmed write and later durable data follows, recovery reports damage rather
/// than a torn tail.
#[test]
fn lost_write_is_detected_when_later_write_is_durable() {
    for fault in [Fault::Lost, Fault::Misdirected(1), Fault::Misdirected(4)] {
        let disk = SimDisk::new(1);
        let mut log = opened(&disk);
        let entries = chain_of(None, 1, [700, 700, 700]);
        for (at, entry) in entries.iter().enumerate() {
            if at == 1 {
                disk.inject(Injection { op: Op::Write, name: ".wal".to_owned(), skip: 0, fault });
            }
            log.writer.write(&append(vec![entry.clone()])).unwrap();
            log.writer.sync().unwrap();
        }
        let fired = disk.counters();
        assert_eq!(fired.writes_lost + fired.writes_misdirected, 1);
        disk.crash_keeping(|_| false);
        let log = open(disk.attach(), small_options(2)).unwrap();
        let lost = |range: &DamagedRange| range.first <= LogIndex(2) && LogIndex(2) <= range.last;
        assert!(log.recovered.damaged.iter().any(lost), "{fault:?}: {:?}", log.recovered);
        assert_eq!(log.recovered.last.as_ref(), Some(entries[2].header()));
    }
}
