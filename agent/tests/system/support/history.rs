//! Generates load on a cluster, records the clients' history, and checks it against the log with `quorate::history`.
//!
//! The check trusts no single agent: it reads every entry from every replica and looks up every acknowledged append.

use crate::harness::cluster::{Cluster, wait_until};
use quorate::client::{Client, ClientError, ReadLevel, TailFrom};
pub(crate) use quorate::history::Outcome;
use quorate::history::{self, Append, History, Level, Read, Replica, Span};
use quorate::record::Record;
use quorate_protocol::api::Effect;
use quorate_protocol::record::decode_batch;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, JoinSet};

/// Pause between two appends of one client. It keeps the load light, because these tests are about failures, not
/// throughput.
const APPEND_INTERVAL: Duration = Duration::from_millis(2);
/// Interval between two appends of a [`FailoverProbe`].
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// Timeout for one append of the background load.
const APPEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Batch size of odd-numbered clients. Even-numbered clients append single records.
const BATCH: usize = 3;

/// One append as the client observed it.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    pub(crate) values: Vec<String>,
    pub(crate) started: Instant,
    pub(crate) ended: Instant,
    pub(crate) outcome: Outcome,
    /// The client's error, if the append was not acknowledged.
    pub(crate) error: Option<ClientError>,
}

impl Attempt {
    /// Returns the time from sending the append until its result.
    pub(crate) fn took(&self) -> Duration {
        self.ended - self.started
    }

    pub(crate) fn is_acked(&self) -> bool {
        matches!(self.outcome, Outcome::Acked(_))
    }

    /// Appends `values` as one batch and records the outcome.
    pub(crate) async fn make(client: &Client, values: Vec<String>, timeout: Duration) -> Self {
        let records: Vec<_> = values.iter().map(|value| Record::of(value.clone())).collect();
        let started = Instant::now();
        let result = client.append_within(&records, timeout).await;
        let ended = Instant::now();
        let (outcome, error) = match result {
            Ok(acked) => (Outcome::Acked(acked.first), None),
            Err(error) if error.effect() == Effect::Unknown => (Outcome::Unknown, Some(error)),
            Err(error) => (Outcome::NotApplied, Some(error)),
        };
        Self { values, started, ended, outcome, error }
    }
}

/// Background clients that append continuously until they are stopped.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    history: Arc<Mutex<Vec<Attempt>>>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts `clients` clients, spread over the running agents of `cluster`.
    pub(crate) fn on(cluster: &Cluster, clients: usize) -> Self {
        let names = cluster.running();
        Self::of(cluster, (0..clients).map(|i| cluster.client(&names[i % names.len()])))
    }

    /// Starts the load with the given clients.
    pub(crate) fn of(cluster: &Cluster, clients: impl IntoIterator<Item = Client>) -> Self {
        let (stop, history) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
        let begin = |(i, client)| cluster.spawn_task(append_until(client, i, Arc::clone(&stop), Arc::clone(&history)));
        let clients = clients.into_iter().enumerate().map(begin).collect();
        Self { stop, history, clients }
    }

    /// Waits until an append sent after `since` is acknowledged. Returns the time from `since` to the first such
    /// acknowledgement.
    #[track_caller]
    pub(crate) fn wait_ack_after(&self, since: Instant) -> Duration {
        wait_until("an append is acked again", || first_ack_after(&self.history.lock().unwrap(), since))
    }

    /// Stops the clients, waits for their pending appends, and returns the history.
    pub(crate) fn stop(self, cluster: &Cluster) -> Vec<Attempt> {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            cluster.block_on(client).unwrap();
        }
        std::mem::take(&mut *self.history.lock().unwrap())
    }
}

async fn append_until(client: Client, number: usize, stop: Arc<AtomicBool>, history: Arc<Mutex<Vec<Attempt>>>) {
    let per_batch = if number.is_multiple_of(2) { 1 } else { BATCH };
    for n in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let values = (0..per_batch).map(|i| format!("client {number} append {n} record {i}")).collect();
        let attempt = Attempt::make(&client, values, APPEND_TIMEOUT).await;
        history.lock().unwrap().push(attempt);
        tokio::time::sleep(APPEND_INTERVAL).await;
    }
    client.close().await;
}

/// Measures failover time with clients that append every few milliseconds without waiting for responses. A client that
/// waited for a lost response would miss the moment at which the cluster recovers.
pub(crate) struct FailoverProbe {
    clients: Vec<Client>,
    number: usize,
}

impl FailoverProbe {
    /// Connects one client to each agent in `names`.
    pub(crate) fn through(cluster: &Cluster, names: &[String]) -> Self {
        let clients: Vec<_> = names.iter().map(|name| cluster.client(name)).collect();
        for client in &clients {
            cluster.block_on(client.status()).unwrap();
        }
        Self { clients, number: 0 }
    }

    /// Appends until an append is acknowledged, and returns the time from `killed` until then. Adds all attempts to the
    /// history of `load`.
    pub(crate) fn first_ack(&mut self, cluster: &Cluster, load: &Load, killed: Instant) -> Duration {
        let probe_id = killed.elapsed().as_nanos();
        cluster.block_on(async {
            let mut attempts = JoinSet::new();
            let mut all: Vec<Attempt> = Vec::new();
            while !all.iter().any(Attempt::is_acked) {
                for client in &self.clients {
                    self.number += 1;
                    let (client, value) = (client.clone(), format!("probe {probe_id} {}", self.number));
                    attempts.spawn(async move { Attempt::make(&client, vec![value], APPEND_TIMEOUT).await });
                }
                tokio::time::sleep(PROBE_INTERVAL).await;
                while let Some(done) = attempts.try_join_next() {
                    all.push(done.unwrap());
                }
            }
            all.extend(attempts.join_all().await);
            let first = first_ack_after(&all, killed).unwrap();
            load.history.lock().unwrap().append(&mut all);
            first
        })
    }
}

/// Reads the whole log from the agent `name`, including everything acknowledged so far. Returns the raw entry bytes and
/// the values by offset.
pub(crate) fn read(cluster: &Cluster, name: &str) -> (Vec<u8>, Vec<String>) {
    let client = cluster.pinned(name);
    cluster.block_on(async move {
        let mut tail = client.entries(TailFrom { read: ReadLevel::Linear, ..TailFrom::default() });
        let (mut bytes, mut values) = (Vec::new(), Vec::new());
        while let Some(entry) = tail.next().await {
            let entry = entry.unwrap();
            assert_eq!(entry.header().base_offset, values.len() as u64, "offsets are dense");
            bytes.extend_from_slice(entry.bytes());
            for stored in decode_batch(&entry.payload()).unwrap() {
                values.push(String::from_utf8(stored.record.value.to_vec()).unwrap());
            }
            assert_eq!(entry.header().next_offset(), values.len() as u64, "the header counts the records");
        }
        (bytes, values)
    })
}

/// Counts of append outcomes and records, from checking a history against the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) acked: usize,
    pub(crate) not_applied: usize,
    /// Number of appends with an unknown outcome. `unknown_applied` counts those that are in the log.
    pub(crate) unknown: usize,
    pub(crate) unknown_applied: usize,
    pub(crate) records: usize,
}

/// One linearizable read, which saw every offset before `next`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObservedRead {
    pub(crate) started: Instant,
    pub(crate) ended: Instant,
    pub(crate) next: u64,
}

/// Reads the log from each of `replicas`, asserts that all are equal, and checks `history` against it.
#[track_caller]
pub(crate) fn verify(cluster: &Cluster, replicas: &[String], history: &[Attempt]) -> Summary {
    verify_with(cluster, replicas, history, &[])
}

/// Like [`verify`], and also checks that each of `reads` saw everything that was acknowledged or read before it
/// started.
#[track_caller]
pub(crate) fn verify_with(
    cluster: &Cluster,
    replicas: &[String],
    history: &[Attempt],
    reads: &[ObservedRead],
) -> Summary {
    let replica = |name: &String| {
        let (bytes, values) = read(cluster, name);
        Replica { name: name.clone(), values, digest: xxhash_rust::xxh3::xxh3_128(&bytes) }
    };
    let replicas: Vec<_> = replicas.iter().map(replica).collect();
    for attempt in history.iter().filter(|attempt| attempt.outcome == Outcome::NotApplied) {
        println!("not applied after {:?}: {:?}", attempt.took(), attempt.error);
    }
    let verdict = history::check(&to_checker_history(history, reads), &replicas);
    assert!(verdict.is_good(), "{:#?}", verdict.anomalies);
    let count = |n: u64| usize::try_from(n).unwrap();
    Summary {
        acked: count(verdict.acked),
        not_applied: count(verdict.not_applied),
        unknown: count(verdict.unknown),
        unknown_applied: count(verdict.unknown_applied),
        records: count(verdict.records),
    }
}

/// Converts the recorded appends and reads to the format of `quorate::history`, with times relative to the first
/// operation. `is_closed` is false because the log may also contain appends that the test did not record.
fn to_checker_history(history: &[Attempt], reads: &[ObservedRead]) -> History<String> {
    let started = history.iter().map(|attempt| attempt.started).chain(reads.iter().map(|read| read.started));
    let origin = started.min().unwrap_or_else(Instant::now);
    let span = |started: Instant, ended: Instant| Span { asked: started - origin, ended: ended - origin };
    let append = |attempt: &Attempt| Append {
        values: attempt.values.clone(),
        span: span(attempt.started, attempt.ended),
        outcome: attempt.outcome,
    };
    let read = |read: &ObservedRead| Read {
        session: None,
        span: span(read.started, read.ended),
        level: Level::Linear,
        next: read.next,
    };
    History {
        appends: history.iter().map(append).collect(),
        reads: reads.iter().map(read).collect(),
        tails: Vec::new(),
        is_closed: false,
    }
}

/// Returns the time from `killed` to the first acknowledgement of an append sent after it.
fn first_ack_after(history: &[Attempt], killed: Instant) -> Option<Duration> {
    let later = history.iter().filter(|attempt| attempt.started > killed && attempt.is_acked());
    later.map(|attempt| attempt.ended - killed).min()
}

/// Returns the longest gap between consecutive acknowledgements that overlaps the interval from `from` to `to`.
pub(crate) fn longest_ack_gap(history: &[Attempt], from: Instant, to: Instant) -> Duration {
    let mut acks: Vec<_> = history.iter().filter(|attempt| attempt.is_acked()).map(|attempt| attempt.ended).collect();
    acks.sort();
    let pairs = acks.windows(2).filter(|pair| pair[1] > from && pair[0] < to);
    pairs.map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

/// Returns the median and the maximum of `times`.
pub(crate) fn median_and_worst(mut times: Vec<Duration>) -> (Duration, Duration) {
    times.sort();
    (times[times.len() / 2], times[times.len() - 1])
}
