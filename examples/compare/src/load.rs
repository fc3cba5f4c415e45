//! Generates the load for etcd and NATS.

use crate::results::Figures;
use crate::systems::tls::Credentials;
use crate::systems::{etcd, nats};
use crate::workload::{Ack, ClosedLoop, MEMBERS, TIMEOUT};
use anyhow::{Result, anyhow};
use hdrhistogram::Histogram;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

/// The pause after a failed append, so that retries do not take the CPU from an election.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// How long a writer waits for an acknowledgement before it also tries the next member. The official clients wait for
/// seconds, which would hide how fast the servers fail over.
const HEDGE_AFTER: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    Etcd,
    Nats,
}

/// What a client needs to connect to the members.
pub(crate) struct Endpoints {
    pub(crate) protocol: Protocol,
    pub(crate) tls: Credentials,
    pub(crate) addrs: Vec<SocketAddr>,
}

impl Endpoints {
    async fn connect(&self, member: usize) -> Result<Connection> {
        Ok(match self.protocol {
            Protocol::Etcd => Connection::Etcd(etcd::Connection::open(&self.tls, self.addrs[member]).await?),
            Protocol::Nats => Connection::Nats(nats::Connection::open(&self.tls, self.addrs[member]).await?),
        })
    }
}

#[derive(Clone)]
enum Connection {
    Etcd(etcd::Connection),
    Nats(nats::Connection),
}

impl Connection {
    async fn append(&self) -> Result<()> {
        match self {
            Self::Etcd(connection) => connection.append().await,
            Self::Nats(connection) => connection.append().await,
        }
    }

    fn is_closed(&self) -> bool {
        match self {
            Self::Etcd(connection) => connection.is_closed(),
            Self::Nats(connection) => connection.is_closed(),
        }
    }
}

/// Measures appends at `leader`. An append counts if it completes after the warm-up and before the end.
pub(crate) async fn bench(endpoints: &Endpoints, leader: usize, load: ClosedLoop) -> Result<Figures> {
    let mut connections = Vec::new();
    for _ in 0..load.connections {
        connections.push(timeout(TIMEOUT, endpoints.connect(leader)).await??);
    }
    let start = Instant::now() + load.warm_up;
    let window = start..start + load.duration;
    let mut writers = JoinSet::new();
    for connection in connections.iter().cycle().take(load.in_flight as usize) {
        let (connection, window) = (connection.clone(), window.clone());
        writers.spawn(async move {
            let (mut latencies, mut failed, mut last_error) = (Vec::new(), 0, None);
            let write = async {
                loop {
                    let issued = Instant::now();
                    let outcome = connection.append().await;
                    let received = Instant::now();
                    match outcome {
                        Ok(()) if window.contains(&received) => latencies.push(received - issued),
                        Ok(()) => {}
                        Err(error) => {
                            failed += u64::from(window.contains(&received));
                            last_error = Some(error);
                            sleep(RETRY_PAUSE).await;
                        }
                    }
                }
            };
            tokio::select! {
                biased;
                () = write => {}
                () = sleep_until(window.end.into()) => {}
            }
            (latencies, failed, last_error)
        });
    }
    let (mut micros, mut failed, mut cause) = (Histogram::<u64>::new(3)?, 0, None);
    while let Some((latencies, writer_failed, last_error)) = writers.join_next().await.transpose()? {
        latencies.iter().try_for_each(|latency| micros.record(latency.as_micros() as u64))?;
        failed += writer_failed;
        cause = cause.or(last_error);
    }
    if micros.is_empty() {
        return Err(cause.unwrap_or_else(|| anyhow!("increase --duration")).context("no append was acknowledged"));
    }
    Ok(Figures {
        records_per_s: micros.len() as f64 / load.duration.as_secs_f64(),
        p50_ms: micros.value_at_quantile(0.5) as f64 / 1e3,
        p99_ms: micros.value_at_quantile(0.99) as f64 / 1e3,
        failed,
    })
}

/// Starts `writers` writers in `tasks`, spread over all members. Each appends continuously, and moves to the next member
/// when an append fails or is late.
pub(crate) fn append_continuously(
    endpoints: &Arc<Endpoints>,
    writers: usize,
    acks: &mpsc::Sender<Ack>,
    tasks: &mut JoinSet<Result<()>>,
) {
    let pool = Arc::new(Pool { endpoints: endpoints.clone(), connections: Default::default() });
    for writer in 0..writers {
        // Writers stall together, so different delays spread their retries over time.
        let hedge_after = HEDGE_AFTER + HEDGE_AFTER.mul_f64(writer as f64 / writers as f64);
        tasks.spawn(write_continuously(pool.clone(), writer % MEMBERS, hedge_after, acks.clone()));
    }
}

async fn write_continuously(
    pool: Arc<Pool>,
    mut member: usize,
    hedge_after: Duration,
    acks: mpsc::Sender<Ack>,
) -> Result<()> {
    // A late append stays pending, because it may still be the first to be acknowledged.
    let mut attempts = JoinSet::new();
    loop {
        let (pool, acks, (succeed, succeeded)) = (pool.clone(), acks.clone(), oneshot::channel());
        attempts.spawn(async move {
            let connection = pool.get(member).await?;
            let issued = Instant::now();
            connection.append().await?;
            acks.send(Ack { issued, received: Instant::now() }).await?;
            anyhow::Ok(succeed.send(()))
        });
        if !matches!(timeout(hedge_after, succeeded).await, Ok(Ok(()))) {
            member = (member + 1) % MEMBERS;
            sleep(RETRY_PAUSE).await;
        }
        while attempts.try_join_next().is_some() {}
    }
}

/// One connection to each member, which is opened on demand.
struct Pool {
    endpoints: Arc<Endpoints>,
    connections: [Mutex<Option<Connection>>; MEMBERS],
}

impl Pool {
    async fn get(&self, member: usize) -> Result<Connection> {
        let mut slot = self.connections[member].lock().await;
        match &*slot {
            Some(connection) if !connection.is_closed() => Ok(connection.clone()),
            _ => Ok(slot.insert(self.endpoints.connect(member).await?).clone()),
        }
    }
}
