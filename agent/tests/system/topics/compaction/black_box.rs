//! Writers update and delete keys while agents are killed and replicas move. Each reader must then have the true table.
//!
//! `QUORATE_PHASES` makes the run longer.

use super::readers::{Kind, Reader, Table};
use super::{create, run};
use crate::harness::api::API;
use crate::harness::cluster::{Cluster, wait_until};
use crate::kafka::fixture::KAFKA;
use crate::topics::moves::{configure, join, wait_topic};
use quorate::client::Topic;
use quorate::record::Record;
use quorate::topics::TopicState;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, thread};

const KEYS_PER_WRITER: u64 = 30;
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// A writer with keys of its own, so that it knows their true values.
struct Writer {
    name: char,
    writes: u64,
    table: Table,
}

impl Writer {
    async fn write_until(mut self, topic: Topic, stop: Arc<AtomicBool>) -> Self {
        let random = RandomState::new();
        while !stop.load(Ordering::Relaxed) {
            self.writes += 1;
            let (id, drawn) = (format!("{}{}", self.name, self.writes), random.hash_one(self.writes));
            // Keys with high numbers change rarely, so their records must survive many rounds.
            let key = format!("{}{}", self.name, (drawn >> 32) % (1 + (drawn >> 8) % KEYS_PER_WRITER));
            let records = [if drawn.is_multiple_of(4) {
                self.table.remove(&key);
                Record::tombstone(key)
            } else {
                self.table.insert(key.clone(), id.clone());
                Record { key, ..Record::of(id.clone()) }
            }];
            loop {
                tokio::time::sleep(WRITE_INTERVAL).await;
                if topic.append_once(&id, &records).await.is_ok() {
                    break;
                }
            }
            if self.writes.is_multiple_of(25) {
                let _ = topic.compact().await;
            }
        }
        self
    }
}

#[test]
fn every_reader_has_the_true_table_or_an_error_after_kills_and_moves() {
    let phases = env::var("QUORATE_PHASES").map_or(2, |text| text.parse().unwrap());
    let mut cluster = Cluster::new();
    cluster.start("n1", &[&["--bootstrap"], &API[..], &KAFKA].concat());
    ["n2", "n3"].iter().for_each(|name| join(&mut cluster, name));
    cluster.wait_group(3, 0);
    configure(&cluster, "--set stabilization=100ms --set flaps_max=16 --set flap_window=10s");
    create(&cluster, 3, Duration::from_secs(8));
    let topic = cluster.block_on(cluster.client("n1").topic("t")).unwrap();
    let mut writers = ['a', 'b'].map(|name| Writer { name, writes: 0, table: Table::new() });
    let kinds = Kind::WITH_POSITION.into_iter().chain(Kind::FROM_START);
    let mut steady = Vec::from_iter(kinds.map(|kind| Reader::new(&cluster, kind, "steady")));
    let mut slow = Kind::WITH_POSITION.map(|kind| Reader::new(&cluster, kind, "slow"));

    for phase in 0..phases {
        let stop = Arc::new(AtomicBool::new(false));
        let writing = writers.map(|writer| cluster.spawn_task(writer.write_until(topic.clone(), stop.clone())));
        replace_agent(&mut cluster, phase + 2, &mut steady);
        stop.store(true, Ordering::Relaxed);
        writers = writing.map(|task| cluster.block_on(task).unwrap());
        let truth: Table = writers.iter().flat_map(|writer| writer.table.clone()).collect();
        let mut rebuilt = Reader::new(&cluster, Kind::View, &format!("rebuilt{phase}"));
        let some_slow = slow.iter_mut().filter(|_| phase % 3 != 2);
        for reader in steady.iter_mut().chain(some_slow).chain([&mut rebuilt]) {
            reader.read_to_end(&cluster);
            assert_eq!(reader.table, truth, "{} in phase {phase}", reader.name);
        }
    }
    let topic = wait_topic(&cluster, "each shard was compacted", |topic| {
        topic.shards.iter().all(|shard| shard.compaction.is_some_and(|it| it.boundary > it.live_records))
    });
    println!("rounds: {}", topic.shards.iter().filter_map(|shard| Some(shard.compaction?.rounds)).sum::<u64>());
    println!("writes: {}", writers.iter().map(|writer| writer.writes).sum::<u64>());
    steady.iter().chain(&slow).for_each(|reader| println!("{} has restarted {} times", reader.name, reader.restarts));
}

/// Moves the replicas of the agent with this number to a new one, and kills another while `readers` read.
fn replace_agent(cluster: &mut Cluster, number: u32, readers: &mut [Reader]) {
    let [outgoing, victim, newcomer] = [0, 1, 2].map(|later| format!("n{}", number + later));
    join(cluster, &newcomer);
    read_during(cluster, readers, || {});
    read_during(cluster, readers, || cluster.signal(&victim, "KILL"));
    cluster.kill(&victim);
    cluster.restart(&victim, &[]);
    read_during(cluster, readers, || {
        wait_until("the agent is removed", || (run(cluster, &format!("remove {outgoing}")).code == 0).then_some(()));
    });
    cluster.kill(&outgoing);
    wait_topic(cluster, "the replicas have moved", |topic| {
        topic.state == TopicState::Ready && topic.shards.iter().all(|shard| shard.voters.contains(&newcomer))
    });
}

fn read_during(cluster: &Cluster, readers: &mut [Reader], fault: impl FnOnce()) {
    thread::scope(|scope| {
        readers.iter_mut().for_each(|reader| _ = scope.spawn(|| reader.try_read(cluster)));
        fault();
    });
}
