//! The demo's load: several clients that append continuously and record every outcome.
//!
//! Half of the clients use idempotent producers, and the others use idempotency keys. Both make retries safe, so the
//! client library retries each append until its outcome is known.

use crate::cli::find;
use crate::cli::output::{CliError, Exit};
use crate::cli::tools::cluster::Cluster;
use crate::cli::tools::numbered::NumberedRecords;
use crate::cli::tools::recorder::{Recorder, outcome};
use quorate_cli::load::run::is_permanent;
use quorate_client::client::{Appended, Client, ClientError, Producer};
use quorate_client::mutex::lock;
use quorate_protocol::history::{Append, History};
use quorate_protocol::record::Record;
use std::sync::{Arc, Mutex};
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
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between a client's appends after the initial full-speed phase. The slower pace keeps the log short enough
/// to read back quickly.
const STEADY_INTERVAL: Duration = Duration::from_millis(4);
pub(super) const RECORDS: NumberedRecords = NumberedRecords { stream: "demo", keys: 100, size: |_| 128 };

struct Shared {
    recorder: Recorder,
    /// A non-retryable error that ends the demo.
    fatal: Mutex<Option<ClientError>>,
}

impl Shared {
    fn check(&self) -> Result<(), CliError> {
        lock(&self.fatal).take().map_or(Ok(()), |error| Err(find::error(error, true)))
    }
}

/// Handle to the running clients.
pub(super) struct Load {
    shared: Arc<Shared>,
    workers: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts the clients, each connected to a different agent. The first `fast` appends run at full speed, the rest at
    /// a steady pace.
    pub(super) fn start(cluster: &Cluster, fast: u64) -> Result<Self, CliError> {
        let shared = Arc::new(Shared { recorder: Recorder::new(Instant::now()), fatal: Mutex::default() });
        let mut workers = Vec::with_capacity(CLIENTS);
        for i in 0..CLIENTS {
            workers.push(tokio::spawn(run_client(i, cluster.client(i)?, shared.clone(), fast)));
        }
        Ok(Self { shared, workers })
    }

    /// Returns the number of appends acknowledged so far.
    pub(super) fn acked(&self) -> u64 {
        self.shared.recorder.acked()
    }

    /// Returns an error if a client has failed permanently.
    pub(super) fn check(&self) -> Result<(), CliError> {
        self.shared.check()
    }

    /// Waits until an append issued after `since` is acknowledged, and returns the time from `since` to the first such
    /// acknowledgement.
    pub(super) async fn first_ack_after(&self, since: Instant, timeout: Duration) -> Result<Duration, CliError> {
        let (deadline, recorder) = (Instant::now() + timeout, &self.shared.recorder);
        let since = since - recorder.began;
        loop {
            self.check()?;
            let is_later = |append: &&Append<u64>| append.span.asked > since && append.is_acked();
            let first = lock(&recorder.history).appends.iter().filter(is_later).map(|append| append.span.ended).min();
            if let Some(first) = first {
                return Ok(first - since);
            }
            if Instant::now() > deadline {
                let what =
                    format!("nothing was acknowledged for {} s (the cluster did not recover)", timeout.as_secs());
                return Err(CliError::new(Exit::NoQuorum, what, ""));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Stops the clients, waits for outstanding appends and returns the history.
    pub(super) async fn finish(self) -> Result<History<u64>, CliError> {
        self.shared.recorder.stop();
        for worker in self.workers {
            worker.await.map_err(|e| CliError::system("a demo client stopped unexpectedly", &e, ""))?;
        }
        self.shared.check()?;
        Ok(std::mem::take(&mut *lock(&self.shared.recorder.history)))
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
    while shared.recorder.is_running() {
        let id = shared.recorder.next_number();
        let steady = id > fast;
        if steady {
            tokio::time::sleep(STEADY_INTERVAL).await;
        }
        let Ok(permit) = permits.clone().acquire_many_owned(if steady { 1 } else { permits_per_append }).await else {
            break;
        };
        let (appender, shared) = (appender.clone(), shared.clone());
        tokio::spawn(async move {
            let asked = shared.recorder.now();
            let result = appender.append(&[RECORDS.record(id)]).await;
            shared.recorder.append(vec![id], asked, outcome(&result));
            if let Some(error) = result.err().filter(is_permanent) {
                *lock(&shared.fatal) = Some(error);
            }
            drop(permit);
        });
    }
    // Once all permits are back, every append has completed.
    let _ = permits.acquire_many(IN_FLIGHT_STEADY).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demo_record_yields_its_id_unless_altered() {
        assert_eq!(RECORDS.number(&RECORDS.record(77), 9), 77);
        assert_eq!(RECORDS.record(77).value.len(), 128);
        let mut altered = RECORDS.record(77);
        altered.key = "k1".into();
        assert_eq!(RECORDS.number(&altered, 9), u64::MAX - 9);
        assert_eq!(RECORDS.number(&Record::of("x"), 3), u64::MAX - 3);
    }
}
