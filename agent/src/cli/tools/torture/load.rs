//! The torture workload: clients that append, read and tail through all agents, and record every request and response.
//!
//! Most clients let an append time out quickly; producers retry until it is acknowledged. Unexpected responses are
//! recorded too.

use super::clients::{Clients, TIMEOUT_MS, millis};
use super::fleet::AgentDirectory;
use super::follow::follow;
use super::keys::{self, KeyRecording};
use super::notes::{Burst, Shared};
use super::payload::RECORDS;
use super::rng::Rng;
use super::topic::{self, TestedShard};
use crate::cli::output::{CliError, Exit};
use quorate_client::client::{AppendOptions, Client, Idempotency, ReadLevel, Start, TailFrom};
use quorate_client::mutex::lock;
use quorate_protocol::api::RecordFilter;
use quorate_protocol::history::{History, Level, Outcome, Read, Span, Tail};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Number of appending clients. Even-numbered clients fail over between agents. Odd-numbered clients pick a random
/// agent for each request.
const APPENDERS: usize = 8;
/// Number of clients that append through a producer.
const PRODUCERS: usize = 2;
const PRODUCER_TIMEOUT_AFTER_STOP: Duration = Duration::from_mins(1);
/// Number of clients that read the end offset of the log.
const READERS: usize = 3;
/// Number of clients that tail records.
const TAILERS: usize = 3;
/// Number of clients that operate on keys. They choose their agents like the appending clients.
const KEY_CLIENTS: usize = 4;
/// Number of clients that contend for the lock.
const LOCK_CLIENTS: usize = 3;
/// Maximum number of records per append.
const BATCH_MAX: u64 = 6;
/// Range of delays between a client's appends. The load is light, because the test is about faults and each record is
/// read back several times.
const PACE_MS: (u64, u64) = (2, 50);
/// The clients of a shard wait this many times longer, because there are several shards.
const SHARD_PACE_FACTOR: u32 = 4;
/// Range of delays between a client's reads.
const READ_PACE_MS: (u64, u64) = (5, 60);
/// Range of delays between two tail requests (streaming reads) of a client.
const TAIL_PACE_MS: (u64, u64) = (100, 600);
/// Maximum number of records that one tail request reads. The limit is needed because the history keeps every record
/// that was read.
const TAIL_RECORDS_MAX: u64 = 400;
/// Range, in milliseconds, from which the time limit of each tail request is drawn.
const TAIL_MS: (u64, u64) = (50, 4_000);

/// How long an agent may take to become ready after the last fault.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a ready agent may take to serve an append. It allows for an election.
const SERVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Handle to the running clients.
pub(super) struct Load {
    /// The state of the main log, and then that of each shard.
    logs: Vec<Arc<Shared>>,
    tasks: Vec<JoinHandle<()>>,
}

/// The history and counters that the clients recorded.
pub(super) struct Recording {
    pub(super) history: History<u64>,
    pub(super) keys: KeyRecording,
    pub(super) bursts: Vec<Burst>,
    unexpected: Vec<String>,
    /// Number of acknowledged producer appends.
    pub(super) produced: u64,
    /// Number of reads and tail requests (streaming reads) that ended in an error.
    pub(super) reads_failed: u64,
    /// One past the highest offset that an agent reported as trimmed in response to a tail request.
    trimmed_before: u64,
}

impl Recording {
    fn take(shared: &Shared) -> Self {
        Self {
            history: std::mem::take(&mut *lock(&shared.recorder.history)),
            keys: std::mem::take(&mut *lock(&shared.keys)),
            bursts: std::mem::take(&mut *lock(&shared.bursts)),
            unexpected: std::mem::take(&mut *lock(&shared.unexpected)),
            produced: shared.produced.load(Ordering::Relaxed),
            reads_failed: shared.reads_failed.load(Ordering::Relaxed),
            trimmed_before: shared.trimmed_before.load(Ordering::Relaxed),
        }
    }

    /// Describes the responses that a correct log with the first offset `first` never gives.
    pub(super) fn findings(&self, first: u64) -> Vec<String> {
        let before = self.trimmed_before;
        let trimmed = (before > first).then(|| {
            format!(
                "a record before offset {before} was reported as trimmed, but the first available offset is {first}"
            )
        });
        let unexpected = self.unexpected.iter().map(|what| format!("a client got an unexpected response: {what}"));
        unexpected.chain(trimmed).collect()
    }
}

impl Load {
    /// Starts all clients. Times in the history are relative to `began`.
    pub(super) fn start(directory: &Arc<AgentDirectory>, began: Instant, rng: &mut Rng) -> Result<Self, CliError> {
        let shared = Arc::new(Shared::new(directory.clone(), began, None));
        let mut tasks = Vec::new();
        for i in 0..APPENDERS {
            let clients = Clients::new(&shared, i.is_multiple_of(2).then_some(i))?;
            tasks.push(tokio::spawn(append(shared.clone(), clients, rng.fork())));
        }
        for _ in 0..READERS {
            tasks.push(tokio::spawn(read(shared.clone(), Clients::new(&shared, None)?, rng.fork())));
        }
        for i in 0..TAILERS {
            let clients = Clients::new(&shared, (i == 0).then_some(i))?;
            tasks.push(tokio::spawn(tail(shared.clone(), clients, rng.fork())));
        }
        for i in 0..PRODUCERS {
            let client = directory.failover_client(i, Duration::from_millis(TIMEOUT_MS.1))?;
            tasks.push(tokio::spawn(produce(shared.clone(), client, format!("torture {i}"), rng.fork())));
        }
        for i in 0..KEY_CLIENTS {
            let clients = Clients::new(&shared, i.is_multiple_of(2).then_some(i))?;
            tasks.push(tokio::spawn(keys::operate(shared.clone(), clients, rng.fork())));
        }
        let failover_client = |first| directory.failover_client(first, Duration::from_millis(TIMEOUT_MS.1));
        for i in 0..LOCK_CLIENTS {
            tasks.push(tokio::spawn(keys::hold(shared.clone(), failover_client(i)?, rng.fork())));
        }
        tasks.push(tokio::spawn(keys::watch(shared.clone(), failover_client(1)?)));
        tasks.extend((0..directory.public.len()).map(|agent| tokio::spawn(follow(shared.clone(), agent))));
        Ok(Self { logs: vec![shared], tasks })
    }

    /// Starts the clients of each shard, and one that writes to the whole topic.
    pub(super) async fn add_topic(&mut self, shards: &[TestedShard], rng: &mut Rng) -> Result<(), CliError> {
        let main = self.logs[0].clone();
        let (failover, pinned) = (Clients::new(&main, Some(0))?, Clients::new(&main, None)?);
        let client = main.directory.failover_client(1, Duration::from_millis(TIMEOUT_MS.1))?;
        let topic =
            client.topic(topic::NAME).await.map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))?;
        for (index, (shard, client)) in (0..).zip(shards.iter().zip(topic.shards())) {
            let shared =
                Arc::new(Shared::new(main.directory.clone(), main.recorder.began, Some((index, shards.len() as u32))));
            let (failover, pinned) = (failover.of_shard(shard.number).await?, pinned.of_shard(shard.number).await?);
            self.tasks.extend([
                tokio::spawn(append(shared.clone(), failover.clone(), rng.fork())),
                tokio::spawn(append(shared.clone(), pinned.clone(), rng.fork())),
                tokio::spawn(produce(shared.clone(), client.clone(), "torture".into(), rng.fork())),
                tokio::spawn(read(shared.clone(), pinned, rng.fork())),
                tokio::spawn(tail(shared.clone(), failover, rng.fork())),
            ]);
            self.logs.push(shared);
        }
        self.tasks.push(tokio::spawn(topic::write(self.logs[1..].to_vec(), topic, rng.fork())));
        Ok(())
    }

    /// Appends through a voter as soon as it is ready, as `quorate status --ready` defines that. Returns the problem if
    /// the agent does not become ready, or does not serve the append.
    pub(super) async fn probe(&self, agent: usize) -> Result<Option<String>, CliError> {
        let shared = &self.logs[0];
        let client = shared.directory.pinned(agent, READY_TIMEOUT)?;
        if let Err(error) = client.barrier().await {
            return Ok(Some(format!("does not become ready: {error}")));
        }
        let (value, started) = (shared.next_value(), shared.now());
        let result = client.append_deduplicated(&[RECORDS.record(value)], SERVE_TIMEOUT).await;
        shared.record_append(vec![value], started, shared.outcome(&result, "an append"));
        Ok(result.err().map(|error| format!("is ready, but does not serve an append: {error}")))
    }

    /// Returns the number of appends acknowledged so far.
    pub(super) fn acked(&self) -> u64 {
        self.logs.iter().map(|log| log.recorder.acked()).sum()
    }

    /// Returns the number of requests that have completed or failed so far.
    pub(super) fn operations(&self) -> u64 {
        self.logs.iter().map(|log| log.operations.load(Ordering::Relaxed)).sum()
    }

    /// Stops the clients, waits for outstanding requests and returns what they recorded for the main log and for each shard.
    pub(super) async fn finish(self) -> Result<(Recording, Vec<Recording>), CliError> {
        self.logs.iter().for_each(|log| log.recorder.stop());
        for task in self.tasks {
            task.await.map_err(|e| CliError::system("a client ended", &e, "report this as a bug"))?;
        }
        Ok((Recording::take(&self.logs[0]), self.logs[1..].iter().map(|log| Recording::take(log)).collect()))
    }
}

/// Waits between two requests of a client.
async fn pause(shared: &Shared, rng: &mut Rng, range_ms: (u64, u64)) {
    sleep(millis(rng, range_ms) * if shared.shard.is_some() { SHARD_PACE_FACTOR } else { 1 }).await;
}

async fn append(shared: Arc<Shared>, clients: Clients, mut rng: Rng) {
    while shared.is_running() {
        let count = if rng.chance(700) { 1 } else { rng.between(2, BATCH_MAX) };
        let values: Vec<_> = (0..count).map(|_| shared.next_value()).collect();
        let records: Vec<_> = values.iter().map(|value| RECORDS.record(*value)).collect();
        let (client, _) = clients.pick(&mut rng);
        let request_timeout = millis(&mut rng, TIMEOUT_MS);
        let started = shared.now();
        let result = if rng.chance(500) {
            let idempotency = Idempotency::Id { id: values[0].to_string(), is_brief: false };
            client.append_on_within(AppendOptions::new(Some(idempotency), Vec::new()), &records, request_timeout).await
        } else {
            client.append_within(&records, request_timeout).await
        };
        shared.record_append(values, started, shared.outcome(&result, "an append"));
        if let Ok(acked) = &result {
            shared.observe_end(acked.last + 1);
        }
        pause(&shared, &mut rng, PACE_MS).await;
    }
}

/// Appends through an idempotent producer. Each append is retried until the cluster is available again, so the test
/// expects every append to be acknowledged.
async fn produce(shared: Arc<Shared>, client: Client, name: String, mut rng: Rng) {
    let token = loop {
        match client.producer(&name).await {
            Ok(producer) => break producer.token(),
            Err(_) if shared.is_running() => pause(&shared, &mut rng, PACE_MS).await,
            Err(_) => return,
        }
    };
    for at in (0..).take_while(|_| shared.is_running()) {
        let value = shared.next_value();
        let options = AppendOptions::new(Some(Idempotency::Producer { name: name.clone(), token, at }), Vec::new());
        let (started, mut stopped) = (shared.now(), None);
        let outcome = loop {
            match client.append_on(options.clone(), &[RECORDS.record(value)]).await {
                Ok(acked) => {
                    shared.produced.fetch_add(1, Ordering::Relaxed);
                    break Outcome::Acked(acked.first);
                }
                Err(error)
                    if !shared.is_running()
                        && stopped.get_or_insert_with(Instant::now).elapsed() > PRODUCER_TIMEOUT_AFTER_STOP =>
                {
                    lock(&shared.unexpected)
                        .push(format!("a producer's append still fails although the cluster is available: {error}"));
                    break Outcome::Unknown;
                }
                Err(error) => shared.check_error(&error, "a producer's append"),
            }
            pause(&shared, &mut rng, PACE_MS).await;
        };
        shared.record_append(vec![value], started, outcome);
        pause(&shared, &mut rng, PACE_MS).await;
    }
}

async fn read(shared: Arc<Shared>, clients: Clients, mut rng: Rng) {
    while shared.is_running() {
        let (client, agent) = clients.pick(&mut rng);
        let boot = || agent.and_then(|agent| shared.directory.boot(agent));
        let before = boot();
        let end = shared.end.load(Ordering::Relaxed);
        let started = shared.now();
        let mut is_from_own_log = false;
        let (level, response) = match rng.below(10) {
            0..6 => (Level::Linear, client.barrier().await),
            6..8 => {
                let status = client.status().await;
                let first = status.as_ref().map_or(0, |status| status.first);
                shared.first.fetch_max(first, Ordering::Relaxed);
                // The checker verifies that an agent's end offset never decreases, but that holds only for offsets from
                // the agent's own log. An agent outside the Raft group reports the leader's end offset. After joining
                // the group, the agent reports the end of its own log, which is lower at first.
                // An agent relays the requests for a shard that it does not hold, and its replicas come and go.
                is_from_own_log = shared.shard.is_none() && status.as_ref().is_ok_and(|status| status.raft != "none");
                (Level::Committed, status.map(|status| status.next))
            }
            _ if end > 0 => {
                let offset = rng.below(end);
                (Level::After(offset), client.wait_for(offset + 1).await)
            }
            _ => continue,
        };
        let span = Span { asked: started, ended: shared.now() };
        shared.count_operation();
        match response {
            Ok(next) => {
                shared.observe_end(next);
                // The checker requires non-decreasing offsets within one `session`. An agent may report a lower offset
                // after a restart, including the one after a log reset, so each boot is a separate session.
                let session = before.filter(|_| is_from_own_log && before == boot());
                lock(&shared.recorder.history).reads.push(Read { session, span, level, next });
            }
            Err(error) => shared.read_failed(&error, "a read"),
        }
        pause(&shared, &mut rng, READ_PACE_MS).await;
    }
}

async fn tail(shared: Arc<Shared>, clients: Clients, mut rng: Rng) {
    while shared.is_running() {
        let (client, _) = clients.pick(&mut rng);
        let end = shared.end.load(Ordering::Relaxed);
        // Usually start near the end of the log, where new records are being appended. An older record may be trimmed
        // before the request reaches the agent.
        let first = shared.first.load(Ordering::Relaxed).min(end);
        let back = rng.log_between(1, (end - first).max(1));
        let from = if rng.chance(100) { first } else { end.saturating_sub(back) };
        let (level, read) = match rng.below(4) {
            0 if end > 0 => (Level::After(end - 1), ReadLevel::After(end - 1)),
            0 | 1 => (Level::Committed, ReadLevel::Committed),
            _ => (Level::Linear, ReadLevel::Linear),
        };
        let follow = rng.chance(500);
        let request = TailFrom { start: Start::Offset(from), follow, read, ..TailFrom::default() };
        let started = shared.now();
        let limit = started + millis(&mut rng, TAIL_MS);
        let mut tail = Tail { asked: started, level, from: Some(from), seen: Vec::new(), ended: None };
        let mut items = client.tail_only(request, RecordFilter::with_internal());
        while (tail.seen.len() as u64) < TAIL_RECORDS_MAX {
            let left = limit.saturating_sub(shared.now());
            match timeout(left, items.next()).await {
                Ok(Some(Ok(item))) => tail.seen.push(shared.seen(&item)),
                Ok(Some(Err(error))) => {
                    if error.is_not_found() && level != Level::Committed {
                        let next = tail.seen.last().map_or(from, |seen| seen.offset + 1);
                        shared.trimmed_before.fetch_max(next + 1, Ordering::Relaxed);
                    }
                    shared.read_failed(&error, "a tail");
                    break;
                }
                Ok(None) => {
                    tail.ended = Some(shared.now());
                    break;
                }
                Err(_) => break,
            }
        }
        shared.count_operation();
        if let Some(last) = tail.seen.last() {
            shared.observe_end(last.offset + 1);
        }
        lock(&shared.recorder.history).tails.push(tail);
        pause(&shared, &mut rng, TAIL_PACE_MS).await;
    }
}
