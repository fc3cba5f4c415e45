//! Tests online backups, restoring them after all agents are lost, and export and import.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::program::Program;
use crate::replication::catchup::fill;
use std::path::{Path, PathBuf};

fn path(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.path(name)
}

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Returns all records from a linearizable read through agent `name`, one line each.
fn records(cluster: &Cluster, name: &str) -> Vec<String> {
    let output =
        cluster.run_via(name, &["tail", "--read", "linear", "--print", "%offset %stream %seq %{value:escaped}\\n"]);
    output.ok().lines().map(str::to_owned).collect()
}

fn append(cluster: &Cluster, from: usize, to: usize) {
    let client = cluster.client("n1");
    cluster.block_on(async {
        for n in from..to {
            let stream = if n.is_multiple_of(3) { "other" } else { "default" };
            let record =
                quorate::record::Record { stream: stream.into(), ..quorate::record::Record::of(n.to_string()) };
            client.append(&[record]).await.unwrap();
        }
    });
}

/// Restores a full and an incremental backup after all agents are lost, then joins two empty agents. The log is trimmed
/// first, so per-stream sequence numbers cannot be derived from the records alone.
#[test]
fn cluster_is_restored_from_full_and_incremental_backup() {
    let mut cluster = Cluster::of(3);
    append(&cluster, 0, 60);
    cluster.run_via("n1", &["log", "trim", "--before", "20", "--yes"]).ok();
    let (one, two) = (path(&cluster, "one"), path(&cluster, "two"));
    wait_until("a state is saved", || (cluster.run_via("n2", &["backup", path_str(&one)]).code == 0).then_some(()));
    append(&cluster, 60, 100);
    let since =
        cluster.run_via("n3", &["--format", "json", "backup", path_str(&two), "--since", path_str(&one)]).json();
    assert_eq!((&since["first"], &since["last"], &since["records"]), (&60.into(), &99.into(), &40.into()));
    let before = records(&cluster, "n2");
    assert_eq!(before.len(), 80);
    let refused = cluster.run_via("n1", &["backup", path_str(&one)]);
    assert!(refused.one_error(10).contains("exists already"));
    ["n1", "n2", "n3"].iter().for_each(|name| cluster.kill(name));

    let data = path(&cluster, "new");
    // A failed restore leaves the data directory empty, so that the operator can correct the command and run it again.
    let missing = cluster.run(&["restore", "missing.backup", "--data", path_str(&data)]);
    assert!(missing.one_error(78).contains("cannot open missing.backup"), "{}", missing.err);
    assert!(!missing.err.contains("writable"), "{}", missing.err);
    let wrong = cluster.run(&["restore", path_str(&two), "--data", path_str(&data)]);
    assert!(wrong.one_error(11).contains("it continues another backup"));
    let output = cluster.run(&["restore", path_str(&one), path_str(&two), "--data", path_str(&data)]);
    assert!(output.ok().contains("80, from offset 20 to before 100"), "{}", output.out);
    assert!(
        cluster.run(&["restore", path_str(&one), "--data", path_str(&data)]).one_error(78).contains("is not empty")
    );
    cluster.start_as("n1", "n1", &data, "127.0.0.1:0", &[]);
    assert_eq!(records(&cluster, "n1"), before);
    assert_eq!(cluster.run_via("n1", &["append", "afterwards"]).ok(), "100\n");
    let seed = cluster.addr("n1").to_string();
    for name in ["n2", "n3"] {
        std::fs::remove_dir_all(cluster.data(name)).unwrap();
        cluster.start(name, &["--join", &seed]);
    }
    cluster.wait_group(3, 0);
    let after = records(&cluster, "n3");
    assert_eq!(after[..80], before);
    assert_eq!(after[80..], ["100 default 67 afterwards"]);
}

/// `quorate recover` makes one survivor a working cluster after quorum is lost, even if its log was trimmed.
#[test]
fn single_survivor_recovers_with_trimmed_log() {
    let mut cluster = Cluster::of(3);
    append(&cluster, 0, 60);
    cluster.run_via("n1", &["log", "trim", "--before", "end", "--yes"]).ok();
    wait_until("old entries are deleted", || cluster.log("n1").contains("the log on this disk begins").then_some(()));
    append(&cluster, 60, 70);
    let before = records(&cluster, "n1");
    ["n1", "n2", "n3"].iter().for_each(|name| cluster.kill(name));
    let data = cluster.data("n1");
    let preview = cluster.run(&["--format", "json", "recover", "--data", path_str(&data)]);
    let log: serde_json::Value = serde_json::from_str(preview.out.lines().next().unwrap()).unwrap();
    let id = log["old_log_id"].as_str().unwrap();
    cluster.run(&["recover", "--data", path_str(&data), "--confirm", id]).ok();
    cluster.restart("n1", &[]);
    wait_until("it leads", || (cluster.run_via("n1", &["append", "alone"]).out == "70\n").then_some(()));
    assert_eq!(records(&cluster, "n1")[..10], before);
    let seed = cluster.addr("n1").to_string();
    std::fs::remove_dir_all(cluster.data("n2")).unwrap();
    cluster.start("n2", &["--join", &seed]);
    wait_until("another one has it all", || (records(&cluster, "n2").len() == 11).then_some(()));
}

/// The reported hash of a backup matches `sha256sum`, and `import` recognises a backup file and suggests `restore`.
#[test]
fn backup_reports_sha256_and_is_rejected_by_import() {
    let cluster = Cluster::of(1);
    append(&cluster, 0, 3);
    let file = path(&cluster, "log.backup");
    let output = cluster.run_via("n1", &["backup", path_str(&file), "--format", "json"]).json();
    assert_eq!(
        output["sha256"],
        hex::encode(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &std::fs::read(&file).unwrap()))
    );
    let import = || cluster.run_via("n1", &["import", path_str(&file)]);
    assert!(import().one_error(1).contains("`quorate restore`"));
    std::fs::write(&file, b"{\"value\":\"M\xfcller\"}\n").unwrap();
    assert!(import().one_error(1).contains("line 1 is not UTF-8 text"));
}

/// An export is identical to the JSON output of `tail`.
#[test]
fn export_writes_one_json_line_per_record() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    append(&cluster, 0, 10);
    let file = path(&cluster, "records.json");
    assert_eq!(cluster.run_via("n1", &["export", path_str(&file), "--stream", "other"]).ok(), "4 records\n");
    let tailed = cluster.run_via("n1", &["--format", "json", "tail", "-o", "start", "--stream", "other"]);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), tailed.ok());
}

/// Starts a cluster and kills two imports of a file of `records` records, one early and one later. Returns the cluster,
/// the file and the importer's certificates, or `None` if an import finished before the signal arrived.
fn kill_two_imports(records: usize) -> Option<(Cluster, PathBuf, PathBuf)> {
    let cluster = Cluster::of(3);
    let file = path(&cluster, "records.json");
    let line = |n: usize| format!("{{\"stream\":\"s{}\",\"key\":\"k\",\"headers\":{{}},\"value\":{n}}}\n", n % 3);
    std::fs::write(&file, (0..records).map(line).collect::<String>()).unwrap();
    let certs = cluster.client_certs("writer", quorate_certs::Role::Append);
    for kill_at in [1, 5_000] {
        let import = Program::start(&mut cluster.command_via("n1", &certs, &["import", path_str(&file)]));
        wait_until("it is under way", || (next_offset(&cluster, "n2") >= kill_at).then_some(()));
        if let Some(code) = import.kill().code() {
            assert_eq!(code, 0, "the import failed");
            return None;
        }
    }
    Some((cluster, file, certs))
}

/// An import that is killed and rerun appends each record exactly once. A file with an invalid line appends nothing.
#[test]
fn killed_import_resumes_without_duplicates() {
    let (records, (mut cluster, file, certs)) = [20_000, 60_000, 180_000]
        .into_iter()
        .find_map(|records| Some((records, kill_two_imports(records)?)))
        .expect("every import finished before it could be killed");
    let leader = cluster.leader();
    cluster.kill(&leader);
    let other = cluster.other_than(&leader);
    let output = cluster.run_via_as(&other, &certs, &["import", path_str(&file)]);
    assert!(output.ok().contains(" before"), "{}", output.out);
    let again = cluster.run_via_as(&other, &certs, &["--format", "json", "import", path_str(&file)]).json();
    assert_eq!((&again["records"], &again["skipped"]), (&0.into(), &records.into()));
    let values = cluster.run_via(&other, &["tail", "--read", "linear", "--print", "%stream %value\n"]);
    let expected = (0..records).map(|n| format!("s{} {n}", n % 3));
    assert!(values.ok().lines().eq(expected), "{} records", values.out.lines().count());

    std::fs::write(&file, "{\"value\":1}\nhello\n").unwrap();
    let wrong = cluster.run_via_as(&other, &certs, &["import", path_str(&file)]);
    assert!(wrong.one_error(1).contains("line 2 is not a valid record"), "{}", wrong.err);
    let stdin = cluster.run_via_as(&other, &certs, &["import", "-"]);
    assert!(stdin.one_error(2).contains("--id"), "{}", stdin.err);
    assert_eq!(next_offset(&cluster, &other), records as u64);
    let lines = ["a", "b", "quorate/events"].map(|stream| format!("{{\"stream\":\"{stream}\",\"value\":1}}\r\n"));
    std::fs::write(&file, lines.concat()).unwrap();
    let lossy = cluster.run_via_as(&other, &certs, &["import", path_str(&file), "--allow-loss"]);
    assert_eq!(lossy.ok(), "2 records appended\n");
    assert_eq!(
        cluster.run_via_as(&other, &certs, &["import", path_str(&file), "--stream", "b"]).ok(),
        "0 records appended, 1 before\n"
    );
}

fn next_offset(cluster: &Cluster, name: &str) -> u64 {
    cluster.block_on(cluster.client(name).barrier()).unwrap()
}

/// After a restore, a retention policy counts and trims the restored records. It does not wait until new records alone
/// reach the limit.
#[test]
fn retention_policy_trims_restored_log() {
    let mut cluster = Cluster::of(1);
    fill(&cluster, "n1", 24, 256 << 10);
    let (file, data) = (path(&cluster, "all"), path(&cluster, "new"));
    cluster.run_via("n1", &["backup", path_str(&file)]).ok();
    cluster.kill("n1");
    cluster.run(&["restore", path_str(&file), "--data", path_str(&data)]).ok();
    cluster.start_as("n1", "n1", &data, "127.0.0.1:0", &[]);
    cluster.run_via("n1", &["log", "keep", "--records", "10", "--yes"]).ok();
    let status = cluster.wait_status("n1", "old records gone", |status| status.first > 0);
    assert!(status.next == 96 && status.first <= 86, "{} to {}", status.first, status.next);
}
