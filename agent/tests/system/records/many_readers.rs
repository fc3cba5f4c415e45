//! Tests readers that move between an agent's feed and its disk, and the limits on many readers.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::team_member::record;
use crate::topics::fixture::create_topic;
use futures_util::future::join_all;
use quorate::client::{Client, RetentionRequest, Start, Tail, TailFrom};
use quorate::record::Record;
use quorate_primitives::SplitMix64;
use quorate_protocol::limits::CLIENT_READERS_MAX;
use quorate_protocol::retention::Policy;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{sleep, timeout};

/// The stream whose policy shows only its newest records, and their number.
const CAPPED: &str = "capped";
const CAPPED_RECORDS: usize = 3;
const STREAMS: [&str; 5] = ["a", "b", CAPPED, "bulk", "quiet"];
const KEY: &str = "wanted";

/// What the test compares of a record: its stream, its key, and the size and first byte of its value.
type Summary = (String, String, usize, u8);

fn summary(record: &Record) -> Summary {
    (record.stream.clone(), record.key.clone(), record.value.len(), record.value[0])
}

fn following(stream: Option<&str>, next: u64) -> TailFrom {
    TailFrom { start: Start::Offset(next), stream: stream.map(Into::into), follow: true, ..TailFrom::default() }
}

/// Follows the log up to the offset in `end`, and publishes its position. It pauses and reconnects at random.
async fn read(client: Client, from: TailFrom, seed: u64, [position, end]: [Arc<AtomicU64>; 2]) -> Vec<(u64, Summary)> {
    let mut random = SplitMix64::new(seed);
    let open = |next| client.tail(TailFrom { start: Start::Offset(next), ..from.clone() }).persistent();
    let mut tail = open(0);
    let mut received = Vec::new();
    while position.load(Ordering::Relaxed) < end.load(Ordering::Relaxed) {
        if let Ok(item) = timeout(Duration::from_millis(50), tail.next()).await {
            let item = item.unwrap().unwrap_or_else(|error| panic!("{from:?}: {error}"));
            received.push((item.offset, summary(&item.stored.record)));
        }
        let next = tail.position().unwrap();
        position.store(next, Ordering::Relaxed);
        if random.below(60) == 0 {
            if random.below(2) == 0 {
                tail = open(next);
            }
            // The longest pauses exceed the time for which the feed holds an entry.
            sleep(Duration::from_millis(3_500 >> random.below(8))).await;
        }
    }
    received
}

#[test]
fn readers_get_the_log_while_they_move_between_feed_and_disk() {
    let seed = std::env::var("QUORATE_SEED").map_or(UNIX_EPOCH.elapsed().unwrap().as_secs(), |it| it.parse().unwrap());
    println!("QUORATE_SEED={seed}");
    let mut random = SplitMix64::new(seed);
    let mut cluster = Cluster::of(3);
    let client = cluster.client("n1").with_timeout(WAIT_TIMEOUT);
    let policy = Policy::new(None, None, Some(CAPPED_RECORDS as u64));
    cluster.block_on(client.keep(RetentionRequest::Stream { stream: CAPPED.into(), policy })).unwrap();

    let selections = [None, Some("a"), Some("a"), Some("b"), Some(CAPPED), Some("quiet")].map(|it| following(it, 0));
    let of_key = TailFrom { key: Some(KEY.into()), ..following(None, 0) };
    let end = Arc::new(AtomicU64::new(u64::MAX));
    let mut readers = Vec::new();
    for agent in cluster.running() {
        for from in selections.iter().chain([&of_key]) {
            let position = Arc::<AtomicU64>::default();
            let reading =
                read(cluster.pinned(&agent), from.clone(), random.next_u64(), [position.clone(), end.clone()]);
            readers.push((from, position, cluster.spawn_task(reading)));
        }
    }

    let mut log = BTreeMap::new();
    let mut append = |cluster: &Cluster, records: Vec<Record>| {
        let first = cluster.block_on(client.append_once(&format!("at-{}", log.len()), &records)).unwrap().first;
        log.extend((first..).zip(records.iter().map(summary)));
        log.len() as u64
    };
    let slowest = || readers.iter().map(|(_, position, _)| position.load(Ordering::Relaxed)).min().unwrap();
    for round in 0..6 {
        for _ in 0..40 {
            let mut random_record = |_| {
                let (stream, key) = (STREAMS[random.below(3) as usize], [KEY, "other"][random.below(2) as usize]);
                Record { stream: stream.into(), key: key.into(), ..Record::of(vec![random.below(256) as u8; 40]) }
            };
            append(&cluster, (0..3).map(&mut random_record).collect());
            std::thread::sleep(Duration::from_millis(random.below(30)));
        }
        match round {
            // More than the feed holds, and more than the windows of the readers that pause.
            1 => {
                for _ in 0..10 {
                    append(&cluster, vec![record("bulk", &"x".repeat(1 << 20))]);
                }
            }
            2 | 4 => {
                let leader = cluster.leader();
                cluster.kill(&leader);
                append(&cluster, vec![record("a", "after the leader")]);
                cluster.restart(&leader, &[]);
            }
            _ => {}
        }
        let before = wait_until("all readers have moved", || Some(slowest()).filter(|next| *next > 0));
        cluster.block_on(client.keep(RetentionRequest::Trim { before })).unwrap();
    }
    end.store(append(&cluster, STREAMS.map(|stream| record(stream, "last")).into()), Ordering::Relaxed);

    let capped: Vec<_> = log.iter().filter(|(_, it)| it.0 == CAPPED).map(|(offset, _)| *offset).collect();
    let may_be_hidden = &capped[..capped.len() - CAPPED_RECORDS];
    for (from, _, reading) in readers {
        let received = cluster.block_on(async { timeout(WAIT_TIMEOUT, reading).await }).unwrap().unwrap();
        let is_expected = |(offset, (stream, key, ..)): &(u64, Summary)| {
            from.stream.as_ref().is_none_or(|wanted| wanted == stream)
                && from.key.as_ref().is_none_or(|wanted| wanted == key)
                && (!may_be_hidden.contains(offset) || received.iter().any(|(got, _)| got == offset))
        };
        assert_eq!(received, Vec::from_iter(log.clone().into_iter().filter(is_expected)), "{from:?}");
    }
}

/// Opens `count` tails of the stream `wanted`, which has one record, and reads that.
async fn open_tails(log: &Client, count: usize) -> Vec<Tail> {
    let mut tails: Vec<_> = (0..count).map(|_| log.tail(following(Some("wanted"), 0)).persistent()).collect();
    for some in tails.chunks_mut(64) {
        assert!(join_all(some.iter_mut().map(Tail::next)).await.iter().all(|first| matches!(first, Some(Ok(_)))));
    }
    tails
}

#[test]
fn client_has_its_whole_share_of_readers_through_a_relay_and_then_gets_an_error() {
    let mut cluster = Cluster::of(1);
    cluster.start("n2", &["--join", &cluster.addr("n1").to_string(), "--shard-replicas-max", "0"]);
    let shard = create_topic(&cluster, "orders", 1).shards[0].shard;
    let relay = cluster.pinned_with_timeout("n2", WAIT_TIMEOUT);
    let log = wait_until("the shard is found", || cluster.block_on(relay.shard(shard)).ok());
    let _tails = cluster.block_on(async {
        log.append_once("first", &[record("wanted", "first")]).await.unwrap();
        let mut tails = timeout(3 * WAIT_TIMEOUT, open_tails(&log, CLIENT_READERS_MAX)).await.unwrap();
        let mut refused = log.with_timeout(Duration::from_secs(3)).tail(following(Some("wanted"), 0));
        let error = refused.next().await.unwrap().unwrap_err().to_string();
        assert!(error.contains("too many tails are open: at most 4096"), "{error}");
        let hurried = log.with_timeout(Duration::from_secs(5));
        let mut consumer = hurried.consumer("refused").begin(Start::End).open().await.unwrap();
        let error = timeout(WAIT_TIMEOUT, consumer.next()).await.unwrap().unwrap_err().to_string();
        assert!(error.contains("too many tails are open"), "{error}");

        log.append_once("second", &[record("wanted", "second")]).await.unwrap();
        for tail in &mut tails {
            assert_eq!(tail.next().await.unwrap().unwrap().offset, 1);
        }
        tails
    });
    for agent in ["n1", "n2"] {
        let status = cluster.run_via(agent, &["status"]).out;
        assert!(
            status.contains("4096 of 4096 readers that one identity may have at this agent are in use"),
            "{status}"
        );
    }
}

/// Each unread tail fills its window, and would hold a frame at the agent for ever. Together they exceed the client's
/// share of the memory for frames, and the window of a relay's connection.
#[test]
fn unread_tails_delay_no_other_and_resume_without_a_gap() {
    const RECORDS: u64 = 7;
    let cluster = Cluster::of(8);
    let outside = super::readers::outside_agent(&cluster);
    let large = [record("wanted", &"x".repeat(1 << 20))];
    for n in 0..RECORDS {
        cluster.block_on(cluster.client("n1").append_once(&format!("{n}"), &large)).unwrap();
    }
    for (agent, count) in [(cluster.leader(), 34), (outside, 6)] {
        let client = cluster.pinned_with_timeout(&agent, WAIT_TIMEOUT);
        let reading = async {
            let mut tails = Vec::new();
            for _ in 0..count {
                tails.extend(open_tails(&client, 1).await);
            }
            // The newest tail is read first, while all others hold their frames.
            for tail in [count - 1, 0] {
                for offset in 1..RECORDS {
                    assert_eq!(tails[tail].next().await.unwrap().unwrap().offset, offset);
                }
            }
        };
        cluster.block_on(async { timeout(2 * WAIT_TIMEOUT, reading).await }).unwrap();
    }
}

#[test]
fn read_without_follow_keeps_its_end_when_it_resumes() {
    let mut cluster = Cluster::of(1);
    let client = cluster.client("n1").with_timeout(WAIT_TIMEOUT);
    let large = [record("wanted", &"x".repeat(1 << 20))];
    let mut tail = client.tail(TailFrom::default());
    // More than a stream's window, so that the rest must be requested again.
    for n in 0..7 {
        cluster.block_on(client.append_once(&format!("{n}"), &large)).unwrap();
    }
    cluster.block_on(tail.next()).unwrap().unwrap();
    cluster.kill("n1");
    cluster.restart("n1", &[]);
    cluster.block_on(client.append_once("later", &large)).unwrap();
    let offsets = std::iter::from_fn(|| cluster.block_on(tail.next())).map(|item| item.unwrap().offset);
    assert_eq!(Vec::from_iter(offsets), [1, 2, 3, 4, 5, 6]);
}
