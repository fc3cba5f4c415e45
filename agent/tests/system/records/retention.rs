//! Tests that trimming deletes old records on every agent, and that an agent that was offline during a trim catches up
//! automatically.

use crate::harness::cluster::{Cluster, wait_until};
#[cfg(target_os = "linux")]
use crate::harness::small_disk::{self, SmallDisk};
use crate::replication::catchup::{fill, log_bytes};
use quorate_certs::Role;
use std::io::{self, Read};
use std::process::{Child, Stdio};

/// Log size in MiB, chosen to span more than two segments.
const LOG_MIB: usize = 140;

/// Starts a `tail` and stops reading its output after the first byte, so that it stalls.
fn slow_tail(cluster: &Cluster, name: &str) -> Child {
    let mut command = cluster.command_via(name, &cluster.client_certs("admin", Role::Admin), &["tail", "-o", "start"]);
    let mut tail = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    tail.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    tail
}

/// Resumes reading a stalled `tail`, and asserts that it fails because its next record was trimmed.
fn assert_fails_as_trimmed(tail: &mut Child, first: u64) {
    io::copy(tail.stdout.as_mut().unwrap(), &mut io::sink()).unwrap();
    let mut output = String::new();
    tail.stderr.as_mut().unwrap().read_to_string(&mut output).unwrap();
    assert_eq!(tail.wait().unwrap().code(), Some(8), "{output}");
    assert!(output.contains(&format!("is trimmed; the first available offset is {first}")), "{output}");
}

/// A trim frees disk space on the running agents. An agent that was offline during the trim discards its outdated log
/// once it is back, receives a snapshot from its peers, and serves again without a further restart.
#[test]
fn agent_offline_during_trim_catches_up_from_snapshot() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    cluster.start("n3", &["--join", &seed]);
    cluster.wait_group(3, 0);
    assert_eq!(cluster.run_via("n1", &["append", "the very first"]).ok(), "0\n");
    cluster.stop("n3");

    fill(&cluster, "n1", LOG_MIB, 256 << 10);
    let mut slow = slow_tail(&cluster, "n1");
    let next = LOG_MIB as u64 * 4 + 1;
    let first = next - 10;
    let trimmed = cluster.run_via("n2", &["log", "trim", "--before", "-10", "--yes"]);
    assert_eq!(trimmed.ok(), format!("the first available offset is now {first}\n"));
    for name in ["n1", "n2"] {
        wait_until("the old segments are gone", || (log_bytes(&cluster, name) < 80 << 20).then_some(()));
    }
    assert_fails_as_trimmed(&mut slow, first);
    for name in ["n1", "n2"] {
        let problems = cluster.status(name).unwrap().problems;
        assert!(problems.iter().all(|problem| !problem.contains("damage")), "{problems:?}");
        assert!(!cluster.log(name).contains("damage"), "a file that is gone on purpose is not damaged");
    }
    let refused = cluster.run_via("n1", &["tail", "-o", "0"]);
    let output = refused.one_error(8);
    assert!(output.contains(&format!("offset 0 is trimmed; the first available offset is {first}")), "{output}");
    let offsets = |cluster: &Cluster, name: &str| {
        let output = cluster.run_via(name, &["tail", "--read", "linear", "-o", "start", "--print", "%offset\\n"]);
        output.ok().lines().map(|line| line.parse().unwrap()).collect::<Vec<u64>>()
    };
    assert_eq!(offsets(&cluster, "n1"), (first..next).collect::<Vec<_>>());

    cluster.restart("n3", &["--join", &seed]);
    cluster.wait_log("n3", &["it begins a new log at entry"]);
    cluster.wait_log("n3", &["took the state after entry"]);
    assert_eq!(cluster.run_via("n3", &["append", "once more"]).ok(), format!("{next}\n"));
    assert_eq!(offsets(&cluster, "n3"), (first..=next).collect::<Vec<_>>());
    cluster.wait_group(3, 0);
    // The received snapshot survives a restart.
    cluster.stop("n3");
    cluster.restart("n3", &["--join", &seed]);
    assert_eq!(offsets(&cluster, "n3"), (first..=next).collect::<Vec<_>>());
}

/// A log size in MiB that fits on the small disk once, but not twice.
#[cfg(target_os = "linux")]
const HALF_MIB: usize = 36;

/// An agent that was offline during a trim must replace its log. Its disk cannot hold both the old and the new log, so
/// it must delete the old one first.
#[cfg(target_os = "linux")]
#[test]
fn log_reset_succeeds_on_disk_too_small_for_old_and_new_log() {
    let mut cluster = Cluster::new();
    let Some(disk) = SmallDisk::on(cluster.data("n3")) else { return };
    small_disk::start_three(&mut cluster, &disk);
    let seed = cluster.addr("n1").to_string();
    fill(&cluster, "n1", HALF_MIB, 256 << 10);
    let half = HALF_MIB as u64 * 4;
    cluster.wait_status("n3", "all records", |status| status.next == half);
    cluster.stop("n3");
    cluster.run_via("n1", &["append", "it never saw this"]).ok();
    cluster.run_via("n1", &["log", "trim", "--before", "end", "--yes"]).ok();
    for name in ["n1", "n2"] {
        cluster.wait_log(name, &["the log on this disk begins at entry"]);
    }
    fill(&cluster, "n1", HALF_MIB, 256 << 10);

    let bind = cluster.addr("n3").to_string();
    small_disk::start(&mut cluster, &disk, "n3", &bind, &["--join", &seed]);
    cluster.wait_log("n3", &["it begins a new log at entry"]);
    cluster.wait_status("n3", "all records", |status| status.next == 2 * half + 1 && !status.space.full);
    cluster.wait_group(3, 0);
}

/// The log of a single-agent cluster is trimmed, and both of its checkpoints are corrupt. The agent refuses to start
/// rather than starting with empty state.
#[test]
fn sole_agent_with_trimmed_log_and_no_valid_checkpoint_suggests_restore() {
    let mut cluster = Cluster::of(1);
    cluster.run_via("n1", &["append", "old"]).ok();
    cluster.run_via("n1", &["log", "trim", "--before", "end"]).ok();
    cluster.wait_log("n1", &["the log on this disk begins"]);
    cluster.stop("n1");
    for file in std::fs::read_dir(cluster.data("n1").join("checkpoints")).unwrap() {
        std::fs::write(file.unwrap().path(), "damaged").unwrap();
    }
    assert_eq!(cluster.spawn("n1", cluster.agent_command("n1", "127.0.0.1:0", &[])), Err(11));
    cluster.wait_log("n1", &["no checkpoint in", "quorate restore"]);
}

/// Records that are appended together share one log entry. The trim point may lie inside such an entry; here it lies
/// inside the log's first entry. Reads must not return that entry's records from before the trim point.
#[test]
fn trimmed_records_of_partially_trimmed_entry_are_not_returned() {
    let cluster = Cluster::of(1);
    let records = ["a", "b", "c"].map(quorate::record::Record::of);
    cluster.block_on(cluster.client("n1").append(&records)).unwrap();
    cluster.run_via("n1", &["log", "trim", "--before", "2"]).ok();
    for start in ["start", "@-1h", "-3"] {
        assert_eq!(cluster.run_via("n1", &["tail", "-o", start, "--print", "%value"]).ok(), "c", "{start}");
    }
}
