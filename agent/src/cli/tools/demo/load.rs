//! The demo's load: several clients that append continuously and record every outcome.
//!
//! Half of the clients use idempotent producers, and the others use idempotency keys. Both make retries safe, so the
//! client library retries each append until its outcome is known.

use crate::cli::find;
use crate::cli::output::{CliError, Exit};
use crate::cli::tools::cluster::Cluster;
use quorate_client::client::{Appended, Client, ClientError, Producer};
use quorate_protocol::api::{Code, Effect};
use quorate_protocol::history::Outcome;
use quorate_protocol::record::Record;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

/// Number of concurrent clients.
pub(super) const CLIENTS: usize = 4;
/// Appends in flight per client while the demo appends its first `--records` records at full speed.
const IN_FLIGHT: u32 = 16;
/// Maximum number of appends in flight per client once the demo has slowed from full speed to a steady pace. The limit
/// is high enough that new appends are still sent while earlier ones are stalled.
const IN_FLIGHT_STEADY: u32 = 1_024;
/// Timeout of an append.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between a client's appends after the initial full-speed phase. The slower pace keeps the log short enough
/// to read back quickly.
const STEADY_INTERVAL: Duration = Duration::from_millis(4);
/// Size of a record's value in bytes.
const VALUE_BYTES: usize = 128;
/// The stream that the demo appends to.
pub(super) const STREAM: &str = "demo";
/// The id of the probe record, which the demo appends first to check that the cluster is ready.
pub(super) const PROBE: u64 = u64::MAX;

/// One append as observed by its client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    /// Unique id, embedded in the record's value.
    pub(super) id: u64,
    /// When the append was issued.
    pub(super) issued: Instant,
    /// When the append completed.
    pub(super) ended: Instant,
    /// The outcome of the append.
    pub(super) outcome: Outcome,
}

#[derive(Default)]
struct Shared {
    attempts: Mutex<Vec<Attempt>>,
    ids: AtomicU64,
    acked: AtomicU64,
    stop: AtomicBool,
    /// A non-retryable error that ends the demo.
    fatal: Mutex<Option<ClientError>>,
}

/// Handle to the running clients.
pub(super) struct Load {
    shared: Arc<Shared>,
    workers: Vec<JoinHandle<()>>,
}

/// Returns the probe record, which checks that the cluster is ready. Its value contains no id.
pub(super) fn probe() -> Record {
    Record { stream: STREAM.into(), ..Record::of("the first one") }
}

fn record(id: u64) -> Record {
    let mut value = format!("{id:016x} ");
    while value.len() < VALUE_BYTES {
        value.push(char::from(b'a' + (value.len() as u64 * 7 + id) as u8 % 26));
    }
    Record { stream: STREAM.into(), key: format!("k{}", id % 100), ..Record::of(value) }
}

/// Returns the id of the append that wrote the record `of`. The id is embedded in the record's value. If the record was
/// altered, the result is an id that is derived from `offset` and that no append uses.
pub(super) fn number(of: &Record, offset: u64) -> u64 {
    if *of == probe() {
        return PROBE;
    }
    let digits = of.value.get(..16).and_then(|digits| std::str::from_utf8(digits).ok());
    let id = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
    id.filter(|id| record(*id) == *of).unwrap_or(PROBE - 1 - offset)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Load {
    /// Starts the clients, each connected to a different agent. The first `fast` appends run at full speed, the rest at
    /// a steady pace.
    pub(super) fn start(cluster: &Cluster, fast: u64) -> Result<Self, CliError> {
        let shared = Arc::new(Shared::default());
        let mut workers = Vec::with_capacity(CLIENTS);
        for i in 0..CLIENTS {
            workers.push(tokio::spawn(run_client(i, cluster.client(i)?, shared.clone(), fast)));
        }
        Ok(Self { shared, workers })
    }

    /// Returns the number of appends acknowledged so far.
    pub(super) fn acked(&self) -> u64 {
        self.shared.acked.load(Ordering::Relaxed)
    }

    /// Returns an error if a client has failed permanently.
    pub(super) fn check(&self) -> Result<(), CliError> {
        match lock(&self.shared.fatal).take() {
            Some(error) => Err(find::error(error, true)),
            None => Ok(()),
        }
    }

    /// Waits until an append issued after `since` is acknowledged, and returns the time of the first such
    /// acknowledgement.
    pub(super) async fn first_ack_issued_after(&self, since: Instant, timeout: Duration) -> Result<Instant, CliError> {
        let deadline = Instant::now() + timeout;
        loop {
            self.check()?;
            let acked = |a: &&Attempt| a.issued > since && matches!(a.outcome, Outcome::Acked(_));
            let first = lock(&self.shared.attempts).iter().filter(acked).map(|a| a.ended).min();
            if let Some(first) = first {
                return Ok(first);
            }
            if Instant::now() > deadline {
                let what =
                    format!("nothing was acknowledged for {} s (the cluster did not recover)", timeout.as_secs());
                return Err(CliError::new(Exit::NoQuorum, what, ""));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Stops the clients, waits for outstanding appends and returns all attempts.
    pub(super) async fn finish(self) -> Result<Vec<Attempt>, CliError> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for worker in self.workers {
            worker.await.map_err(|e| CliError::system("a demo client stopped unexpectedly", &e, ""))?;
        }
        if let Some(error) = lock(&self.shared.fatal).take() {
            return Err(find::error(error, true));
        }
        Ok(std::mem::take(&mut *lock(&self.shared.attempts)))
    }
}

async fn run_client(number: usize, client: Client, shared: Arc<Shared>, fast: u64) {
    let appender = match Appender::new(number, client).await {
        Ok(appender) => Arc::new(appender),
        Err(error) => return *lock(&shared.fatal) = Some(error),
    };
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_STEADY as usize));
    // During the initial full-speed phase, each append takes several semaphore permits, so that fewer appends can be in
    // flight.
    let permits_per_append = IN_FLIGHT_STEADY / IN_FLIGHT;
    while !shared.stop.load(Ordering::Relaxed) {
        let id = shared.ids.fetch_add(1, Ordering::Relaxed);
        let steady = id >= fast;
        if steady {
            tokio::time::sleep(STEADY_INTERVAL).await;
        }
        let Ok(permit) = permits.clone().acquire_many_owned(if steady { 1 } else { permits_per_append }).await else {
            break;
        };
        let (appender, shared) = (appender.clone(), shared.clone());
        tokio::spawn(async move {
            attempt(&appender, &shared, id).await;
            drop(permit);
        });
    }
    // Once all permits are back, every append has completed.
    let _ = permits.acquire_many(IN_FLIGHT_STEADY).await;
}

/// Returns whether `error` is permanent, so that later appends would fail too.
fn is_permanent(error: &ClientError) -> bool {
    match error {
        ClientError::NotAuthorised { .. } | ClientError::Invalid { .. } => true,
        ClientError::Failed(failure) => matches!(failure.code, Code::NotAuthorised | Code::Invalid),
        _ => false,
    }
}

/// How a client makes its appends idempotent: with idempotency keys or with a producer.
enum Appender {
    WithIds(Client),
    Producer(Box<tokio::sync::Mutex<Producer>>),
}

impl Appender {
    async fn new(number: usize, client: Client) -> Result<Self, ClientError> {
        if number.is_multiple_of(2) {
            return Ok(Self::WithIds(client));
        }
        Ok(Self::Producer(Box::new(client.producer(&format!("demo {number}")).await?.into())))
    }

    async fn append(&self, records: &[Record]) -> Result<Appended, ClientError> {
        let pending = match self {
            Self::WithIds(client) => return client.append_deduplicated(records, APPEND_TIMEOUT).await,
            Self::Producer(producer) => producer.lock().await.send(records).await?,
        };
        pending.await.map_err(|stopped| stopped.cause)
    }
}

async fn attempt(appender: &Appender, shared: &Shared, id: u64) {
    let issued = Instant::now();
    let outcome = match appender.append(&[record(id)]).await {
        Ok(acked) => {
            shared.acked.fetch_add(1, Ordering::Relaxed);
            Outcome::Acked(acked.first)
        }
        Err(error) if error.effect() == Effect::Unknown => Outcome::Unknown,
        Err(error) => {
            if is_permanent(&error) {
                *lock(&shared.fatal) = Some(error);
            }
            Outcome::NotApplied
        }
    };
    lock(&shared.attempts).push(Attempt { id, issued, ended: Instant::now(), outcome });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demo_record_yields_its_id_unless_altered() {
        assert_eq!(number(&probe(), 0), PROBE);
        assert_eq!(number(&record(77), 9), 77);
        assert_eq!(record(77).value.len(), VALUE_BYTES);
        let mut altered = record(77);
        altered.key = "k1".into();
        assert_eq!(number(&altered, 9), PROBE - 10);
        assert_eq!(number(&Record::of("x"), 3), PROBE - 4);
    }
}
