//! Tests of worker groups, in the library and with `consume --topic`.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use crate::topics::fixture::{cluster_of, create_topic};
use quorate::client::{ClientError, Code, Item, ShardError, Start, Topic, Worker};
use quorate::record::Record;
use quorate_certs::Role;
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;
use tokio::time::timeout;

fn new_topic(cluster: &Cluster, shards: u32) -> Topic {
    create_topic(cluster, "orders", shards);
    cluster.block_on(cluster.client("n1").topic("orders")).unwrap()
}

/// Appends `count` records to each shard.
fn fill(cluster: &Cluster, topic: &Topic, batch: &str, count: usize) {
    let records = vec![Record::of("order"); count];
    for shard in topic.shards() {
        wait_until("the append succeeds", || cluster.block_on(shard.append_once(batch, &records)).ok());
    }
}

#[track_caller]
fn next(cluster: &Cluster, worker: &mut Worker) -> Result<Item, ShardError> {
    cluster.block_on(async { timeout(WAIT_TIMEOUT, worker.next()).await }).expect("a record or an error arrives")
}

fn code_of(error: &ShardError) -> Option<Code> {
    if let ClientError::Failed(failure) = &error.cause { Some(failure.code) } else { None }
}

/// The number of processed records of each shard.
#[derive(Default)]
struct Progress(BTreeMap<u32, u64>);

impl Progress {
    /// Asserts that the record is the next one of its shard.
    #[track_caller]
    fn add(&mut self, shard: u32, offset: u64) {
        let count = self.0.entry(shard).or_default();
        assert_eq!(offset, *count, "shard {shard} repeats or skips a record");
        *count += 1;
    }

    /// Lets each worker process a record, if it has one.
    fn step(&mut self, cluster: &Cluster, workers: &mut [Worker]) {
        for worker in workers {
            if let Ok(item) = cluster.block_on(async { timeout(Duration::from_millis(5), worker.next()).await }) {
                let item = item.unwrap();
                self.add(item.shard, item.offset);
                worker.done(&item);
            }
        }
    }

    #[track_caller]
    fn run_until(&mut self, cluster: &Cluster, workers: &mut [Worker], total: u64) {
        wait_until(&format!("{total} records are processed"), || {
            self.step(cluster, workers);
            (self.0.values().sum::<u64>() == total).then_some(())
        });
    }
}

#[test]
fn workers_share_a_topic_through_joins_failover_and_deletion() {
    let mut cluster = cluster_of(3);
    let topic = new_topic(&cluster, 4);
    let refused = cluster.block_on(topic.group("mailer").join()).unwrap_err();
    assert_eq!(code_of(&refused), Some(Code::NotFound), "a new group needs a start: {refused}");
    // The start is fixed by the join, and not when a shard is first opened.
    fill(&cluster, &topic, "skipped", 1);
    cluster.block_on(async { topic.group("mailer").begin(Start::End).join().await?.close().await }).unwrap();
    let mut progress = Progress((1..=4).map(|shard| (shard, 1)).collect());
    let refused = cluster.block_on(topic.group("mailer").stream("other").join()).unwrap_err();
    assert!(refused.to_string().contains("reads all records"), "{refused}");

    // The first worker has records of two shards in progress. It keeps only one shard once four workers run.
    let join = |cluster: &Cluster| cluster.block_on(topic.group("mailer").join()).unwrap();
    let mut first = join(&cluster);
    for shard in &topic.shards()[..2] {
        cluster.block_on(shard.append(&[Record::of("slow")])).unwrap();
    }
    let slow = [(); 2].map(|()| next(&cluster, &mut first).unwrap());
    slow.iter().for_each(|item| progress.add(item.shard, item.offset));
    wait_until("one worker owns all shards", || (first.shards().len() == 4).then_some(()));
    let mut workers: Vec<Worker> = (0..3).map(|_| join(&cluster)).collect();
    fill(&cluster, &topic, "during", 3);
    wait_until("another shard continues at a new worker", || {
        progress.step(&cluster, &mut workers);
        (progress.0[&3] == 4 || progress.0[&4] == 4).then_some(())
    });
    assert!(first.shards().starts_with(&[1, 2]), "a shard with a record in progress has moved");
    first.done(&slow[0]);
    slow.iter().for_each(|item| cluster.block_on(first.commit(item)).unwrap());
    workers.push(first);
    wait_until("each worker owns one shard", || workers.iter().all(|it| it.shards().len() == 1).then_some(()));
    progress.run_until(&cluster, &mut workers, 18);

    // A paused shard delivers its unfinished record again, with a new token.
    let shard = workers[0].shards()[0];
    let token = workers[0].token(shard);
    cluster.block_on(topic.shards()[shard as usize - 1].append(&[Record::of("again")])).unwrap();
    let item = next(&cluster, &mut workers[0]).unwrap();
    workers[0].pause(shard, Duration::from_millis(100));
    assert_eq!(next(&cluster, &mut workers[0]).unwrap(), item);
    assert!(workers[0].token(shard) > token);
    progress.add(shard, item.offset);
    workers[0].done(&item);

    // One worker closes, one is dropped, and the agent that leads the first shard fails.
    cluster.block_on(workers.remove(0).close()).unwrap();
    workers.remove(0);
    wait_until("each worker owns two shards", || workers.iter().all(|it| it.shards().len() == 2).then_some(()));
    let leader = wait_until("a leader is known", || cluster.block_on(topic.shards()[0].status()).ok()?.leader);
    cluster.kill(&leader);
    fill(&cluster, &topic, "after", 3);
    progress.run_until(&cluster, &mut workers, 31);

    let client = cluster.client(&cluster.running()[0]);
    wait_until("the topic is deleted", || cluster.block_on(client.delete_topic("orders")).ok());
    for worker in &mut workers {
        let error = next(&cluster, worker).unwrap_err();
        assert!(code_of(&error) == Some(Code::NotFound) && error.to_string().contains("orders was deleted"), "{error}");
        assert_eq!(next(&cluster, worker).unwrap_err(), error);
    }
}

/// Builds `quorate consume` for the group `name` of the topic `orders`. `--exec` commands run in the cluster's folder.
fn consume(cluster: &Cluster, name: &str, flags: &[&str]) -> Command {
    let args = ["consume", name, "--topic", "orders", "-o", "start"];
    let mut command = cluster.command_via("n1", &cluster.client_certs("app", Role::Append), &args);
    command.args(flags).current_dir(cluster.path(""));
    command
}

/// Starts a worker that writes its diagnostics to the file `log`.
fn start_worker(cluster: &Cluster, log: &str, flags: &[&str]) -> Program {
    Program::start(consume(cluster, "mailer", flags).stderr(File::create(cluster.path(log)).unwrap()))
}

fn read(cluster: &Cluster, file: &str) -> String {
    fs::read_to_string(cluster.path(file)).unwrap_or_default()
}

/// Returns the shard and offset of each complete JSON line in the file `done`.
fn done(cluster: &Cluster) -> Vec<(u32, u64)> {
    let text = read(cluster, "done");
    let records = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    records.map(|it| (it["shard"].as_u64().unwrap() as u32, it["offset"].as_u64().unwrap())).collect()
}

#[test]
fn join_and_signal_during_a_batch_repeat_no_record() {
    let cluster = cluster_of(1);
    let topic = new_topic(&cluster, 4);
    fill(&cluster, &topic, "first", 4);
    let gated = "echo $QUORATE_SHARD > busy; until [ -e gate ]; do sleep 0.05; done; cat >> done";
    let first = start_worker(&cluster, "first.log", &["--batch", "2", "--exec", gated]);
    let busy: u32 = wait_until("the first batch runs", || read(&cluster, "busy").trim().parse().ok());

    let second = start_worker(&cluster, "second.log", &["--exec", "cat >> done"]);
    wait_until("another shard is processed", || (done(&cluster).len() >= 4).then_some(()));
    let id_in = |log| read(&cluster, log).lines().next().unwrap().rsplit(' ').next().unwrap().to_owned();
    wait_until("the listing names both workers", || {
        let listed =
            cluster.run_via("n1", &["consumer", "show", "mailer", "--topic", "orders", "--format", "json"]).json();
        let workers: Vec<_> = listed["consumers"].as_array()?.iter().map(|row| &row["worker"]).collect();
        (*workers[busy as usize - 1] == id_in("first.log") && workers.iter().any(|id| **id == id_in("second.log")))
            .then_some(())
    });

    first.signal(Signal::TERM);
    wait_until("all other shards are processed", || (done(&cluster).len() == 12).then_some(()));
    assert!(done(&cluster).iter().all(|(shard, _)| *shard != busy) && first.try_wait().is_none());
    fs::write(cluster.path("gate"), "").unwrap();
    assert_eq!(first.wait().code(), Some(130));
    wait_until("all records are processed", || (done(&cluster).len() >= 16).then_some(()));
    second.signal(Signal::INT);
    assert_eq!(second.wait().code(), Some(130));
    let mut progress = Progress::default();
    done(&cluster).into_iter().for_each(|(shard, offset)| progress.add(shard, offset));
    assert_eq!(CommandOutput::run(&mut consume(&cluster, "mailer", &["--until-end"])).ok(), "");

    // Two workers with an end print each record once between them.
    let printed = CommandOutput::run(&mut consume(&cluster, "printer", &["-n", "3"])).ok().to_owned();
    assert_eq!(printed.lines().count(), 3);
    // Both outputs must be read at once, because a worker keeps its shard until its reader has taken the records.
    let print = || CommandOutput::run(&mut consume(&cluster, "printer", &["--until-end"]));
    let outputs = std::thread::scope(|scope| [0, 1].map(|_| scope.spawn(print)).map(|worker| worker.join().unwrap()));
    let printed = outputs.iter().fold(printed, |all, output| all + output.ok());
    let mut positions: Vec<&str> = printed.lines().map(|line| line.split(' ').next().unwrap()).collect();
    positions.sort_unstable();
    let expected: Vec<String> = (0..16).map(|i| format!("{}/{}", i / 4 + 1, i % 4)).collect();
    assert_eq!(positions, expected);
}

#[test]
fn record_that_always_fails_pauses_only_its_shard() {
    let cluster = cluster_of(1);
    let topic = new_topic(&cluster, 2);
    fill(&cluster, &topic, "first", 1);
    let fails = "[ $QUORATE_SHARD = 2 ] || exit 9";
    let worker = start_worker(&cluster, "worker.log", &["--exec", &format!("{fails}; cat >> done")]);
    let once = Program::start(&mut consume(&cluster, "once", &["--until-end", "--exec", fails]));
    let copier = Program::start(&mut consume(
        &cluster,
        "copier",
        &["--until-end", "--exec", fails, "--dead-letter", "failed", "--stream", &Record::of("").stream],
    ));
    wait_until("the shard is paused", || read(&cluster, "worker.log").contains("shard 1 is paused").then_some(()));
    assert!(read(&cluster, "worker.log").contains("`quorate consumer skip mailer --shard 1`"));
    cluster.block_on(topic.shards()[1].append(&[Record::of("later")])).unwrap();
    wait_until("the other shard continues", || (done(&cluster) == [(2, 0), (2, 1)]).then_some(()));
    let skip = ["consumer", "skip", "mailer", "--shard", "1", "--yes"];
    wait_until("the record can be skipped", || (cluster.run_via("n1", &skip).code == 0).then_some(()));
    assert!(worker.try_wait().is_none());

    assert_eq!((once.wait().code(), copier.wait().code()), (Some(9), Some(0)));
    let position =
        |name, index: usize| cluster.block_on(topic.shards()[index].consumer_info(name)).unwrap().unwrap().position;
    assert!(position("once", 0) == 0 && position("once", 1) > 0 && position("copier", 0) == 1);
    let dead = cluster.run_via("n1", &["tail", "--topic", "orders", "--stream", "failed", "--print", "%shard\\n"]);
    assert_eq!(dead.ok(), "1\n");
}
