//! Tests of SQL views that follow a topic, and of clients whose shards move to other agents.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::database::{Db, shared_server};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use crate::topics::fixture::{cluster_of, create_topic, shard_folders};
use crate::topics::producers::{numbers, record};
use quorate::client::{Client, ShardAppended, TailFrom, Topic};
use quorate::record::Record;
use quorate::view::{Database, Mapping, Postgres, Sqlite, TopicView, View, ViewError};
use quorate_certs::Role;
use serde_json::json;
use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Counts all records in one row, which every shard writes, and counts those that arrive out of order for their key.
const MAPPING: &str = r#"
schema = """
CREATE TABLE total (records bigint NOT NULL);
INSERT INTO total VALUES (0);
CREATE TABLE keys (name text PRIMARY KEY, shard bigint NOT NULL, last bigint NOT NULL, late bigint NOT NULL);
"""
[[on]]
sql = """
UPDATE total SET records = records + 1;
INSERT INTO keys SELECT CAST(:key AS text), CAST(:shard AS bigint), CAST(:value AS bigint), 0
WHERE CAST(:key AS text) IS NOT NULL
ON CONFLICT (name) DO UPDATE
SET last = excluded.last, late = keys.late + CASE WHEN excluded.last > keys.last THEN 0 ELSE 1 END;
"""
[[on]]
type = "poison"
sql = "UPDATE total SET records = NULL"
"#;

/// A topic, and the database of its views.
struct Subject<'a> {
    cluster: &'a Cluster,
    client: Client,
    topic: Topic,
    db: Db,
}

impl<'a> Subject<'a> {
    /// Creates a topic with the name of the kind of database.
    fn new(cluster: &'a Cluster, db: Db, shards: u32) -> Self {
        println!("with {db:?}");
        create_topic(cluster, db.kind(), shards);
        let client = cluster.client("n1");
        Self { cluster, topic: cluster.block_on(client.topic(db.kind())).unwrap(), client, db }
    }

    fn append(&self, numbers: Range<u64>) {
        self.cluster.block_on(async {
            let mut writer = self.topic.writer();
            for number in numbers {
                writer.send(&record(number)).await.unwrap();
            }
            writer.finish().await.unwrap();
        });
    }

    fn mapped(&self, mapping: &str) -> TopicView {
        let mapping: Mapping = mapping.parse().unwrap();
        let database: Database = match &self.db {
            Db::Postgres(url) => Postgres::new(url).unwrap().mapping(&mapping).unwrap().into(),
            Db::Sqlite(path) => Sqlite::new(path).mapping(&mapping).unwrap().into(),
        };
        View::new(&self.client, "mapped", database).unwrap().take_over().of_topic(self.topic.name())
    }

    /// Builds a command from words that are separated by spaces. `VIEW`, `DB` and `TOPIC` are placeholders.
    fn command(&self, line: &str) -> Command {
        let line =
            line.replace("VIEW", "view DB --name all").replace("TOPIC", "--topic DB").replace("DB", self.db.kind());
        let (certs, words) = (self.cluster.client_certs("admin", Role::Admin), line.split(' ').collect::<Vec<_>>());
        let mut command = self.cluster.command_via("n1", &certs, &words);
        command.env("QUORATE_URL", self.db.url());
        command
    }

    #[track_caller]
    fn run(&self, line: &str) -> CommandOutput {
        CommandOutput::run(&mut self.command(line))
    }

    #[track_caller]
    fn fails(&self, line: &str, code: i32, text: &str) {
        let output = self.run(line);
        assert!(output.code == code && output.err.contains(text), "{line}: {} {}", output.code, output.err);
    }

    /// Asserts that the mapped view has applied `records` records, each once and in the order of its key.
    #[track_caller]
    fn assert_applied(&self, records: u64) {
        assert_eq!(self.db.query("SELECT records FROM total"), [records.to_string()]);
        for row in self.db.query("SELECT name, shard, late FROM keys") {
            let key = row.split('|').next().unwrap();
            assert_eq!(row, format!("{key}|{}|0", self.topic.of_key(key).shard_number()));
        }
    }

    #[track_caller]
    fn wait_for(&self, view: &TopicView, written: ShardAppended) {
        let waiting = async { timeout(WAIT_TIMEOUT, view.wait_for(written.shard, written.appended.last)).await };
        self.cluster.block_on(waiting).unwrap().unwrap();
    }
}

#[test]
fn view_applies_each_record_of_a_topic_once() {
    let (cluster, server) = (cluster_of(1), shared_server());
    for db in [Db::sqlite(&cluster.path("view.db"))].into_iter().chain(server.as_deref().map(Db::postgres)) {
        let subject = Subject::new(&cluster, db, 3);
        default_table_has_a_position_and_a_pin_for_each_shard(&subject);
        mapping_survives_takeovers_and_rejected_records(&subject);
        other_sources_are_refused_until_a_rebuild(&subject);
    }
}

fn default_table_has_a_position_and_a_pin_for_each_shard(subject: &Subject<'_>) {
    subject.append(0..300);
    let ends = subject.cluster.block_on(subject.topic.describe()).unwrap().shards;
    let expected: Vec<_> = ends.iter().map(|it| json!({"shard": it.shard, "position": it.next})).collect();
    // Both processes try to create the view.
    let other = Program::start(subject.command("VIEW TOPIC --until-end --pin").stdout(Stdio::null()));
    assert_eq!(subject.run("--format json VIEW TOPIC --until-end --pin").json()["shards"], json!(expected));
    assert!(other.wait().success());
    let expected: Vec<_> = ends.iter().map(|it| format!("{}|{}", it.shard, it.next)).collect();
    assert_eq!(subject.db.query("SELECT shard, count(*) FROM \"all\" GROUP BY shard ORDER BY shard"), expected);
    let rows =
        subject.db.query("SELECT substr(name, 5), next_offset FROM quorate_views WHERE name <> 'all' ORDER BY 1");
    assert_eq!(rows, expected);
    let consumers = subject.run("--format json consumer show view/all TOPIC").json();
    assert!(ends.len() == 3 && (0..3).all(|i| consumers["consumers"][i]["lag"] == 0), "{consumers}");
    let pins = subject.run("--format json log pins TOPIC").json();
    assert!((0..3).all(|i| pins["pins"][i]["offset"] == ends[i].next), "{pins}");
    subject.run("log unpin view/all TOPIC").ok();
    subject.fails("log unpin view/all TOPIC", 8, "no shard has a pin");

    assert!(subject.run("VIEW TOPIC --check").ok().contains("matches the topic"));
    subject.db.query(&format!("DELETE FROM \"all\" WHERE shard = {} AND \"offset\" = 1", ends[2].shard));
    subject.fails("VIEW TOPIC --check", 9, "differs from the topic");
    let running = Program::start(subject.command("VIEW TOPIC").stderr(Stdio::null()));
    subject.append(300..330);
    wait_until("the view follows", || (subject.db.query("SELECT count(*) FROM \"all\"") == ["329"]).then_some(()));
    subject.run("VIEW TOPIC --rebuild").ok();
    assert_eq!(running.wait().code(), Some(5));
    assert_eq!(subject.db.query("SELECT count(*) FROM \"all\""), ["330"]);
}

fn mapping_survives_takeovers_and_rejected_records(subject: &Subject<'_>) {
    let (cluster, mut runs) = (subject.cluster, Vec::new());
    for first in [330, 530, 730] {
        let view = subject.mapped(MAPPING);
        runs.push(cluster.spawn_task(async move { view.run().await }));
        subject.append(first..first + 199);
        let written = cluster.block_on(subject.topic.append(&[record(first + 199)])).unwrap();
        subject.wait_for(&subject.mapped(MAPPING), written);
    }
    runs.iter().for_each(|run| run.abort());
    let view = subject.mapped(MAPPING);
    // An aborted run may still take a shard over.
    let positions = wait_until("the view catches up", || cluster.block_on(view.catch_up()).ok());
    subject.assert_applied(930);
    assert_eq!(cluster.block_on(view.positions()).unwrap(), positions);
    assert!(cluster.block_on(view.check()).unwrap().is_equal());
    assert_matches!(cluster.block_on(view.wait_for(99, 0)), Err(ViewError::Invalid { .. }));

    let poison = cluster.block_on(subject.topic.append(&[Record { kind: "poison".into(), ..record(931) }])).unwrap();
    subject.append(932..1000);
    let Err(ViewError::Shard { shard, cause }) = cluster.block_on(view.catch_up()) else { panic!("it is rejected") };
    assert_eq!(shard, poison.shard);
    assert_matches!(*cause, ViewError::Rejected { first, .. } if first == poison.appended.first, "{cause}");
    cluster.block_on(subject.mapped(&MAPPING.replace("poison", "other")).catch_up()).unwrap();
    subject.assert_applied(999);
}

fn other_sources_are_refused_until_a_rebuild(subject: &Subject<'_>) {
    let first = subject.topic.shards()[0].shard_number();
    subject.fails("VIEW --until-end", 10, "not from a single log");
    subject.fails(&format!("VIEW TOPIC --shard {first} --check"), 10, "not from a single log");
    subject.fails("VIEW --topic missing --until-end", 8, "missing");
    subject.run(&format!("view DB --name one --shard {first} --until-end")).ok();
    subject.fails("view DB --name one TOPIC --until-end", 10, "made from a single log");
    subject.run("view DB --name one TOPIC --rebuild").ok();
    assert_eq!(subject.db.query("SELECT count(*) FROM one"), ["999"]);

    // This is how the row of a recovered shard looks.
    subject.db.query(&format!("UPDATE quorate_views SET log_id = 'old' WHERE name = 'one/{first}'"));
    subject.fails("view DB --name one TOPIC", 10, &format!("shard {first}: the view was made from the log old"));
    subject.fails("view DB --name one TOPIC --resume", 10, &format!("shard {first}: the view has reached"));
    subject.fails("view DB --name one TOPIC --resume=5", 2, "name the shard");
    subject.fails("view DB --name one TOPIC --resume=999/5", 2, "does not belong to the topic");
    let end = subject.cluster.block_on(subject.topic.shards()[0].barrier()).unwrap();
    subject.run(&format!("view DB --name one TOPIC --resume={first}/{end} --until-end")).ok();
    subject.run("view DB --name one TOPIC --check").ok();

    let log = subject.cluster.path("view.log");
    let running = Program::start(subject.command("VIEW TOPIC").stderr(fs::File::create(&log).unwrap()));
    let stderr = || fs::read_to_string(&log).unwrap();
    wait_until("the view runs", || (stderr().matches("applying records").count() == 3).then_some(()));
    subject.run("topic delete DB --yes").ok();
    assert_eq!(running.wait().code(), Some(8), "{}", stderr());
    create_topic(subject.cluster, subject.db.kind(), 3);
    subject.run("append new TOPIC").ok();
    subject.fails("VIEW TOPIC", 10, "deleted and created again");
    subject.run("VIEW TOPIC --rebuild").ok();
    assert_eq!(subject.db.query("SELECT count(*) FROM \"all\""), ["1"]);
    assert_eq!(subject.db.query("SELECT count(*) FROM quorate_views WHERE name LIKE 'all%'"), ["4"]);
}

#[test]
fn view_continues_while_a_shard_is_unavailable() {
    let mut cluster = cluster_of(1);
    let db = Db::sqlite(&cluster.path("view.db"));
    let ShardAppended { shard, .. } = {
        let subject = Subject::new(&cluster, db.clone(), 2);
        cluster.block_on(subject.topic.append(&[record(1)])).unwrap()
    };
    cluster.stop("n1");
    let (folder, moved) = (shard_folders(&cluster, "n1")[&shard].clone(), cluster.path("moved"));
    fs::rename(&folder, &moved).unwrap();
    cluster.restart("n1", &[]);
    let client = cluster.pinned_with_timeout("n1", Duration::from_secs(1));
    let topic = wait_until("the topic is found", || cluster.block_on(client.topic("sqlite")).ok());
    let other =
        (2..).map(record).find(|it| !it.key.is_empty() && topic.of_key(&it.key).shard_number() != shard).unwrap();
    let written = wait_until("the append succeeds", || {
        cluster.block_on(topic.append_once("other", std::slice::from_ref(&other))).ok()
    });
    let view = View::new(&client, "v", Sqlite::new(db.url())).unwrap().of_topic("sqlite");
    wait_until("the other shard catches up", || {
        let error = cluster.block_on(view.catch_up()).unwrap_err();
        let is_applied =
            cluster.block_on(view.positions()).unwrap().get(&written.shard).is_some_and(|at| at.offset == 1);
        (is_applied && matches!(error, ViewError::Shard { shard: failed, .. } if failed == shard)).then_some(())
    });
    let run = cluster.spawn_task(async move { view.run().await });
    wait_until("the append succeeds", || {
        cluster.block_on(topic.append_once("later", std::slice::from_ref(&other))).ok()
    });
    wait_until("the other shard is followed", || (db.query("SELECT count(*) FROM v") == ["2"]).then_some(()));

    cluster.stop("n1");
    fs::rename(&moved, &folder).unwrap();
    cluster.restart("n1", &[]);
    wait_until("both shards are applied", || (db.query("SELECT count(*) FROM v") == ["3"]).then_some(()));
    assert!(!run.is_finished());
}

#[test]
fn writer_producer_tail_and_view_follow_a_shard_to_other_agents() {
    let mut cluster = cluster_of(1);
    let db = Db::sqlite(&cluster.path("view.db"));
    let subject = Subject::new(&cluster, db.clone(), 2);
    let (view, topic) = (subject.mapped(MAPPING), subject.topic);
    let (is_done, sent) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let (of, done, count) = (topic.clone(), Arc::clone(&is_done), Arc::clone(&sent));
    let load = cluster.spawn_task(async move {
        let (mut writer, mut producer) = (of.writer(), of.producer("loader").await.unwrap());
        while !done.load(Ordering::Relaxed) {
            let number = count.fetch_add(2, Ordering::Relaxed);
            let keyed = |prefix: &str, number| Record { key: format!("{prefix}{}", number % 7), ..record(number) };
            writer.send(&keyed("writer", number)).await.unwrap();
            producer.send(&keyed("producer", number + 1)).await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
        writer.finish().await.unwrap() + producer.close().await.unwrap().appended
    });
    let (mut tail, read) =
        (topic.tail(TailFrom { follow: true, ..TailFrom::default() }).unwrap(), Arc::new(AtomicU64::new(0)));
    let count = Arc::clone(&read);
    let reader = cluster.spawn_task(async move {
        let mut next = BTreeMap::new();
        while let Some(item) = tail.next().await {
            let item = item.unwrap();
            assert_eq!(next.insert(item.shard, item.offset + 1).unwrap_or(0), item.offset);
            count.fetch_add(1, Ordering::Relaxed);
        }
    });
    let running = cluster.spawn_task(async move { view.run().await });
    wait_until("records arrive", || (read.load(Ordering::Relaxed) > 10).then_some(()));

    // The clients know only the address of the agent that is removed.
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    wait_until("n1 is removed", || {
        (cluster.run_via("n2", &["--timeout", "30s", "remove", "n1", "--replace-with", "n2"]).code == 0).then_some(())
    });
    cluster.kill("n1");
    let before = sent.load(Ordering::Relaxed);
    wait_until("later records arrive", || {
        assert!(!load.is_finished() && !reader.is_finished() && !running.is_finished());
        (read.load(Ordering::Relaxed) > before + 10).then_some(())
    });
    is_done.store(true, Ordering::Relaxed);
    let records = cluster.block_on(load).unwrap();
    assert_eq!(numbers(&cluster, &topic), (0..sent.load(Ordering::Relaxed)).collect::<Vec<_>>());
    wait_until("the tail has all records", || (read.load(Ordering::Relaxed) == records).then_some(()));
    wait_until("the view has all records", || {
        (db.query("SELECT records FROM total") == [records.to_string()]).then_some(())
    });
    assert_eq!(db.query("SELECT sum(late) FROM keys"), ["0"]);
}
