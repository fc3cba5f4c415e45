//! Runs `quorate demo` as part of the test suite, because it exercises the whole system end to end.

use crate::harness::tested;
use std::process::{Command, Stdio};

fn demo(args: &[&str]) -> Command {
    let mut command = Command::new(tested::program());
    for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("QUORATE_")) {
        command.env_remove(key);
    }
    command.arg("demo").args(args).stdin(Stdio::null());
    command
}

/// The demo forms a cluster, kills (SIGKILL) and restarts the leader, then kills and restarts all agents. No
/// acknowledged record is lost or duplicated.
#[test]
fn demo_succeeds_and_removes_temporary_files() {
    let dir = tempfile::tempdir().unwrap();
    let output = demo(&["--records", "1000", "--format", "json"]).env("TMPDIR", dir.path()).output().unwrap();
    let (out, err) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
    assert!(output.status.success(), "{err}");
    let report: serde_json::Value = serde_json::from_str(out.lines().last().unwrap()).unwrap();
    assert_eq!((&report["v"], &report["lost"], &report["duplicated"]), (&1.into(), &0.into(), &0.into()));
    assert_eq!(report["identical"], true);
    assert!(report["records"].as_u64().unwrap() >= 1000, "{report}");
    assert_eq!(report["unknown"], 0, "every client waits until the cluster serves again: {report}");
    for metric in ["formed_ms", "failover_ms"] {
        assert!(report[metric].is_u64(), "{metric} in {report}");
    }
    // An unoptimised build says so, and shows no rate.
    let says = ["not optimised", "per second"].map(|text| err.contains(text));
    assert_eq!(says, [cfg!(debug_assertions), !cfg!(debug_assertions)], "{err}");
    println!("{report}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "the temporary directory is empty again");
}

/// The demo of topics keeps six agents busy, so `.ci/release-check` runs this test.
#[test]
#[ignore = "takes half a minute"]
fn demo_of_topics_spreads_the_replicas_and_removes_temporary_files() {
    let dir = tempfile::tempdir().unwrap();
    let output = demo(&["--topics", "--format", "json"]).env("TMPDIR", dir.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let shares = (1..=6).map(|n| serde_json::json!({"name": format!("n{n}"), "replicas": 6, "leaders": 2}));
    assert_eq!(report["agents"], shares.collect::<serde_json::Value>());
    assert!(["lost", "duplicated", "reordered"].iter().all(|count| report[count] == 0), "{report}");
    assert!(report["records"].as_u64() > Some(0) && report["moved"].as_u64() >= Some(18), "{report}");
    println!("{report}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "the temporary directory is empty again");
}

/// Ctrl-C during the demo stops every agent and removes all temporary files.
#[cfg(unix)]
#[test]
fn interrupted_demo_cleans_up() {
    use std::io::{BufRead, BufReader};
    let dir = tempfile::tempdir().unwrap();
    let mut child = demo(&["--records", "1000000"])
        .env("TMPDIR", dir.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("the cluster is ready")));
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "the temporary directory is empty again");
}
