//! The machine that most tests use, and shorthands for the cluster.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT};
use crate::harness::relay::Relay;
use quorate::client::{Client, ConnectOptions, Item, ReadLevel, RetentionRequest, TailFrom};
use quorate::record::Record;
use quorate::state::{Context, Machine, StateMachine};
use quorate_certs::{Identity, Role};
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

/// The name of the machine in every test.
pub(crate) const NAME: &str = "m";

/// A sum, and some ballast that makes snapshots large.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) sum: i64,
    pub(crate) ballast: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Adds to the sum, and emits the new sum.
    Add(i64),
    /// Sets the size of the ballast.
    Grow(usize),
    /// Emits `count` strings of `bytes` bytes.
    Emit { count: usize, bytes: usize },
}

impl StateMachine for Tally {
    type Command = Command;
    type Output = i64;
    type Event = serde_json::Value;

    fn apply(&mut self, cx: &mut Context<Self::Event>, command: Command) -> i64 {
        match command {
            Command::Add(amount) => {
                self.sum += amount;
                cx.emit(self.sum.into());
            }
            Command::Grow(bytes) => self.ballast = "x".repeat(bytes),
            Command::Emit { count, bytes } => (0..count).for_each(|_| cx.emit("e".repeat(bytes).into())),
        }
        self.sum
    }
}

/// Blocks the threads that pass it while it is closed.
pub(crate) struct Gate {
    is_closed: AtomicBool,
    arrivals: AtomicUsize,
}

/// Opens a [`Gate`] when it is dropped, also if the test fails.
pub(crate) struct Closed(&'static Gate);

impl Gate {
    pub(crate) const fn new() -> Self {
        Self { is_closed: AtomicBool::new(false), arrivals: AtomicUsize::new(0) }
    }

    pub(crate) fn close(&'static self) -> Closed {
        self.is_closed.store(true, Ordering::SeqCst);
        Closed(self)
    }

    pub(crate) fn arrivals(&self) -> usize {
        self.arrivals.load(Ordering::SeqCst)
    }

    pub(crate) fn pass(&self) {
        self.arrivals.fetch_add(1, Ordering::SeqCst);
        while self.is_closed.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Closed {
    fn drop(&mut self) {
        self.0.is_closed.store(false, Ordering::SeqCst);
    }
}

/// Defines a machine that is a [`Tally`] whose `save` passes a [`Gate`].
macro_rules! gated_tally {
    ($name:ident, $gate:ident) => {
        #[derive(Default, serde::Serialize, serde::Deserialize)]
        #[serde(transparent)]
        struct $name(Tally);

        impl quorate::state::StateMachine for $name {
            type Command = crate::state::fixture::Command;
            type Output = i64;
            type Event = serde_json::Value;

            fn apply(&mut self, cx: &mut quorate::state::Context<Self::Event>, command: Self::Command) -> i64 {
                self.0.apply(cx, command)
            }

            fn save(&self, version: u32) -> Result<Vec<u8>, quorate::state::SnapshotError> {
                $gate.pass();
                self.0.save(version)
            }
        }
    };
}
pub(crate) use gated_tally;

/// Starts a cluster of one agent, and returns a client whose timeout suffices on a loaded machine.
pub(crate) fn start() -> (Cluster, Client) {
    let cluster = Cluster::of(1);
    let client = cluster.pinned_with_timeout("n1", WAIT_TIMEOUT);
    (cluster, client)
}

/// Returns a client that reaches the agent `n1` only through the returned relay.
pub(crate) fn relayed(cluster: &Cluster) -> (Relay, Client) {
    relayed_with_timeout(cluster, WAIT_TIMEOUT)
}

pub(crate) fn relayed_with_timeout(cluster: &Cluster, timeout: Duration) -> (Relay, Client) {
    let identity = Identity::load(&cluster.client_certs("relayed", Role::Append)).unwrap();
    cluster.block_on(async {
        let relay = Relay::to(cluster.addr("n1")).await;
        let options = ConnectOptions::new([relay.addr.to_string()], identity).pinned().timeout(timeout);
        (relay, Client::new(options).unwrap())
    })
}

pub(crate) async fn open(client: &Client) -> Machine<Tally> {
    client.machine(NAME).await.unwrap()
}

pub(crate) async fn sum(machine: &Machine<Tally>) -> i64 {
    machine.read(ReadLevel::Linear, |tally| tally.sum).await.unwrap()
}

/// Returns a command as another program would append it.
pub(crate) fn raw(json: &str) -> Record {
    Record { stream: format!("{NAME}/commands"), ..Record::of(json.to_owned()) }
}

/// Returns all readable records of the machine's stream `suffix`.
pub(crate) async fn records(client: &Client, suffix: &str) -> Vec<Item> {
    let stream = Some(format!("{NAME}/{suffix}"));
    let mut tail = client.tail(TailFrom { stream, read: ReadLevel::Linear, ..TailFrom::default() });
    let mut all = Vec::new();
    while let Some(item) = tail.next().await {
        all.push(item.unwrap());
    }
    all
}

/// Returns the values of the published events.
pub(crate) async fn events(client: &Client) -> Vec<String> {
    let text = |item: &Item| String::from_utf8_lossy(&item.stored.record.value).into_owned();
    records(client, "events").await.iter().map(text).collect()
}

/// Writes a snapshot that covers all commands and events, and deletes everything before it.
pub(crate) async fn snapshot_and_trim<M: StateMachine>(client: &Client, machine: &Machine<M>) {
    machine.flush().await.unwrap();
    let end = client.barrier().await.unwrap();
    while machine.snapshot().await.unwrap().resume < end {}
    client.keep(RetentionRequest::Trim { before: end }).await.unwrap();
}

/// Polls `condition` until it holds. The harness fails the test if that takes too long.
pub(crate) async fn until(mut condition: impl AsyncFnMut() -> bool) {
    while !condition().await {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
