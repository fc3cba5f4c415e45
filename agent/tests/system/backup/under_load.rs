//! Tests that a backup taken during appends and trims contains every record acknowledged before it started.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::program::Program;
use crate::replication::catchup::fill;
use crate::support::history::{self, Attempt, Load, Outcome};
use quorate_certs::Role;
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

/// Log size in MiB. It exceeds every pipe and buffer between the agent and the file, so a backup cannot finish while
/// its reader is stalled.
const LOG_MIB: usize = 12;
const RECORD_BYTES: usize = 256 << 10;
/// Number of appending clients, spread over all agents.
const CLIENTS: usize = 6;

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Asserts that each record acknowledged before `cutoff` is at its offset in `values`. Returns the number of such
/// records.
#[track_caller]
fn count_acked_before(cutoff: Instant, history: &[Attempt], values: &[String]) -> usize {
    let mut count = 0;
    for attempt in history.iter().filter(|attempt| attempt.ended < cutoff) {
        let Outcome::Acked(first) = attempt.outcome else { continue };
        let first = usize::try_from(first).unwrap();
        assert_eq!(values.get(first..first + attempt.values.len()), Some(&attempt.values[..]), "from offset {first}");
        count += attempt.values.len();
    }
    count
}

/// The first backup stalls midway while the log grows. Neither a trim nor the retention policy deletes the records that
/// this backup still has to copy. An incremental backup follows. After all agents are lost, both backups are restored
/// into one new agent, and two empty agents join that agent.
#[test]
fn backup_under_load_contains_all_previously_acked_records() {
    let mut cluster = Cluster::of(3);
    fill(&cluster, "n1", LOG_MIB, RECORD_BYTES);
    let load = Load::on(&cluster, CLIENTS);
    load.wait_ack_after(Instant::now());

    let (one, two) = (cluster.path("one"), cluster.path("two"));
    let certs = cluster.client_certs("admin", Role::Admin);
    let mut command = cluster.command_via("n2", &certs, &["backup", "-"]);
    let mut backup = Program::start(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()));
    let (mut from, mut to) = (backup.stdout.take().unwrap(), File::create(&one).unwrap());
    let mut first_bytes = [0; 4096];
    from.read_exact(&mut first_bytes).unwrap();
    let refused = cluster.run_via("n3", &["log", "trim", "--before", "end", "--yes"]);
    assert!(refused.one_error(5).contains("backup-"), "{}", refused.err);
    cluster.run_via("n3", &["log", "keep", "--records", "32", "--yes"]).ok();
    let next = cluster.status("n1").unwrap().next;
    cluster.wait_status("n1", "a log that is longer than its policy by far", |status| status.next > next + 500);
    assert_eq!(cluster.status("n1").unwrap().first, 0);
    // Disable retention, because it would delete records that the incremental backup needs.
    cluster.run_via("n3", &["log", "keep", "--off", "--yes"]).ok();
    to.write_all(&first_bytes).unwrap();
    std::io::copy(&mut from, &mut to).unwrap();
    assert!(backup.wait().success());

    let cutoff = Instant::now();
    cluster.run_via("n3", &["backup", path_str(&two), "--since", path_str(&one)]).ok();
    load.wait_ack_after(Instant::now());
    let history = load.stop(&cluster);
    ["n1", "n2", "n3"].iter().for_each(|name| cluster.kill(name));

    let data = cluster.path("new");
    cluster.run(&["restore", path_str(&one), path_str(&two), "--data", path_str(&data)]).ok();
    cluster.start_as("n1", "n1", &data, "127.0.0.1:0", &[]);
    let seed = cluster.addr("n1").to_string();
    for name in ["n2", "n3"] {
        std::fs::remove_dir_all(cluster.data(name)).unwrap();
        cluster.start(name, &["--join", &seed]);
    }
    cluster.wait_group(3, 0);
    let logs = ["n1", "n2", "n3"].map(|name| history::read(&cluster, name));
    assert!(logs.iter().all(|log| *log == logs[0]), "all agents hold the same log");
    let count = count_acked_before(cutoff, &history, &logs[0].1);
    println!("figure: {count} records acknowledged before the second backup, {} restored", logs[0].1.len());
    assert!(count > 500);
}

/// A backup first asks for the log's first offset, and then asks the cluster to suspend deletion from there on.
/// Retention deletes records every second, possibly between these two requests. The backup must still succeed.
#[test]
fn backup_succeeds_while_retention_deletes_old_records() {
    let cluster = Cluster::of(3);
    let load = Load::on(&cluster, CLIENTS);
    cluster.run_via("n1", &["log", "keep", "--records", "32", "--yes"]).ok();
    cluster.wait_status("n2", "old records gone", |status| status.first > 0);
    for n in 0..5 {
        let file = cluster.path(&format!("backup-{n}"));
        let first = cluster.status("n2").unwrap().first;
        let output = wait_until("a state is saved", || {
            let output = cluster.run_via("n2", &["--format", "json", "backup", path_str(&file)]);
            // Retry only if the backup failed because the log was trimmed past the newest checkpoint.
            (output.code == 0 || !output.err.contains("not yet saved the state")).then_some(output)
        });
        assert!(output.json()["first"].as_u64().unwrap() >= first);
        // Make the next backup start at a different offset.
        cluster.wait_status("n2", "more records gone", |status| status.first > first);
    }
    load.stop(&cluster);
}
