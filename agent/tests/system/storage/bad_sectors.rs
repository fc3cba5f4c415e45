//! Tests unreadable disk sectors in older log segments and in the newest one. As with a bit flip, the agent starts,
//! reports the damage and repairs it from its peers.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::small_disk::{SmallDisk, start};
use crate::support::shim;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};

const PAGE: usize = 4096;

/// Returns the value of record `n`, with a prefix that can be searched for on disk.
fn record(n: usize) -> String {
    format!("unreadable-{n}-{}", "0123456789abcdef".repeat(600))
}

fn append(cluster: &Cluster, records: std::ops::Range<usize>) {
    for n in records {
        cluster.run_via("n1", &["append", &record(n), "--timeout", "60s"]).ok();
    }
    let next = cluster.status("n1").unwrap().next;
    cluster.wait_status("n3", "it holds all of it", |s| s.next == next);
}

/// Returns the byte positions of records 1, 4 and 7 (one per segment) in `bytes`, skipping all-zero pages.
fn record_positions(bytes: &[u8]) -> Vec<usize> {
    let prefixes = [1, 4, 7].map(|n| format!("unreadable-{n}-"));
    let mut record_positions = Vec::new();
    for (page, _) in bytes.chunks(PAGE).enumerate().filter(|(_, page)| **page != [0; PAGE][..page.len()]) {
        let from = page * PAGE;
        let is_record_start = |at: &usize| prefixes.iter().any(|prefix| bytes[*at..].starts_with(prefix.as_bytes()));
        record_positions
            .extend((from..(from + PAGE).min(bytes.len())).filter(|at| bytes[*at] == b'u').filter(is_record_start));
    }
    record_positions
}

/// Waits until `n3` has repaired the unreadable record in each of its three segments, and checks that it serves all
/// records.
fn assert_repaired(cluster: &Cluster) {
    let status = cluster
        .wait_status("n3", "the log is repaired", |s| s.disk.damaged_ranges == 0 && s.disk.repaired_entries >= 3);
    println!("figure: {} entries given back", status.disk.repaired_entries);
    cluster.wait_log("n3", &["os error 5"]);
    let read = cluster.run_via("n3", &["tail", "-o", "start", "--timeout", "60s"]).ok().to_owned();
    assert!((0..9).all(|n| read.contains(&record(n))));
}

fn assert_verify_is_clean(cluster: &mut Cluster, verify: impl FnOnce(&Cluster, &str) -> String) {
    cluster.stop("n3");
    let data = cluster.data("n3").to_str().unwrap().to_owned();
    let output = verify(cluster, &data);
    assert!(output.contains("damaged   none"), "{output}");
}

/// Corrupts the disk image that backs a btrfs file system. btrfs then fails every read of a block whose checksum is
/// wrong.
#[test]
fn unreadable_btrfs_blocks_are_repaired_from_peers() {
    let mut cluster = Cluster::new();
    let image = cluster.path("image");
    let Some(disk) = SmallDisk::btrfs(cluster.data("n3"), &image) else { return };
    cluster.start("n1", &["--bootstrap"]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    start(&mut cluster, &disk, "n3", "127.0.0.1:0", &["--join", &seed]);
    cluster.wait_group(3, 0);
    let bind = cluster.addr("n3").to_string();
    for records in [0..3, 3..6, 6..9] {
        append(&cluster, records);
        cluster.stop("n3");
        start(&mut cluster, &disk, "n3", &bind, &[]);
        cluster.wait_group(3, 0);
    }
    cluster.stop("n3");
    disk.modify_image(&image, |image| {
        let mut bytes = vec![0; image.metadata().unwrap().len() as usize];
        image.read_exact_at(&mut bytes, 0).unwrap();
        let record_positions = record_positions(&bytes);
        assert!(record_positions.len() >= 3, "{record_positions:?}");
        record_positions.iter().for_each(|at| image.write_all_at(b"X", *at as u64 + 5_000).unwrap());
    });
    start(&mut cluster, &disk, "n3", &bind, &[]);
    assert_repaired(&cluster);
    assert_verify_is_clean(&mut cluster, |cluster, data| {
        crate::harness::output::CommandOutput::run(&mut disk.inside(&cluster.command(&["verify", "--data", data])))
            .ok()
            .to_owned()
    });
}

/// C source of an `LD_PRELOAD` shim that fails reads with EIO for the pages listed in the file `$BAD`.
///
/// Each line holds an inode, the file's modification time (so that a later file with the same inode is unaffected), and
/// the page's byte offset.
const SHIM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/types.h>

static int is_bad(int fd, size_t len, off64_t at) {
    struct stat file;
    unsigned long long inode;
    long long page, changed;
    int bad = 0;
    FILE *list = fopen(getenv("BAD"), "re");
    if (!list) return 0;
    while (fscanf(list, "%llu %lld %lld", &inode, &changed, &page) == 3)
        bad |= !fstat(fd, &file) && file.st_ino == inode && file.st_mtim.tv_nsec == changed && at < page + 4096 &&
               page < at + (off64_t)len;
    fclose(list);
    errno = EIO;
    return bad;
}

ssize_t pread64(int fd, void *to, size_t len, off64_t at) {
    ssize_t (*real)(int, void *, size_t, off64_t) =
        (ssize_t (*)(int, void *, size_t, off64_t))dlsym(RTLD_NEXT, "pread64");
    return is_bad(fd, len, at) ? -1 : real(fd, to, len, at);
}
"#;

/// Injects read errors with an `LD_PRELOAD` shim, which works on any file system and without root.
#[test]
fn unreadable_sectors_are_repaired_from_peers() {
    let mut cluster = Cluster::of(3);
    let Some(shim) = shim::compile(&cluster, SHIM) else { return };
    for records in [0..3, 3..6, 6..9] {
        append(&cluster, records);
        cluster.stop("n3");
        cluster.restart("n3", &[]);
        cluster.wait_group(3, 0);
    }
    cluster.stop("n3");
    let mut bad = String::new();
    for file in fs::read_dir(cluster.data("n3").join("log")).unwrap().map(|file| file.unwrap().path()) {
        let (bytes, metadata) = (fs::read(&file).unwrap(), fs::metadata(&file).unwrap());
        for at in record_positions(&bytes).into_iter().filter(|_| file.extension().is_some_and(|e| e == "wal")) {
            bad += &format!("{} {} {}\n", metadata.ino(), metadata.mtime_nsec(), (at + 5_000) / PAGE * PAGE);
        }
    }
    assert_eq!(bad.lines().count(), 3, "{bad}");
    fs::write(cluster.path("bad"), bad).unwrap();
    let bind = cluster.addr("n3").to_string();
    wait_until("the port is free", || {
        let mut command = cluster.agent_command("n3", &bind, &[]);
        command.env("LD_PRELOAD", &shim).env("BAD", cluster.path("bad"));
        match cluster.spawn("n3", command) {
            Err(78) if cluster.log("n3").contains("is in use") => None,
            ended => {
                ended.unwrap();
                Some(())
            }
        }
    });
    assert_repaired(&cluster);
    assert_verify_is_clean(&mut cluster, |cluster, data| cluster.run(&["verify", "--data", data]).ok().to_owned());
}
