//! Tests of `quorate bench` against real agents: the report format, record verification and cleanup. No test asserts on
//! performance.

use crate::harness::tested;
use serde_json::Value;
use std::process::{Child, Command, Output, Stdio};
use tempfile::TempDir;

/// Flags for a short benchmark run, without its duration.
const SHORT: [&str; 4] = ["--warm-up", "100ms", "--floor", "50ms"];

/// An isolated test environment whose commands cannot discover other agents on this machine.
struct User {
    dir: TempDir,
}

impl User {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap() }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(tested::program());
        for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("QUORATE_")) {
            command.env_remove(key);
        }
        let path = |name: &str| self.dir.path().join(name);
        std::fs::create_dir_all(path("tmp")).unwrap();
        command.env("QUORATE_RUNTIME_DIR", path("run")).env("XDG_DATA_HOME", path("share")).env("TMPDIR", path("tmp"));
        command.args(args).stdin(Stdio::null());
        command
    }

    fn bench(&self, args: &[&str]) -> Output {
        self.command(&[&["bench"], args].concat()).output().unwrap()
    }

    /// Runs the shortest benchmark in which this machine acknowledges a record.
    fn short_bench(&self, args: &[&str]) -> Output {
        let run = |duration| self.bench(&[args, &SHORT, &["--duration", duration]].concat());
        let mut runs = ["300ms", "1s", "3s"].into_iter().map(run);
        runs.find(|output| output.status.code() != Some(6)).unwrap_or_else(|| run("10s"))
    }

    #[track_caller]
    fn report(&self, args: &[&str]) -> Value {
        let output = self.short_bench(&[args, &["--verify", "--format", "json"]].concat());
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["v"], 1);
        let verify = &report["verify"];
        for wrong in ["lost", "duplicated", "altered", "misplaced", "uncalled"] {
            assert_eq!(verify[wrong], 0, "{wrong} in {verify}");
        }
        // Records acknowledged during the warm-up are verified too, so `acked` may exceed `records`.
        let records: u64 = report["runs"].as_array().unwrap().iter().map(|run| run["records"].as_u64().unwrap()).sum();
        assert!(records > 0 && verify["acked"].as_u64().unwrap() >= records, "{report}");
        report
    }

    fn is_temp_dir_empty(&self) -> bool {
        std::fs::read_dir(self.dir.path().join("tmp")).unwrap().count() == 0
    }
}

/// An agent process that is killed on drop.
struct Agent(Child);

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[track_caller]
fn assert_ordered(latency: &Value) {
    let percentiles = ["p50_us", "p90_us", "p99_us", "p999_us", "max_us"].map(|at| latency[at].as_f64().unwrap());
    assert!(percentiles[0] > 0.0 && percentiles.is_sorted(), "{latency}");
}

/// Without `--nodes`, `bench` uses the locally discovered cluster, here a single development agent.
#[test]
fn bench_measures_running_cluster_and_verifies_every_record() {
    let test_env = User::new();
    let agent = ["agent", "--dev", "--name", "a", "--bind", "127.0.0.1:0", "--log", "error"];
    let _agent = Agent(test_env.command(&agent).stderr(Stdio::null()).spawn().unwrap());
    let leader_wait = test_env.command(&["members", "--wait", "leader", "--timeout", "60s"]).output().unwrap();
    assert!(leader_wait.status.success(), "{}", String::from_utf8_lossy(&leader_wait.stderr));

    let report = test_env.report(&["--in-flight", "1,8", "--clients", "2", "--runs", "2"]);
    let runs = report["runs"].as_array().unwrap();
    let order: Vec<_> =
        runs.iter().map(|run| (run["in_flight"].as_u64().unwrap(), run["run"].as_u64().unwrap())).collect();
    assert_eq!(order, [(1, 1), (8, 1), (1, 2), (8, 2)]);
    for run in runs {
        assert_ordered(&run["latency"]);
        assert_ordered(&run["corrected"]);
        assert_eq!((&run["rate"], &run["lateness"], &run["forwarded"]), (&Value::Null, &Value::Null, &0.into()));
        assert!(run["floor_ratio"].as_f64().unwrap() > 0.0, "{run}");
        if cfg!(target_os = "linux") {
            assert!(run["agents_cpu_s_per_100k"].as_f64().unwrap() >= 0.0, "{run}");
        }
    }
    assert_eq!(report["floors"].as_array().unwrap().len(), 5, "before the first run and after each");
    assert!(report["floors"].as_array().unwrap().iter().all(|f| f["missing"] == Value::Array(Vec::new())), "{report}");
    assert!(report["stages"]["total"]["count"].as_u64().unwrap() > 0, "{report}");
    let summary = report["summary"].as_array().unwrap();
    assert_eq!(summary.len(), 2);
    assert!(summary.iter().all(|all| all["runs"] == 2 && all["p50_us"]["median"].as_f64().unwrap() > 0.0));
    assert_eq!((&report["cluster"]["own"], &report["cluster"]["voters"]), (&false.into(), &1.into()));

    // The text format prints a table whose rows match the header, and nothing on stderr.
    let text = test_env.short_bench(&["--in-flight", "4"]);
    assert!(text.status.success());
    assert_eq!(String::from_utf8(text.stderr).unwrap(), "");
    let text = String::from_utf8(text.stdout).unwrap();
    let header = text.lines().position(|line| line.contains("records/s") && line.contains("x floor")).unwrap();
    let row = text.lines().nth(header + 1).unwrap();
    assert_eq!(row.split_whitespace().take(2).collect::<Vec<_>>(), ["4", "1"]);
}

/// The key workloads verify their values, stay below the limit on all keys, and leave only the user's keys behind.
#[test]
fn key_workloads_verify_values_and_delete_their_keys() {
    let test_env = User::new();
    let agent = ["agent", "--dev", "--name", "a", "--bind", "127.0.0.1:0", "--log", "error"];
    let _agent = Agent(test_env.command(&agent).stderr(Stdio::null()).spawn().unwrap());
    let run = |args: &[&str]| {
        let output = test_env.command(args).output().unwrap();
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    };
    let stored = || {
        let list = run(&["kv", "list", "--store", "quorate.bench", "--keys-only", "--format", "json"]);
        serde_json::from_slice::<Value>(&list).unwrap()["keys"].as_array().unwrap().len()
    };
    run(&["members", "--wait", "leader", "--timeout", "60s"]);
    run(&["kv", "put", "mine", "1", "--store", "quorate.bench"]);

    let report = test_env.report(&["--workload", "put", "--in-flight", "1,8"]);
    assert_eq!((&report["load"]["workload"], &report["runs"][1]["overwrites"]), (&"put".into(), &0.into()));
    let report = test_env.report(&["--workload", "get", "--keys", "300", "--processes", "2", "--rate", "200"]);
    assert_eq!((&report["load"]["keys"], &report["runs"][0]["sync_us"]), (&300.into(), &Value::Null));
    assert_eq!(stored(), 1);

    // Half of this limit holds five keys.
    run(&["kv", "limit", "1MiB"]);
    let report = test_env.report(&["--workload", "put", "--size", "100000", "--in-flight", "8"]);
    assert_eq!((&report["load"]["keys"], &report["runs"][0]["not_applied"]), (&5.into(), &0.into()));
    assert!(report["runs"][0]["overwrites"].as_u64().unwrap() > 0, "{report}");
    assert_eq!(stored(), 1);

    #[cfg(unix)]
    {
        let args = ["bench", "--workload", "put", "--duration", "1h", "--floor", "0s", "--in-flight", "4"];
        let mut bench = Agent(test_env.command(&args).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        while stored() == 1 {
            assert_eq!(bench.0.try_wait().unwrap(), None);
        }
        let pid = rustix::process::Pid::from_child(&bench.0);
        rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
        assert_eq!(bench.0.wait().unwrap().code(), Some(130));
        assert_eq!(stored(), 1);
    }
}

/// With `--nodes`, `bench` starts a temporary cluster. Several load-generating processes send batches to that cluster
/// at a fixed rate.
#[test]
fn multi_process_bench_starts_and_removes_temporary_cluster() {
    let test_env = User::new();
    let report =
        test_env.report(&["--nodes", "3", "--processes", "2", "--rate", "400", "--batch", "4", "--size", "100"]);
    let run = &report["runs"][0];
    assert_ordered(&run["latency"]);
    assert_eq!((&run["rate"], &run["corrected"]), (&400.0.into(), &Value::Null));
    assert!(run["lateness"]["max_us"].as_f64().unwrap() > 0.0, "{run}");
    // Two processes at 50 appends per second each, for 0.3 s, send at most 30 appends.
    let (sent, unsent) = (run["latency"]["samples"].as_u64().unwrap(), run["unissued"].as_u64().unwrap());
    assert!(
        sent <= 30 && sent + run["unknown"].as_u64().unwrap() + run["not_applied"].as_u64().unwrap() >= 28,
        "{run}"
    );
    assert!(unsent <= sent, "{run}");
    assert_eq!((&report["cluster"]["own"], &report["cluster"]["voters"]), (&true.into(), &3.into()));
    assert_eq!(report["agents"].as_array().unwrap().len(), 3);
    assert!(test_env.is_temp_dir_empty(), "the directory of the cluster is gone");
}

/// A read-only client gets the permission error immediately, not after the one-hour benchmark duration.
#[test]
fn bench_without_append_role_fails_immediately() {
    let test_env = User::new();
    let certs = test_env.dir.path().join("certs").display().to_string();
    for args in [
        &["certs", "init"][..],
        &["certs", "issue", "agent", "a"][..],
        &["certs", "issue", "client", "reader", "--role", "read"][..],
    ] {
        let made = test_env.command(&[args, &["--out", &certs]].concat()).output().unwrap();
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    }
    let (data, agent_certs) = (test_env.dir.path().join("data").display().to_string(), format!("{certs}/a"));
    let agent =
        ["agent", "--data", &data, "--certs", &agent_certs, "--bind", "127.0.0.1:0", "--bootstrap", "--log", "error"];
    let _agent = Agent(test_env.command(&agent).stderr(Stdio::null()).spawn().unwrap());
    let leader_wait = test_env.command(&["members", "--wait", "leader", "--timeout", "60s"]).output().unwrap();
    assert!(leader_wait.status.success(), "{}", String::from_utf8_lossy(&leader_wait.stderr));
    let reader = format!("{certs}/reader");
    for processes in ["1", "2"] {
        let args = ["--certs", &reader, "--duration", "1h", "--floor", "0s", "--rate", "10", "--processes", processes];
        let output = test_env.bench(&args);
        let err = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(4), "{err}");
        assert!(err.starts_with("error: ") && err.contains("role append"), "{err}");
    }
}

#[test]
fn bench_rejects_invalid_options_before_starting() {
    let test_env = User::new();
    for (args, code) in [
        (&["--rate", "10", "--in-flight", "1,2"][..], 2),
        (&["--in-flight", "2", "--batch", "3"][..], 2),
        (&["--nodes", "3", "--addr", "127.0.0.1:1"][..], 2),
        (&["--nodes", "8"][..], 2),
        (&["--size", "31"][..], 2),
        (&["--timeout", "200ms"][..], 3),
        (&["--nodes", "3", "--dir", "/nowhere/at/all"][..], 1),
    ] {
        let output = test_env.bench(args);
        let err = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {err}");
        assert!(err.starts_with("error: ") && output.stdout.is_empty(), "{args:?}: {err}");
    }
    assert!(test_env.is_temp_dir_empty());
}

/// Ctrl-C during a run stops every agent and removes all temporary files.
#[cfg(unix)]
#[test]
fn interrupted_bench_cleans_up() {
    use std::io::{BufRead, BufReader};
    let test_env = User::new();
    let args = ["bench", "--nodes", "1", "--duration", "1h", "--processes", "2", "--floor", "50ms"];
    let mut child = test_env.command(&args).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let started = BufReader::new(child.stdout.take().unwrap()).lines().any(|line| line.unwrap().contains("records/s"));
    assert!(started);
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert!(test_env.is_temp_dir_empty());
}
