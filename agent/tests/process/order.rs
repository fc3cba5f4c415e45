//! Lines of one `append -` stand in the log in their order, or the command says behind which line it stopped.

use crate::cluster::Cluster;
use crate::program::Program;
use crate::said::Said;
use quorate::client::{Client, ReadLevel, TailFrom};
use quorate_certs::Role;
use rustix::process::Signal;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

/// How often leadership is handed over while lines come in.
const TRANSFERS: usize = 6;

/// The values of one stream, as numbers.
fn numbers(cluster: &Cluster, client: &Client, stream: &str) -> Vec<u64> {
    let mut tail =
        client.tail(TailFrom { stream: Some(stream.into()), read: ReadLevel::Linear, ..TailFrom::default() });
    let mut all = Vec::new();
    while let Some(item) = cluster.block_on(tail.next()) {
        all.push(std::str::from_utf8(&item.unwrap().stored.record.value).unwrap().parse().unwrap());
    }
    all
}

/// `quorate append -` through `name`, with its stdin held open.
fn appending(cluster: &Cluster, name: &str, args: &[&str]) -> Program {
    let certs = cluster.client_certs("writer", Role::Append);
    let mut command = cluster.ask_command(name, &certs, &[&["append", "-", "--format", "json"][..], args].concat());
    Program::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()))
}

/// Leadership changes hands again and again below a generator of lines, at the agent that leads and at one that does not.
#[test]
fn lines_keep_their_order_while_leadership_is_handed_over() {
    let cluster = Cluster::of(3);
    for (stream, batch) in [("one", "1"), ("many", "7")] {
        let mut child = appending(&cluster, "n1", &["--stream", stream, "--batch", batch]);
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
            // It may be refused while the one before is under way.
            cluster.ask("n1", &["transfer"]);
        }
        drop(stop);
        let written = generator.join().unwrap();
        let ended = child.wait_with_output();
        let found = numbers(&cluster, &cluster.client("n2"), stream);
        let expected: Vec<u64> = (1..=found.len() as u64).collect();
        assert!(found == expected, "the log holds the lines in another order, or with a gap");
        let said = String::from_utf8(ended.stderr).unwrap();
        assert_eq!((ended.status.code(), found.len() as u64), (Some(0), written), "{said}");
        assert_eq!(acks.join().unwrap() as u64, written.div_ceil(batch.parse().unwrap()));
    }
}

/// A line that is too long for the cluster, alone and in a batch: nothing behind it is appended, it is named, and so is the
/// place from which to go on. The cluster takes less here than a client assumes.
#[test]
fn nothing_stands_behind_a_refused_line() {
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
    // Beyond the limit of the cluster, of any client, and of any line.
    for (bytes, what) in [(1_001, "1000 bytes"), (2 << 20, "1000 bytes"), (5 << 20, "4194304 bytes")] {
        for (batch, stand) in [("1", 500), ("100", 500), ("7", 497), ("1000", 0)] {
            let stream = format!("{bytes}-{batch}");
            let args = ["append", "-", "--stream", &stream, "--batch", batch];
            let said = Said::to(&mut cluster.ask_command("n1", &certs, &args), &lines(bytes));
            let error = said.one_error(1);
            assert!(error.starts_with("error: line 501 of stdin") && error.contains(what), "{error}");
            assert!(error.contains(&format!("`tail -n +{} FILE", stand + 1)), "{error}");
            let found = numbers(&cluster, &cluster.client("n1"), &stream);
            assert_eq!(found, (1..=stand).collect::<Vec<_>>(), "{bytes} bytes, {batch} a batch");
        }
    }
}

/// The only agent is killed in the middle: the error names a line, and none before it is missing, none behind it is there but
/// those of which it says that nobody can say.
#[test]
fn a_lost_agent_leaves_no_gap() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let mut child = appending(&cluster, "n1", &["--timeout", "2s"]);
    let mut stdin = child.stdin.take().unwrap();
    let generator = std::thread::spawn(move || (1_u64..).find(|n| writeln!(stdin, "{n}").is_err()));
    let mut acks = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(acks.next().unwrap().unwrap().starts_with("{\"v\":1,\"first\":0"));
    cluster.kill("n1");
    let printed = 1 + acks.count() as u64;
    let ended = child.wait_with_output();
    generator.join().unwrap();
    let error: serde_json::Value = serde_json::from_slice(&ended.stderr).unwrap();
    let error = &error["error"];
    assert_eq!(error["line"], printed + 1, "{error}");
    let unknown = error["outcome"] == "unknown";
    assert!(unknown == (ended.status.code() == Some(7)), "{error}");
    cluster.restart("n1", &[]);
    cluster.wait_group(1, 0);
    let found = numbers(&cluster, &cluster.client("n1"), "default");
    assert_eq!(found, (1..=found.len() as u64).collect::<Vec<_>>());
    assert!(found.len() as u64 == printed || unknown && found.len() as u64 > printed, "{error}");
}

/// Ctrl-C: what was read goes no further, and the command says how far the lines stand.
#[test]
fn an_interrupted_append_says_how_far_it_came() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let mut child = appending(&cluster, "n1", &[]);
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"1\n2\n3\nhalf a li").unwrap();
    // Lines that are complete do not wait for the next one.
    let mut acks = BufReader::new(child.stdout.take().unwrap()).lines();
    (0..3).for_each(|_| drop(acks.next().unwrap().unwrap()));
    child.signal(Signal::INT);
    let ended = child.wait_with_output();
    let error: serde_json::Value = serde_json::from_slice(&ended.stderr).unwrap();
    assert_eq!((ended.status.code(), &error["error"]["line"]), (Some(130), &4.into()), "{error}");
    assert_eq!(numbers(&cluster, &cluster.client("n1"), "default"), [1, 2, 3]);
    drop(stdin);
}

/// Nobody reads the places: the lines go on. They cannot be written: that is said, with the line to go on from.
#[test]
fn a_closed_stdout_stops_no_line_and_a_full_one_is_told() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let certs = cluster.client_certs("writer", Role::Append);
    let input: String = (1..=20_000).map(|n| format!("{n}\n")).collect();
    let run = |stream: &str, out: Stdio| {
        let mut command = cluster.ask_command("n1", &certs, &["append", "-", "--stream", stream]);
        let mut child = Program::start(command.stdin(Stdio::piped()).stdout(out).stderr(Stdio::piped()));
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        child.wait_with_output()
    };
    let (read, write) = std::io::pipe().unwrap();
    drop(read);
    let closed = run("closed", write.into());
    assert_eq!((closed.status.code(), closed.stderr.as_slice()), (Some(0), &b""[..]));
    assert_eq!(numbers(&cluster, &cluster.client("n1"), "closed").len(), 20_000);

    let Ok(full) = File::options().write(true).open("/dev/full") else { return };
    let full = run("full", full.into());
    let said = String::from_utf8(full.stderr).unwrap();
    let stand = numbers(&cluster, &cluster.client("n1"), "full").len();
    assert_eq!(full.status.code(), Some(7), "{said}");
    assert!(said.contains("could not be printed") && said.contains(&format!("tail -n +{} FILE", stand + 1)), "{said}");
}

/// The writer of the library, with the smallest bound there is.
#[test]
fn a_program_writes_in_order_with_the_writer_of_the_client() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let client = cluster.client("n1");
    let written = cluster.block_on(async {
        // Less room than one record takes: each waits for the one before it.
        let mut writer = client.writer_within(1);
        for n in 1..=50 {
            writer.send(&[quorate::record::Record::of(n.to_string())]).await.unwrap();
        }
        writer.finish().await.unwrap()
    });
    assert_eq!(written, 50);
    assert_eq!(numbers(&cluster, &client, "default"), (1..=50).collect::<Vec<_>>());
}
