//! Tests `--spread`: readers that are given only the leader's address use the followers and learners that are caught up.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use quorate::client::TailFrom;
use quorate::record::Record;
use quorate_certs::Role;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// A command that follows the log with `--spread`.
struct Reader {
    _program: Program,
    out: PathBuf,
    log: PathBuf,
}

impl Reader {
    fn start(cluster: &Cluster, via: &str, certs: &Path, id: usize, command: &str) -> Self {
        let (out, log) = (cluster.path(&format!("reader{id}.out")), cluster.path(&format!("reader{id}.log")));
        let flags = ["--spread", "--timeout", "60s", "--log", "quorate::client::entries=debug"];
        let mut command = cluster.command_via(via, certs, &command.split(' ').chain(flags).collect::<Vec<_>>());
        command.current_dir(cluster.path("")).stdout(File::create(&out).unwrap()).stderr(File::create(&log).unwrap());
        Self { _program: Program::start(&mut command), out, log }
    }

    /// Returns the agent at which the reader has last opened a tail of `shard`.
    fn agent(&self, shard: u64) -> Option<String> {
        let log = fs::read_to_string(&self.log).unwrap();
        Some(log.rsplit_once(&format!("reading shard {shard} from "))?.1.split_once('\n')?.0.to_owned())
    }

    #[track_caller]
    fn wait_agent(&self, name: &str) {
        wait_until(&format!("the reader uses {name}"), || (self.agent(0)? == name).then_some(()));
    }

    /// Waits until the reader has printed as many lines as there are `values`, and asserts that they contain these.
    #[track_caller]
    fn wait_values(&self, values: &[&str]) {
        let read = || Some(fs::read_to_string(&self.out).unwrap()).filter(|out| out.lines().count() >= values.len());
        let out = wait_until(&format!("the reader prints {values:?}"), read);
        assert!(out.lines().count() == values.len() && values.iter().all(|value| out.contains(value)), "{out}");
    }
}

fn run(cluster: &Cluster, via: &str, command: &str) -> CommandOutput {
    cluster.run_via(via, &command.split(' ').chain(["--timeout", "60s"]).collect::<Vec<_>>())
}

#[test]
fn readers_fall_back_to_the_leader_and_return() {
    let cluster = Cluster::of(2);
    let reader = Reader::start(&cluster, "n1", &cluster.client_certs("reader", Role::Read), 0, "tail -f");
    run(&cluster, "n1", "append first").ok();
    reader.wait_agent("n2");

    cluster.pause("n2");
    run(&cluster, "n1", "append second").ok();
    assert_eq!(run(&cluster, "n1", "tail --spread --print %value,").ok(), "first,second,");
    reader.wait_values(&["first", "second"]);
    reader.wait_agent("n1");

    cluster.signal("n2", "CONT");
    reader.wait_agent("n2");
    run(&cluster, "n1", "append third").ok();
    reader.wait_values(&["first", "second", "third"]);

    // A follower learns of a commit after the writer does, but a new tail waits for that.
    let client = cluster.client("n1").spread_reads();
    cluster.block_on(async {
        for _ in 0..20 {
            let appended = client.append(&[Record::of("more")]).await.unwrap();
            let (mut tail, mut last) = (client.tail(TailFrom::default()), None);
            while let Some(item) = tail.next().await {
                last = Some(item.unwrap().offset);
            }
            assert_eq!(last, Some(appended.last));
        }
    });
}

#[test]
fn readers_of_a_topic_avoid_the_leader_of_each_shard() {
    let cluster = Cluster::of(3);
    let (leader, admin) = (cluster.leader(), cluster.client_certs("admin", Role::Admin));
    run(&cluster, &leader, "topic create t --shards 2").ok();
    let readers = [(0, "tail -f --topic t"), (1, "consume workers --topic t -o start")]
        .map(|(id, command)| Reader::start(&cluster, &leader, &admin, id, command));
    wait_until("each shard is read from one of its followers", || {
        let topic = run(&cluster, &leader, "topic show t --format json").json();
        let avoids_leader = |reader: &Reader, shard: &serde_json::Value| {
            let agent = reader.agent(shard["shard"].as_u64().unwrap());
            agent.zip(shard["leader"].as_str()).is_some_and(|(agent, leader)| agent != leader)
        };
        let shards = topic["shards"].as_array().unwrap();
        readers.iter().all(|reader| shards.iter().all(|shard| avoids_leader(reader, shard))).then_some(())
    });
    run(&cluster, &leader, "append first --shard 1").ok();
    run(&cluster, &leader, "append second --shard 2").ok();
    readers.iter().for_each(|reader| reader.wait_values(&["first", "second"]));
}
