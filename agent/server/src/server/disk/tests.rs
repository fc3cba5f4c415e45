//! Tests of the writer thread on a corrupt log.

use super::*;
use quorate_raft::LogIndex;
use quorate_raft::wal::{self, CHAIN_GENESIS, DamagedRange, EntryFields, EntryHeader, EntryKind, Meta, OsDisk};
use quorate_raft::{NodeId, Position, Term, Wall};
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
    mut predicate: impl FnMut(&Input) -> bool,
) -> Input {
    loop {
        let event = done.blocking_recv().expect("the threads live");
        let event = crate::server::replica::input(event).unwrap();
        assert!(!matches!(event, Input::Space { waits: true, .. }), "the disk is not out of space");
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
    let files = LogFiles { writer: opened.writer, reader: opened.reader, store: Err("no checkpoints".into()), streams };
    let completions = Completions::new(move |event| drop(sender.send(event)));
    let (disk, writer) = Disk::start(files, None, workers, completions).expect("a thread");
    threads.push(writer);
    let batch = Batch { truncate_from: Some(LogIndex(3)), ..Batch::default() };
    disk.write(WriteJob { ticket: PersistTicket(1), batch });
    let damaged = wait_for_event(&mut done, |done| matches!(done, Input::Damaged { .. }));
    let is_second = |ranges: &[DamagedRange]| ranges.iter().all(|r| (r.first, r.last) == (LogIndex(2), LogIndex(2)));
    assert!(matches!(damaged, Input::Damaged { ranges } if is_second(&ranges)));
    disk.repair(5, vec![entries[1].clone()]);
    wait_for_event(&mut done, |done| matches!(done, Input::Repaired { id: 5, result: Ok(Repaired::Whole { .. }) }));
    wait_for_event(&mut done, |done| matches!(done, Input::Written { ticket: PersistTicket(1) }));
    drop(disk);
    threads.into_iter().for_each(|thread| thread.join().expect("it ends"));
    let opened = wal::open(os, wal::Options::default()).expect("it opens");
    let last = opened.recovered.last.map(|last| last.position());
    assert_eq!(last, Some(Position { index: LogIndex(2), term: Term(1) }));
}
