//! A fresh cluster with a writer, and a growing number of readers of one kind.

use super::endpoint::{Connection, Endpoint, Writer};
use super::figures::{Memory, Population, Window};
use super::options::ReaderKind;
use super::tally::{Reader, Tally};
use crate::cluster::Cluster;
use crate::systems::System;
use crate::usage::{CpuTime, resident_kib};
use crate::workload::{MEMBERS, TIMEOUT};
use anyhow::{Context, Result, ensure};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The stream that receives the measured appends.
const BUSY_STREAM: &str = "bench";
/// The connections and readers of one identity. An agent allows it 1,024 and 4,096.
const IDENTITY_CONNECTIONS_MAX: u32 = 1000;
const IDENTITY_READERS_MAX: u32 = 4000;
/// The number of connections that start their readers at the same time.
const OPENING_MAX: u32 = 16;
/// The number of quiet streams that receive a record at the same time.
const PROBES_MAX: usize = 500;

/// What the readers follow.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Streams {
    /// All follow the stream that receives the appends.
    Busy,
    /// Each follows a stream of its own.
    Quiet,
}

/// The readers of a fixture.
#[derive(Clone, Copy)]
pub(crate) struct Plan<'a> {
    pub(crate) system: &'a System,
    pub(crate) kind: ReaderKind,
    pub(crate) streams: Streams,
    pub(crate) per_connection: u32,
}

pub(crate) struct Fixture<'a> {
    plan: Plan<'a>,
    /// One task for each connection of readers.
    tasks: JoinSet<Result<!>>,
    readers: u32,
    tally: Arc<Tally>,
    writer: Writer,
    /// The number of records in the busy stream.
    appended: u64,
    /// By how much each member's resident memory grew while readers started, in KiB.
    growth_kib: [f64; MEMBERS],
    leader: usize,
    cluster: Cluster,
}

impl<'a> Fixture<'a> {
    pub(crate) async fn start(plan: Plan<'a>, dir: &Path) -> Result<Self> {
        let mut cluster = Cluster::configure(plan.system, dir).await?;
        cluster.enable_readers()?;
        cluster.start().await?;
        let leader = cluster.settle().await?;
        Ok(Self {
            plan,
            tasks: JoinSet::new(),
            readers: 0,
            tally: Tally::new()?,
            writer: Writer::connect(&cluster, leader).await?,
            appended: 0,
            growth_kib: [0.0; MEMBERS],
            leader,
            cluster,
        })
    }

    pub(crate) fn population(&self) -> Population {
        let system = self.plan.system.label.clone();
        Population { system, kind: self.plan.kind, readers: self.readers, connections: self.tasks.len() as u32 }
    }

    pub(crate) fn memory(&self) -> Memory {
        let readers = f64::from(self.readers);
        Memory {
            population: self.population(),
            leader_kib: self.growth_kib[self.leader] / readers,
            all_members_kib: self.growth_kib.iter().sum::<f64>() / readers,
        }
    }

    /// Adds readers until there are `total`, and returns the numbers of the new ones. The members get `pause` to become
    /// idle after the connections are open, and again after the readers have started.
    pub(crate) async fn grow(&mut self, total: u32, pause: Duration) -> Result<Range<u32>> {
        let added = self.readers..total;
        let connections = self.connect(added.len()).await.context("cannot connect the readers")?;
        sleep(pause).await;
        let before = self.resident_kib()?;
        let opening = Arc::new(Semaphore::new(OPENING_MAX as usize));
        let mut numbers = added.clone();
        for connection in connections {
            let numbers = numbers.by_ref().take(self.plan.per_connection as usize);
            let readers = numbers.map(|number| self.reader(number)).collect();
            let permit = timeout(TIMEOUT, Arc::clone(&opening).acquire_owned()).await;
            self.tasks.spawn(connection.follow(readers, permit.context("the readers did not start")??));
            self.check()?;
        }
        drop(timeout(TIMEOUT, opening.acquire_many(OPENING_MAX)).await.context("the readers did not start")??);
        sleep(pause).await;
        self.check()?;
        for (member, after) in self.resident_kib()?.into_iter().enumerate() {
            self.growth_kib[member] += after - before[member];
        }
        self.readers = total;
        Ok(added)
    }

    async fn connect(&self, readers: usize) -> Result<Vec<Connection>> {
        let Plan { kind, per_connection, .. } = self.plan;
        let endpoint = Endpoint { cluster: &self.cluster, member: self.leader, kind, writer: &self.writer };
        let count = readers.div_ceil(per_connection as usize);
        let per_identity = IDENTITY_CONNECTIONS_MAX.min(IDENTITY_READERS_MAX / per_connection) as usize;
        let mut connections = Vec::new();
        for first in (0..count).step_by(per_identity) {
            let name = format!("reader-{}", self.tasks.len() + first);
            connections.extend(timeout(TIMEOUT, endpoint.connect(&name, per_identity.min(count - first))).await??);
        }
        Ok(connections)
    }

    fn reader(&self, number: u32) -> Reader {
        match self.plan.streams {
            Streams::Busy => Reader::new(BUSY_STREAM.into(), self.appended, &self.tally),
            Streams::Quiet => Reader::new(quiet_stream(number), 0, &self.tally),
        }
    }

    fn resident_kib(&self) -> Result<Vec<f64>> {
        self.cluster.pids().map(resident_kib).collect()
    }

    /// Measures `rate` appends a second for `duration`, after a warm-up of a quarter of that time.
    pub(crate) async fn measure(&mut self, rate: u32, duration: Duration) -> Result<Window> {
        self.window(rate, duration / 4).await?;
        self.window(rate, duration).await
    }

    /// Starts `rate` appends a second, without waiting for earlier ones, and then waits for their delivery.
    pub(crate) async fn window(&mut self, rate: u32, duration: Duration) -> Result<Window> {
        self.tally.latencies_us().reset();
        let members = self.cluster.pids().map(CpuTime::of).collect::<Result<Vec<_>>>()?;
        let benchmark = CpuTime::of(std::process::id())?;
        let begun = Instant::now();
        let appends = (duration.as_secs_f64() * f64::from(rate)).round() as u32;
        let mut pending = JoinSet::new();
        for index in 0..appends {
            sleep_until(begun + duration * index / appends).await;
            pending.spawn(self.writer.clone().append(vec![BUSY_STREAM.into()], self.tally.stamp(self.appended)));
            self.appended += 1;
        }
        sleep_until(begun + duration).await;
        let outcomes = timeout(TIMEOUT, pending.join_all()).await.context("an append was not acknowledged")?;
        outcomes.into_iter().collect::<Result<()>>().context("an append failed")?;
        let receivers = if self.plan.streams == Streams::Busy { self.readers } else { 0 };
        self.await_receipts(u64::from(appends) * u64::from(receivers)).await?;
        let latencies = self.tally.latencies_us();
        Ok(Window {
            seconds: begun.elapsed().as_secs_f64(),
            appends,
            cpu_seconds: members.iter().map(CpuTime::elapsed).sum::<Result<_>>()?,
            benchmark_cpu_seconds: benchmark.elapsed()?,
            p50_ms: latencies.value_at_quantile(0.5) as f64 / 1e3,
            p99_ms: latencies.value_at_quantile(0.99) as f64 / 1e3,
        })
    }

    /// Checks that quiet readers are served, by appending one record for each.
    pub(crate) async fn probe(&mut self, readers: Range<u32>) -> Result<()> {
        self.tally.latencies_us().reset();
        let streams: Vec<_> = readers.map(quiet_stream).collect();
        for some in streams.chunks(PROBES_MAX) {
            let append = self.writer.clone().append(some.to_vec(), self.tally.stamp(0));
            timeout(TIMEOUT, append).await.context("an append was not acknowledged")??;
        }
        self.await_receipts(streams.len() as u64).await
    }

    async fn await_receipts(&mut self, expected: u64) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            self.check()?;
            let received = self.tally.latencies_us().len();
            if received == expected {
                return Ok(());
            }
            let may_complete = received < expected && Instant::now() < deadline;
            ensure!(may_complete, "the readers received {received} records instead of {expected}");
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// Fails if a member or a reader has ended.
    fn check(&mut self) -> Result<()> {
        self.cluster.check_running()?;
        let Some(ended) = self.tasks.try_join_next() else { return Ok(()) };
        let Err(error) = ended?;
        Err(error.context("a reader failed"))
    }

    /// Ends the cluster, and warns if the readers were no longer at its leader.
    pub(crate) async fn finish(self) -> Result<()> {
        if self.cluster.leader().await? != self.leader {
            eprintln!("warning: the leader of {} changed during the measurement", self.plan.system.label);
        }
        Ok(())
    }
}

fn quiet_stream(number: u32) -> String {
    format!("quiet.{number}")
}
