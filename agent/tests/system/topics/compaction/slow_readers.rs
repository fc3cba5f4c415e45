//! Tests of readers that a round or a trim passes.

use super::readers::json_lines;
use super::{compact_and_purge, create, run, single_agent, update};
use crate::harness::api::{Api, addr_in};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::program::Program;
use crate::harness::team_member::Member;
use crate::kafka::fixture::token;
use crate::topics::fixture::{cluster_of, shard_client};
use quorate::record::Record;
use quorate_certs::Role;
use quorate_protocol::api::{ReadLevel, Start, TailFrom};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::ops::Range;
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

/// The table has this many keys, with values that far exceed the buffers between an agent and its reader.
const KEYS: usize = 400;
const VALUE_BYTES: usize = 64 << 10;
const STREAM: &str = "shop/default";

/// Appends a record for each of `keys`, in order. Its type is `kind`, and it is a tombstone if that is `deleted`.
fn write(cluster: &Cluster, keys: Range<usize>, kind: &str) {
    let topic = cluster.block_on(cluster.client("n1").with_timeout(Duration::from_mins(1)).topic("t")).unwrap();
    for key in keys {
        let value = if kind == "old" { vec![b'x'; VALUE_BYTES] } else { Vec::new() };
        let record = if kind == "deleted" { Record::tombstone("") } else { Record::of(value) };
        let record = Record { stream: STREAM.into(), key: key.to_string(), kind: kind.into(), ..record };
        cluster.block_on(topic.append(&[record])).unwrap();
    }
}

/// A command that has printed its first record, and whose output is then not read.
struct Stalled {
    program: Program,
    stdout: BufReader<ChildStdout>,
    out: String,
}

impl Stalled {
    fn start(mut command: Command) -> Self {
        let mut program = Program::start(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
        let (mut stdout, mut out) = (BufReader::new(program.stdout.take().unwrap()), String::new());
        assert_ne!(stdout.read_line(&mut out).unwrap(), 0, "{:?}", program.wait_with_output());
        Self { program, stdout, out }
    }

    /// Reads the rest. Returns the type of the last record of each key, or the exit code and the error.
    fn finish(mut self) -> Result<BTreeMap<usize, String>, (i32, String)> {
        self.stdout.read_to_string(&mut self.out).unwrap();
        let output = self.program.wait_with_output();
        if !output.status.success() {
            return Err((output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap()));
        }
        let text = |record: &Value, field: &str| record[field].as_str().unwrap().to_owned();
        Ok(json_lines(&self.out).iter().map(|it| (text(it, "key").parse().unwrap(), text(it, "type"))).collect())
    }
}

/// Starts an agent with a full table, and `commands` that read its last records. The last one runs for a team.
fn stalled_readers(shards: u32, commands: &[&str]) -> (Cluster, Vec<Stalled>) {
    let cluster = cluster_of(1);
    create(&cluster, shards, Duration::ZERO);
    write(&cluster, 0..KEYS, "old");
    let (admin, team) = (cluster.client_certs("admin", Role::Admin), Member::new(&cluster, "shop/app").certs);
    let start = |(at, command): (usize, &&str)| {
        let line = format!("{command} --topic t -o -{KEYS} --format json --timeout 120s");
        let certs = if at + 1 == commands.len() { &team } else { &admin };
        Stalled::start(cluster.command_via("n1", certs, &Vec::from_iter(line.split(' '))))
    };
    let readers = commands.iter().enumerate().map(start).collect();
    (cluster, readers)
}

fn last_records_include_those_that_replace_them(shards: u32) {
    let commands = ["tail --read linear", "export -", "tail --read linear --stream shop/default"];
    let (cluster, readers) = stalled_readers(shards, &commands);
    let replaced = KEYS - 10..KEYS;
    write(&cluster, replaced.clone(), "new");
    run(&cluster, "topic compact t --wait").ok();
    for (reader, command) in readers.into_iter().zip(commands) {
        let table = reader.finish().unwrap();
        assert_eq!(table.len(), KEYS, "{command}");
        assert!(table.iter().all(|(key, kind)| (kind == "new") == replaced.contains(key)), "{command}: {table:?}");
    }
}

#[test]
fn last_records_of_a_shard_include_those_that_replace_them_during_the_read() {
    last_records_include_those_that_replace_them(1);
}

#[test]
fn last_records_of_a_topic_include_those_that_replace_them_during_the_read() {
    last_records_include_those_that_replace_them(2);
}

#[test]
fn read_of_the_last_records_fails_if_it_misses_a_tombstone() {
    let follow = format!("tail --read linear -f -n {KEYS}");
    let commands = ["tail --read linear", &follow, "export -", "tail --read linear --stream shop/default"];
    let (cluster, readers) = stalled_readers(1, &commands);
    write(&cluster, 0..1, "deleted");
    write(&cluster, KEYS..KEYS + 1, "new");
    compact_and_purge(&cluster);
    for (reader, command) in readers.into_iter().zip(commands) {
        let (code, error) = reader.finish().map(|table| table.get(&0).cloned()).expect_err(command);
        assert!(code == 10 && error.contains("discard the state"), "{command}: {error}");
    }
}

#[test]
fn library_counts_the_last_records_and_not_their_offsets() {
    let cluster = single_agent();
    update(&cluster, "a=one b=two c=three c=four c=five");
    compact_and_purge(&cluster);
    for (count, expected) in [(0, &[][..]), (2, &[1, 4]), (9, &[0, 1, 4])] {
        let from = TailFrom { start: Start::BeforeEnd(count), read: ReadLevel::Linear, ..TailFrom::default() };
        let mut tail = shard_client(&cluster, "n1", 1).tail(from);
        let offsets = std::iter::from_fn(|| Some(cluster.block_on(tail.next())?.unwrap().offset));
        assert_eq!(Vec::from_iter(offsets), expected);
    }
}

#[test]
fn readers_whose_tombstone_is_purged_or_trimmed_are_told_to_discard_their_state() {
    for is_trimmed in [false, true] {
        let cluster = single_agent();
        let api = Api::new(addr_in(&cluster.log("n1")).unwrap(), Some(&token(&cluster, "reader", "append")));
        let post = |path: &str| api.post(&format!("/v1/consumers/{path}&topic=t"), "");
        let owner = |it: &Value| format!("name=c&fence={}&cursor={}", it["fence"], it["cursor"].as_str().unwrap());
        update(&cluster, "a=one");
        let commands = ["consume c --shard 1 -o start --until-end", "consume g --topic t -o start --until-end"];
        for command in commands {
            run(&cluster, command).ok();
        }
        let page = api.get("/v1/records?topic=t&read=linear").ok();
        let resume = format!("topic=t&read=linear&cursor={}", page["cursor"].as_str().unwrap());
        update(&cluster, "a b=two");
        if is_trimmed {
            run(&cluster, "log trim --shard 1 --before 2 --yes").ok();
        } else {
            compact_and_purge(&cluster);
        }

        for command in commands {
            let failed = run(&cluster, command);
            assert_eq!(failed.code, if is_trimmed { 8 } else { 10 }, "{}", failed.err);
            let seek = if is_trimmed { "seek NAME start --shard 1`" } else { "seek NAME start --topic TOPIC`" };
            assert!(failed.err.contains("discard the state") && failed.err.contains(seek), "{}", failed.err);
        }
        for command in ["tail --topic t -o 1", "export - --topic t -o 1", "consume late --topic t -o 1 --until-end"] {
            let failed = run(&cluster, command);
            assert!(failed.code != 0 && failed.err.contains("discard the state"), "{command}: {}", failed.err);
        }
        let opened = post("open?name=c&lease=1m").ok();
        for (way, reply) in [
            ("poll", post(&format!("poll?{}", owner(&opened)))),
            ("open", post("open?name=new&offset=1")),
            ("page", api.get(&format!("/v1/records?{resume}"))),
            ("offset", api.get("/v1/records?topic=t&offset=1")),
            ("follow", *api.events(&format!("/v1/records/follow?{resume}"), &[]).unwrap_err()),
        ] {
            let problem = reply.problem(410, "trimmed");
            let hint = problem["hint"].as_str().unwrap();
            assert!(hint.starts_with("discard the state") && !hint.contains("`first`"), "{way}: {problem}");
            assert_eq!((&problem["discard_state"], problem["first"].is_u64()), (&true.into(), is_trimmed), "{way}");
        }

        post(&format!("close?{}", owner(&opened))).ok();
        post("seek?name=c&offset=start").ok();
        let page = post(&format!("poll?{}", owner(&post("open?name=c").ok()))).ok();
        assert_eq!(Vec::from_iter(page["records"].as_array().unwrap().iter().map(|it| &it["key"])), ["b"]);
    }
}

#[test]
fn new_consumer_at_a_stored_offset_fails_if_a_later_tombstone_is_purged() {
    let cluster = cluster_of(1);
    create(&cluster, 1, Duration::from_secs(5));
    update(&cluster, "a=one x=one a b=two");
    run(&cluster, "topic compact t --wait").ok();
    let first = run(&cluster, "consume stored --shard 1 -o 1 -n 1");
    wait_until("the tombstone is purged", || {
        run(&cluster, "topic compact t --wait").ok();
        (super::offsets(&cluster, "-o start") == [1, 3]).then_some(())
    });
    // On a very slow machine, the purge has come before the first run.
    let failed = if first.code == 0 { run(&cluster, "consume stored --shard 1 --until-end") } else { first };
    assert!(failed.one_error(10).contains("purged tombstones"));
}
