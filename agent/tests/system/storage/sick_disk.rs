//! Tests real agents on disks that fail or hang. An `LD_PRELOAD` shim injects the faults into `fsync` and `fdatasync`.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::support::doctor_report;
use crate::support::history::{self, Load};
use crate::support::shim;
use quorate::client::{ReadLevel, Start, TailFrom};
use quorate::record::Record;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// C source of the `LD_PRELOAD` shim. The first byte of the file `$SICK` selects the fault: `f` fails every sync with
/// EIO, `h` hangs every sync, and `w` hangs only syncs of log segments, so that Raft votes are still persisted.
///
/// The path of each file whose sync failed is appended to `$SICK.seen`.
const SHIM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static char told(void) {
    char byte = 0;
    const char *path = getenv("SICK");
    int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (fd < 0) return 0;
    if (read(fd, &byte, 1) != 1) byte = 0;
    close(fd);
    return byte;
}

static int sick(int fd) {
    char link[64], file[4096], seen[4096];
    char what;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t len = readlink(link, file, sizeof file - 1);
    if (len < 0) len = 0;
    int segment = len > 4 && !memcmp(file + len - 4, ".wal", 4);
    while ((what = told()) == 'h' || (what == 'w' && segment)) usleep(10000);
    if (what != 'f') return 0;
    file[len++] = '\n';
    snprintf(seen, sizeof seen, "%s.seen", getenv("SICK"));
    int out = open(seen, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    if (out >= 0) {
        if (write(out, file, len) != len) abort();
        close(out);
    }
    errno = EIO;
    return 1;
}

int fdatasync(int fd) {
    int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    return sick(fd) ? -1 : real(fd);
}

int fsync(int fd) {
    int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, "fsync");
    return sick(fd) ? -1 : real(fd);
}
"#;

/// A cluster of three agents whose disk syncs can be made to fail or hang.
struct FaultyDiskCluster {
    cluster: Cluster,
    shim: PathBuf,
}

impl FaultyDiskCluster {
    /// Starts the cluster. Returns `None` if the shim cannot be compiled.
    fn new() -> Option<Self> {
        let cluster = Cluster::new();
        let shim = shim::compile(&cluster, SHIM)?;
        let mut faulty = Self { cluster, shim };
        faulty.start("n1", "127.0.0.1:0", &["--bootstrap"]).unwrap();
        let seed = faulty.cluster.addr("n1").to_string();
        faulty.start("n2", "127.0.0.1:0", &["--join", &seed]).unwrap();
        faulty.start("n3", "127.0.0.1:0", &["--join", &seed]).unwrap();
        faulty.cluster.wait_group(3, 0);
        Some(faulty)
    }

    fn start(&mut self, name: &str, bind: &str, args: &[&str]) -> Result<(), i32> {
        wait_until("the port is free", || {
            let mut command = self.cluster.agent_command(name, bind, args);
            command.env("LD_PRELOAD", &self.shim).env("SICK", self.fault_file(name));
            match self.cluster.spawn(name, command) {
                Err(78) if self.cluster.log(name).lines().last().is_some_and(|line| line.contains("is in use")) => None,
                ended => Some(ended),
            }
        })
    }

    fn restart(&mut self, name: &str) -> Result<(), i32> {
        let bind = self.cluster.addr(name).to_string();
        self.start(name, &bind, &[])
    }

    fn fault_file(&self, name: &str) -> PathBuf {
        self.cluster.path(&format!("sick-{name}"))
    }

    fn inject_fault(&self, name: &str, what: &str) {
        fs::write(self.fault_file(name), what).unwrap();
    }

    fn clear_fault(&self, name: &str) {
        fs::remove_file(self.fault_file(name)).unwrap();
    }

    /// Returns the path of the log segment for each failed sync.
    fn failed_syncs(&self, name: &str) -> Vec<String> {
        let seen = fs::read_to_string(self.fault_file(name).with_extension("seen")).unwrap_or_default();
        seen.lines().filter(|line| line.ends_with(".wal")).map(str::to_owned).collect()
    }
}

/// The leader's fsync fails under load. The agent exits immediately, never retries the sync of that file, and reports
/// what failed. The agent does not start while the disk still fails. Once the disk works, the agent rereads its log and
/// becomes a voter again. No acknowledged record is lost.
#[test]
fn failed_fsync_terminates_agent_without_retry() {
    let Some(mut faulty) = FaultyDiskCluster::new() else { return };
    let load = Load::on(&faulty.cluster, 3);
    load.wait_ack_after(Instant::now());
    let leader = faulty.cluster.leader();
    faulty.inject_fault(&leader, "f");
    let code = faulty.cluster.wait_exit(&leader);
    let failed = faulty.failed_syncs(&leader);
    let log = faulty.cluster.log(&leader);
    assert_eq!(failed.len(), 1, "tried once and never again: {failed:?}");
    assert!(code != 0, "{code}");
    let file = Path::new(&failed[0]).file_name().unwrap().to_str().unwrap();
    // The thread that saves `peer-starts` meets the same fault, and may warn of it while the process exits.
    let output = log.lines().rfind(|line| !line.contains("lineage_files")).unwrap_or_default();
    assert!(output.contains(file) && output.contains("os error 5") && output.contains("sync"), "{output}");
    println!("figure: the agent ended with {code}: {output}");
    load.wait_ack_after(Instant::now());

    let refused = faulty.restart(&leader);
    assert!(refused.is_err_and(|code| code != 0), "{refused:?}");
    faulty.clear_fault(&leader);
    faulty.restart(&leader).unwrap();
    faulty.cluster.wait_group(3, 0);
    load.wait_ack_after(Instant::now());
    let history = load.stop(&faulty.cluster);
    println!("figure: {:?}", history::verify(&faulty.cluster, &faulty.cluster.running(), &history));
}

#[test]
fn tail_from_timestamp_waits_for_committed_entries_not_yet_on_disk() {
    let Some(faulty) = FaultyDiskCluster::new() else { return };
    let leader = faulty.cluster.leader();
    let follower = faulty.cluster.other_than(&leader);
    let (writer, reader) =
        (faulty.cluster.client(&leader), faulty.cluster.pinned_with_timeout(&follower, WAIT_TIMEOUT));
    faulty.inject_fault(&follower, "w");
    faulty.cluster.block_on(async {
        // The follower's sync of the first record hangs, so it does not write the second.
        let first = writer.append(&[Record::of("a")]).await.unwrap();
        let second = writer.append(&[Record::of("b")]).await.unwrap();
        let (start, read) = (Start::Time(second.time), ReadLevel::After(second.last));
        let mut tail = reader.tail(TailFrom { start, read, ..TailFrom::default() });
        let early = tokio::time::timeout(Duration::from_millis(300), tail.next()).await;
        faulty.clear_fault(&follower);
        let item = if let Ok(item) = early { item } else { tail.next().await };
        let expected = if first.time == second.time { first.first } else { second.first };
        assert_eq!(item.map(|item| item.unwrap().offset), Some(expected));
    });
}

/// When the leader's fsync hangs, another voter takes over and appends continue. Once the fsync returns, the former
/// leader becomes a follower, and no acknowledged record is lost.
#[test]
fn leader_with_hung_fsync_is_replaced() {
    let Some(faulty) = FaultyDiskCluster::new() else { return };
    let load = Load::on(&faulty.cluster, 3);
    load.wait_ack_after(Instant::now());
    let leader = faulty.cluster.leader();
    let hung = Instant::now();
    faulty.inject_fault(&leader, "h");
    let other = faulty.cluster.other_than(&leader);
    faulty.cluster.wait_status(&other, "another leader", |s| s.leader.as_ref().is_some_and(|l| *l != leader));
    println!("figure: another one led {:?} after the disk hung", hung.elapsed());
    load.wait_ack_after(Instant::now());
    // `doctor` reports the hang even when run through another agent, because that agent collects diagnostics from the
    // affected one.
    wait_until("the doctor names the disk that hangs", || {
        let output = faulty.cluster.run_via(&other, &["doctor", "--format", "json"]);
        let report: serde_json::Value = serde_json::from_str(&output.out).ok()?;
        let is_about_leader = |f: &serde_json::Value| f["code"] == "E0122" && f["about"] == *leader;
        (output.code == 9 && report["findings"].as_array()?.iter().any(is_about_leader)).then_some(())
    });
    faulty.clear_fault(&leader);
    faulty.cluster.wait_group(3, 0);
    load.wait_ack_after(Instant::now());
    let history = load.stop(&faulty.cluster);
    println!("figure: {:?}", history::verify(&faulty.cluster, &faulty.cluster.running(), &history));
}

/// A follower can vote but cannot persist entries, so a leader elected with its vote cannot commit its first entry.
/// `doctor` reports this along with the hung disk, and the cluster recovers once the disk does.
#[test]
fn doctor_reports_leader_that_cannot_commit_its_first_entry() {
    let Some(mut faulty) = FaultyDiskCluster::new() else { return };
    let leader = faulty.cluster.leader();
    let others: Vec<String> = faulty.cluster.running().into_iter().filter(|name| *name != leader).collect();
    faulty.inject_fault(&others[0], "w");
    faulty.cluster.kill(&leader);
    let diagnose = || {
        let output = faulty
            .cluster
            .run_via(&others[1], &["doctor", "--format", "json", "--timeout", doctor_report::DOCTOR_TIMEOUT]);
        (output.code, doctor_report::json(&output))
    };
    let first = doctor_report::wait_any_finding(diagnose, 9, "E0132", &["it has led term", "committed"]);
    assert!(first["next"].to_string().contains("quorate transfer"), "{first}");
    let disk = doctor_report::wait_any_finding(diagnose, 9, "E0122", &["has not been confirmed for"]);
    assert_eq!(disk["about"], *others[0]);
    faulty.clear_fault(&others[0]);
    faulty.restart(&leader).unwrap();
    faulty.cluster.wait_group(3, 0);
}
