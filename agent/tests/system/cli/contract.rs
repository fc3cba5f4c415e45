//! Tests the command line against real agents: exit codes, JSON schemas and local agent discovery.

use crate::harness::cluster::{Cluster, repeat_until, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use quorate_certs::Role;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

fn keys(value: &Value) -> Vec<&str> {
    value.as_object().unwrap().keys().map(String::as_str).collect()
}

fn sorted<const N: usize>(mut names: [&str; N]) -> [&str; N] {
    names.sort_unstable();
    names
}

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Checks `members` and `status` in text and JSON, with filters, `--wait` and `--check`.
#[test]
fn output_formats_of_members_and_status_commands_are_stable() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap", "--tag", "rack=r1"]);
    let seed = cluster.addr("n1").to_string();
    // Start `members --wait` before the other agents join, so that it really has to wait.
    let waiting = {
        let mut command = cluster.command_via(
            "n1",
            &cluster.client_certs("admin", Role::Admin),
            &["members", "--wait", "alive=3,voters=3,leader,n3=voter", "--timeout", "50s", "--format", "json"],
        );
        Program::start(command.stdout(Stdio::piped()))
    };
    cluster.start("n2", &["--join", &seed]);
    cluster.start("n3", &["--join", &seed, "--tag", "rack=r2"]);
    let waited = waiting.wait_with_output();
    assert_eq!(waited.status.code(), Some(0));
    let waited: Value = serde_json::from_slice(&waited.stdout).unwrap();
    assert_eq!((waited["v"].clone(), waited["members"].as_array().unwrap().len()), (json!(1), 3));
    cluster.wait_group(3, 0);
    cluster.wait_member("n1", "all alive", |all| all.iter().all(|m| m.state == "alive"));

    let members = cluster.run_via("n1", &["members", "--format", "json"]).json();
    assert_eq!(keys(&members), ["members", "v"]);
    for member in members["members"].as_array().unwrap() {
        let expected =
            sorted(["name", "id", "addr", "state", "raft", "lag", "rtt_ms", "version", "tags", "draining", "pinned"]);
        assert_eq!(keys(member), expected);
        assert!(member["id"].is_string() && member["tags"].is_object(), "{member}");
        assert_eq!(member["version"], env!("CARGO_PKG_VERSION"));
    }
    let names = |output: CommandOutput| -> Vec<String> {
        let object = output.json();
        object["members"].as_array().unwrap().iter().map(|m| m["name"].as_str().unwrap().to_owned()).collect()
    };
    let run = |args: &[&str]| cluster.run_via("n2", &[&["members", "--format", "json"][..], args].concat());
    assert_eq!(names(run(&["n3"])), ["n3"]);
    assert_eq!(names(run(&["--tag", "rack=r1"])), ["n1"]);
    assert_eq!(names(run(&["--state", "alive"])), ["n1", "n2", "n3"]);
    assert!(names(run(&["--state", "failed"])).is_empty());
    assert_eq!(run(&["nobody"]).json_error(8)["code"], "not_found");
    let late = run(&["--wait", "voters=5", "--timeout", "2s"]);
    assert_eq!(late.json_error(124)["code"], "wait_timeout");
    let text = cluster.run_via("n2", &["members"]);
    let header: Vec<_> = text.ok().lines().next().unwrap().split_whitespace().collect();
    assert_eq!(header, ["NAME", "ADDRESS", "STATE", "RAFT", "LAG", "RTT", "VERSION", "TAGS"]);
    assert_eq!((text.out.lines().count(), text.err.as_str()), (4, ""));

    for name in ["n1", "n2", "n3"] {
        let status = cluster.run_via(name, &["status", "--check", "--format", "json"]).json();
        let expected = sorted([
            "v",
            "cluster",
            "log_id",
            "name",
            "leader",
            "term",
            "healthy",
            "state",
            "voters",
            "learners",
            "tolerates",
            "log",
            "problem_codes",
            "problems",
            "draining",
            "append",
            "disk",
            "space",
            "queues",
            "held_by",
            "version",
            "feature_level_supported",
            "keys",
            "pins",
        ]);
        assert_eq!(keys(&status), expected);
        assert_eq!(status["version"], env!("CARGO_PKG_VERSION"));
        assert_eq!(status["feature_level_supported"], quorate_node::node::level::FEATURE_LEVEL);
        assert_eq!(keys(&status["space"]), sorted(["free", "total", "reserve", "full"]));
        assert_eq!(keys(&status["append"]), sorted(["queue", "fsync", "replicate", "total"]));
        assert_eq!(keys(&status["append"]["fsync"]), sorted(["count", "p50_us", "p90_us", "p99_us", "max_us"]));
        assert_eq!(
            keys(&status["log"]),
            sorted(["first", "next", "committed_index", "applied_index", "bytes", "unconfirmed"])
        );
        assert_eq!(status["cluster"], cluster.id().to_string());
        assert_eq!((&status["name"], &status["voters"]), (&json!(name), &json!(["n1", "n2", "n3"])));
        assert_eq!(
            (&status["tolerates"], &status["healthy"], &status["problems"]),
            (&json!(1), &json!(true), &json!([]))
        );
        assert!(status["log_id"].is_string() && status["term"].is_u64(), "{status}");
    }

    // Gossip identifies the failed voter, and `status --check` reports it as a problem.
    cluster.kill("n3");
    let failed =
        cluster.run_via("n1", &["members", "n3", "--wait", "n3=failed", "--timeout", "50s", "--format", "json"]);
    assert_eq!(failed.json()["members"][0]["state"], "failed");
    let check = cluster.run_via("n1", &["status", "--check"]);
    assert_eq!(check.code, 9);
    assert!(check.out.contains("NOT HEALTHY") && check.out.contains("n3"), "{}", check.out);
    assert!(cluster.status("n1").unwrap().voters.contains(&"n3".to_owned()), "gossip alone does not remove a voter");
}

/// Checks `append` and `tail`: values, batches, offsets, filters and every record field.
#[test]
fn append_and_tail_output_formats_are_stable() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let run = |args: &[&str]| cluster.run_via("n1", args);
    let ack = run(&[
        "append",
        "{\"total\": 42.0}",
        "--stream",
        "orders",
        "--key",
        "alice",
        "--type",
        "order.created",
        "-H",
        "a=1",
        "-H",
        "b=x=y",
        "--correlation",
        "c-1",
        "--format",
        "json",
    ])
    .json();
    assert_eq!(keys(&ack), sorted(["v", "first", "last", "term", "time", "deduped"]));
    assert_eq!(
        (&ack["v"], &ack["first"], &ack["last"], &ack["deduped"]),
        (&json!(1), &json!(0), &json!(0), &json!(false))
    );
    let certs = cluster.client_certs("admin", Role::Admin);
    let from_stdin = |args: &[&str], input: &[u8]| {
        CommandOutput::run_with_input(&mut cluster.command_via("n1", &certs, args), input)
    };
    // Each input line becomes a value verbatim. One offset range is printed per batch.
    assert_eq!(from_stdin(&["append", "-", "--batch", "2"], b"one\n two \n\nfour").ok(), "1..2\n3..4\n");
    let acks = from_stdin(&["append", "-", "--format", "json"], b"five\n\xff\n");
    let acks = lines(acks.ok());
    assert_eq!(acks.iter().map(|a| a["first"].as_u64().unwrap()).collect::<Vec<_>>(), [5, 6]);
    assert_eq!(from_stdin(&["append", "-"], b"").ok(), "");
    assert_eq!(run(&["append", "-5"]).ok(), "7\n", "a value may look like a flag");

    let all = run(&["tail", "--format", "json"]);
    let records = lines(all.ok());
    let expected = sorted([
        "offset",
        "shard",
        "term",
        "time",
        "lamport",
        "stream",
        "seq",
        "key",
        "type",
        "headers",
        "correlation_id",
        "causation_id",
        "producer",
        "value",
    ]);
    assert_eq!(keys(&records[0]), expected);
    let first = &records[0];
    assert_eq!(
        (&first["stream"], &first["key"], &first["type"]),
        (&json!("orders"), &json!("alice"), &json!("order.created"))
    );
    assert_eq!((&first["headers"], &first["correlation_id"]), (&json!({"a": "1", "b": "x=y"}), &json!("c-1")));
    assert_eq!((&first["value"], &first["seq"], &first["time"]), (&json!({"total": 42.0}), &json!(1), &ack["time"]));
    let values: Vec<_> = records[1..6].iter().map(|r| r["value"].as_str().unwrap()).collect();
    assert_eq!(values, ["one", " two ", "", "four", "five"]);
    assert_eq!((&records[6]["value_b64"], records[6].get("value")), (&json!("/w=="), None));
    assert_eq!(records[7]["value"], json!(-5));
    let numbers = |name: &str| -> Vec<u64> { records.iter().map(|r| r[name].as_u64().unwrap()).collect() };
    assert_eq!(numbers("offset"), [0, 1, 2, 3, 4, 5, 6, 7]);
    assert_eq!(numbers("seq"), [1, 1, 2, 3, 4, 5, 6, 7], "the number within its stream");
    assert!(numbers("lamport").is_sorted_by(|a, b| a < b));

    let offsets = |args: &[&str]| -> Vec<u64> {
        let output = run(&[&["tail", "--format", "json"][..], args].concat());
        lines(output.ok()).iter().map(|r| r["offset"].as_u64().unwrap()).collect()
    };
    assert_eq!(offsets(&["-o", "6"]), [6, 7]);
    assert_eq!(offsets(&["-o", "+6"]), [6, 7]);
    assert_eq!(offsets(&["-o", "-2"]), [6, 7]);
    assert_eq!(offsets(&["-o", "2:4"]), [2, 3]);
    assert_eq!(offsets(&["-o", "2:4", "-f"]), [2, 3], "a known end ends a tail that follows");
    assert_eq!(offsets(&["-o", "start", "-n", "3"]), [0, 1, 2]);
    assert_eq!(offsets(&["-o", "2", "-n", "1"]), [2], "inside a batch");
    assert!(offsets(&["-o", "end"]).is_empty());
    assert_eq!(offsets(&["-o", "@-1h"]).len(), 8);
    assert_eq!(offsets(&["--stream", "orders"]), [0]);
    assert_eq!(offsets(&["--key", "alice", "--stream", "orders"]), [0]);
    assert!(offsets(&["--key", "bob"]).is_empty());
    assert_eq!(offsets(&["--read", "linear", "-o", "7"]), [7]);
    assert_eq!(offsets(&["--read", "after=7", "-o", "7"]), [7]);
    assert_eq!(run(&["tail", "-o", "99"]).code, 8, "an offset that does not exist");
    assert_eq!(run(&["tail", "--read", "after=99", "--timeout", "2s"]).code, 6, "a freshness that does not come");
    let text = run(&["tail", "-n", "1"]);
    let parts: Vec<_> = text.ok().trim_end().split("  ").collect();
    assert_eq!((parts[0], parts[2], parts[3], parts[4]), ("0", "orders", "alice", "{\"total\": 42.0}"));
}

/// A `quorate tail -f` process whose stdout is a pipe.
struct TailProcess {
    program: Program,
    lines: BufReader<std::process::ChildStdout>,
}

impl TailProcess {
    fn of(cluster: &Cluster, name: &str, args: &[&str]) -> Self {
        let args = [&["tail", "-f"][..], args].concat();
        let certs = cluster.client_certs("admin", Role::Admin);
        let mut program = Program::start(cluster.command_via(name, &certs, &args).stdout(Stdio::piped()));
        let lines = BufReader::new(program.stdout.take().unwrap());
        Self { program, lines }
    }

    /// Blocks until the process prints its next line, and returns it.
    fn line(&mut self) -> String {
        let mut line = String::new();
        self.lines.read_line(&mut line).unwrap();
        line
    }

    /// Closes the pipe, waits for the process to exit, and returns its exit code.
    fn close(self) -> Option<i32> {
        drop(self.lines);
        self.program.wait().code()
    }
}

/// `quorate tail -f` continues without gaps or duplicates when the leader changes or the agent that it reads from dies.
/// If its stdout pipe is closed, it exits successfully.
#[test]
fn tail_in_follow_mode_survives_leader_change_without_gaps_or_duplicates() {
    let mut cluster = Cluster::of(3);
    let names = cluster.running();
    let mut tails: Vec<_> = names.iter().map(|name| TailProcess::of(&cluster, name, &[])).collect();
    // An append sent to a leader that was just killed may have an unknown outcome (exit code 7), so retry.
    let append_through_each = |cluster: &Cluster, what: &str| {
        for name in cluster.running() {
            let value = format!("{what} through {name}");
            wait_until("an append is acked", || {
                let output = cluster.run_via(&name, &["append", &value, "--timeout", "50s"]);
                assert!([0, 7].contains(&output.code), "exit {}: {}", output.code, output.err);
                (output.code == 0).then_some(())
            });
        }
    };
    // Every `tail -f` must have printed the same lines that a fresh read returns.
    let mut read = 0;
    let mut read_all = |cluster: &Cluster| {
        let all = cluster.run_via(&cluster.running()[0], &["tail", "--read", "linear"]);
        let all: Vec<_> = all.ok().lines().collect();
        for expected in &all[read..] {
            for tail in &mut tails {
                assert_eq!(tail.line().trim_end_matches('\n'), *expected);
            }
        }
        assert!(all.len() > read);
        read = all.len();
    };
    append_through_each(&cluster, "at first");
    read_all(&cluster);
    for round in ["after one kill", "after two kills"] {
        let leader = cluster.leader();
        cluster.kill(&leader);
        append_through_each(&cluster, round);
        read_all(&cluster);
        cluster.restart(&leader, &[]);
        cluster.wait_group(3, 0);
    }
    append_through_each(&cluster, "at last");
    read_all(&cluster);

    // Each `tail -f` notices the closed pipe when it prints its next line, and exits successfully.
    let certs = cluster.client_certs("admin", Role::Admin);
    let stop = std::thread::scope(|scope| {
        let codes: Vec<_> = tails.into_iter().map(|tail| scope.spawn(|| tail.close())).collect();
        let name = cluster.running()[0].clone();
        repeat_until("every follower has ended", || {
            let output = CommandOutput::run(&mut cluster.command_via(&name, &certs, &["append", "one more"]));
            assert_eq!(output.code, 0, "{}", output.err);
            codes.iter().all(|code| code.is_finished()).then_some(())
        });
        codes.into_iter().map(|code| code.join().unwrap()).collect::<Vec<_>>()
    });
    assert_eq!(stop, [Some(0); 3]);
    // Closing the pipe in the middle of a large output also counts as success.
    let mut busy_tail = TailProcess::of(&cluster, &cluster.running()[0], &["--format", "json"]);
    assert!(busy_tail.line().starts_with('{'));
    let name = cluster.running()[0].clone();
    let input = vec![b'\n'; 20_000];
    assert_eq!(
        CommandOutput::run_with_input(
            &mut cluster.command_via(&name, &certs, &["append", "-", "--batch", "1000"]),
            &input
        )
        .code,
        0
    );
    assert_eq!(busy_tail.close(), Some(0));
}

/// Without `--addr`, a command discovers the agents on this machine. If they all belong to one cluster it uses any of
/// them; otherwise it fails and lists the choices. A command that acts on one specific agent, such as `leave`, never
/// guesses which one.
#[test]
fn command_without_addr_discovers_local_agents() {
    let mut cluster = Cluster::of(2);
    assert_eq!(cluster.run(&["append", "x"]).ok(), "0\n");
    assert_eq!(cluster.run(&["status", "--agent", "n2", "--format", "json"]).json()["name"], "n2");
    let output = cluster.run(&["leave"]);
    let line = output.one_error(2);
    assert!(line.contains("n1 at") && line.contains("n2 at") && line.contains("--agent"), "{line}");
    assert!(cluster.run(&["status", "--agent", "n7"]).one_error(3).contains("n7"));
    let by_variable = CommandOutput::run(cluster.command(&["status", "--format", "json"]).env("QUORATE_AGENT", "n2"));
    assert_eq!(by_variable.json()["name"], "n2");

    // Start a second cluster on the same machine.
    let mut other = Cluster::new();
    let mut bootstrap_command = other.agent_command("m1", "127.0.0.1:0", &["--bootstrap"]);
    bootstrap_command.env("QUORATE_RUNTIME_DIR", cluster.path("run"));
    other.spawn_in(&cluster.path("run"), "m1", bootstrap_command).unwrap();
    other.wait_group(1, 0);
    let output = cluster.run(&["append", "x"]);
    let line = output.one_error(2);
    assert!(["n1 at", "n2 at", "m1 at", "--agent"].iter().all(|part| line.contains(part)), "{line}");
    assert_eq!(cluster.run(&["append", "x", "--agent", "m1"]).ok(), "0\n");
    assert_eq!(cluster.run(&["append", "x", "--agent", "n1"]).ok(), "1\n");

    // A killed agent leaves behind the descriptor file by which commands find it. Commands ignore that stale file.
    other.kill("m1");
    assert_eq!(cluster.run(&["append", "x"]).ok(), "2\n");
    cluster.kill("n2");
    cluster.stop("n1");
    let no_agent = cluster.run(&["status", "--timeout", "2s"]);
    no_agent.one_error(3);
    assert!(no_agent.took < Duration::from_secs(20));
}
