//! The load generator of one process: a job and its connected clients.
//!
//! The caller decides when the load starts, so that all processes start together.

use super::keys::{Getter, KeyLoad, KeyRange, Putter, STORE};
use super::pacer::Pacer;
use super::payload::Payload;
use super::run::{self, Appender, Measurements, Sink, Window};
use super::shards::LoadedShard;
use crate::connect;
use crate::find;
use crate::output::{CliError, Exit};
use quorate_certs::Identity;
use quorate_client::client::Client;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;

/// The kind of request that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Workload {
    // Appends of records.
    Append,
    // Puts of a new key each.
    Put,
    // Linearizable gets of keys that are created first.
    Get,
}

impl Workload {
    /// Returns the name of one request.
    pub fn name(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Put => "put",
            Self::Get => "get",
        }
    }
}

/// How appends are paced: closed loop or constant rate.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Pace {
    /// Closed loop: each process keeps `in_flight` records in flight for each log, and sends more after each acknowledgement.
    Closed { in_flight: u32 },
    /// Constant rate: `per_second` records per second across all processes and logs, with at most `in_flight` in flight
    /// per process and log.
    Rate { per_second: f64, in_flight: u32 },
}

/// The load that one process generates.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Job {
    /// Agent addresses as `HOST:PORT`, in order of preference.
    pub addrs: Vec<String>,
    /// Whether to stay with the first agent that responds, instead of connecting to the leader of each shard.
    pub is_pinned: bool,
    /// The shards to load. If there are none, the main log is loaded.
    pub shards: Vec<LoadedShard>,
    /// The directory that contains the identity files.
    pub certs: PathBuf,
    /// Timeout of an append.
    pub timeout: Duration,
    /// The id of this process's benchmark run. The id is written into every record, so that verification can recognise
    /// this run's records in the log.
    pub run: u64,
    /// Size of a record's value in bytes.
    pub size: usize,
    /// Records per append.
    pub batch: u32,
    /// Number of connections.
    pub clients: u32,
    /// Whether each connection appends through an idempotent producer (`--producer`).
    pub producer: bool,
    pub workload: Workload,
    /// The keys that this process puts or gets. `None` for appends.
    pub keys: Option<KeyRange>,
    pub pace: Pace,
    /// Index of this process and the total number of processes. Used to stagger their schedules.
    pub process: (u32, u32),
    pub warm_up: Duration,
    pub duration: Duration,
    /// Maximum number of append outcomes to keep for `--verify`, for each log. If 0, none are kept.
    pub keep: usize,
}

impl Job {
    pub fn payload(&self) -> Payload {
        Payload::new(self.run, self.size)
    }

    /// Returns the number of logs under load.
    pub fn logs(&self) -> usize {
        self.shards.len().max(1)
    }

    /// Returns the records for the log at position `log`.
    pub fn payload_of(&self, log: usize) -> Payload {
        self.payload().with_keys(self.shards.get(log).map(|shard| shard.keys.clone()).unwrap_or_default())
    }

    /// Returns the number of appends in flight: the number of records in flight divided by the batch size.
    fn appends_in_flight(&self) -> u32 {
        let (Pace::Closed { in_flight } | Pace::Rate { in_flight, .. }) = self.pace;
        (in_flight / self.batch.max(1)).max(1)
    }
}

/// A job together with its connected clients.
pub struct LoadGenerator {
    /// The clients of the main log. Each has its own connections, which its shards share.
    clients: Vec<Client>,
    logs: Vec<LogLoad>,
}

impl LoadGenerator {
    /// Connects all clients.
    pub async fn connect(job: Job, identity: &Arc<Identity>) -> Result<Self, CliError> {
        let connect = |_| {
            if job.is_pinned {
                connect::pinned(&job.addrs, identity, job.timeout)
            } else {
                connect::failover(&job.addrs, 0, identity, job.timeout)
            }
        };
        let clients: Vec<_> = (0..job.clients.min(job.appends_in_flight())).map(connect).collect::<Result<_, _>>()?;
        let job = Arc::new(job);
        let mut logs = Vec::with_capacity(job.logs());
        for log in 0..job.logs() {
            logs.push(LogLoad::connect(job.clone(), log, &clients).await?);
        }
        Ok(Self { clients, logs })
    }

    /// Generates load until the measurement window ends and every append has completed. Returns the measurements of
    /// each log.
    pub fn run(self, window: Window) -> Pin<Box<dyn Future<Output = Result<Vec<Measurements>, CliError>>>> {
        Box::pin(self.run_on_all_logs(window))
    }

    async fn run_on_all_logs(self, window: Window) -> Result<Vec<Measurements>, CliError> {
        let mut all = vec![Measurements::default(); self.logs.len()];
        let logs: Vec<_> = self.logs.into_iter().map(Arc::new).collect();
        let mut running: JoinSet<_> =
            logs.iter().cloned().map(|load| async move { (load.log, load.run(window).await) }).collect();
        while let Some(ended) = running.join_next().await {
            let (log, measured) = ended.map_err(|e| CliError::system("the load has failed", &e, "report this"))?;
            all[log] = measured?;
        }
        // Only now, because the requests for the status would delay the last appends of the other logs.
        for (load, measured) in logs.iter().zip(&mut all) {
            measured.forwarded = load.count_forwarding().await?;
        }
        for client in &self.clients {
            client.close().await;
        }
        Ok(all)
    }
}

/// The load of one process on one log.
struct LogLoad {
    job: Arc<Job>,
    /// The position of the log among those of the job.
    log: usize,
    sinks: Vec<Appender>,
    /// For each client, whether its agent forwards appends to the leader.
    forwarding: Vec<bool>,
}

impl LogLoad {
    async fn connect(job: Arc<Job>, log: usize, clients: &[Client]) -> Result<Self, CliError> {
        let payload = Arc::new(job.payload_of(log));
        let (mut sinks, mut forwarding) = (Vec::new(), Vec::new());
        for (number, client) in clients.iter().enumerate() {
            let client = match job.shards.get(log) {
                Some(shard) => client.shard(shard.number).await.map_err(|e| find::error(e, false))?,
                None => client.clone(),
            };
            forwarding.push(is_forwarding(&client).await?);
            let producer = if job.producer {
                let name = format!("bench.{:x}.{}.{number}", job.run, job.process.0);
                let producer = client.producer(&name).await.map_err(find::idempotent_error)?;
                Some(Arc::new(tokio::sync::Mutex::new(producer)))
            } else {
                None
            };
            let (payload, batch) = (payload.clone(), job.batch.into());
            sinks.push(Appender { client, payload, batch, producer, records: Vec::new() });
        }
        Ok(Self { job, log, sinks, forwarding })
    }

    async fn run(&self, window: Window) -> Result<Measurements, CliError> {
        let measured = match self.job.keys.clone() {
            None => self.generate(&self.sinks, window).await?,
            Some(range) => self.generate_for_keys(range, window).await?,
        };
        if measured.is_cut {
            let what = format!(
                "cannot verify more than {} appends in one run (each outcome is kept in memory)",
                self.job.keep
            );
            return Err(CliError::new(Exit::Error, what, "measure for a shorter time, or omit --verify"));
        }
        Ok(measured)
    }

    /// Returns the number of clients whose agent has forwarded appends before the load, or does so now.
    async fn count_forwarding(&self) -> Result<u32, CliError> {
        let mut count = 0;
        for (sink, was_forwarding) in self.sinks.iter().zip(&self.forwarding) {
            count += u32::from(*was_forwarding || is_forwarding(&sink.client).await?);
        }
        Ok(count)
    }

    async fn generate_for_keys(&self, range: KeyRange, window: Window) -> Result<Measurements, CliError> {
        let load = Arc::new(KeyLoad { range, payload: self.job.payload(), wrong_values: 0.into() });
        let stores = self.sinks.iter().map(|sink| sink.client.kv(STORE));
        let measured = if self.job.workload == Workload::Get {
            self.generate(&stores.map(|kv| Getter(kv, load.clone())).collect::<Vec<_>>(), window).await?
        } else {
            self.generate(&stores.map(|kv| Putter(kv, load.clone())).collect::<Vec<_>>(), window).await?
        };
        Ok(Measurements { wrong_values: load.wrong_values.load(Ordering::Relaxed), ..measured })
    }

    async fn generate<S: Sink + Sync>(&self, sinks: &[S], window: Window) -> Result<Measurements, CliError> {
        let (job, appends) = (&self.job, self.job.appends_in_flight());
        let measured = match job.pace {
            Pace::Closed { .. } => run::closed_loop(sinks, appends, window, job.keep).await,
            Pace::Rate { per_second, .. } => {
                let (process, processes) = job.process;
                let schedules = f64::from(processes) * job.logs() as f64;
                let appends_per_second = per_second / schedules / f64::from(job.batch);
                let phase = (f64::from(process) * job.logs() as f64 + self.log as f64) / schedules;
                let from = window.from - job.warm_up;
                let pacer = Pacer::start(appends_per_second, phase, from, window.to)
                    .map_err(|e| CliError::system("cannot start a thread", &e, "check the limits of this process"))?;
                run::constant_rate(sinks, appends, pacer, window, job.keep).await
            }
        };
        measured.map_err(|e| find::error(e, job.workload != Workload::Get))
    }
}

/// Returns whether the agent that `client` is connected to forwards appends, because it is not the leader.
async fn is_forwarding(client: &Client) -> Result<bool, CliError> {
    let status = client.status().await.map_err(|e| find::error(e, false))?;
    Ok(status.leader.as_ref() != Some(&status.name))
}
