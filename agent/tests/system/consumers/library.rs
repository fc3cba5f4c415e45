//! Tests the library's `Consumer`: batches, its `Stream` implementation, its lease, and cancel safety.

use crate::harness::cluster::Cluster;
use crate::harness::relay::Relay;
use crate::library::cancelling::poll_at_most;
use futures_core::Stream;
use quorate::client::{Client, ClientError, ConnectOptions, Consumer, Effect, Item, Start};
use quorate::record::Record;
use quorate_certs::{Identity, Role};
use std::assert_matches;
use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

fn records(stream: &str, count: usize) -> Vec<Record> {
    vec![Record { stream: stream.into(), ..Record::of("v") }; count]
}

async fn open(client: &Client, name: &str) -> Consumer {
    client.consumer(name).stream("in").begin(Start::First).open().await.unwrap()
}

/// Returns the consumer's committed position and whether it has an owner.
async fn state(client: &Client, name: &str) -> (u64, bool) {
    let info = client.consumer_info(name).await.unwrap().unwrap();
    (info.position, info.is_owned)
}

async fn next_of_stream(consumer: &mut Consumer) -> Option<Result<Item, ClientError>> {
    poll_fn(|context| Pin::new(&mut *consumer).poll_next(context)).await
}

#[test]
fn consumer_yields_each_record_once_when_mixing_batch_and_stream_reads() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    cluster.block_on(async {
        client.append(&[records("other", 2), records("in", 6)].concat()).await.unwrap();
        let mut consumer = open(&client, "c").await.until_end().await.unwrap();
        assert_eq!(consumer.position(), 2);
        assert_matches!(consumer.next_batch(0).await, Err(ClientError::Invalid { .. }));
        let offsets = |batch: &[Item]| batch.iter().map(|item| item.offset).collect::<Vec<_>>();
        assert_eq!(offsets(&consumer.next_batch(3).await.unwrap()), [2, 3, 4]);
        assert_eq!(next_of_stream(&mut consumer).await.unwrap().unwrap().offset, 5);
        assert_eq!(consumer.position(), 6);
        let rest = consumer.next_batch(usize::MAX).await.unwrap();
        assert_eq!(offsets(&rest), [6, 7]);
        assert_eq!(consumer.next_batch(3).await.unwrap(), []);
        assert_eq!(next_of_stream(&mut consumer).await, None);
        consumer.commit(&rest[1]).await.unwrap();
        assert_eq!(state(&client, "c").await, (8, true));

        let _successor = client.consumer("c").take_over().await.unwrap();
        assert_matches!(consumer.seek(Start::First).await, Err(ClientError::Fenced { .. }));
        assert_matches!(next_of_stream(&mut consumer).await, Some(Err(ClientError::Fenced { .. })));
        assert_eq!(next_of_stream(&mut consumer).await, None, "the stream ends after an error");
    });
}

#[test]
fn record_read_before_seek_cannot_be_committed_after_it() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    cluster.block_on(async {
        client.append(&[records("in", 5), records("other", 1)].concat()).await.unwrap();
        let (mut consumer, mut producer) = (open(&client, "c").await, client.producer("p").await.unwrap());
        let stale = consumer.next_batch(5).await.unwrap().pop().unwrap();
        let foreign = client.consumer("all").begin(Start::Offset(5)).open().await.unwrap().next().await.unwrap();
        assert_matches!(consumer.commit(&foreign).await, Err(ClientError::Invalid { .. }));
        consumer.seek(Start::First).await.unwrap();
        let first = consumer.next().await.unwrap();
        consumer.done(&stale);
        assert_matches!(consumer.commit(&stale).await, Err(ClientError::Invalid { .. }));
        let refused = consumer.commit_with(&stale, &mut producer, &records("out", 1)).await;
        assert_matches!(refused, Err(ClientError::Invalid { .. }));
        consumer.done(&first);
        consumer.close().await.unwrap();
        assert_eq!(state(&client, "c").await, (1, false));
    });
}

#[test]
fn dropping_consumer_releases_lease_and_closing_client_fails_pending_calls() {
    let cluster = Cluster::of(1);
    let (observer, client) = (cluster.client("n1"), cluster.client("n1"));
    cluster.block_on(async {
        client.append(&records("in", 1)).await.unwrap();
        let (mut dropped, mut reading) = (open(&client, "dropped").await, open(&client, "reading").await);
        let mut at_end = open(&client, "at-end").await.until_end().await.unwrap();
        let _owner = open(&observer, "taken").await;
        reading.next().await.unwrap();
        at_end.next().await.unwrap();
        let item = dropped.next().await.unwrap();
        let close = async {
            dropped.done(&item);
            drop(dropped);
            client.close().await;
        };
        let (next, last, standby, ()) =
            tokio::join!(reading.next(), at_end.next(), client.consumer("taken").open(), close);
        for error in [next.unwrap_err(), last.unwrap_err(), standby.unwrap_err(), reading.lost().await] {
            assert!(!error.is_temporary(), "{error:?}");
        }
        assert_eq!(state(&observer, "dropped").await, (1, false));
    });
}

#[test]
fn cancelled_consumer_calls_lose_no_record_and_leak_no_lease() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    cluster.block_on(async {
        let mut consumer = open(&client, "c").await;
        for offset in 0..6 {
            assert!(poll_at_most(1, consumer.next()).await.is_none());
            assert!(poll_at_most(1, consumer.lost()).await.is_none());
            client.append(&records("in", 1)).await.unwrap();
            let item = loop {
                let polled = match offset % 2 {
                    0 => poll_at_most(1, consumer.next_if_any()).await,
                    _ => poll_at_most(1, consumer.next_batch(9)).await.map(|batch| batch.map(|mut batch| batch.pop())),
                };
                match polled {
                    Some(item) => break item.unwrap().unwrap(),
                    None => tokio::task::yield_now().await,
                }
            };
            assert_eq!(item.offset, offset);
            poll_at_most(1, consumer.commit(&item)).await;
        }
        while state(&client, "c").await != (6, true) {}

        // Drop a seek at each of its await points in turn.
        for polls in 1.. {
            let is_complete = poll_at_most(polls, consumer.seek(Start::Offset(5))).await.is_some();
            if consumer.position() == 5 {
                let item = consumer.next().await.unwrap();
                assert_eq!(item.offset, 5);
                consumer.commit(&item).await.unwrap();
            }
            assert_eq!(consumer.token(), client.consumer_info("c").await.unwrap().unwrap().token);
            if is_complete {
                break;
            }
        }

        // Start a takeover of the consumer, and drop the future before the leader grants the lease. The lease must be
        // released once it is granted. A takeover changes the fencing token, so the test can observe the grant.
        let token = consumer.token();
        poll_at_most(1, client.consumer("c").take_over()).await;
        while client.consumer_info("c").await.unwrap().unwrap().token == token {}
        await_release(&client, "c").await;
        poll_at_most(1, open(&client, "c").await.close()).await;
        await_release(&client, "c").await;
        poll_at_most(1, open(&client, "c").await.until_end()).await;
        await_release(&client, "c").await;
    });
}

/// Waits until the consumer's newly granted lease is released. The timeout is shorter than the lease, so an expiry
/// cannot be mistaken for a release.
async fn await_release(client: &Client, name: &str) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(8);
    while state(client, name).await.1 {
        assert!(tokio::time::Instant::now() < deadline, "the lease was left to expire");
    }
}

#[test]
fn consumer_reports_unknown_outcome_on_lost_responses_and_recovers() {
    let cluster = Cluster::of(1);
    let direct = cluster.client("n1");
    let identity = Identity::load(&cluster.client_certs("app", Role::Append)).unwrap();
    cluster.block_on(async {
        direct.append(&records("in", 1)).await.unwrap();
        let relay = Relay::to(cluster.addr("n1")).await;
        let options = ConnectOptions::new([relay.addr.to_string()], identity);
        let client = Client::new(options.pinned().timeout(Duration::from_secs(3))).unwrap();
        let (mut consumer, mut producer) = (open(&client, "c").await, client.producer("p").await.unwrap());
        let (item, results) = (consumer.next().await.unwrap(), records("out", 1));
        relay.drop_replies(true);
        for _ in 0..2 {
            let error = consumer.commit_with(&item, &mut producer, &results).await.unwrap_err();
            assert!(error.effect() == Effect::Unknown && error.is_temporary(), "{error:?}");
        }
        assert_matches!(consumer.lost().await, ClientError::Unknown { .. });

        relay.drop_replies(false);
        while let Err(error) = consumer.commit_with(&item, &mut producer, &results).await {
            assert!(error.is_temporary(), "{error:?}");
        }
        assert_eq!(direct.stream_info("out").await.unwrap().unwrap().records, 1);
        while consumer.commit(&item).await.is_err() {}
        assert!(poll_at_most(1, consumer.lost()).await.is_none(), "no other program opened it");
    });
}
