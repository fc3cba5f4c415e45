//! Tests of what keeps the cost of a log small when there are many: shared resources, and modest preallocation.

use super::*;
use crate::wal::sim::SimDisk;

fn append_synced(log: &mut Opened, last: &mut Option<EntryHeader>, payload_bytes: usize) {
    let entries = chain_of(*last, 1, [payload_bytes]);
    *last = Some(*entries[0].header());
    log.writer.write(&append(entries)).and_then(|()| log.writer.sync()).unwrap();
}

/// Returns the size of the only segment after `count` appends, each with its own sync.
fn segment_bytes_after(count: usize, payload_bytes: usize) -> usize {
    let disk = SimDisk::new(1);
    create(&disk.attach(), meta()).unwrap();
    let (mut log, mut last) = (open(disk.attach(), Options::default()).unwrap(), None);
    (0..count).for_each(|_| append_synced(&mut log, &mut last, payload_bytes));
    let segment = disk.names().into_iter().find(|name| name.ends_with(".wal")).unwrap();
    disk.contents(&segment).unwrap().len()
}

#[test]
fn preallocation_grows_with_the_log() {
    assert!(segment_bytes_after(1, 100) <= 32 << 10);
    let bytes = segment_bytes_after(100, 1_000);
    assert!((100_000..350_000).contains(&bytes), "{bytes}");
}

#[test]
fn large_writes_are_not_preallocated() {
    let bytes = segment_bytes_after(25, 100_000);
    assert!((2_500_000..2_520_000).contains(&bytes), "{bytes}");
}

#[test]
fn log_with_shared_resources_frees_its_own_reserve() {
    let (disk, shared) = (SimDisk::new(1), SimDisk::new(2));
    create(&disk.attach(), meta()).unwrap();
    let has_reserve = |disk: &SimDisk| disk.names().iter().any(|name| name.starts_with("ballast"));
    let alone = open(disk.attach(), small_options(1)).unwrap();
    alone.writer.resources().reserve(1 << 20, false).unwrap();
    drop(alone);
    assert!(has_reserve(&disk));

    let resources = Resources::shared(&shared.attach(), 4).unwrap();
    let log = resources.open(disk.attach(), small_options(2)).unwrap();
    log.writer.resources().reserve(1 << 20, false).unwrap();
    assert_eq!((has_reserve(&disk), has_reserve(&shared)), (false, true));
}

#[cfg(target_os = "linux")]
#[test]
fn logs_share_the_limit_of_open_segments() {
    let root = tempfile::tempdir().unwrap();
    let open_segments = || {
        let files = std::fs::read_dir("/proc/self/fd").unwrap().flatten().flat_map(|fd| std::fs::read_link(fd.path()));
        files.filter(|path| path.starts_with(root.path()) && path.extension().is_some_and(|it| it == "wal")).count()
    };
    let resources = Resources::shared(&dyn_disk(OsDisk::open(root.path()).unwrap()), 4).unwrap();
    let fill = |number: u64| {
        let folder = root.path().join(number.to_string());
        std::fs::create_dir(&folder).unwrap();
        let disk = dyn_disk(OsDisk::open(&folder).unwrap());
        create(&disk, meta()).unwrap();
        let (mut log, mut last) = (resources.open(disk, small_options(number)).unwrap(), None);
        (0..6).for_each(|_| append_synced(&mut log, &mut last, 5_000));
        log
    };
    let logs: Vec<Opened> = (0..3).map(fill).collect();
    logs.iter().for_each(|log| assert_eq!(read_all(&log.reader).len(), 6));
    assert_eq!(open_segments(), logs.len() + 4, "each writer has one, and the readers share the others");
    drop(logs);
    assert_eq!(open_segments(), 0);
}
