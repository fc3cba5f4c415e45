//! Tests of the topic's producer, and of `append - --id` and `import` across shards.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use crate::topics::fixture::{cluster_of, create_topic};
use quorate::client::{ClientError, ReadLevel, TailFrom, Topic, TopicProducerError};
use quorate::record::Record;
use quorate::topics::shard_index;
use quorate_certs::Role;
use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::ops::Range;
use std::process::{Command, Stdio};

/// Returns record `number` of the test input. Every tenth has no key.
pub(crate) fn record(number: u64) -> Record {
    let key = if number.is_multiple_of(10) { String::new() } else { format!("k{}", number % 17) };
    Record { key, ..Record::of(number.to_string()) }
}

fn lines(numbers: Range<u64>) -> String {
    numbers.map(|number| format!("{}:{number}\n", record(number).key)).collect()
}

fn json_lines(numbers: Range<u64>) -> String {
    let line = |n| format!("{{\"stream\":\"s{}\",\"key\":\"{}\",\"value\":{n}}}\n", n % 2, record(n).key);
    numbers.map(line).collect()
}

/// Returns the numbers of the topic's records, sorted. Asserts that each key is in its shard and in order.
#[track_caller]
pub(crate) fn numbers(cluster: &Cluster, topic: &Topic) -> Vec<u64> {
    let read = async || {
        let mut tail = topic.tail(TailFrom { read: ReadLevel::Linear, ..TailFrom::default() }).unwrap();
        let (mut numbers, mut last) = (Vec::new(), BTreeMap::new());
        while let Some(item) = tail.next().await {
            let item = item.ok()?;
            let Record { stream, key, value, .. } = item.stored.record;
            let number: u64 = str::from_utf8(&value).unwrap().parse().unwrap();
            if !key.is_empty() {
                assert_eq!(item.shard, topic.of_key(&key).shard_number());
                assert!(last.insert((stream, key), number) < Some(number), "record {number} is out of order");
            }
            numbers.push(number);
        }
        numbers.sort_unstable();
        Some(numbers)
    };
    wait_until("the topic can be read", || cluster.block_on(read()))
}

/// A new topic on the agent `n1`.
struct Subject<'a> {
    cluster: &'a Cluster,
    topic: Topic,
}

impl<'a> Subject<'a> {
    fn new(cluster: &'a Cluster, name: &str, shards: u32) -> Self {
        create_topic(cluster, name, shards);
        let client = cluster.client("n1");
        Self { cluster, topic: cluster.block_on(client.topic(name)).unwrap() }
    }

    /// Builds a command for the topic from words that are separated by spaces.
    fn command(&self, line: &str) -> Command {
        let words: Vec<&str> = line.split(' ').chain(["--topic", self.topic.name()]).collect();
        let mut command = self.cluster.command_via("n1", &self.cluster.client_certs("app", Role::Append), &words);
        command.current_dir(self.cluster.path(""));
        command
    }

    #[track_caller]
    fn pipe(&self, input: &str, line: &str) -> CommandOutput {
        CommandOutput::run_with_input(&mut self.command(line), input.as_bytes())
    }

    /// Writes `content` to a file, and imports it with `flags`.
    #[track_caller]
    fn import(&self, content: &str, flags: &str) -> CommandOutput {
        fs::write(self.cluster.path("input"), content).unwrap();
        self.pipe("", &format!("import input{flags}"))
    }

    #[track_caller]
    fn numbers(&self) -> Vec<u64> {
        numbers(self.cluster, &self.topic)
    }

    #[track_caller]
    fn assert_has(&self, expected: Range<u64>) {
        assert_eq!(self.numbers(), expected.collect::<Vec<_>>());
    }

    /// Runs the command `line`, whose id is `in`, on the records 0 to 99, and makes the last shard fail after record 49.
    /// Returns the records that were appended, which have a gap after record 49.
    fn interrupt(&self, line: &str, input: fn(Range<u64>) -> String) -> Vec<u64> {
        let mut command = self.command(line);
        let mut program = Program::start(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()));
        program.stdin.as_mut().unwrap().write_all(input(0..50).as_bytes()).unwrap();
        wait_until("the first records are appended", || (self.numbers().len() == 50).then_some(()));
        let last = self.topic.shards().last().unwrap().shard_number();
        self.pipe("", &format!("append - --id in --shard {last}")).one_error(5);
        program.stdin.as_mut().unwrap().write_all(input(50..100).as_bytes()).unwrap();
        let output = program.wait_with_output();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(5) && error.contains(&format!("shard {last}: ")), "{error}");
        let appended = self.numbers();
        assert!(appended.last() > Some(&(appended.len() as u64)), "other shards are ahead: {appended:?}");
        appended
    }
}

#[test]
fn inputs_are_appended_exactly_once_across_shards() {
    let cluster = cluster_of(1);
    producer_skips_by_shard_and_verifies_its_input(&Subject::new(&cluster, "library", 3));
    append_with_id_skips_by_shard_and_verifies_its_input(&Subject::new(&cluster, "lines", 3));
    let imported = Subject::new(&cluster, "imported", 2);
    import_skips_by_shard_and_verifies_its_input(&imported);
    export_and_import_copy_a_topic_to_more_shards(&imported, &Subject::new(&cluster, "copy", 3));
    import_recognises_streams_and_pieces_of_a_file(&Subject::new(&cluster, "pieces", 3));
}

fn producer_skips_by_shard_and_verifies_its_input(subject: &Subject<'_>) {
    let (cluster, topic) = (subject.cluster, &subject.topic);
    let load = |input: Vec<u64>, backlog: usize| {
        cluster.block_on(async {
            let mut producer = topic.producer("loader").await?.backlog_within(backlog);
            for number in input {
                producer.send(&record(number)).await?;
            }
            producer.close().await.map(|produced| (produced.appended, produced.skipped))
        })
    };
    cluster.block_on(async {
        let mut producer = topic.producer("loader").await.unwrap();
        for number in 0..100 {
            if number == 50 {
                producer.flush().await.unwrap();
                let invalid = producer.send(&Record { stream: String::new(), ..record(50) }).await;
                assert_matches!(invalid, Err(TopicProducerError::Invalid { .. }));
                topic.shards()[0].producer("loader").await.unwrap();
            }
            // The fenced shard may fail a later call already.
            if producer.send(&record(number)).await.is_err() {
                break;
            }
        }
        let Err(TopicProducerError::Shard(error)) = producer.close().await else { panic!("the shard is fenced") };
        assert_matches!(error.cause, ClientError::Fenced { .. }, "{error}");
    });
    // Opening the producer fences the appends that are still in flight.
    let reached = cluster.block_on(topic.producer("loader")).unwrap().resumes_after();
    let before = subject.numbers();
    assert!(before.last() == Some(&(reached - 1)) && (before.len() as u64) < reached, "{before:?}");

    let changed = (0..200).map(|number| if number == reached - 1 { 1000 } else { number }).collect();
    assert_eq!(load(changed, usize::MAX), Err(TopicProducerError::Changed { records: reached }));
    let short = TopicProducerError::Short { sent: reached - 1, expected: reached };
    assert_eq!(load((0..reached - 1).collect(), usize::MAX), Err(short));
    assert_eq!(load((0..200).collect(), 1), Err(TopicProducerError::Backlog { limit: 1 }));
    assert_eq!(subject.numbers(), before);

    assert_eq!(load((0..200).collect(), usize::MAX), Ok((200 - before.len() as u64, before.len() as u64)));
    assert_eq!(load((0..200).collect(), 0), Ok((0, 200)));
    subject.assert_has(0..200);

    cluster.block_on(async {
        topic.shards()[1].producer("single").await.unwrap().append(&[record(200)]).await.unwrap();
        let error = topic.producer("single").await.unwrap_err();
        assert_matches!(error.cause, ClientError::Conflict { .. }, "{error}");
    });
}

fn append_with_id_skips_by_shard_and_verifies_its_input(subject: &Subject<'_>) {
    const APPEND: &str = "append - --id in --key-separator :";
    let before = subject.interrupt(APPEND, lines);
    let last = *before.last().unwrap();
    let changed = lines(0..last) + "k1:1000\n" + &lines(last + 1..200);
    assert!(subject.pipe(&changed, APPEND).one_error(5).contains("differ"));
    assert!(subject.pipe(&lines(0..last), APPEND).one_error(5).contains(&format!("stdin has {last} lines")));
    // The same lines would go to other shards.
    assert!(subject.pipe(&lines(0..200), "append - --id in").one_error(5).contains("--key-separator"));
    subject.pipe(&lines(0..200), "append - --id in --key k1").one_error(5);
    assert_eq!(subject.numbers(), before);

    let invalid = subject.pipe(&(lines(0..150) + "no separator\n" + &lines(151..200)), APPEND);
    assert!(invalid.code == 1 && invalid.err.contains("correct line 151, then run the same"), "{}", invalid.err);
    assert!(invalid.err.contains(&format!("skipped {} of the lines", before.len())), "{}", invalid.err);
    assert_eq!(invalid.out.lines().count(), 150 - before.len());
    assert_eq!(subject.pipe(&lines(0..200), APPEND).ok().lines().count(), 50);
    assert_eq!(subject.pipe(&lines(0..200), APPEND).ok(), "");
    subject.assert_has(0..200);

    // The id selects the shard for the first line without a key, so short inputs are spread too.
    let first = subject.topic.shards()[0].shard_number();
    for id in ["a", "b", "c", "d"] {
        let output = subject.pipe("0\n", &format!("append - --id {id}"));
        assert!(output.ok().starts_with(&format!("{}/", first + shard_index(id.as_bytes(), 3))), "{}", output.out);
    }
}

fn import_skips_by_shard_and_verifies_its_input(subject: &Subject<'_>) {
    let before = subject.interrupt("import - --id in", json_lines);
    let last = *before.last().unwrap();
    let changed = json_lines(0..last) + &json_lines(1000..1100);
    subject.pipe(&changed, "import - --id in").one_error(5);
    subject.import(&changed, " --id in").one_error(5);
    subject.pipe(&json_lines(0..last), "import - --id in").one_error(5);
    assert_eq!(subject.numbers(), before);

    let too_large = format!("{{\"value\":\"{}\"}}\n", "x".repeat(2 << 20));
    let refused = subject.pipe(&(json_lines(0..150) + &too_large + &json_lines(151..200)), "import - --id in");
    assert!(refused.code == 1 && refused.err.contains("line 151 was refused"), "{}", refused.err);
    subject.assert_has(0..150);
    assert_eq!(subject.import(&json_lines(0..200), " --id in").ok(), "50 records appended, 150 before\n");
    subject.assert_has(0..200);
}

fn export_and_import_copy_a_topic_to_more_shards(old: &Subject<'_>, new: &Subject<'_>) {
    old.pipe("", "export old.ndjson").ok();
    let first = new.pipe("", "import old.ndjson");
    assert_eq!((first.ok(), first.err.as_str()), ("200 records appended\n", ""));
    assert_eq!(new.pipe("", "import old.ndjson").ok(), "0 records appended, 200 before\n");
    new.assert_has(0..200);

    assert_eq!(CommandOutput::run_with_input(&mut main_log(old, &["append", "-"]), b"200\n201\n").code, 0);
    let plain = CommandOutput::run(&mut main_log(old, &["export", "-"]));
    assert_eq!(new.import(plain.ok(), "").ok(), "2 records appended\n");
    new.assert_has(0..202);
}

fn main_log(subject: &Subject<'_>, args: &[&str]) -> Command {
    subject.cluster.command_via("n1", &subject.cluster.client_certs("app", Role::Append), args)
}

fn import_recognises_streams_and_pieces_of_a_file(subject: &Subject<'_>) {
    assert_eq!(subject.import(&json_lines(0..60), " --stream s0").ok(), "30 records appended\n");
    assert_eq!(subject.import(&json_lines(0..70), "").ok(), "40 records appended, 30 before\n");
    assert_eq!(subject.import(&json_lines(0..70), " --stream s1").ok(), "0 records appended, 35 before\n");

    subject.import(&json_lines(70..100), "").ok();
    assert_eq!(subject.import(&json_lines(0..100), "").ok(), "0 records appended, 100 before\n");
    assert!(subject.import(&json_lines(0..101), "").one_error(5).contains("but line 101 was not"));
    subject.assert_has(0..100);
}
