//! Tests size limits, at the limit and one past it, and the escaping of terminal control sequences in output.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT};
use crate::harness::output::CommandOutput;
use quorate::client::{Client, ClientError, ConnectOptions, TailFrom};
use quorate::record::Record;
use quorate_certs::{Identity, Role};
use quorate_protocol::limits::{BATCH_RECORDS_MAX, RECORD_BYTES_MAX_CEILING};

const MIB: usize = 1 << 20;

/// Empty records and records of exactly the maximum size are stored and read back. One byte more is rejected before
/// sending, as are streams, keys, types and headers that are too long or contain illegal characters.
#[test]
fn record_limits_accept_maximum_and_reject_one_byte_more() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let certs = cluster.client_certs("writer", Role::Append);
    let append = |args: &[&str], input: &[u8]| {
        let args = [&["append", "-"][..], args].concat();
        CommandOutput::run_with_input(&mut cluster.command_via("n1", &certs, &args), input)
    };
    assert_eq!(cluster.run_via_as("n1", &certs, &["append", ""]).ok(), "0\n", "an empty value");
    assert_eq!(append(&[], b"\n").ok(), "1\n", "an empty line");
    let full = vec![b'x'; MIB];
    assert_eq!(append(&[], &full).ok(), "2\n");
    let refused = append(&["--format", "json"], &[&full[..], b"y"].concat());
    let error = refused.json_error(1);
    assert_eq!(error["outcome"], "not_applied");
    assert!(error["message"].as_str().unwrap().contains("1048576"), "{error}");

    let (long, over) = (|n: usize| "s".repeat(n), |n: usize| "s".repeat(n + 1));
    for (flag, max) in [("--stream", 128), ("--key", 1024), ("--type", 256), ("--correlation", 256)] {
        assert_eq!(cluster.run_via_as("n1", &certs, &["append", "v", flag, &long(max)]).code, 0, "{flag} of {max}");
        let output = cluster.run_via_as("n1", &certs, &["append", "v", flag, &over(max)]);
        assert!(output.one_error(2).contains(&max.to_string()), "{flag}: {}", output.err);
    }
    for (flag, bad) in
        [("--stream", "a\u{1b}b"), ("--stream", ""), ("--key", "a\u{1b}[2Jb"), ("--type", "a\nb"), ("-H", "a\u{1b}=b")]
    {
        let output = cluster.run_via_as("n1", &certs, &["append", "v", flag, bad]);
        assert_eq!(output.code, 2, "{flag} {bad:?}: {}", output.err);
        assert!(!output.err.contains('\u{1b}'), "{:?}", output.err);
    }

    // The stored values match the input byte for byte.
    let client = cluster.pinned("n1");
    let mut tail = client.tail(TailFrom::default());
    let sizes: Vec<_> = (0..3).map(|_| cluster.block_on(tail.next()).unwrap().unwrap().stored.record.value).collect();
    assert_eq!(sizes.iter().map(|v| v.len()).collect::<Vec<_>>(), [0, 0, MIB]);
    assert!(sizes[2] == full);
    // The agent enforces the limit itself, even if the client does not.
    let identity = Identity::load(&certs).unwrap();
    let mut options = ConnectOptions::new([cluster.addr("n1").to_string()], identity);
    options.record_bytes_max = 2 * MIB;
    let unchecked_client = cluster.block_on(async { Client::connect(options).await.unwrap() });
    let error = cluster.block_on(unchecked_client.append(&[Record::of(vec![b'x'; MIB + 1])])).unwrap_err();
    assert_eq!(error.effect(), quorate_protocol::api::Effect::NotApplied, "{error}");
    let ClientError::Failed(failure) = &error else { panic!("{error:?}") };
    assert!(failure.hint.contains("1048576"), "{failure:?}");
}

/// Records and batches of the largest configurable size can be appended and read through every agent, leader or not.
#[test]
fn largest_records_and_batches_work_through_every_agent() {
    let mut cluster = Cluster::new();
    let config = cluster.path("large.toml");
    std::fs::write(&config, format!("record_bytes_max = {RECORD_BYTES_MAX_CEILING}\n")).unwrap();
    cluster.start("n1", &["--bootstrap", "--config", config.to_str().unwrap()]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    cluster.start("n3", &["--join", &seed]);
    cluster.wait_group(3, 0);
    let identity = std::sync::Arc::new(Identity::load(&cluster.client_certs("admin", Role::Admin)).unwrap());
    let full = vec![b'x'; RECORD_BYTES_MAX_CEILING];
    let mut expected = 0;
    for name in cluster.running() {
        let mut options = ConnectOptions::new([cluster.addr(&name).to_string()], identity.clone()).pinned();
        options.record_bytes_max = RECORD_BYTES_MAX_CEILING;
        options.timeout = WAIT_TIMEOUT;
        let client = cluster.block_on(Client::connect(options)).unwrap();
        let acked = cluster.block_on(client.append(&[Record::of(full.clone())])).unwrap();
        assert_eq!(acked.first, expected, "through {name}");
        // Append a batch with the maximum number of records.
        let many = vec![Record::of(""); BATCH_RECORDS_MAX];
        let acked = cluster.block_on(client.append(&many)).unwrap();
        assert_eq!((acked.first, acked.last), (expected + 1, expected + BATCH_RECORDS_MAX as u64), "through {name}");
        expected = acked.last + 1;
    }
    // Read everything back through each agent.
    for name in cluster.running() {
        let (_, values) = crate::support::history::read(&cluster, &name);
        assert_eq!(values.len() as u64, expected, "from {name}");
        assert_eq!(values.iter().filter(|value| value.len() == RECORD_BYTES_MAX_CEILING).count(), 3, "from {name}");
    }
}

/// The record size limit of the bootstrapping agent applies to the whole log, including agents that join later.
#[test]
fn record_size_limit_is_set_by_bootstrapping_agent() {
    let mut cluster = Cluster::new();
    let config = cluster.path("small.toml");
    std::fs::write(&config, "record_bytes_max = 100\n").unwrap();
    cluster.start("n1", &["--bootstrap", "--config", config.to_str().unwrap()]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    cluster.wait_group(1, 1);
    for name in ["n1", "n2"] {
        assert_eq!(cluster.run_via(name, &["append", &"x".repeat(100)]).code, 0);
        let refused = cluster.run_via(name, &["append", &"x".repeat(101)]);
        assert!(refused.one_error(1).contains("100"), "{name}: {}", refused.err);
    }
}

/// Text output and logs never contain terminal control characters from user data. JSON output preserves the bytes,
/// escaped.
#[test]
fn control_characters_in_remote_text_are_escaped() {
    let mut cluster = Cluster::new();
    let control_sequences = "a\u{1b}]0;owned\u{7}\u{9b}31m\u{202e}\r\nb";
    // Tags are also text from another machine. An agent refuses to start with control characters in a tag, and other
    // unsafe characters are escaped in the output.
    let refused =
        CommandOutput::run(&mut cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap", "--tag", "t=a\u{1b}b"]));
    refused.one_error(78);
    cluster.start("n1", &["--bootstrap", "--tag", "t=a\u{202e}b"]);
    cluster.wait_group(1, 0);
    let record = Record {
        key: "k\u{202e}".into(),
        headers: vec![("h".into(), control_sequences.into())],
        ..Record::of(control_sequences)
    };
    let client = cluster.pinned("n1");
    cluster.block_on(client.append(&[record, Record::of(&b"\xff\x1b\x9b"[..])])).unwrap();

    let has_control_chars = |text: &str| text.chars().any(|c| (c.is_control() && c != '\n') || c == '\u{202e}');
    let tail = cluster.run_via("n1", &["tail"]);
    assert!(!has_control_chars(tail.ok()), "{:?}", tail.out);
    assert_eq!(tail.out.lines().count(), 2, "{:?}", tail.out);
    assert!(tail.out.contains("a\\u{1b}]0;owned\\u{7}\\u{9b}31m\\u{202e}\\r\\nb"), "{:?}", tail.out);
    let members = cluster.run_via("n1", &["members"]);
    assert!(!has_control_chars(members.ok()) && members.out.contains("t=a\\u{202e}b"), "{:?}", members.out);
    let json = cluster.run_via("n1", &["tail", "--format", "json"]);
    assert!(!has_control_chars(json.ok()), "{:?}", json.out);
    let first: serde_json::Value = serde_json::from_str(json.out.lines().next().unwrap()).unwrap();
    assert_eq!(
        (&first["value"], &first["headers"]["h"], &first["key"]),
        (&control_sequences.into(), &control_sequences.into(), &"k\u{202e}".into())
    );
    let second: serde_json::Value = serde_json::from_str(json.out.lines().nth(1).unwrap()).unwrap();
    assert_eq!((&second["value_b64"], second.get("value")), (&"/xub".into(), None));
    assert!(!has_control_chars(&cluster.log("n1")));
}

/// A second agent cannot open a data directory that is in use.
#[test]
fn data_directory_is_locked_against_second_agent() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let second = CommandOutput::run(&mut cluster.agent_command("n1", "127.0.0.1:0", &["--log", "error"]));
    let output = second.one_error(75);
    assert!(output.contains("in use") && output.contains(&cluster.data("n1").display().to_string()), "{output}");
    // The first agent is unaffected, and another may use the directory after it has exited.
    assert_eq!(cluster.run_via("n1", &["append", "x"]).ok(), "0\n");
    cluster.kill("n1");
    cluster.start("n1", &[]);
    cluster.wait_group(1, 0);
    assert_eq!(cluster.run_via("n1", &["append", "y"]).ok(), "1\n");
}
