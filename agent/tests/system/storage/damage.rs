//! Tests bit flips: in every kind of file of a stopped agent, in all agents at once, under a running agent, and in data
//! that has no other copy.

use crate::harness::cluster::{Cluster, wait_until};
use crate::support::data::entries;
use std::fs;
use std::path::{Path, PathBuf};

/// Number of records appended between two restarts of the agent under test. Each restart begins a new log segment.
const RECORDS_PER_RUN: usize = 40;

fn append(cluster: &Cluster, at: &str, values: std::ops::Range<usize>) {
    let values: Vec<String> = values.map(|i| format!("value {i} {}", "x".repeat(100))).collect();
    for value in values {
        cluster.run_via(at, &["append", &value]).ok();
    }
}

/// Flips one bit in `file`.
fn flip(file: &Path, byte: usize, bit: u8) {
    let mut bytes = fs::read(file).unwrap();
    bytes[byte] ^= 1 << bit;
    fs::write(file, bytes).unwrap();
}

/// Waits until the agent reports no corruption and has applied the log up to offset `next`.
fn wait_intact(cluster: &Cluster, name: &str, next: u64) {
    cluster.wait_status(name, "the log is repaired and caught up", |s| {
        s.disk.damaged_ranges == 0 && s.disk.suspect.is_none() && s.next == next && s.applied_index == s.committed_index
    });
}

/// Waits for one full cycle of the background disk scrubber, which checks the data that startup does not read.
fn wait_scrubbed(cluster: &Cluster, name: &str) {
    cluster.wait_status(name, "scrubbed once", |s| s.disk.scrub.cycles > 0);
}

/// Asserts that all agents return the same records, then stops them and checks that `verify` finds no corruption.
fn assert_identical_and_intact(cluster: &mut Cluster, next: u64) {
    let names = cluster.running();
    let read = |name: &String| cluster.run_via(name, &["tail", "--format", "json"]).ok().to_owned();
    let logs: Vec<String> = names.iter().map(read).collect();
    assert_eq!(logs[0].lines().count() as u64, next);
    assert!(logs.iter().all(|log| *log == logs[0]), "the same records everywhere");
    for name in names {
        cluster.stop(&name);
        let data = cluster.data(&name);
        let output = cluster.run(&["verify", "--data", data.to_str().unwrap(), "--format", "json"]).json();
        assert_eq!(output["damaged"], serde_json::json!([]), "{name}: {output}");
    }
}

/// Flips a bit in each kind of file in turn. Each time the agent starts, detects and repairs the corruption, and its
/// records are unchanged.
#[test]
fn bit_flip_in_any_file_of_stopped_agent_is_repaired() {
    let mut cluster = Cluster::of(3);
    let mut next = 0;
    let victim = cluster.other_than(&cluster.leader());
    for _ in 0..3 {
        append(&cluster, "n1", next..next + RECORDS_PER_RUN);
        next += RECORDS_PER_RUN;
        cluster.stop(&victim);
        cluster.restart(&victim, &[]);
    }
    append(&cluster, "n1", next..next + RECORDS_PER_RUN);
    next += RECORDS_PER_RUN;
    wait_intact(&cluster, &victim, next as u64);
    cluster.stop(&victim);
    let data = cluster.data(&victim);
    let mut names: Vec<PathBuf> = fs::read_dir(data.join("log")).unwrap().map(|e| e.unwrap().path()).collect();
    if let Ok(checkpoints) = fs::read_dir(data.join("checkpoints")) {
        names.extend(checkpoints.map(|e| e.unwrap().path()));
    }
    names.extend(["node.key", "node.key.copy", "quic.key", "peers.json"].map(|name| data.join(name)));
    // Skip the lock file and the files that only reserve disk space (`ballast*`), because their contents are never
    // read.
    names.retain(|path| {
        path.file_name().is_some_and(|name| name != "lock" && !name.to_string_lossy().starts_with("ballast"))
    });
    names.sort();
    let of_kind = |end: &str| names.iter().filter(|p| p.to_string_lossy().ends_with(end)).count();
    assert!(of_kind(".wal") >= 4 && of_kind("meta.a") == 1 && of_kind("node.key.copy") == 1, "{names:?}");
    for (i, file) in names.iter().enumerate() {
        // The file may be gone, because an earlier restart removed it as a leftover or recreated it under another name.
        let Ok(bytes) = fs::read(file) else { continue };
        let written = bytes.iter().rposition(|b| *b != 0).unwrap_or(0);
        let is_segment = file.extension().is_some_and(|e| e == "wal");
        let positions = if is_segment { vec![100, 4096 + (written - 4096) / 2] } else { vec![written / 2] };
        for position in positions {
            flip(file, position, (i % 8) as u8);
            let file_name = file.file_name().unwrap().to_string_lossy().into_owned();
            println!("flipped bit {} of byte {position} of {file_name}", i % 8);
            cluster.restart(&victim, &[]);
            wait_intact(&cluster, &victim, next as u64);
            if file_name.starts_with("meta") {
                cluster.wait_log(&victim, &[&file_name, "was damaged and has been repaired"]);
            }
            cluster.stop(&victim);
        }
    }
    cluster.restart(&victim, &[]);
    wait_intact(&cluster, &victim, next as u64);
    append(&cluster, &victim, next..next + 1);
    next += 1;
    for name in cluster.running() {
        wait_scrubbed(&cluster, &name);
        wait_intact(&cluster, &name, next as u64);
    }
    assert_identical_and_intact(&mut cluster, next as u64);
}

/// All three agents are stopped, and different log entries are corrupted on each. After a restart they repair each
/// other before a leader is elected, without an operator.
#[test]
fn agents_with_different_corrupt_entries_repair_each_other() {
    let mut cluster = Cluster::of(3);
    let all = ["n1", "n2", "n3"];
    let mut next = 0;
    for _ in 0..2 {
        append(&cluster, "n1", next..next + RECORDS_PER_RUN);
        next += RECORDS_PER_RUN;
        for name in all {
            wait_intact(&cluster, name, next as u64);
        }
        for name in all {
            cluster.stop(name);
        }
        for name in all {
            cluster.restart(name, &[]);
        }
        cluster.wait_group(3, 0);
    }
    for name in all {
        cluster.stop(name);
    }
    for (i, name) in all.into_iter().enumerate() {
        let entries = entries(&cluster, name);
        // Corrupt two entries per agent: one written before the agent's first restart, and one after it.
        for share in [i * 10 + 3, 45 + i * 10] {
            let (file, at) = &entries[share * entries.len() / 80];
            flip(file, at + 170, 3);
        }
    }
    for name in all {
        cluster.restart(name, &[]);
    }
    cluster.wait_group(3, 0);
    for name in all {
        wait_scrubbed(&cluster, name);
        wait_intact(&cluster, name, next as u64);
    }
    assert_identical_and_intact(&mut cluster, next as u64);
}

/// Without another copy to repair from, the agent refuses to start and reports the file, the byte position, the
/// consequence and the remedy.
#[test]
fn sole_agent_with_corrupt_log_refuses_to_start_and_reports_file_and_byte_position() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_status("n1", "it leads", |s| s.leader.is_some());
    append(&cluster, "n1", 0..10);
    cluster.stop("n1");
    cluster.restart("n1", &[]);
    append(&cluster, "n1", 10..20);
    cluster.stop("n1");
    let entries = entries(&cluster, "n1");
    // Corrupt, in turn, an entry written before the restart, one written after it, and the final entry. The final one
    // is special because no later entry proves that it was written completely.
    for (file, at) in [&entries[3], &entries[14], &entries[19]] {
        let good = fs::read(file).unwrap();
        flip(file, at + 170, 5);
        let command = cluster.agent_command("n1", "127.0.0.1:0", &[]);
        let code = cluster.spawn("n1", command).unwrap_err();
        let log = cluster.log("n1");
        let name = file.file_name().unwrap().to_str().unwrap();
        assert_eq!(code, 11, "{log}");
        for part in [name, &format!("at byte {at}"), "no other member has a copy", "restore", "quorate recover"] {
            assert!(log.contains(part), "{part:?} in {log}");
        }
        fs::write(file, good).unwrap();
    }
    cluster.restart("n1", &[]);
    cluster.wait_status("n1", "put back, it serves", |s| s.leader.is_some() && s.next == 20);
}

/// The scrubber detects a bit flip under a running agent, and the agent repairs it from its peers without a restart.
#[test]
fn scrubber_detects_and_repairs_bit_flip_in_running_agent() {
    let mut cluster = Cluster::of(3);
    append(&cluster, "n1", 0..RECORDS_PER_RUN);
    let victim = cluster.other_than(&cluster.leader());
    wait_intact(&cluster, &victim, RECORDS_PER_RUN as u64);
    cluster.stop(&victim);
    let entries = entries(&cluster, &victim);
    let (file, at) = &entries[entries.len() / 2];
    // Retry if the machine is so slow that the scrubber has already run before the bit is flipped.
    loop {
        cluster.restart(&victim, &[]);
        wait_intact(&cluster, &victim, RECORDS_PER_RUN as u64);
        if cluster.status(&victim).unwrap().disk.scrub.bytes_total == 0 {
            break;
        }
        cluster.stop(&victim);
    }
    flip(file, at + 170, 1);
    let pid = cluster.pid(&victim);
    cluster.wait_log(&victim, &["cannot be read", file.file_name().unwrap().to_str().unwrap()]);
    let status =
        cluster.wait_status(&victim, "repaired", |s| s.disk.repaired_entries > 0 && s.disk.damaged_ranges == 0);
    assert!(status.problems.is_empty(), "{status:?}");
    assert_eq!(cluster.pid(&victim), pid);
    wait_until("the cycle ends", || (cluster.status(&victim).ok()?.disk.scrub.cycles == 1).then_some(()));
    assert_identical_and_intact(&mut cluster, RECORDS_PER_RUN as u64);
}

/// The same record is corrupt on all three agents. Each reports it as lost and fails reads of it, while other records
/// stay readable and appends continue.
#[test]
fn record_corrupt_on_all_agents_is_reported_lost_and_log_continues() {
    let mut cluster = Cluster::of(3);
    let all = ["n1", "n2", "n3"];
    append(&cluster, "n1", 0..RECORDS_PER_RUN);
    for name in all {
        wait_intact(&cluster, name, RECORDS_PER_RUN as u64);
    }
    for name in all {
        cluster.stop(name);
    }
    for name in all {
        let (file, at) = &entries(&cluster, name)[10];
        flip(file, at + 170, 3);
    }
    for name in all {
        cluster.restart(name, &[]);
    }
    for name in all {
        let status = cluster.wait_status(name, "names what is lost", |s| s.disk.damaged.iter().any(|range| range.lost));
        assert!(status.problems.iter().any(|problem| problem.contains("no member can read them")), "{status:?}");
    }
    cluster.wait_status("n1", "a leader is elected", |s| s.leader.is_some());
    let output = cluster.run_via("n1", &["doctor", "--format", "json"]);
    assert!(output.code == 11 && output.out.contains("\"E0124\"") && output.out.contains("at byte"), "{}", output.out);
    append(&cluster, "n2", RECORDS_PER_RUN..RECORDS_PER_RUN + 5);
    for name in all {
        cluster.wait_status(name, "what is appended is there", |s| s.next == RECORDS_PER_RUN as u64 + 5);
        let output = cluster.run_via(name, &["tail"]);
        assert_eq!(output.code, 11, "{}", output.err);
        for part in ["offsets 10 to 10 are lost", "no member can read them", "-o 11"] {
            assert!(output.err.contains(part), "{part:?} in {}", output.err);
        }
        assert_eq!(
            cluster.run_via(name, &["tail", "-o", "11", "--format", "json"]).ok().lines().count(),
            RECORDS_PER_RUN + 5 - 11
        );
    }
}
