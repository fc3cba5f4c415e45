//! Tests the guarantees in the client's `Cancel safety` sections by dropping futures at every await point.

use crate::harness::cluster::Cluster;
use quorate::client::{Client, ClientError, RetentionRequest, Start, TailFrom};
use quorate::events::Event;
use quorate::record::Record;
use std::assert_matches;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// Polls a future at most `polls` times, once per wake-up, and drops it if it is still pending.
pub(crate) async fn poll_at_most<F: Future>(mut polls: usize, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending if polls == 1 => Poll::Ready(None),
        Poll::Pending => {
            polls -= 1;
            Poll::Pending
        }
    })
    .await
}

/// Repeats a call until it completes, cancelling each attempt by dropping its future. Each attempt is allowed one more
/// poll than the previous one.
async fn with_drops<T>(mut call: impl AsyncFnMut() -> T) -> T {
    let mut polls = 1;
    loop {
        if let Some(output) = poll_at_most(polls, call()).await {
            return output;
        }
        polls += 1;
        // Wait for the response that the dropped future was awaiting, so that the next attempt gets further in its
        // first poll.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn record(stream: &str, value: impl ToString) -> [Record; 1] {
    [Record { stream: stream.into(), ..Record::of(value.to_string()) }]
}

async fn values(client: &Client, stream: &str) -> Vec<String> {
    let mut tail = client.read_your_writes().tail(TailFrom { stream: Some(stream.into()), ..TailFrom::default() });
    let mut values = Vec::new();
    while let Some(item) = tail.next().await {
        values.push(String::from_utf8(item.unwrap().stored.record.value.to_vec()).unwrap());
    }
    values
}

#[test]
fn cancelled_reads_lose_no_records_or_events() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    cluster.block_on(async {
        for n in 0..6 {
            client.append_once(&n.to_string(), &record("a", n)).await.unwrap();
        }
        client.keep(RetentionRequest::Trim { before: 2 }).await.unwrap();
        for (start, first) in [(Start::First, 2), (Start::BeforeEnd(3), 3), (Start::Offset(4), 4)] {
            let from = TailFrom { start, ..TailFrom::default() };
            let (mut tail, mut entries) = (client.tail(from.clone()), client.entries(from));
            for offset in first..6 {
                assert_eq!(with_drops(async || tail.next().await).await.unwrap().unwrap().offset, offset);
                let entry = with_drops(async || entries.next().await).await.unwrap().unwrap();
                assert_eq!(entry.header().base_offset, offset);
            }
            assert!(with_drops(async || tail.next().await).await.is_none());
        }
        assert_eq!(with_drops(async || client.barrier().await).await, Ok(6));

        let mut watch = with_drops(async || client.watch(&["user"]).await).await.unwrap();
        for name in ["one", "two"] {
            assert!(poll_at_most(1, watch.next()).await.is_none());
            client.event(name, b"", false).await.unwrap();
            let event = with_drops(async || watch.next().await).await;
            assert_matches!(&event, Some(Ok(Event::User(user))) if user.name == name);
        }
    });
}

#[test]
fn appends_that_are_cancelled_and_retried_commit_exactly_once() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    cluster.block_on(async {
        with_drops(async || client.append_once("a", &record("once", "a")).await).await.unwrap();
        with_drops(async || client.append_builder(&record("once", "b")).id("b").send().await).await.unwrap();
        assert_eq!(values(&client, "once").await, ["a", "b"]);

        // The writer allows one batch in flight, so each send waits for the previous one.
        let mut writer = client.writer_within(1);
        for n in 0..3 {
            with_drops(async || writer.send(&record("writer", n)).await).await.unwrap();
        }
        assert_eq!(writer.finish().await, Ok(3));
        assert_eq!(values(&client, "writer").await, ["0", "1", "2"]);
    });
}

#[test]
fn cancelled_producer_appends_commit_in_order_after_unknown_outcome() {
    let cluster = Cluster::of(1);
    let client = cluster.pinned_with_timeout("n1", Duration::from_secs(1));
    let mut producer =
        crate::harness::cluster::wait_until("a producer opens", || cluster.block_on(client.producer("p")).ok());
    cluster.pause("n1");
    cluster.block_on(async {
        let unknown = producer.append(&record("p", 0)).await;
        assert_matches!(unknown, Err(ClientError::Unknown { .. }));
        for n in [1, 2] {
            assert!(poll_at_most(1, producer.append(&record("p", n))).await.is_none());
        }
        assert!(poll_at_most(1, producer.send(&record("p", "withdrawn"))).await.is_none());
    });
    cluster.signal("n1", "CONT");
    let reader = cluster.client("n1");
    cluster.block_on(async {
        while with_drops(async || producer.settle().await).await.is_err() {}
        assert_eq!(values(&reader, "p").await, ["0", "1", "2"]);
        // The producer has no pending records now, so it accepts this one on the first poll. The record must commit
        // although the future is dropped.
        poll_at_most(1, producer.append(&record("p", 3))).await;
        while producer.settle().await.is_err() {}
        assert_eq!(producer.close().await, Ok(4));
    });
}
