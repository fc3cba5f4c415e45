//! Tests records that block a consumer: finding the failing record in a batch, copying it to another stream with
//! `--dead-letter`, `consumer skip`, and the `doctor` report about consumers whose unread records were trimmed.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::tested;
use crate::support::doctor_report::{finding, json};
use crate::topics::fixture::{cluster_of, create_topic};
use quorate::client::{Start, TailFrom};
use quorate::record::Record;
use quorate_protocol::limits::HEADERS_MAX;
use std::process::Command;

/// A shell worker that fails if its input contains `poison`, and otherwise prints the offsets of the input.
const WORKER: &str = r#"input=$(cat); case "$input" in *poison*) exit 42;; esac; echo "$input" | grep -o '^{"offset":[0-9]*' | cut -d: -f2"#;

fn record(stream: &str, value: &str) -> Record {
    Record { stream: stream.into(), key: "k".into(), ..Record::of(value.to_owned()) }
}

/// Returns the copy of a record of the stream `in` that a worker writes to the stream `failed` of `shard`.
pub(crate) fn dead_letter(shard: u32, value: &str) -> Record {
    let headers = [("location", format!("{shard}/failed")), ("consumer", "worker".into()), ("stream", "in".into())];
    Record {
        headers: headers.map(|(name, value)| (format!("dead-letter-{name}"), value)).into(),
        ..record("failed", value)
    }
}

fn read(cluster: &Cluster, stream: &str) -> Vec<Record> {
    cluster.block_on(async {
        let mut tail = cluster.client("n1").tail(TailFrom { stream: Some(stream.into()), ..TailFrom::default() });
        let mut all = Vec::new();
        while let Some(item) = tail.next().await {
            all.push(item.unwrap().stored.record);
        }
        all
    })
}

/// A record that makes the `--exec` command fail is reported, and can be skipped or copied to a dead-letter stream. The
/// consumers run concurrently to save time, because each retries with several seconds of backoff.
#[test]
fn poison_record_is_reported_skipped_or_dead_lettered() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    let mut records = ["a", "b", "c", "poison", "d", "e"].map(|value| record("in", value)).to_vec();
    cluster.block_on(client.append(&records)).unwrap();
    let certs = cluster.client_certs("app", quorate_certs::Role::Append);
    let consume = |name: &str, args: &[&str]| {
        let mut command = cluster.command_via("n1", &certs, &[&["consume", name, "--until-end"], args].concat());
        std::thread::spawn(move || CommandOutput::run(&mut command))
    };
    // This record already has the maximum number of headers. Its copy in the dead-letter stream therefore cannot get
    // the extra dead-letter headers. The append of that copy also cannot commit the consumer's position atomically.
    let crowded = Record { headers: vec![("h".into(), "v".into()); HEADERS_MAX], ..record("crowded", "poison") };
    let all = cluster.block_on(client.consumer("all").begin(Start::Offset(3)).open()).unwrap();
    cluster.block_on(all.close()).unwrap();
    let moving =
        consume("all", &["--batch", "1", "-n", "3", "--exec", WORKER, "--dead-letter", "dead", "--format", "json"]);
    let stopping = consume("stops", &["-o", "start", "--stream", "in", "--exec", WORKER]);
    let mistyped =
        consume("typo", &["-o", "start", "--stream", "in", "--exec", "/no/such/program", "--dead-letter", "typos"]);
    let offset = cluster.block_on(client.append(std::slice::from_ref(&crowded))).unwrap().first;
    let copying =
        consume("crowded", &["-o", "start", "--stream", "crowded", "--exec", WORKER, "--dead-letter", "full"]);

    let stopped = stopping.join().unwrap();
    assert_eq!((stopped.code, stopped.out.as_str()), (42, "0\n1\n2\n"));
    assert!(stopped.err.contains("error: the command failed for the record at offset 3"), "{}", stopped.err);
    // On a terminal, `consumer skip` asks for confirmation even with `--format json`.
    let (program, addr) = (tested::program(), cluster.addr("n1"));
    let skip = format!("'{program}' --addr {addr} --certs '{}' consumer skip stops --format json", certs.display());
    let declined = CommandOutput::run_with_input(Command::new("script").args(["-qec", &skip, "/dev/null"]), b"n\n");
    assert!(declined.code == 10 && declined.out.contains("skips 1 record (offset 3)"), "{}", declined.out);
    let skipped = cluster.run_via("n1", &["consumer", "skip", "stops"]);
    assert!(skipped.code == 0 && skipped.err.contains("skipped 1 record (offset 3)"), "{}", skipped.err);
    assert_eq!(consume("stops", &["--exec", WORKER]).join().unwrap().ok(), "4\n5\n");
    assert!(cluster.run_via("n1", &["consumer", "skip", "stops"]).one_error(8).contains("no record to skip"));
    consume("stops", &["--exec", WORKER, "--dead-letter", "in"]).join().unwrap().one_error(2);

    assert_eq!(mistyped.join().unwrap().code, 127);
    assert_eq!(read(&cluster, "typos"), []);
    let owner = cluster.block_on(client.consumer("typo").open()).unwrap();
    cluster.run_via("n1", &["consumer", "skip", "typo"]).one_error(5);
    cluster.block_on(owner.close()).unwrap();
    let skipped = cluster.run_via("n1", &["consumer", "skip", "typo", "99"]);
    assert!(skipped.err.contains("6 records (offsets 0 to 5), which is all"), "{}", skipped.err);

    let copied = copying.join().unwrap();
    assert!(copied.code == 0 && copied.err.contains("other readers get it"), "{}", copied.err);
    assert_eq!(read(&cluster, "full"), [Record { stream: "full".into(), ..crowded }]);

    let moved = moving.join().unwrap();
    assert_eq!((moved.code, moved.out.as_str()), (0, "4\n5\n"), "{}", moved.err);
    assert_eq!(serde_json::from_str::<serde_json::Value>(&moved.err).unwrap()["warning"]["code"], "dead_letter");
    let origin =
        [("location", "0/dead"), ("consumer", "all"), ("stream", "in"), ("offset", "3"), ("reason", "exit status: 42")];
    let headers = origin.map(|(name, value)| (format!("dead-letter-{name}"), value.to_owned())).to_vec();
    assert_eq!(read(&cluster, "dead"), [Record { stream: "dead".into(), headers, ..records.remove(3) }]);
    // A consumer that reads all streams does not receive the records that it copied to the dead-letter stream.
    let rest = consume("all", &["--exec", "grep -o '\"stream\":\"[a-z]*'", "--dead-letter", "dead"]).join().unwrap();
    assert_eq!((offset, rest.ok()), (6, "\"stream\":\"crowded\n\"stream\":\"full\n"));
}

#[test]
fn doctor_reports_only_consumers_whose_unread_records_were_trimmed() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    for stream in ["", "trimmed", "hidden", "quiet"] {
        let name = if stream.is_empty() { "all" } else { stream };
        let filter: &[&str] = if stream.is_empty() { &[] } else { &["--stream", stream] };
        cluster.run_via("n1", &[&["consume", name, "-o", "start", "--until-end"], filter].concat()).ok();
    }
    let streams = ["trimmed", "other", "trimmed", "quiet", "hidden", "hidden"];
    cluster.block_on(client.append(&streams.map(|stream| record(stream, "v")))).unwrap();
    let stuck = || {
        let report = json(&cluster.run_via("n1", &["doctor", "--format", "json"]));
        let evidence = finding(&report, "E0166").map_or("", |finding| finding["evidence"].as_str().unwrap());
        let mut names: Vec<String> =
            evidence.split("the consumer ").skip(1).map(|rest| rest.split(' ').next().unwrap().into()).collect();
        names.sort();
        names
    };
    assert_eq!(stuck(), [""; 0]);
    cluster.run_via("n1", &["log", "trim", "--before", "2", "--yes"]).ok();
    cluster.run_via("n1", &["stream", "keep", "hidden", "--records", "1", "--yes"]).ok();
    // The position of the consumer `quiet` is before the trim point too. However, the trim deleted no record of the
    // stream that `quiet` reads, so `doctor` does not report this consumer.
    wait_until("three are reported", || (stuck() == ["all", "hidden", "trimmed"]).then_some(()));
    cluster.run_via("n1", &["consumer", "skip", "all"]).one_error(8);
    for name in ["all", "hidden", "trimmed"] {
        cluster.run_via("n1", &["consumer", "seek", name, "start"]).ok();
    }
    assert_eq!(stuck(), [""; 0]);
}

#[test]
fn consumer_commits_past_dead_letters_only_once_earlier_records_are_done() {
    let cluster = Cluster::of(1);
    let (client, dead) = (cluster.client("n1"), || dead_letter(0, "v"));
    let retry = Record { stream: "in".into(), ..dead() };
    cluster.block_on(async {
        client.append(&[dead(), retry, dead(), dead_letter(1, "v"), dead(), dead()]).await.unwrap();
        for (done, position) in [(0, 1), (1, 2), (2, 6)] {
            let name = format!("c{done}");
            let consumer = client.consumer(&name).begin(Start::Offset(0)).open().await.unwrap();
            let mut consumer = consumer.until_end().await.unwrap();
            let items = [consumer.next().await.unwrap(), consumer.next().await.unwrap()];
            assert_eq!((items[0].offset, items[1].offset, consumer.next_if_any().await.unwrap()), (1, 3, None));
            items[..done].iter().for_each(|item| consumer.done(item));
            consumer.close().await.unwrap();
            assert_eq!(client.consumer_info(&name).await.unwrap().unwrap().position, position);
        }
        let mut named = client.consumer("named").stream("failed").begin(Start::Offset(0)).open().await.unwrap();
        assert_eq!(named.next().await.unwrap().offset, 0);
    });
}

#[test]
fn imported_dead_letters_are_skipped_only_beside_their_originals() {
    let cluster = cluster_of(1);
    let records = [record("in", "original"), dead_letter(0, "copy"), dead_letter(99, "retry")];
    cluster.block_on(cluster.client("n1").append(&records)).unwrap();
    let file = cluster.data("export").display().to_string();
    cluster.run_via("n1", &["export", &file]).ok();
    for (topic, filter, expected) in
        [("all", &[][..], "original\nretry\n"), ("again", &["--stream", "failed"], "copy\nretry\n")]
    {
        create_topic(&cluster, topic, 2);
        let imported = cluster.run_via("n1", &[&["import", &file, "--topic", topic], filter].concat());
        assert_eq!((imported.code, imported.err.contains("dead letters")), (0, topic == "again"));
        let worker = ["--dead-letter", "failed", "--exec", "grep -oE 'original|copy|retry'"];
        let consume = ["consume", "c", "--topic", topic, "-o", "start", "--until-end"];
        assert_eq!(cluster.run_via("n1", &[&consume[..], &worker].concat()).out, expected);
    }
}
