//! The publication of events.

use crate::harness::relay::Relay;
use crate::state::fixture::{
    Command, NAME, Tally, events, open, raw, records, relayed, relayed_with_timeout, start, sum, until,
};
use quorate::client::{ClientError, Code, ReadLevel};
use quorate::record::Record;
use quorate::state::{Context, DROPPED_EVENT, Error, StateMachine};
use quorate_certs::{Identity, Role};
use serde::{Deserialize, Serialize};
use std::assert_matches;
use std::sync::Mutex;
use std::task::Waker;
use std::time::Duration;

/// The relay that [`Doomed`] cuts.
static RELAY: Mutex<Option<Relay>> = Mutex::new(None);

/// A [`Tally`] that stops receiving from its agent as soon as it has applied a command.
#[derive(Default, Serialize, Deserialize)]
struct Doomed(Tally);

impl StateMachine for Doomed {
    type Command = Command;
    type Output = i64;
    type Event = serde_json::Value;

    fn apply(&mut self, cx: &mut Context<Self::Event>, command: Command) -> i64 {
        RELAY.lock().unwrap().iter().for_each(|relay| relay.drop_replies(true));
        self.0.apply(cx, command)
    }
}

#[test]
fn events_are_published_once_after_the_publisher_dies_with_an_unknown_outcome() {
    let (cluster, client) = start();
    let (relay, distant) = relayed(&cluster);
    *RELAY.lock().unwrap() = Some(relay);
    cluster.block_on(async {
        let doomed = distant.machine::<Doomed>(NAME).await.unwrap();
        client.append(&[raw(r#"{"Add": 1}"#), raw(r#"{"Add": 1}"#)]).await.unwrap();
        until(async || !events(&client).await.is_empty()).await;
        assert_eq!(doomed.status().published, 0, "the publisher has not learned the outcome");
        client.append(&[raw(r#"{"Add": 1}"#)]).await.unwrap();
        drop(doomed);
        open(&client).await.flush().await.unwrap();
        assert_eq!(events(&client).await, ["1", "2", "3"]);
    });
}

#[test]
fn standby_takes_over_when_the_publisher_is_gone() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let mut replicas = vec![open(&client).await, open(&client).await, open(&client).await];
        while let Some(last) = replicas.last() {
            for _ in 0..5 {
                last.submit(&Command::Add(1)).await.unwrap();
                last.flush().await.unwrap();
            }
            replicas.pop();
        }
        assert!(events(&client).await.into_iter().eq((1..=15).map(|n| n.to_string())));
    });
}

#[test]
fn replica_that_cannot_publish_reads_past_the_bound_and_never_moves_the_pin() {
    const EVENTS: usize = 24;
    let (cluster, client) = start();
    let reader = cluster.client_as("n1", Identity::load(&cluster.client_certs("reader", Role::Read)).unwrap());
    cluster.block_on(async {
        drop(open(&client).await);
        let pin = client.machine_info(NAME).await.unwrap().unwrap().pin;
        client.append(&vec![raw(r#"{"Emit": {"count": 1, "bytes": 1000000}}"#); EVENTS]).await.unwrap();
        client.append(&[raw(r#"{"Add": 1}"#)]).await.unwrap();
        client.request_snapshot(NAME).await.unwrap();

        let follower = open(&reader).await;
        assert_eq!(sum(&follower).await, 1);
        assert_matches!(follower.snapshot().await, Err(Error::Snapshot { .. }));
        let refused = follower.submit(&Command::Add(1)).await;
        assert_matches!(&refused, Err(Error::Client(ClientError::Failed(f))) if f.code == Code::NotAuthorised);
        let info = client.machine_info(NAME).await.unwrap().unwrap();
        assert_eq!((info.pin, info.snapshot, info.events), (pin, None, 0));

        // A replica that can publish passes the bound by publishing, and loses nothing.
        let publisher = open(&client).await;
        publisher.flush().await.unwrap();
        assert_eq!(client.machine_info(NAME).await.unwrap().unwrap().events, EVENTS as u64 + 1);
        let offset = publisher.submit(&Command::Add(1)).await.unwrap().offset;
        assert_eq!(follower.read(ReadLevel::After(offset), |tally| tally.sum).await.unwrap(), 2);
    });
}

#[test]
fn event_that_cannot_be_appended_is_replaced_alike_on_every_replica() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let (first, second) = (open(&client).await, open(&client).await);
        first.submit(&Command::Emit { count: 1, bytes: 1 << 20 }).await.unwrap();
        first.submit(&Command::Emit { count: 6, bytes: 900_000 }).await.unwrap();
        first.submit(&Command::Emit { count: 20_000, bytes: 0 }).await.unwrap();
        first.submit(&Command::Add(7)).await.unwrap();
        first.flush().await.unwrap();
        let published = records(&client, "events").await;
        let is_dropped = |record: &&Record| record.kind == DROPPED_EVENT;
        let dropped = published.iter().map(|item| &item.stored.record).filter(is_dropped);
        assert_eq!(dropped.map(|record| &record.key).collect::<Vec<_>>(), ["too-large", "too-many", "too-many"]);
        assert_eq!(published.last().unwrap().stored.record.value, "7");
        assert_eq!(sum(&second).await, 7);
        let end = client.barrier().await.unwrap();
        while second.snapshot().await.unwrap().resume < end {}
        let dropped = 1 + 2 + (20_000 - 16_383);
        assert_eq!((first.status().dropped_events, second.status().dropped_events), (dropped, dropped));
    });
}

#[test]
fn ordinary_appends_to_events_and_snapshots_are_refused() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let _machine = open(&client).await;
        for stream in ["m/events", "m/snapshots"] {
            let refused = client.append(&[Record { stream: stream.into(), ..Record::of("1") }]).await.unwrap_err();
            assert!(refused.to_string().contains(stream), "{refused}");
        }
    });
}

#[test]
fn replica_publishes_once_its_certificate_is_replaced_by_one_that_may_append() {
    let (cluster, client) = start();
    let identity = |role| Identity::load(&cluster.client_certs(&format!("{role:?}").to_lowercase(), role)).unwrap();
    let promoted = cluster.client_as("n1", identity(Role::Read));
    cluster.block_on(async {
        drop(open(&client).await);
        client.append(&[raw(r#"{"Add": 1}"#)]).await.unwrap();
        let machine = open(&promoted).await;
        until(async || matches!(machine.snapshot().await, Err(Error::Snapshot { .. }))).await;

        promoted.set_identity(identity(Role::Append)).unwrap();
        until(async || events(&client).await == ["1"]).await;
        machine.snapshot().await.unwrap();
    });
}

#[test]
fn submit_returns_while_its_replica_cannot_publish() {
    static CUT: Mutex<Option<Relay>> = Mutex::new(None);
    /// Fills a fifth of the outbox with each command, and stops receiving from its agent.
    #[derive(Default, Serialize, Deserialize)]
    struct Flood;
    impl StateMachine for Flood {
        type Command = ();
        type Output = ();
        type Event = ();
        fn apply(&mut self, cx: &mut Context<()>, (): ()) {
            CUT.lock().unwrap().iter().for_each(|relay| relay.drop_replies(true));
            (0..16_000).for_each(|_| cx.emit(()));
        }
    }
    let (cluster, _) = start();
    let (relay, distant) = relayed_with_timeout(&cluster, Duration::from_secs(5));
    *CUT.lock().unwrap() = Some(relay);
    cluster.block_on(async {
        let machine = distant.machine::<Flood>(NAME).await.unwrap();
        // The runtime has one worker, so these calls share a batch. The outbox is full before its last command.
        let last = tokio::spawn(async move {
            let mut calls: Vec<_> = (0..8).map(|_| Box::pin(machine.submit(&()))).collect();
            for call in &mut calls {
                assert!(call.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())).is_pending());
            }
            calls.pop().unwrap().await
        });
        assert!(last.await.unwrap().unwrap_err().is_temporary());
    });
}
