//! Tests that a new replica catches up on a large log during appends, and how an agent uses its checkpoints at startup.

use crate::harness::cluster::{Cluster, wait_until};
use crate::support::history::{self, Attempt, Load};
use quorate::record::Record;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Size of the log that the new replica must fetch, in MiB. `QUORATE_CATCHUP_MIB` overrides it.
const LOG_MIB: usize = 48;
const MIB: usize = 1 << 20;

/// Appends `mib` MiB in records of `record_bytes` each, with up to 16 appends in flight.
pub(crate) fn fill(cluster: &Cluster, name: &str, mib: usize, record_bytes: usize) {
    let client = cluster.client(name);
    cluster.block_on(async {
        let mut in_flight = tokio::task::JoinSet::new();
        for n in 0..mib * MIB / record_bytes {
            if in_flight.len() >= 16 {
                in_flight.join_next().await.unwrap().unwrap();
            }
            let client = client.clone();
            in_flight.spawn(async move {
                let value = format!("{n:08}").repeat(record_bytes / 8);
                client.append(&[Record::of(value)]).await.unwrap();
            });
        }
        in_flight.join_all().await;
    });
}

/// Returns the total size of an agent's log segments, in bytes.
pub(crate) fn log_bytes(cluster: &Cluster, name: &str) -> u64 {
    let files = fs::read_dir(cluster.data(name).join("log")).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|m| m.len()).sum()
}

/// Returns the 99th percentile of the attempts' latencies.
fn percentile_99<'a>(attempts: impl Iterator<Item = &'a Attempt>) -> Duration {
    let mut times: Vec<_> = attempts.map(Attempt::took).collect();
    times.sort();
    times.get(times.len() * 99 / 100).copied().unwrap_or_default()
}

/// A new replica is killed twice while catching up and resumes from what is on its disk. Appending clients are
/// unaffected.
#[test]
fn new_replica_resumes_catch_up_after_being_killed() {
    let mib = std::env::var("QUORATE_CATCHUP_MIB").ok().and_then(|n| n.parse().ok()).unwrap_or(LOG_MIB);
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    fill(&cluster, "n1", mib, 256 << 10);
    let load = Load::on(&cluster, 2);
    // Measure the baseline latency before the new replica joins.
    for _ in 0..200 {
        load.wait_ack_after(Instant::now());
    }
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    let started = Instant::now();
    for part in 1..=2 {
        let until = (mib * MIB / 3 * part) as u64;
        wait_until("part of the log is there", || (log_bytes(&cluster, "n2") >= until).then_some(()));
        cluster.kill("n2");
        let bytes_before = log_bytes(&cluster, "n2");
        cluster.restart("n2", &["--join", &seed]);
        assert!(log_bytes(&cluster, "n2") + (16 << 20) >= bytes_before, "it began again from the beginning");
    }
    cluster.wait_group(1, 1);
    cluster.wait_member("n1", "n2 as caught up", |all| {
        all.iter().any(|m| m.name == "n2" && m.raft == "learner" && m.lag.is_some_and(|lag| lag < 16))
    });
    let ended = Instant::now();
    println!("figure: {mib} MiB taken over in {:?}, killed twice on the way", ended - started);
    load.wait_ack_after(ended);
    let history = load.stop(&cluster);
    let during = |a: &&Attempt| a.started >= started && a.ended <= ended;
    let before = percentile_99(history.iter().filter(|a| a.ended < started));
    println!(
        "figure: p99 of an append {before:?} before, {:?} meanwhile",
        percentile_99(history.iter().filter(during))
    );
    println!("figure: {:?}", history::verify(&cluster, &cluster.running(), &history));
}

fn checkpoints(cluster: &Cluster, name: &str, suffix: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(cluster.data(name).join("checkpoints")).into_iter().flatten().flatten();
    let mut paths: Vec<_> = files.map(|f| f.path()).filter(|p| p.to_string_lossy().ends_with(suffix)).collect();
    paths.sort();
    paths
}

/// An agent writes a checkpoint at shutdown and starts from that checkpoint. If a checkpoint is corrupt, the agent logs
/// the file name and byte position, and sets the file aside. The corruption only slows the start (items 5 and 44 of the
/// bug list).
#[test]
fn startup_uses_checkpoint_and_tolerates_corrupt_one() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    assert_eq!(cluster.run_via("n1", &["append", "first"]).ok(), "0\n");
    cluster.stop("n1");
    let saved = checkpoints(&cluster, "n1", ".ckpt");
    assert_eq!(saved.len(), 1, "{saved:?}");
    cluster.restart("n1", &[]);
    cluster.wait_log("n1", &["started from the checkpoint"]);
    assert_eq!(cluster.run_via("n1", &["append", "second"]).ok(), "1\n");
    cluster.kill("n1");

    let mut bytes = fs::read(&saved[0]).unwrap();
    let at = bytes.len() / 2;
    bytes[at] ^= 0x10;
    fs::write(&saved[0], bytes).unwrap();
    cluster.restart("n1", &[]);
    let name = saved[0].file_name().unwrap().to_string_lossy().into_owned();
    cluster.wait_log("n1", &[&name, "was ignored", "at byte"]);
    assert_eq!(cluster.run_via("n1", &["append", "third"]).ok(), "2\n");
    // The next checkpoint replaces the corrupt one, and `status` stops reporting the problem.
    wait_until("a good one has replaced it", || {
        let (good, bad) = (checkpoints(&cluster, "n1", ".ckpt"), checkpoints(&cluster, "n1", ".broken"));
        (good.len() == 1 && bad.is_empty()).then_some(())
    });
    cluster.wait_status("n1", "no problem with checkpoints", |s| {
        s.problems.iter().all(|problem| !problem.contains("checkpoint"))
    });
    cluster.kill("n1");

    // If the checkpoint directory is a regular file, the agent logs the problem and still starts.
    fs::remove_dir_all(cluster.data("n1").join("checkpoints")).unwrap();
    fs::write(cluster.data("n1").join("checkpoints"), "not a directory").unwrap();
    cluster.restart("n1", &[]);
    cluster.wait_log("n1", &["cannot open the checkpoint directory"]);
    assert_eq!(cluster.run_via("n1", &["append", "fourth"]).ok(), "3\n");
    assert_eq!(history::read(&cluster, "n1").1, ["first", "second", "third", "fourth"]);
}
