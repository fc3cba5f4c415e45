//! Tests of the library's API for topics: routing, failover, the writer and the tail.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::topics::fixture::cluster_of;
use quorate::certs::{Identity, Role};
use quorate::client::{
    Client, ClientError, Code, ConnectOptions, Expect, Item, ReadLevel, RecordFilter, RetentionRequest, Start,
    TailFrom, Topic, TopicTail,
};
use quorate::record::Record;
use quorate::state::{Context, StateMachine};
use quorate::topics::{ShardInfo, TopicInfo, TopicOptions, TopicState};
use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

fn keyed(key: &str, value: impl ToString) -> Record {
    Record { key: key.into(), ..Record::of(value.to_string()) }
}

/// Returns a key that belongs to `shard`.
fn key_of(topic: &Topic, shard: u32) -> String {
    (0..).map(|i| format!("key-{i}")).find(|key| topic.of_key(key).shard_number() == shard).unwrap()
}

fn code_of(error: &ClientError) -> Option<Code> {
    if let ClientError::Failed(failure) = error { Some(failure.code) } else { None }
}

/// Returns a client that knows only the agent `name` at first.
fn client_via(cluster: &Cluster, name: &str, timeout: Duration) -> Client {
    let identity = Identity::load(&cluster.client_certs("app", Role::Admin)).unwrap();
    let options = ConnectOptions::new([cluster.addr(name).to_string()], identity).timeout(timeout);
    cluster.block_on(async { Client::new(options) }).unwrap()
}

async fn create(client: &Client, name: &str, shards: u32) -> Topic {
    assert!(client.create_topic(name, TopicOptions::new(shards)).await.unwrap().is_new);
    client.topic(name).await.unwrap()
}

fn wait_ready(cluster: &Cluster, topic: &Topic) -> TopicInfo {
    let is_whole = |shard: &ShardInfo| shard.state == TopicState::Ready && shard.voters.len() == 3;
    wait_until("all shards have three voters", || {
        cluster.block_on(topic.describe()).ok().filter(|info| info.shards.iter().all(is_whole))
    })
}

async fn read_all(topic: &Topic) -> Vec<Item> {
    let mut tail = topic.tail(TailFrom { read: ReadLevel::Linear, ..TailFrom::default() }).unwrap();
    let mut items = Vec::new();
    while let Some(item) = tail.next().await {
        items.push(item.unwrap());
    }
    items
}

async fn take(tail: &mut TopicTail, count: usize) -> Vec<Item> {
    let mut items = Vec::new();
    while items.len() < count {
        items.push(tail.next().await.unwrap().unwrap());
    }
    items
}

async fn append_to_each_shard(topic: &Topic) {
    for shard in topic.shards() {
        shard.append(&[Record::of("value")]).await.unwrap();
    }
}

fn follow(topic: &Topic) -> TopicTail {
    topic.tail(TailFrom { follow: true, ..TailFrom::default() }).unwrap().persistent()
}

/// Asserts that each of `keys` keys has exactly the values `0..count`, in order and in its own shard.
#[track_caller]
fn assert_ordered(topic: &Topic, items: &[Item], keys: usize, count: usize) {
    let mut values: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for Item { shard, stored, .. } in items {
        assert_eq!(*shard, topic.of_key(&stored.record.key).shard_number());
        let value = std::str::from_utf8(&stored.record.value).unwrap().parse().unwrap();
        values.entry(&stored.record.key).or_default().push(value);
    }
    assert_eq!(values.len(), keys);
    for (key, values) in values {
        assert_eq!(values, Vec::from_iter(0..count), "{key}");
    }
}

/// Polls `future` once, and drops it if it is not ready.
async fn poll_once<F: Future>(future: F) -> Option<F::Output> {
    tokio::select! {
        biased;
        output = future => Some(output),
        () = std::future::ready(()) => None,
    }
}

/// Waits until the requests of `shard` go to its leader.
fn wait_at_leader(cluster: &Cluster, shard: &Client) -> String {
    wait_until("the shard's client is at the leader", || {
        let status = cluster.block_on(shard.status()).ok()?;
        status.leader.filter(|leader| *leader == status.name)
    })
}

#[test]
fn keys_stay_in_order_when_leadership_moves_and_a_leader_is_killed() {
    const KEYS: usize = 24;
    let mut cluster = cluster_of(3);
    let client = client_via(&cluster, "n1", WAIT_TIMEOUT);
    cluster.block_on(client.create_topic("orders", TopicOptions::new(6))).unwrap();
    // Another agent finds the topic at once.
    let topic = cluster.block_on(client_via(&cluster, "n2", WAIT_TIMEOUT).topic("orders")).unwrap();
    wait_ready(&cluster, &topic);
    let (shard, mut tail) = (topic.of_key("0").clone(), follow(&topic));
    let (rounds_tx, mut rounds) = tokio::sync::watch::channel(0);
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let writing = cluster.spawn_task({
        let topic = topic.clone();
        async move {
            let (mut writer, mut round) = (topic.writer(), 0);
            while stopped.try_recv().is_err() {
                let mut pending = Vec::new();
                for key in 0..KEYS {
                    pending.push(writer.send(&keyed(&key.to_string(), round)).await.unwrap());
                }
                for pending in pending {
                    pending.await.unwrap();
                }
                round += 1;
                rounds_tx.send_replace(round);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            assert_eq!(writer.finish().await, Ok((round * KEYS) as u64));
            round
        }
    });
    let mut wait_for_progress = |cluster: &Cluster| {
        let before = *rounds.borrow();
        cluster.block_on(rounds.wait_for(|rounds| *rounds > before + 2)).unwrap();
    };
    let mut followed = cluster.block_on(take(&mut tail, KEYS));

    let first = wait_at_leader(&cluster, &shard);
    wait_until("leadership is transferred", || {
        cluster.block_on(shard.transfer(Some(&cluster.other_than(&first)))).ok()
    });
    let leader = wait_at_leader(&cluster, &shard);
    wait_for_progress(&cluster);

    cluster.kill(&leader);
    let killed = Instant::now();
    wait_for_progress(&cluster);
    println!("all shards accepted appends again after {:?}", killed.elapsed());
    assert_ne!(wait_at_leader(&cluster, &shard), leader);

    stop.send(()).unwrap();
    let count = cluster.block_on(writing).unwrap();
    assert_ordered(&topic, &cluster.block_on(read_all(&topic)), KEYS, count);
    followed.extend(cluster.block_on(take(&mut tail, (count - 1) * KEYS)));
    assert_ordered(&topic, &followed, KEYS, count);
}

#[test]
fn one_agent_without_replicas_is_enough() {
    let mut cluster = cluster_of(3);
    let (config, seed) = (cluster.path("relay.toml"), cluster.addr("n1").to_string());
    std::fs::write(&config, "shard_replicas_max = 0\n").unwrap();
    cluster.start("relay", &["--join", &seed, "--config", config.to_str().unwrap()]);
    cluster.wait_member("relay", "all members", |members| members.len() == 4);
    let client = cluster.pinned_with_timeout("relay", WAIT_TIMEOUT);
    let topic = cluster.block_on(create(&client, "orders", 3));
    let info = wait_ready(&cluster, &topic);
    assert!(info.shards.iter().all(|shard| !shard.target.contains(&"relay".to_owned())));
    let write = |values: std::ops::Range<usize>| async {
        let mut writer = topic.writer();
        for (value, key) in values.flat_map(|value| (0..12).map(move |key| (value, key))) {
            writer.send(&keyed(&key.to_string(), value)).await.unwrap();
        }
        writer.finish().await.unwrap();
    };
    let mut tail = follow(&topic);
    cluster.block_on(write(0..10));
    let mut followed = cluster.block_on(take(&mut tail, 120));
    // Requests about the agent stay at the agent that the client is pinned to.
    let tags = cluster.block_on(topic.shards()[0].tags(None, &Default::default())).unwrap();
    assert_eq!(tags.name, "relay");

    cluster.kill(info.shards[0].leader.as_ref().unwrap());
    let killed = Instant::now();
    cluster.block_on(write(10..20));
    println!("relayed appends were accepted again after {:?}", killed.elapsed());
    followed.extend(cluster.block_on(take(&mut tail, 120)));
    assert_ordered(&topic, &followed, 12, 20);

    // The client has learned the holders' addresses, but does not use them.
    let impatient = cluster.block_on(cluster.pinned("relay").shard(info.shards[0].shard)).unwrap();
    cluster.kill("relay");
    assert!(cluster.block_on(impatient.status()).is_err());
}

#[test]
fn shards_with_a_majority_serve_while_others_and_the_main_log_have_no_leader() {
    let mut cluster = cluster_of(5);
    let topic = cluster.block_on(create(&client_via(&cluster, "n1", WAIT_TIMEOUT), "orders", 5));
    let info = wait_ready(&cluster, &topic);
    let holds = |shard: &ShardInfo, agents: &[String]| agents.iter().all(|agent| shard.voters.contains(agent));
    let mut pairs = info.shards.iter().flat_map(|shard| shard.voters.windows(2));
    let survivors = pairs.find(|pair| !info.shards.iter().all(|shard| holds(shard, pair))).unwrap();
    let live = info.shards.iter().find(|shard| holds(shard, survivors)).unwrap().shard;
    let dead = info.shards.iter().find(|shard| !holds(shard, survivors)).unwrap().shard;
    for name in cluster.running().iter().filter(|name| !survivors.contains(name)) {
        cluster.kill(name);
    }
    cluster.wait_status(&survivors[0], "no leader", |status| status.leader.is_none());

    let client = client_via(&cluster, &survivors[0], WAIT_TIMEOUT);
    let topic = cluster.block_on(client.topic("orders")).unwrap();
    let (live_key, dead_key) = (key_of(&topic, live), key_of(&topic, dead));
    cluster.block_on(async {
        assert_eq!(client.topics().await.unwrap()[0].name, "orders");
        assert_eq!(code_of(&client.topic("other").await.unwrap_err()), Some(Code::NotFound));
        assert_eq!(client.shard(live).await.unwrap().shard_number(), live);

        // The shard without a leader fills its own buffer and no more, while the other one commits.
        let (mut writer, mut tail) = (topic.writer_within(5 << 20), follow(&topic));
        let stuck = keyed(&dead_key, "x".repeat(100_000));
        let mut first_stuck = writer.send(&stuck).await.unwrap();
        for sent in 1.. {
            assert!(sent <= 10, "the buffer of one shard is 1 MiB");
            writer.send(&stuck).await.unwrap();
            if writer.would_wait(&stuck) {
                break;
            }
        }
        assert!(poll_once(writer.send(&stuck)).await.is_none());
        for value in 0..20 {
            assert_eq!(writer.send(&keyed(&live_key, value)).await.unwrap().await.unwrap().shard, live);
        }
        assert!(poll_once(&mut first_stuck).await.is_none());
        assert_ordered(&topic, &take(&mut tail, 20).await, 1, 20);
    });

    // Records without a key skip the shards that have no leader, and are spread evenly over the others.
    let led: Vec<u32> = info.shards.iter().filter(|shard| holds(shard, survivors)).map(|shard| shard.shard).collect();
    wait_until("only the shards with a majority take turns", || {
        let topic = cluster.block_on(client.topic("orders")).ok()?;
        let mut turns: Vec<u32> = (0..2 * led.len()).map(|_| topic.next_shard().shard_number()).collect();
        turns.sort_unstable();
        turns.into_iter().eq(led.iter().flat_map(|shard| [*shard; 2])).then(|| {
            cluster.block_on(async {
                let mut writer = topic.writer();
                for _ in 0..256 * info.shards.len() {
                    assert!(led.contains(&writer.send(&Record::of("no key")).await.unwrap().shard()));
                }
                writer.finish().await.unwrap()
            })
        })
    });

    // Once that shard has stopped, its records are refused, and the errors name it.
    let impatient = client_via(&cluster, &survivors[1], Duration::from_secs(2));
    let topic = wait_until("the topic is found", || cluster.block_on(impatient.topic("orders")).ok());
    cluster.block_on(async {
        let mut writer = topic.writer();
        let error = writer.send(&keyed(&dead_key, 0)).await.unwrap().await.unwrap_err();
        assert!(error.to_string().starts_with(&format!("shard {dead}: ")), "{error}");
        assert_eq!(writer.send(&keyed(&dead_key, 1)).await.unwrap_err(), error);
        assert_eq!(writer.finish().await.unwrap_err().shards, [error]);
    });
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl StateMachine for Counter {
    type Command = i64;
    type Output = i64;
    type Event = i64;

    fn apply(&mut self, context: &mut Context<i64>, add: i64) -> i64 {
        self.0 += add;
        context.emit(self.0);
        self.0
    }
}

#[test]
fn shard_has_the_api_of_a_log() {
    let cluster = cluster_of(1);
    let client = client_via(&cluster, "n1", WAIT_TIMEOUT);
    cluster.block_on(async {
        let topic = create(&client, "orders", 3).await;
        assert!(!client.create_topic("orders", TopicOptions::new(3)).await.unwrap().is_new);
        let other_size = client.create_topic("orders", TopicOptions::new(4)).await.unwrap_err();
        assert_eq!(code_of(&other_size), Some(Code::Conflict));
        let [shard, other, _] = topic.shards() else { panic!("{topic:?}") };
        let (key, other_key) = (key_of(&topic, shard.shard_number()), key_of(&topic, other.shard_number()));
        let record = [keyed(&key, "value")];

        let mixed = [keyed(&key, 0), keyed(&other_key, 0)];
        assert_eq!(code_of(&shard.append(&mixed).await.unwrap_err()), Some(Code::Invalid));
        assert_matches!(topic.append(&mixed).await, Err(ClientError::Invalid { .. }));

        assert_eq!(shard.append_once("id", &record).await.unwrap().first, 0);
        assert!(topic.append_once("id", &record).await.unwrap().appended.deduped);
        assert!(shard.append_if(&record, &[Expect::Next(0)]).await.unwrap_err().conflict().is_some());
        assert_eq!(shard.append_if(&record, &[Expect::Next(1)]).await.unwrap().first, 1);
        let mut producer = shard.producer("loader").await.unwrap();
        assert_eq!(producer.append(&record).await.unwrap().first, 2);
        producer.close().await.unwrap();
        assert_eq!(shard.stream_info(&record[0].stream).await.unwrap().unwrap().records, 3);
        assert_eq!(topic.describe().await.unwrap().shards.iter().map(|s| s.next).collect::<Vec<_>>(), [3, 0, 0]);

        let log_id = shard.log_id().await.unwrap();
        assert_eq!(shard.status().await.unwrap().log_id.as_ref(), Some(&log_id));
        assert!(shard.of_log(&log_id).tail(TailFrom::default()).next().await.unwrap().is_ok());
        assert!(other.of_log(&log_id).barrier().await.unwrap_err().conflict().is_some());

        let mut consumer = shard.consumer("mailer").begin(Start::First).open().await.unwrap();
        let item = consumer.next().await.unwrap();
        assert_eq!((item.shard, item.offset), (shard.shard_number(), 0));
        consumer.commit(&item).await.unwrap();
        consumer.close().await.unwrap();
        let mut consumer = shard.consumer("mailer").open().await.unwrap();
        assert_eq!(consumer.next().await.unwrap().offset, 1);
        assert!(other.consumers().await.unwrap().is_empty() && client.consumers().await.unwrap().is_empty());

        shard.pin("audit", 1).await.unwrap();
        assert!(shard.keep(RetentionRequest::Trim { before: 2 }).await.is_err());
        shard.keep(RetentionRequest::Trim { before: 1 }).await.unwrap();
        assert_eq!(read_all(&topic).await.iter().map(|item| item.offset).collect::<Vec<_>>(), [1, 2]);

        // The machine's own records must be accepted in whichever shard it runs.
        for shard in topic.shards() {
            let counter = shard.machine::<Counter>("counter").await.unwrap();
            assert_eq!(counter.submit(&5).await.unwrap().output, 5);
            assert_eq!(counter.submit_once("add-2", &2).await.unwrap().output, 7);
            counter.flush().await.unwrap();
            counter.snapshot().await.unwrap();
            let replica = shard.machine::<Counter>("counter").await.unwrap();
            assert_eq!(replica.read(ReadLevel::Linear, |counter| counter.0).await.unwrap(), 7);
        }
        assert_eq!(shard.shard(0).await.unwrap().barrier().await.unwrap(), 0, "the main log has no records");

        let mut shards = BTreeSet::new();
        for id in (0..12).map(|i| format!("id-{i}")) {
            let first = topic.append_once(&id, &[Record::of("no key")]).await.unwrap();
            let again = client.topic("orders").await.unwrap().append_once(&id, &[Record::of("no key")]).await.unwrap();
            assert!(
                again.appended.deduped && (again.shard, again.appended.first) == (first.shard, first.appended.first)
            );
            shards.insert(first.shard);
        }
        assert_eq!(shards.len(), 3);

        client.set_identity(Identity::load(&cluster.client_certs("reader", Role::Read)).unwrap()).unwrap();
        assert_eq!(code_of(&shard.append(&record).await.unwrap_err()), Some(Code::NotAuthorised));
        client.close().await;
        assert_matches!(other.barrier().await, Err(ClientError::Invalid { .. }));
    });
}

#[test]
fn handles_of_a_deleted_topic_never_reach_its_successor() {
    let cluster = cluster_of(1);
    let client = client_via(&cluster, "n1", WAIT_TIMEOUT);
    cluster.block_on(async {
        let old = create(&client, "orders", 1).await;
        // Each reader has its own handle, so that it must find out by itself.
        let [unused, for_tail, for_consumer] =
            [client.topic("orders").await, client.topic("orders").await, client.topic("orders").await]
                .map(Result::unwrap);
        old.append(&[Record::of("old")]).await.unwrap();
        let stream = Some(Record::of("").stream);
        let mut tail = for_tail.tail(TailFrom { follow: true, stream, ..TailFrom::default() }).unwrap().persistent();
        take(&mut tail, 1).await;
        let mut consumer = for_consumer.shards()[0].consumer("mailer").begin(Start::First).open().await.unwrap();
        consumer.next().await.unwrap();

        client.delete_topic("orders").await.unwrap();
        assert_eq!(code_of(&client.delete_topic("orders").await.unwrap_err()), Some(Code::NotFound));
        let new = create(&client, "orders", 1).await;
        for topic in [&old, &unused] {
            assert_eq!(code_of(&topic.append(&[Record::of("late")]).await.unwrap_err()), Some(Code::NotFound));
            assert_eq!(code_of(&topic.describe().await.unwrap_err()), Some(Code::NotFound));
        }
        assert_eq!(code_of(&tail.next().await.unwrap().unwrap_err().cause), Some(Code::NotFound));
        assert!(!consumer.next().await.unwrap_err().is_temporary());
        assert_eq!(code_of(&client.shard(old.shards()[0].shard_number()).await.unwrap_err()), Some(Code::NotFound));
        assert!(new.resume_tail(TailFrom::default(), RecordFilter::default(), &tail.positions()).is_err());
        assert_eq!(read_all(&new).await, []);
    });
}

#[test]
fn writer_and_tail_take_turns_and_survive_dropped_futures() {
    let cluster = cluster_of(1);
    let client = client_via(&cluster, "n1", WAIT_TIMEOUT);
    cluster.block_on(async {
        poll_once(client.create_topic("keyed", TopicOptions::new(3))).await;
        client.create_topic("keyed", TopicOptions::new(3)).await.unwrap();
        poll_once(client.topic("keyed")).await;
        let topic = client.topic("keyed").await.unwrap();
        // The smallest buffer holds one record for each shard, so most calls have to wait.
        let (mut writer, mut dropped) = (topic.writer_within(0), 0);
        for (value, key) in (0..10).flat_map(|value| (0..9).map(move |key| (value, key))) {
            while poll_once(writer.send(&keyed(&key.to_string(), value))).await.is_none() {
                dropped += 1;
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        assert!(writer.finish().await == Ok(90) && dropped > 0);

        // Each tail is dropped after a few records, and the next continues from its positions.
        let (mut items, mut positions) = (Vec::new(), BTreeMap::new());
        while items.len() < 90 {
            let mut tail = topic.resume_tail(TailFrom::default(), RecordFilter::default(), &positions).unwrap();
            let end = items.len() + 10;
            while items.len() < end {
                match poll_once(tail.next()).await {
                    Some(item) => items.push(item.unwrap().unwrap()),
                    None => tokio::time::sleep(Duration::from_millis(1)).await,
                }
            }
            positions = tail.positions();
        }
        assert_ordered(&topic, &items, 9, 10);

        // A tail from the end has positions before its first record, so that resuming it skips nothing.
        let mut tail = topic.tail(TailFrom { start: Start::End, follow: true, ..TailFrom::default() }).unwrap();
        while tail.positions().len() < 3 {
            assert!(poll_once(tail.next()).await.is_none());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(tail.positions().values().sum::<u64>(), 90);
        let from_offset = TailFrom { start: Start::Offset(0), ..TailFrom::default() };
        assert_matches!(topic.tail(from_offset.clone()), Err(ClientError::Invalid { .. }));
        let mut one_key = topic.tail(TailFrom { key: Some("4".into()), ..from_offset }).unwrap();
        assert_ordered(&topic, &take(&mut one_key, 10).await, 1, 10);

        // An invalid record stops its shard. Records without a key then take turns on the others, in runs.
        let topic = create(&client, "keyless", 3).await;
        let mut writer = topic.writer();
        let invalid = Record { stream: String::new(), ..keyed("key", 0) };
        let stopped = writer.send(&invalid).await.unwrap().await.unwrap_err();
        let mut shards = Vec::new();
        for _ in 0..1024 {
            shards.push(writer.send(&Record::of("no key")).await.unwrap().shard());
        }
        assert!(!shards.contains(&stopped.shard));
        assert_eq!(shards.chunk_by(|a, b| a == b).map(<[u32]>::len).collect::<Vec<_>>(), [256; 4]);
        let result = writer.finish().await.unwrap_err();
        assert_eq!((result.appended, result.shards), (1024, vec![stopped]));

        // Once both shards have records ready, neither is read to its end first.
        let (mut tail, mut seen) = (follow(&topic), Vec::new());
        while seen.len() < 1024 {
            seen.push(tail.next().await.unwrap().unwrap().shard);
            if seen.iter().all(|shard| *shard == seen[0]) {
                assert!(seen.len() < 512, "one shard has starved the other");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    });
}

#[test]
fn unread_tails_and_many_streams_do_not_block_other_shards() {
    let cluster = cluster_of(1);
    let client = client_via(&cluster, "n1", WAIT_TIMEOUT);
    cluster.block_on(async {
        let topic = create(&client, "orders", 2).await;
        let [large, small] = topic.shards() else { panic!("{topic:?}") };
        for _ in 0..12 {
            large.append(&[Record::of(vec![0; 512 << 10])]).await.unwrap();
        }
        // Together they exceed the receive window of one connection.
        let mut unread = Vec::new();
        for _ in 0..5 {
            let mut tail = large.tail(TailFrom::default());
            tail.next().await.unwrap().unwrap();
            unread.push(tail);
        }
        // More sessions than one connection has streams.
        let mut handles = Vec::new();
        for offset in 0..70 {
            let handle = client.shard(small.shard_number()).await.unwrap();
            assert_eq!(handle.append(&[Record::of("small")]).await.unwrap().first, offset);
            handles.push(handle);
        }
        assert_eq!(read_all(&topic).await.len(), 82);
        assert_eq!(small.tail(TailFrom::default()).next().await.unwrap().unwrap().offset, 0);
    });
}

/// The tail has begun to connect when its caller blocks the only thread of the runtime.
#[test]
fn tail_resumes_after_its_runtime_was_blocked_for_longer_than_the_timeout() {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let cluster = cluster_of(1);
    let client = client_via(&cluster, "n1", WAIT_TIMEOUT);
    cluster.block_on(async { append_to_each_shard(&create(&client, "orders", 2).await).await });
    let identity = Identity::load(&cluster.client_certs("app", Role::Admin)).unwrap();
    let options = ConnectOptions::new([cluster.addr("n1").to_string()], identity).timeout(TIMEOUT);
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let topic = Client::new(options).unwrap().topic("orders").await.unwrap();
        let mut tail = topic.tail(TailFrom::default()).unwrap();
        assert!(poll_once(tail.next()).await.is_none());
        std::thread::sleep(TIMEOUT + Duration::from_secs(1));
        take(&mut tail, 2).await;
        assert!(tail.next().await.is_none());
    });
}

/// A connecting tail holds the lock of its shard's session, which appends need too.
#[test]
fn tail_that_is_no_longer_polled_does_not_block_appends() {
    let cluster = cluster_of(1);
    let client = client_via(&cluster, "n1", WAIT_TIMEOUT);
    cluster.block_on(async {
        let topic = create(&client, "orders", 2).await;
        let mut tail = follow(&topic);
        assert!(poll_once(tail.next()).await.is_none());
        append_to_each_shard(&topic).await;
        take(&mut tail, 2).await;
    });
}
