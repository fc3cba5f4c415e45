//! Tests common uses of `quorate tail`: the last matching records, a closed output pipe, and a cluster without a
//! leader.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use quorate_certs::Role;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

/// Number of records that do not match the filter. `tail -o -N` searches backwards from the end of the log in steps,
/// and this number exceeds its first steps.
const NOISE: usize = 6_000;

fn one_agent() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    cluster
}

fn append_lines(cluster: &Cluster, args: &[&str], lines: &str) {
    let certs = cluster.client_certs("writer", Role::Append);
    let args = [&["append", "-"][..], args].concat();
    CommandOutput::run_with_input(&mut cluster.command_via("n1", &certs, &args), lines.as_bytes()).ok();
}

/// `-o -N` counts only records that match the filters, however far back they are.
#[test]
fn negative_offset_counts_only_matching_records() {
    let cluster = one_agent();
    let noise = "x\n".repeat(NOISE);
    append_lines(&cluster, &["--stream", "orders", "--key", "ann"], "1\n2\n");
    append_lines(&cluster, &["--stream", "noise"], &noise);
    append_lines(&cluster, &["--stream", "orders", "--key", "bob"], "3\n");
    append_lines(&cluster, &["--stream", "noise", "--key", "ann"], "4\n");
    append_lines(&cluster, &["--stream", "noise"], &noise);
    let values = |args: &[&str]| -> String {
        let args = [&["tail", "--print", "%value "][..], args].concat();
        cluster.run_via("n1", &args).ok().trim_end().to_owned()
    };
    assert_eq!(values(&["--stream", "orders", "-o", "-1"]), "3");
    assert_eq!(values(&["--stream", "orders", "-o", "-2"]), "2 3");
    assert_eq!(values(&["--stream", "orders", "-o", "-99"]), "1 2 3", "there are no more");
    assert_eq!(values(&["--key", "ann", "-o", "-2"]), "2 4");
    assert_eq!(values(&["--key", "ann", "--stream", "orders", "-o", "-1"]), "2");
    assert_eq!(values(&["--key", "ann", "-o", "-3", "-n", "1"]), "1");
    assert_eq!(values(&["--key", "nobody", "-o", "-1"]), "");
    assert_eq!(values(&["--stream", "orders", "-o", "-0"]), "");
    assert_eq!(values(&["--stream", "orders", "-o", "-1", "--read", "linear"]), "3");
    assert_eq!(values(&["-o", "-2"]), "x x", "without a filter all count");

    // With `-f`, `tail` prints the last matching records and then continues with new ones, without a gap or a
    // duplicate.
    let certs = cluster.client_certs("writer", Role::Append);
    let args = ["tail", "--stream", "orders", "-o", "-2", "-f", "--print", "%value\\n"];
    let mut tail_process = Program::start(cluster.command_via("n1", &certs, &args).stdout(Stdio::piped()));
    let mut lines = BufReader::new(tail_process.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.by_ref().take(2).collect::<Vec<_>>(), ["2", "3"]);
    append_lines(&cluster, &["--stream", "noise"], "x\n");
    append_lines(&cluster, &["--stream", "orders"], "5\n");
    assert_eq!(lines.next().unwrap(), "5");
    drop(lines);
    assert_eq!(tail_process.wait().code(), Some(0));
}

/// In `tail -f | grep -m1`, the tail exits when the pipe closes, even if it has nothing more to write.
#[test]
fn idle_tail_in_follow_mode_exits_when_stdout_is_closed() {
    let cluster = one_agent();
    cluster.run_via("n1", &["append", "ready"]).ok();
    let certs = cluster.client_certs("writer", Role::Append);
    for args in [&["tail", "-f"][..], &["tail", "-f", "--format", "json"], &["tail", "-f", "-o", "end"]] {
        let mut tail_process = Program::start(cluster.command_via("n1", &certs, args).stdout(Stdio::piped()));
        let mut reader = BufReader::new(tail_process.stdout.take().unwrap());
        if !args.contains(&"end") {
            let mut line = String::new();
            reader.read_line(&mut line).unwrap();
            assert!(line.contains("ready"), "{line}");
        }
        drop(reader);
        assert_eq!(tail_process.wait().code(), Some(0), "a tail without a reader ends: {args:?}");
    }
}

#[test]
fn tail_in_follow_mode_fails_if_no_agent_answers() {
    let cluster = one_agent();
    cluster.pause("n1");
    let certs = cluster.client_certs("reader", Role::Read);
    let tail = Program::start(&mut cluster.command_via("n1", &certs, &["tail", "-f", "--timeout", "3s"]));
    assert_eq!(tail.wait().code(), Some(3));
}

#[test]
fn tail_warns_at_an_agent_that_has_lost_its_leader() {
    let mut cluster = Cluster::of(3);
    cluster.run_via("n1", &["append", "first"]).ok();
    cluster.wait_status("n1", "the record", |status| status.next == 1);
    ["n2", "n3"].into_iter().for_each(|name| cluster.kill(name));
    cluster.wait_status("n1", "no leader", |status| status.leader.is_none());
    for (offset, is_incomplete) in [("-1", true), ("0", true), ("0:1", false)] {
        wait_until("the warning depends on the range", || {
            let output = cluster
                .run_via("n1", &["tail", "--read", "committed", "-o", offset, "--print", "%value", "--timeout", "60s"]);
            assert_eq!(output.ok(), "first");
            assert!(!is_incomplete || output.err.contains("there may be more"), "{offset}: {}", output.err);
            (is_incomplete || output.err.is_empty()).then_some(())
        });
    }
}

#[test]
fn wait_for_a_leader_leaves_an_agent_that_has_none() {
    let mut cluster = one_agent();
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    cluster.start("alone", &["--join", &silent.local_addr().unwrap().to_string()]);
    let certs = cluster.client_certs("reader", Role::Read);
    let addrs = format!("{},{}", cluster.addr("alone"), cluster.addr("n1"));
    let connect = ["--addr", &addrs, "--certs", certs.to_str().unwrap(), "--timeout", "60s"];
    assert!(cluster.run(&[&["members", "--wait", "leader"], &connect[..]].concat()).ok().contains("n1"));
}

/// After a power failure, only one of three agents restarts. That agent serves reads of the records up to its
/// checkpoint, because the checkpoint proves that they are committed. Without a checkpoint, a read fails with the
/// reason and the remedy.
#[test]
fn agent_restarted_without_quorum_serves_checkpointed_records() {
    let mut cluster = Cluster::of(3);
    let restart_only_n1 = |cluster: &mut Cluster| {
        let names = cluster.running();
        names.iter().for_each(|name| cluster.kill(name));
        cluster.restart("n1", &[]);
    };
    cluster.run_via("n1", &["append", "first"]).ok();
    restart_only_n1(&mut cluster);
    let output = cluster.run_via("n1", &["tail", "--read", "committed", "--timeout", "20s"]);
    let error = output.one_error(6);
    assert!(error.contains("not heard a leader") && error.contains("majority of the voters"), "{error}");
    cluster.restart("n2", &[]);
    cluster.restart("n3", &[]);
    cluster.wait_group(3, 0);

    // Append 140 MB to trigger a checkpoint, which is written every 128 MiB.
    let line = "x".repeat(1_000_000) + "\n";
    append_lines(&cluster, &["--stream", "large"], &line.repeat(140));
    cluster.run_via("n1", &["append", "behind it"]).ok();
    wait_until("a checkpoint is on the disk of n1", || {
        let checkpoints = std::fs::read_dir(cluster.data("n1").join("checkpoints")).ok()?;
        checkpoints.flatten().any(|file| file.path().extension().is_some_and(|end| end == "ckpt")).then_some(())
    });
    restart_only_n1(&mut cluster);
    let output = cluster.run_via("n1", &["tail", "--read", "committed", "-n", "1", "--print", "%value"]);
    assert_eq!(output.ok(), "first");
    let all = cluster.run_via("n1", &["tail", "--read", "committed", "--stream", "default"]);
    assert_eq!(all.ok().lines().count(), 1, "entries after the checkpoint may be uncommitted: {}", all.out);
    let last =
        cluster.run_via("n1", &["tail", "--read", "committed", "--stream", "default", "-o", "-1", "--print", "%value"]);
    assert_eq!(last.ok(), "first");
}

/// The checkpoint is older than the record that has hidden the first one.
#[test]
fn agent_restarted_without_quorum_serves_no_hidden_record() {
    let mut cluster = Cluster::of(3);
    for stream in ["default", "default", "limited"] {
        cluster.run_via("n1", &["append", "old", "--stream", stream]).ok();
    }
    cluster.run_via("n1", &["stream", "keep", "limited", "--records", "1", "--yes"]).ok();
    cluster.run_via("n1", &["log", "trim", "--before", "1", "--yes"]).ok();
    wait_until("a checkpoint is on the disk of n1", || {
        let checkpoints = std::fs::read_dir(cluster.data("n1").join("checkpoints")).ok()?;
        checkpoints.flatten().any(|file| file.path().extension().is_some_and(|end| end == "ckpt")).then_some(())
    });
    cluster.run_via("n1", &["append", "new", "--stream", "limited"]).ok();
    cluster.running().iter().for_each(|name| cluster.kill(name));
    cluster.restart("n1", &[]);
    let tail = |stream, timeout| {
        cluster.run_via("n1", &["tail", "--read", "committed", "--stream", stream, "--timeout", timeout])
    };
    assert!(tail("default", "60s").ok().contains("old"));
    wait_until("the agent gives its reason", || {
        let output = tail("limited", "2s");
        assert_eq!(output.out, "");
        output.err.contains("what stream policies hide").then_some(())
    });
}

/// `tail` filters by type, header and correlation id, also in combination with `-o -N`.
#[test]
fn tail_filters_by_type_header_and_correlation_id() {
    let cluster = Cluster::of(1);
    let lines: String = (0..3_000).map(|n| format!("{n}\n")).collect();
    let certs = cluster.client_certs("writer", Role::Append);
    for (stream, kind, header, correlation_id) in
        [("a", "made", "from=web", "r1"), ("b", "made", "from=app", "r2"), ("a", "sent", "from=web", "r2")]
    {
        let flags = ["append", "-", "--stream", stream, "--type", kind, "-H", header, "--correlation", correlation_id];
        CommandOutput::run_with_input(&mut cluster.command_via("n1", &certs, &flags), lines.as_bytes()).ok();
    }
    let count = |flags: &[&str]| {
        cluster.run_via("n1", &[&["tail", "--print", "%offset\\n"], flags].concat()).ok().lines().count()
    };
    assert_eq!(count(&["--stream", "a"]), 6_000);
    assert_eq!(count(&["--type", "made"]), 6_000);
    assert_eq!(count(&["--stream", "a", "--type", "made", "-H", "from=web"]), 3_000);
    assert_eq!(count(&["-H", "from=web", "-H", "from=app"]), 0);
    // Environment variables that set defaults for `append` do not act as filters for `tail`.
    let mut tail = cluster.command_via("n1", &certs, &["tail", "--print", "%offset\\n"]);
    let set = [("QUORATE_TYPE", "made"), ("QUORATE_HEADER", "from=app"), ("QUORATE_CORRELATION", "r1")];
    assert_eq!(CommandOutput::run(tail.envs(set)).ok().lines().count(), 9_000);
    assert_eq!(count(&["--correlation", "r2", "-o", "4000:7000"]), 3_000);
    let last = cluster.run_via("n1", &["tail", "-o", "-2", "--type", "made", "--print", "%offset %value\\n"]);
    assert_eq!(last.ok(), "5998 2998\n5999 2999\n");
    assert_eq!(
        cluster.run_via("n1", &["tail", "--stream", "b", "-n", "1", "--print", "%offset %seq\\n"]).ok(),
        "3000 1\n"
    );
}
