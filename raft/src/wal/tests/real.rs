//! Tests that run the log on a real file system.

#[cfg(target_os = "linux")]
#[path = "../../../../agent/tests/harness/skip.rs"]
mod skip;

use super::*;
use std::assert_matches;

pub(super) fn temp() -> (tempfile::TempDir, Arc<dyn Disk>) {
    let dir = tempfile::tempdir().unwrap();
    let disk = dyn_disk(OsDisk::open(dir.path().join("a/b")).unwrap());
    (dir, disk)
}

/// Synced entries survive a restart in order, and recovery returns the summary that Raft starts from.
#[test]
fn synced_log_is_recovered_after_reopen_on_real_disk() {
    let (_dir, disk) = temp();
    assert!(!exists(&disk).unwrap());
    assert_matches!(open(disk.clone(), small_options(1)), Err(Error::Missing));
    create(&disk, meta()).unwrap();
    assert!(exists(&disk).unwrap());
    assert_matches!(create(&disk, meta()), Err(Error::Exists { .. }));

    let mut log = open(disk.clone(), small_options(1)).unwrap();
    assert_eq!(log.meta.boot_epoch, 1);
    assert_matches!(open(disk.clone(), small_options(1)), Err(Error::Locked));
    let first = chain_of(None, 1, [100; 50]);
    let second = chain_of(first.last().map(|e| *e.header()), 2, [1000; 50]);
    log.writer.write(&append(first.clone())).unwrap();
    for entry in &second {
        log.writer.write(&append(vec![entry.clone()])).unwrap();
    }
    log.writer.sync().unwrap();
    let written = [first, second].concat();
    assert_eq!(read_all(&log.reader), written);
    drop(log);

    let mut log = open(disk.clone(), small_options(2)).unwrap();
    assert_eq!(log.meta.boot_epoch, 2);
    assert_eq!(read_all(&log.reader), written);
    assert_eq!(log.recovered.runs.len(), 2);
    assert_eq!(log.recovered.last.as_ref(), written.last().map(Entry::header));
    for entry in &written {
        let h = entry.header();
        assert_eq!(log.reader.header(h.index).unwrap().as_ref(), Some(h));
        assert_eq!(log.reader.seek_offset(h.base_offset).unwrap(), Some(h.index));
        assert_eq!(log.reader.seek_offset(h.base_offset + 1).unwrap(), Some(h.index));
        assert_eq!(log.reader.seek_time(h.time).unwrap(), Some(h.index));
        assert_eq!(log.reader.seek_time(Wall(h.time.0 - 1)).unwrap(), Some(h.index));
    }
    assert_eq!(log.reader.seek_offset(200).unwrap(), None);
    assert_eq!(log.reader.seek_time(Wall(i64::MAX)).unwrap(), None);

    let third = entry_after(Some(written[59].header()), 3, b"other");
    let batch = Batch { truncate_from: Some(LogIndex(61)), append: vec![third.clone()], ..Batch::default() };
    log.writer.write(&batch).unwrap();
    log.writer.sync().unwrap();
    let kept = [&written[..60], &[third]].concat();
    assert_eq!(read_all(&log.reader), kept);
    drop(log);
    let log = open(disk, small_options(3)).unwrap();
    assert_eq!(read_all(&log.reader), kept);
    assert_eq!(log.recovered.runs.iter().map(|r| r.first.0).collect::<Vec<_>>(), [1, 51, 61]);
}

/// A drop guard that stops the reader threads. Without it, a panic in the writer would hang the test.
struct StopOnDrop<'a>(&'a std::sync::atomic::AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, std::sync::atomic::Ordering::Relaxed);
    }
}

/// Other threads read the log while the writer appends, truncates and seals segments. Each read returns a consistent
/// chain of entries from some state of the log, and the final read matches the final state.
#[test]
fn concurrent_reads_are_consistent_during_appends_and_truncations() {
    let (_dir, disk) = temp();
    create(&disk, meta()).unwrap();
    let mut log = open(disk, small_options(1)).unwrap();
    let stop = std::sync::atomic::AtomicBool::new(false);
    let mut model: Vec<Entry> = Vec::new();
    std::thread::scope(|scope| {
        let stopping = StopOnDrop(&stop);
        let readers: Vec<_> = (0..3_u64)
            .map(|id| {
                let (reader, stop) = (log.reader.clone(), &stop);
                scope.spawn(move || {
                    let mut reads = 0_u64;
                    let mut from = id;
                    while !stop.load(std::sync::atomic::Ordering::Relaxed) || reads == 0 {
                        from = from * 31 % reader.last_index().0.max(1) + 1;
                        let got = reader.read(LogIndex(from), LogIndex(from + 40), 9_000).unwrap();
                        for (at, pair) in got.windows(2).enumerate() {
                            assert_eq!(pair[1].follows(pair[0].header()), Ok(()), "entry {at} after {from}");
                        }
                        if let Some(first) = got.first() {
                            assert_eq!(first.header().index, LogIndex(from));
                            reader.seek_offset(first.header().base_offset).unwrap();
                            reader.seek_time(first.header().time).unwrap();
                        }
                        reads += 1;
                    }
                    reads
                })
            })
            .collect();
        for round in 0..(300 / Sweep::new().every).max(20) {
            let keep = if round % 10 == 9 { model.len() - 3 } else { model.len() };
            let truncate_from = (keep < model.len()).then_some(LogIndex(keep as u64 + 1));
            model.truncate(keep);
            let entries = chain_of(model.last().map(|e| *e.header()), 1 + round / 10, [round as usize, 300, 20]);
            log.writer.write(&Batch { truncate_from, ..append(entries.clone()) }).unwrap();
            if round % 3 == 0 {
                log.writer.sync().unwrap();
            }
            model.extend(entries);
        }
        drop(stopping);
        for reader in readers {
            assert!(reader.join().unwrap() > 0);
        }
    });
    assert_eq!(read_all(&log.reader), model);
}

/// Only the owner may access the log's directory and files.
#[cfg(unix)]
#[test]
fn log_files_have_owner_only_permissions() {
    use std::os::unix::fs::PermissionsExt;
    let (dir, disk) = temp();
    create(&disk, meta()).unwrap();
    let mut log = open(disk, small_options(1)).unwrap();
    log.writer.write(&append(chain_of(None, 1, [1]))).unwrap();
    let mode = |path: &std::path::Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let path = dir.path().join("a/b");
    assert_eq!(mode(&path), 0o700);
    let mut files = 0;
    for file in std::fs::read_dir(&path).unwrap() {
        assert_eq!(mode(&file.unwrap().path()), 0o600);
        files += 1;
    }
    assert_eq!(files, 4);
}

/// A scrub must read from the disk, not from the page cache. Linux evicts a large folio (a multi-page cache unit) only
/// if the requested range covers all of it, so the test tries ranges of many alignments.
#[cfg(target_os = "linux")]
#[test]
fn page_cache_eviction_covers_every_byte_of_requested_range() {
    let dir = tempfile::tempdir().unwrap();
    let disk = OsDisk::open(dir.path()).unwrap();
    let file = disk.create("f").unwrap();
    let bytes = vec![7; 8 << 20];
    file.write_at(&bytes, 0).unwrap();
    file.sync_all().unwrap();
    let read_from_disk = || {
        let counters = std::fs::read_to_string("/proc/thread-self/io").ok()?;
        counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse::<u64>().ok())
    };
    // Detect cache hits with the thread's disk read counter. `RWF_NOWAIT` cannot detect them: a cache miss starts a
    // readahead, and the read still succeeds if the readahead finishes in time.
    let is_cached = |at: u64| {
        let before = read_from_disk();
        file.read_at(&mut [0], at).unwrap();
        read_from_disk() == before
    };
    file.forget_cached(0, 0);
    if is_cached(5000) {
        return skip::skip("disk read counters");
    }
    for (from, len) in [(3_000_000, 10), (4096, 1 << 20), (5_000_001, 100_000), ((8 << 20) - 3, 3), (100, 0)] {
        let end = if len == 0 { bytes.len() as u64 } else { from + len };
        // Check only one byte per eviction, because reading a byte loads the pages around it into the cache.
        for eighth in 0..=8 {
            let at = from + (end - 1 - from) * eighth / 8;
            file.read_at(&mut vec![0; bytes.len()], 0).unwrap();
            file.forget_cached(from, len);
            assert!(!is_cached(at), "byte {at} of {len} bytes from {from}");
        }
    }
}
