//! Tests that an indexed scan returns the same records as a plain filter, whatever the state of the index.

use super::*;
use quorate_protocol::api::TailFrom;
use quorate_protocol::record::{Record, encode_batch};
use quorate_protocol::wire::found::decode_found;
use quorate_raft::wal::{self, Batch, CHAIN_GENESIS, EntryFields, EntryHeader, EntryKind, Meta, Opened, OsDisk};
use quorate_raft::{NodeId, Term, Wall};
use std::fs;
use std::path::PathBuf;

const RECORDS: usize = 10;

/// A test log with ten records per entry, and the expected stream of each record.
struct TestLog {
    dir: tempfile::TempDir,
    opened: Opened,
    headers: Vec<EntryHeader>,
    streams: Vec<String>,
}

impl TestLog {
    /// Creates a log of about 4 MB. One stream occurs in a single burst, and 50 others are spread throughout.
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn wal::Disk> = Arc::new(OsDisk::open(dir.path().join("log")).unwrap());
        wal::create(&disk, Meta::new([1; 16], NodeId::new(9).unwrap())).unwrap();
        let opened = wal::open(disk, wal::Options::default()).unwrap();
        let mut log = Self { dir, opened, headers: Vec::new(), streams: Vec::new() };
        log.write(0, 1, 1_500..1_530);
        log
    }

    /// Keeps the first `kept` entries and rewrites all later ones.
    fn write(&mut self, kept: usize, term: u64, burst: Range<usize>) {
        let truncate_from = self.headers.get(kept).map(|header| header.index);
        self.headers.truncate(kept);
        self.streams.truncate(kept * RECORDS);
        let stream = |offset| if burst.contains(&offset) { "burst".into() } else { format!("s{}", offset % 50) };
        self.streams.extend((kept * RECORDS..4_000).map(stream));
        let mut append = Vec::new();
        for (n, streams) in self.streams.chunks(RECORDS).enumerate().skip(kept) {
            let record = |stream: &String| Record { stream: stream.clone(), ..Record::of(vec![1; 1_000]) };
            let records: Vec<Record> = streams.iter().map(record).collect();
            let fields = EntryFields {
                seed: quorate_node::node::log_seed(&[3; 16]),
                index: LogIndex(n as u64 + 1),
                term: Term(term),
                kind: EntryKind::Normal,
                base_offset: (n * RECORDS) as u64,
                count: RECORDS as u32,
                time: Wall(1),
                lamport: 1,
                shard: 0,
                session: 0,
                seq: 0,
            };
            let chain = self.headers.last().map_or(CHAIN_GENESIS, |last| last.chain);
            let entry = Entry::seal(fields, chain, &encode_batch(records.iter()).unwrap());
            self.headers.push(*entry.header());
            append.push(entry);
        }
        let batch = Batch { log_id: (kept == 0).then_some([3; 16]), truncate_from, append, ..Batch::default() };
        self.opened.writer.write(&batch).and_then(|()| self.opened.writer.sync()).unwrap();
    }

    /// Opens the index from disk, as after an agent restart.
    fn index(&self) -> Arc<StreamIndex> {
        Arc::new(StreamIndex::open(self.dir.path().join("streams"), 256 << 10))
    }

    fn files(&self) -> Vec<PathBuf> {
        fs::read_dir(self.dir.path().join("streams")).unwrap().map(|file| file.unwrap().path()).collect()
    }

    /// Scans `stream` and asserts that the right records are found. Before each step of the scan, `pace` more entries
    /// become readable. Returns the number of bytes read.
    #[track_caller]
    fn assert_scan(&self, stream: &str, offsets: Range<u64>, pace: usize) -> usize {
        self.assert_scan_with(self.index(), stream, offsets, pace)
    }

    #[track_caller]
    fn assert_scan_with(&self, index: Arc<StreamIndex>, stream: &str, offsets: Range<u64>, pace: usize) -> usize {
        let from = TailFrom { stream: Some(stream.into()), ..TailFrom::default() };
        let mut search = TailScan::new(TailFilter::new(&from, Some(Box::default())), index);
        let (mut next, mut found) = (offsets.start, Vec::new());
        while next < offsets.end {
            let last = self.headers[(next as usize / RECORDS + pace).min(self.headers.len() - 1)];
            let published =
                Published { readable: last.next_offset(), readable_index: last.index, ..Published::default() };
            let step = search.step(&self.opened.reader, next..offsets.end, &published).unwrap().unwrap();
            found.extend(decode_found(step.body).unwrap().iter().map(|(position, _)| position.offset));
            assert!(step.next <= published.readable);
            next = step.next;
        }
        assert_eq!(found, offsets.filter(|offset| self.streams[*offset as usize] == stream).collect::<Vec<_>>());
        search.read
    }
}

#[test]
fn index_built_by_one_reader_serves_all_streams_after_restart() {
    let log = TestLog::new();
    // The first two readers leave index files with gaps around them, and the third fills the gaps.
    log.assert_scan("s1", 1_005..2_222, 400);
    log.assert_scan("s2", 3_001..3_700, 400);
    assert!(log.assert_scan("s3", 0..4_000, 400) > 4_000_000);
    assert!(log.assert_scan("burst", 0..4_000, 400) < 700_000);
    for (start, pace) in (0..4_000).step_by(379).zip([0, 3, 400].into_iter().cycle()) {
        for stream in ["burst", "s7", "none"] {
            log.assert_scan(stream, start..(start + 1_234).min(4_000), pace);
        }
    }
}

/// The second size exceeds the log, so that the index stays a draft.
#[test]
fn concurrent_first_readers_index_the_log_once() {
    for block_bytes in [256 << 10, 32 << 20] {
        let log = TestLog::new();
        let index = Arc::new(StreamIndex::open(log.dir.path().join("streams"), block_bytes));
        let start = std::sync::Barrier::new(4);
        let scan = || {
            start.wait();
            log.assert_scan_with(Arc::clone(&index), "burst", 0..4_000, 20)
        };
        let read: usize = std::thread::scope(|threads| {
            [(); 4].map(|()| threads.spawn(scan)).into_iter().map(|thread| thread.join().unwrap()).sum()
        });
        assert!((4_000_000..7_000_000).contains(&read), "{read} bytes of 4 MB were read");
    }
}

/// The index marks some entries as containing no record of a stream, but those entries have since been replaced. The
/// scan must still find the new records.
#[test]
fn stale_index_of_replaced_entries_is_rebuilt() {
    let mut log = TestLog::new();
    log.assert_scan("burst", 0..4_000, 400);
    log.write(210, 2, 2_900..2_910);
    log.assert_scan("burst", 0..4_000, 400);
    assert!(log.assert_scan("burst", 0..4_000, 400) < 800_000, "the index was rebuilt");
}

#[test]
fn corrupt_index_files_are_rebuilt_and_trimmed_ones_removed() {
    let log = TestLog::new();
    log.assert_scan("burst", 0..4_000, 400);
    let files = log.files();
    for (n, file) in files.iter().enumerate() {
        let mut bytes = fs::read(file).unwrap();
        let at = n * 29 % bytes.len();
        if n % 2 == 0 {
            bytes.truncate(at)
        } else {
            bytes[at] ^= 1
        }
        fs::write(file, bytes).unwrap();
    }
    assert!(log.assert_scan("burst", 0..4_000, 400) > 4_000_000);
    assert!(log.assert_scan("burst", 0..4_000, 400) < 700_000);
    log.index().trim(LogIndex(201));
    assert_eq!((files.len(), log.files().len()), (15, 8));
}
