//! Tests that `append -` commits its input lines in order, or reports the line at which it stopped.

use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use crate::harness::skip::skip;
use quorate::client::{Client, ReadLevel, TailFrom};
use quorate_certs::Role;
use rustix::process::Signal;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

/// Number of leadership transfers while lines are being appended.
const TRANSFERS: usize = 6;

/// Returns the values of `stream`, parsed as numbers.
fn numbers(cluster: &Cluster, client: &Client, stream: &str) -> Vec<u64> {
    let mut tail =
        client.tail(TailFrom { stream: Some(stream.into()), read: ReadLevel::Linear, ..TailFrom::default() });
    let mut all = Vec::new();
    while let Some(item) = cluster.block_on(tail.next()) {
        all.push(std::str::from_utf8(&item.unwrap().stored.record.value).unwrap().parse().unwrap());
    }
    all
}

/// Starts `quorate append -` against the agent `name`, with its stdin kept open.
fn spawn_append(cluster: &Cluster, name: &str, args: &[&str]) -> Program {
    let certs = cluster.client_certs("writer", Role::Append);
    let mut command = cluster.command_via(name, &certs, &[&["append", "-", "--format", "json"][..], args].concat());
    Program::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()))
}

/// Leadership is transferred repeatedly while lines are piped in, so the contacted agent is sometimes the leader and
/// sometimes a follower.
#[test]
fn piped_lines_stay_in_order_across_leadership_transfers() {
    let cluster = Cluster::of(3);
    for (stream, batch) in [("one", "1"), ("many", "7")] {
        let mut child = spawn_append(&cluster, "n1", &["--stream", stream, "--batch", batch]);
        let mut stdin = child.stdin.take().unwrap();
        let out = child.stdout.take().unwrap();
        let acks = std::thread::spawn(move || BufReader::new(out).lines().count());
        let (stop, stopped) = std::sync::mpsc::channel::<()>();
        let generator = std::thread::spawn(move || {
            let mut lines = 0_u64;
            while stopped.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
                let text: String = (lines + 1..=lines + 100).map(|n| format!("{n}\n")).collect();
                if stdin.write_all(text.as_bytes()).is_err() {
                    break;
                }
                lines += 100;
            }
            lines
        });
        for _ in 0..TRANSFERS {
            // Ignore the result: a transfer may be rejected while the previous one is in progress.
            cluster.run_via("n1", &["transfer"]);
        }
        drop(stop);
        let written = generator.join().unwrap();
        let result = child.wait_with_output();
        let logged = numbers(&cluster, &cluster.client("n2"), stream);
        let expected: Vec<u64> = (1..=logged.len() as u64).collect();
        assert!(logged == expected, "the log holds the lines in another order, or with a gap");
        let output = String::from_utf8(result.stderr).unwrap();
        assert_eq!((result.status.code(), logged.len() as u64), (Some(0), written), "{output}");
        assert_eq!(acks.join().unwrap() as u64, written.div_ceil(batch.parse().unwrap()));
    }
}

/// An input line is too long, whether it is sent alone or in a batch. Nothing is appended after that line. The error
/// names that line and the line from which to resume. The test sets the cluster's record size limit below the client's
/// default limit, to cover both limits.
#[test]
fn no_line_is_appended_after_rejected_line() {
    let mut cluster = Cluster::new();
    let config = cluster.path("small.toml");
    std::fs::write(&config, "record_bytes_max = 1000\n").unwrap();
    cluster.start("n1", &["--bootstrap", "--config", config.to_str().unwrap()]);
    cluster.wait_group(1, 0);
    let certs = cluster.client_certs("writer", Role::Append);
    let lines = |bytes: usize| -> Vec<u8> {
        let line = |n: u32| if n == 501 { "x".repeat(bytes) } else { n.to_string() };
        (1..=1000).map(|n| line(n) + "\n").collect::<String>().into_bytes()
    };
    // The three line lengths exceed, in turn, the cluster's record size limit, the client's record size limit, and the
    // maximum length of an input line.
    for (bytes, what) in [(1_001, "1000 bytes"), (2 << 20, "1000 bytes"), (5 << 20, "4194304 bytes")] {
        for (batch, committed) in [("1", 500), ("100", 500), ("7", 497), ("1000", 0)] {
            let stream = format!("{bytes}-{batch}");
            let args = ["append", "-", "--stream", &stream, "--batch", batch];
            let output = CommandOutput::run_with_input(&mut cluster.command_via("n1", &certs, &args), &lines(bytes));
            let error = output.one_error(1);
            assert!(error.starts_with("error: line 501 of stdin") && error.contains(what), "{error}");
            assert!(error.contains(&format!("`tail -n +{} FILE", committed + 1)), "{error}");
            let logged = numbers(&cluster, &cluster.client("n1"), &stream);
            assert_eq!(logged, (1..=committed).collect::<Vec<_>>(), "{bytes} bytes, {batch} a batch");
        }
    }
}

/// The only agent is killed during `append -`. The error names an input line. All lines before it are committed; lines
/// from there on may be committed only if the error reports an unknown outcome.
#[test]
fn agent_crash_during_piped_append_leaves_no_gap() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let mut child = spawn_append(&cluster, "n1", &["--timeout", "2s"]);
    let mut stdin = child.stdin.take().unwrap();
    let generator = std::thread::spawn(move || (1_u64..).find(|n| writeln!(stdin, "{n}").is_err()));
    let mut acks = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(acks.next().unwrap().unwrap().starts_with("{\"v\":1,\"first\":0"));
    cluster.kill("n1");
    let printed = 1 + acks.count() as u64;
    let result = child.wait_with_output();
    generator.join().unwrap();
    let error: serde_json::Value = serde_json::from_slice(&result.stderr).unwrap();
    let error = &error["error"];
    assert_eq!(error["line"], printed + 1, "{error}");
    let unknown = error["outcome"] == "unknown";
    assert!(unknown == (result.status.code() == Some(7)), "{error}");
    cluster.restart("n1", &[]);
    cluster.wait_group(1, 0);
    let logged = numbers(&cluster, &cluster.client("n1"), "default");
    assert_eq!(logged, (1..=logged.len() as u64).collect::<Vec<_>>());
    assert!(logged.len() as u64 == printed || unknown && logged.len() as u64 > printed, "{error}");
}

/// On Ctrl-C, `append -` sends no further input and reports the first line that was not committed.
#[test]
fn interrupted_append_reports_first_uncommitted_line() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let mut child = spawn_append(&cluster, "n1", &[]);
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"1\n2\n3\nhalf a li").unwrap();
    // Complete lines are appended without waiting for more input.
    let mut acks = BufReader::new(child.stdout.take().unwrap()).lines();
    (0..3).for_each(|_| drop(acks.next().unwrap().unwrap()));
    child.signal(Signal::INT);
    let result = child.wait_with_output();
    let error: serde_json::Value = serde_json::from_slice(&result.stderr).unwrap();
    assert_eq!((result.status.code(), &error["error"]["line"]), (Some(130), &4.into()), "{error}");
    assert_eq!(numbers(&cluster, &cluster.client("n1"), "default"), [1, 2, 3]);
    drop(stdin);
}

/// Lines are still appended if stdout is closed. If writing the offsets fails, the command reports that, with the line
/// from which to resume.
#[test]
fn append_ignores_closed_stdout_but_reports_write_error_on_full_device() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let certs = cluster.client_certs("writer", Role::Append);
    let input: String = (1..=20_000).map(|n| format!("{n}\n")).collect();
    let run = |stream: &str, out: Stdio| {
        let mut command = cluster.command_via("n1", &certs, &["append", "-", "--stream", stream]);
        let mut child = Program::start(command.stdin(Stdio::piped()).stdout(out).stderr(Stdio::piped()));
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        child.wait_with_output()
    };
    let (read, write) = std::io::pipe().unwrap();
    drop(read);
    let closed = run("closed", write.into());
    assert_eq!((closed.status.code(), closed.stderr.as_slice()), (Some(0), &b""[..]));
    assert_eq!(numbers(&cluster, &cluster.client("n1"), "closed").len(), 20_000);

    let Ok(full) = File::options().write(true).open("/dev/full") else { return skip("/dev/full") };
    let full = run("full", full.into());
    let output = String::from_utf8(full.stderr).unwrap();
    let committed = numbers(&cluster, &cluster.client("n1"), "full").len();
    assert_eq!(full.status.code(), Some(7), "{output}");
    assert!(
        output.contains("could not be printed") && output.contains(&format!("tail -n +{} FILE", committed + 1)),
        "{output}"
    );
}

/// The exit code says that lines were appended, whether stdout fails after the end of the input or while it is idle.
#[cfg(target_os = "linux")]
#[test]
fn failure_to_print_offsets_exits_with_7_for_a_log_and_a_topic() {
    let cluster = Cluster::of(3);
    crate::topics::fixture::create_topic(&cluster, "orders", 2);
    let certs = cluster.client_certs("admin", Role::Admin);
    for target in ["--stream", "--topic"] {
        for ends_input in [true, false] {
            let mut command = cluster.command_via("n1", &certs, &["append", "-", target, "orders"]);
            let full = File::options().write(true).open("/dev/full").unwrap();
            let mut child = Program::start(command.stdin(Stdio::piped()).stdout(full).stderr(Stdio::piped()));
            child.stdin.as_mut().unwrap().write_all(b"1\n2\n3\n").unwrap();
            child.stdin.take_if(|_| ends_input);
            let code = child.wait().code();
            let error = String::from_utf8(child.wait_with_output().stderr).unwrap();
            assert!(
                code == Some(7) && error.contains("could not be printed"),
                "{target} {ends_input}: {code:?} {error}"
            );
        }
    }
}

/// The client's writer keeps records in order with the smallest possible buffer limit.
#[test]
fn client_writer_appends_in_order_with_minimal_buffer() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let client = cluster.client("n1");
    let written = cluster.block_on(async {
        // The limit is smaller than one record, so each send waits for the previous one.
        let mut writer = client.writer_within(1);
        for n in 1..=50 {
            writer.send(&[quorate::record::Record::of(n.to_string())]).await.unwrap();
        }
        writer.finish().await.unwrap()
    });
    assert_eq!(written, 50);
    assert_eq!(numbers(&cluster, &client, "default"), (1..=50).collect::<Vec<_>>());
}
