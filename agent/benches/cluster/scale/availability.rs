//! The cases in which agents die.

use super::testbed::Testbed;
use crate::fleet::{RUNTIME, name};
use crate::settings::pick;
use quorate::client::{Client, ReadLevel, TailFrom};
use quorate::record::Record;
use quorate::topics::ShardInfo;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// How long a shard may take to serve before the case fails.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Returns a client for each shard, after an append through it.
fn connect(testbed: &Testbed, shards: &[&ShardInfo], value: &str) -> Vec<Client> {
    let client = testbed.client();
    let clients: Vec<Client> =
        shards.iter().map(|shard| RUNTIME.block_on(client.shard(shard.shard)).unwrap()).collect();
    append_to_all(&clients, value, Instant::now());
    clients
}

/// Appends `value` once to each shard, all at the same time. Returns the time from `since` until each acknowledgement,
/// sorted.
pub(super) fn append_to_all(shards: &[Client], value: &str, since: Instant) -> Vec<Duration> {
    let append = |shard: &Client| {
        let (shard, value) = (shard.clone(), value.to_owned());
        async move {
            while let Err(error) = shard.append_once(&value, &[Record::of(value.clone())]).await {
                assert!(since.elapsed() < TIMEOUT, "shard {} does not serve: {error}", shard.shard_number());
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            since.elapsed()
        }
    };
    let mut times = RUNTIME.block_on(async { shards.iter().map(append).collect::<JoinSet<_>>().join_all().await });
    times.sort();
    times
}

/// Kills each of three agents in turn, and measures when connected clients can append to the shards that it led.
pub(crate) fn failover(_: Option<Duration>) {
    println!(
        "60 shards on 3 agents; kill -9 of an agent, until a connected client has appended to each shard that it led"
    );
    let mut testbed = Testbed::new(3, None);
    testbed.create_topic("t", pick(60, 3));
    let mut worst = Duration::ZERO;
    for machine in 0..pick(3, 1) {
        let (topic, name) = (testbed.settled("t"), name(machine));
        let led: Vec<_> = topic.shards.iter().filter(|shard| shard.leader.as_ref() == Some(&name)).collect();
        if led.is_empty() {
            continue;
        }
        let clients = connect(&testbed, &led, &format!("before-{name}"));
        let killed = Instant::now();
        testbed.kill(machine);
        let times = append_to_all(&clients, &format!("after-{name}"), killed);
        let (first, median, last) = (times[0], times[times.len() / 2], times[times.len() - 1]);
        println!("  {name} led {} shards: first {first:.2?}, median {median:.2?}, all {last:.2?}", led.len());
        worst = worst.max(last);
        testbed.restart(machine);
    }
    println!("all shards serve within {worst:.2?} (target 2 s)");
}

/// Kills the voters of the main log, and checks that the shards with a majority serve, also after a restart of all.
pub(crate) fn main_down(_: Option<Duration>) {
    println!("18 shards on 9 agents; kill -9 of the three voters of the main log");
    let mut testbed = Testbed::new(pick(9, 6), None);
    let topic = testbed.create_topic("t", pick(18, 2));
    let voters = RUNTIME.block_on(testbed.client().status()).unwrap().voters;
    assert_eq!(voters.len(), 3, "{voters:?}");
    let has_majority = |shard: &&ShardInfo| shard.voters.iter().filter(|name| !voters.contains(name)).count() >= 2;
    let shards: Vec<_> = topic.shards.iter().filter(has_majority).collect();
    assert!(!shards.is_empty(), "no shard has a majority outside {voters:?}");
    connect(&testbed, &shards, "before");

    // All at once, because the main log would replace a dead voter with a learner while it has a quorum.
    let killed = Instant::now();
    testbed.running().into_iter().filter(|machine| voters.contains(&name(*machine))).for_each(|m| testbed.kill(m));
    connect(&testbed, &shards, "without");
    println!("  {} shards have a majority; a new client appended to all after {:.2?}", shards.len(), killed.elapsed());

    let others = testbed.running();
    others.iter().for_each(|machine| testbed.kill(*machine));
    let restarted = Instant::now();
    others.iter().for_each(|machine| testbed.restart(*machine));
    let clients = connect(&testbed, &shards, "restarted");
    println!("  after kill -9 and a restart of the other six, it did so after {:.2?}", restarted.elapsed());

    RUNTIME.block_on(async {
        for shard in &clients {
            let (mut tail, mut values) =
                (shard.tail(TailFrom { read: ReadLevel::Linear, ..TailFrom::default() }), vec![]);
            while let Some(item) = tail.next().await {
                values.push(item.unwrap().stored.record.value);
            }
            assert_eq!(values, ["before", "without", "restarted"], "shard {}", shard.shard_number());
        }
    });
    assert_eq!(RUNTIME.block_on(testbed.client().status()).unwrap().leader, None, "the main log has a leader");
    println!("each of these shards has its three records, and the main log has no leader");
}
