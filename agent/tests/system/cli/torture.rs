//! Runs a short `quorate torture` with the test suite, to check that the tool works and that the cluster stays
//! consistent under faults.

#![cfg(unix)]

use crate::harness::tested;
use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};
use serde::Deserialize;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Timeout of one linearizability search, far above what a valid history needs.
const SEARCH_TIMEOUT: Duration = Duration::from_mins(2);

fn torture(args: &[&str]) -> Command {
    let mut command = Command::new(tested::program());
    for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("QUORATE_")) {
        command.env_remove(key);
    }
    command.arg("torture").args(args).stdin(Stdio::null());
    command
}

/// One line of the file that `--key-history` writes.
#[derive(Clone, Debug, Deserialize)]
struct KeyOperation {
    key: u64,
    start_ns: i64,
    end_ns: i64,
    request: String,
    expected: Option<u64>,
    result: String,
    revision: Option<u64>,
    value: Option<u64>,
}

/// A sequential model of one key.
#[derive(Clone, Debug)]
struct Register;

impl Model for Register {
    /// The revision and the value if the key exists, and the revision of its last change.
    type State = (Option<(u64, u64)>, Option<u64>);
    type Op = KeyOperation;
    type Metadata = ();

    fn init() -> Self::State {
        (None, None)
    }

    fn step(state: &Self::State, operation: &KeyOperation) -> (bool, Self::State) {
        let (current, revision) = (state.0.map(|(revision, _)| revision), operation.revision);
        let version = revision.zip(operation.value);
        let is_permitted = match (operation.result.as_str(), operation.request.as_str()) {
            ("read", _) => return (version == state.0, *state),
            ("conflict", _) => return (revision == current && operation.expected != current, *state),
            (_, "swap") => operation.expected == current,
            (_, "delete") => current.is_some(),
            _ => true,
        };
        (is_permitted && revision > state.1, (version, revision))
    }
}

/// Searches for a linearization of the operations on `key`. A write with an unknown outcome has a revision if it is in
/// the log. It may then have taken effect at any time after its start.
fn search(history: &[KeyOperation], key: u64) -> CheckResult {
    let has_effect =
        |op: &&KeyOperation| op.result != "not_applied" && (op.result != "unknown" || op.revision.is_some());
    let operations = history.iter().filter(|op| op.key == key).filter(has_effect).map(|op| Operation {
        client_id: None,
        call_time: op.start_ns,
        return_time: if op.result == "unknown" { i64::MAX } else { op.end_ns },
        op: op.clone(),
        metadata: None,
    });
    check_operations_timeout::<Register>(&operations.collect::<Vec<_>>(), SEARCH_TIMEOUT)
}

/// Checks a recorded history with porcupine, and checks that porcupine rejects it once a stale read is added.
fn assert_linearizable(lines: &str) {
    let mut history: Vec<KeyOperation> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for key in 0..=history.iter().map(|op| op.key).max().unwrap() {
        assert_eq!(search(&history, key), CheckResult::Ok, "key {key}");
    }
    let mut puts = history.iter().filter(|op| op.key == 0 && op.result == "written" && op.value.is_some());
    let first = puts.next().unwrap().clone();
    let after = puts.find(|op| op.start_ns > first.end_ns).unwrap().end_ns + 1;
    history.push(KeyOperation {
        start_ns: after,
        end_ns: after + 1,
        request: "get".into(),
        result: "read".into(),
        ..first
    });
    assert_eq!(search(&history, 0), CheckResult::Illegal);
}

/// The counts in the report that show that a run has exercised everything.
const COUNTS: [&str; 17] = [
    "/operations",
    "/records",
    "/kills",
    "/elections",
    "/longest_unavailable_ms",
    "/appends/acked",
    "/reads/records_seen",
    "/links/datagrams",
    "/keys/gets",
    "/keys/puts",
    "/keys/swaps",
    "/keys/conflicts",
    "/keys/deletes",
    "/keys/changes_watched",
    "/locks/grants",
    "/locks/writes_applied",
    "/locks/writes_fenced_off",
];
/// Only the schedule of the fixed seed is known to contain these faults.
const COUNTS_OF_FIXED_SEED: [&str; 3] = ["/damages", "/trimmed/records", "/trimmed/states_lost"];

/// Runs 15 seconds of kills, pauses, partitions, network degradation, disk corruption, trims and lost checkpoints. No
/// guarantee is violated, and no files remain. `QUORATE_TORTURE_MINUTES` selects a longer run with a random seed.
#[test]
fn short_torture_run_finds_no_anomalies_and_cleans_up() {
    // A failed run cannot be repeated exactly, so its logs and data must outlive the test.
    let dir = tempfile::tempdir().unwrap().keep();
    let dir_arg = dir.to_str().unwrap();
    let key_history = tempfile::NamedTempFile::new().unwrap();
    let (seed, mut minutes) = match std::env::var("QUORATE_TORTURE_MINUTES") {
        Ok(minutes) => (getrandom::u32().unwrap(), minutes.parse().unwrap()),
        Err(_) => (4, 0.25_f64),
    };
    // On a loaded machine, a short run ends before it has reached every fault. Its log may stay below the retention limit,
    // and its only trim request may fail. An anomaly fails the test in any run.
    let report = loop {
        let args = ["--seed", &seed.to_string(), "--minutes", &minutes.to_string(), "--dir", dir_arg];
        let output =
            torture(&args).args(["--format", "json", "--key-history"]).arg(key_history.path()).output().unwrap();
        let (out, err) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
        assert!(output.status.success(), "{out}{err}");
        let report: serde_json::Value = serde_json::from_str(out.lines().last().unwrap()).unwrap();
        assert_eq!((&report["v"], &report["good"], &report["seed"]), (&1.into(), &true.into(), &seed.into()));
        assert_eq!((&report["anomalies"], &report["findings"]), (&serde_json::json!({}), &serde_json::json!([])));
        assert_eq!(report["settled"]["good"], true);
        assert!(report["settled"]["logs_copied"].as_u64().unwrap() > 1, "{report}");
        let mut counts = COUNTS.iter().chain(COUNTS_OF_FIXED_SEED.iter().filter(|_| seed == 4));
        let Some(zero) = counts.find(|count| report.pointer(count).unwrap().as_u64().unwrap() == 0) else {
            break report;
        };
        assert!(minutes < 4.0, "{zero} is 0 in {report}");
        minutes *= 2.0;
    };
    println!("{report}");
    if report["keys"]["unverified"] == 0 {
        assert_linearizable(&std::fs::read_to_string(key_history.path()).unwrap());
    } else {
        println!("not checked with porcupine: a write was trimmed before any client had seen it");
    }
    std::fs::remove_dir(dir).expect("the directory is empty again");
}

/// Returns the command that runs `torture` with `args` and no other faults than `faults`.
fn torture_with_only(faults: &[&str], args: &[&str]) -> Command {
    let others = "kill,kill_all,crash_loop,pause,pause_all,restart,transfer,partition,weather,bad_cable,leave,wipe,clone,\
                  rollback,damage,helical,disk_full,trim,away,lose_states,lose_replica,outage";
    let without = Vec::from_iter(others.split(',').filter(|name| !faults.contains(name))).join(",");
    let mut command = torture(args);
    command.args(["--without", &without]);
    command
}

/// Runs `torture` with `args` and no other faults than `faults`, and returns the report of its success.
fn run_with_only(faults: &[&str], args: &[&str]) -> serde_json::Value {
    let output = torture_with_only(faults, args).args(["--format", "json"]).output().unwrap();
    let (out, err) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
    assert!(output.status.success(), "{out}{err}");
    serde_json::from_str(out.lines().last().unwrap()).unwrap()
}

/// The copies of stopped and of running agents alternate.
#[test]
fn torture_restarts_both_kinds_of_clone_without_their_originals() {
    // On a loaded machine, a short run ends before its second clone.
    let has_both = ["0.5", "2"].into_iter().any(|minutes| {
        let report = run_with_only(&["clone", "transfer"], &["--seed", "1", "--minutes", minutes]);
        let count = |pointer| report.pointer(pointer).and_then(serde_json::Value::as_u64).unwrap_or(0);
        let clones = count("/blows/clone");
        clones >= 2 && count("/clones/starts") == clones + count("/clones/refused_alone")
    });
    assert!(has_both);
}

/// Runs a command as an admin on agent n1 of the only torture run in `dir`.
fn administer(dir: &Path, args: &[&str]) {
    let home = std::fs::read_dir(dir).unwrap().next().unwrap().unwrap().path();
    let log = std::fs::read_to_string(home.join("n1/log")).unwrap();
    let addr = log.lines().find_map(|line| line.split_once(" listens on ")).unwrap().1;
    let mut command = Command::new(tested::program());
    let output = command.args(args).args(["--addr", addr, "--certs"]).arg(home.join("certs/ops")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// An agent that has rejoined may still be a learner when the final outages begin. They make it unstable, so the
/// autopilot is right not to promote it. A demotion keeps n3 a learner here, and the seed cuts it off three times.
#[test]
#[ignore = "slow; `.ci/release-check` runs it"]
fn torture_accepts_a_learner_that_its_outages_made_unstable() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["--seed", "2", "--minutes", "1.5", "--dir", dir.path().to_str().unwrap()];
    let mut child = torture_with_only(&["outage"], &args).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("3 voters")));
    administer(dir.path(), &["demote", "--allow-even", "n3"]);
    assert!(lines.by_ref().filter(|line| line.contains("outage: n3")).nth(2).is_some());
    administer(dir.path(), &["demote", "--undo", "n3"]);
    let rest = Vec::from_iter(lines).join("\n");
    assert!(child.wait().unwrap().success(), "{rest}");
    assert!(rest.contains("n3 has failed too often to be promoted"), "{rest}");
}

/// Ctrl-C during a run terminates every agent, even a paused one, and removes all temporary files.
#[test]
fn interrupted_torture_run_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let dir_arg = dir.path().to_str().unwrap();
    let mut child = torture(&["--seed", "1", "--minutes", "5", "--dir", dir_arg])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let formed = BufReader::new(child.stdout.take().unwrap()).lines().any(|line| line.unwrap().contains("3 voters"));
    assert!(formed);
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "the directory is empty again");
}
