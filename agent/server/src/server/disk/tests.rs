//! Tests of the writers of logs: on a corrupt log, and in a pool.

use super::*;
use completion::DiskEvent;
use quorate_raft::wal::{self, Batch, CHAIN_GENESIS, DamagedRange, EntryFields, EntryHeader, EntryKind, Meta, OsDisk};
use quorate_raft::{LogIndex, NodeId, PersistTicket, Position, Term, Wall};
use std::assert_matches;
use tokio::sync::mpsc as async_mpsc;
use workers::Pace;

fn entry(last: Option<&EntryHeader>, term: u64) -> Entry {
    let fields = EntryFields {
        seed: quorate_node::node::log_seed(&[3; 16]),
        index: last.map_or(LogIndex(1), |last| last.index.next()),
        term: Term(term),
        kind: EntryKind::Normal,
        base_offset: last.map_or(0, EntryHeader::next_offset),
        count: 1,
        time: Wall(1),
        lamport: 1,
        shard: 0,
        session: 0,
        seq: 0,
    };
    Entry::seal(fields, last.map_or(CHAIN_GENESIS, |last| last.chain), &[7; 200])
}

fn wait_for_event(
    done: &mut async_mpsc::UnboundedReceiver<DiskEvent>,
    mut predicate: impl FnMut(&StorageInput) -> bool,
) -> StorageInput {
    loop {
        let event = done.blocking_recv().expect("the threads live");
        let event = event.into_input().unwrap();
        assert!(!matches!(event, StorageInput::Space { waits: true, .. }), "the disk is not out of space");
        if predicate(&event) {
            return event;
        }
    }
}

/// The entry just before a truncation point is corrupt, and the batch appends nothing. The agent must neither abort nor
/// report a full disk. It reports the corruption, and the write completes once the entry is repaired.
#[test]
fn truncation_after_corrupt_entry_waits_for_repair() {
    let directory = tempfile::tempdir().expect("a directory");
    let os: Arc<dyn wal::Disk> = Arc::new(OsDisk::open(directory.path()).expect("it opens"));
    wal::create(&os, Meta::new([1; 16], NodeId::new(9).expect("not zero"))).expect("a log");
    let mut opened = wal::open(Arc::clone(&os), wal::Options::default()).expect("it opens");
    let mut entries: Vec<Entry> = Vec::new();
    for _ in 0..4 {
        entries.push(entry(entries.last().map(Entry::header), 1));
    }
    let first = Batch { log_id: Some([3; 16]), append: entries.clone(), ..Batch::default() };
    opened.writer.write(&first).and_then(|()| opened.writer.sync()).expect("written");
    let names = std::fs::read_dir(directory.path()).expect("a directory").map(|file| file.expect("a file").path());
    let segment = names.into_iter().find(|path| path.extension().is_some_and(|e| e == "wal")).expect("one");
    let mut bytes = std::fs::read(&segment).expect("it reads");
    let second = entries[1].bytes();
    let at = bytes.windows(second.len()).position(|window| window == &second[..]).expect("it is there");
    bytes[at + 150] ^= 1;
    std::fs::write(&segment, bytes).expect("written");
    let (sender, mut done) = async_mpsc::unbounded_channel();
    let (workers, mut threads) = Workers::start(&Pace::new(0), "").expect("threads");
    let streams = StreamIndex::open(directory.path().join("streams"), 1);
    let files = LogFiles {
        writer: opened.writer,
        reader: opened.reader,
        store: Err("no checkpoints".into()),
        streams,
        paths: LogPaths::default(),
    };
    let completions = Completions::new(move |event| drop(sender.send(event)));
    let (disk, writer) = Disk::start(files, workers, completions).expect("a thread");
    threads.push(writer);
    let batch = Batch { truncate_from: Some(LogIndex(3)), ..Batch::default() };
    disk.write(WriteJob { ticket: PersistTicket(1), batch });
    let damaged = wait_for_event(&mut done, |done| matches!(done, StorageInput::Damaged { .. }));
    let is_second = |ranges: &[DamagedRange]| ranges.iter().all(|r| (r.first, r.last) == (LogIndex(2), LogIndex(2)));
    assert_matches!(damaged, StorageInput::Damaged { ranges } if is_second(&ranges));
    disk.repair(5, vec![entries[1].clone()]);
    wait_for_event(&mut done, |done| {
        matches!(done, StorageInput::Repaired { id: 5, result: Ok(Repaired::Whole { .. }) })
    });
    wait_for_event(&mut done, |done| matches!(done, StorageInput::Written { ticket: PersistTicket(1) }));
    drop(disk);
    threads.into_iter().for_each(|thread| thread.join().expect("it ends"));
    let opened = wal::open(os, wal::Options::default()).expect("it opens");
    let last = opened.recovered.last.map(|last| last.position());
    assert_eq!(last, Some(Position { index: LogIndex(2), term: Term(1) }));
}

/// Each log gets its next write while its writer still reports the last, so it is never idle.
#[test]
fn more_busy_logs_than_threads_all_make_progress_in_order() {
    const WRITES: u64 = 5;
    let directory = tempfile::tempdir().expect("a directory");
    let open = |path: &std::path::Path| -> Arc<dyn wal::Disk> { Arc::new(OsDisk::open(path).expect("it opens")) };
    let (resources, pace) = (wal::Resources::shared(&open(directory.path()), 4).expect("it lists"), Pace::new(0));
    let (pool, last_thread) = WriterPool::start(resources.clone(), Arc::clone(&pace), drop).expect("threads");
    let (workers, _) = Workers::start(&pace, "").expect("threads");
    let write_next = |disk: &Disk, last: &mut Option<Entry>| {
        let next = last.insert(entry(last.as_ref().map(Entry::header), 1)).clone();
        let ticket = PersistTicket(next.header().index.0);
        disk.write(WriteJob { ticket, batch: Batch { log_id: Some([3; 16]), append: vec![next], ..Batch::default() } });
    };
    let (has_progressed, progressed) = mpsc::channel();
    let start_log = |number: u32| {
        let folder = directory.path().join(number.to_string());
        std::fs::create_dir(&folder).expect("a directory");
        wal::create(&open(&folder), Meta::new([1; 16], NodeId::new(9).expect("not zero"))).expect("a log");
        let opened = resources.open(open(&folder), wal::Options::default()).expect("it opens");
        let streams = StreamIndex::open(folder.join("streams"), 1);
        let files = LogFiles {
            writer: opened.writer,
            reader: opened.reader,
            store: Err("none".into()),
            streams,
            paths: LogPaths::default(),
        };
        let log = Arc::new(Mutex::new((None::<Disk>, None::<Entry>)));
        let (shared, has_progressed) = (Arc::clone(&log), has_progressed.clone());
        let completions = Completions::new(move |event| {
            if let Some(StorageInput::Written { ticket }) = event.into_input()
                && let (Some(disk), last) = &mut *shared.lock().unwrap()
            {
                assert_eq!(Some(ticket.0), last.as_ref().map(|entry| entry.header().index.0));
                if ticket.0 == WRITES {
                    has_progressed.send(()).unwrap();
                }
                write_next(disk, last);
            }
        });
        let (disk, ended) = Disk::start_in(&pool, files, number, workers.clone(), completions);
        let (slot, last) = &mut *log.lock().unwrap();
        write_next(slot.insert(disk), last);
        (Arc::clone(&log), ended)
    };
    let logs: Vec<_> = (1..=pool::THREADS_MAX as u32 + 4).map(start_log).collect();
    let count = logs.iter().take_while(|_| progressed.recv_timeout(std::time::Duration::from_secs(30)).is_ok()).count();
    let disks: Vec<_> = logs.into_iter().map(|(log, ended)| (log.lock().unwrap().0.take().unwrap(), ended)).collect();
    assert_eq!(count, disks.len(), "the other logs starved");
    disks.into_iter().for_each(|(disk, ended)| disk.close(ended));
    drop(pool);
    last_thread.join().expect("it ends");
}
