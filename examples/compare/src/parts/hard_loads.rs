//! Measures Quorate and NATS under hard conditions. One generator loads both.

use super::turns::in_turns;
use crate::arguments::{Arguments, Kind, Part};
use crate::cluster::Cluster;
use crate::hard::cpu_limit::CpuLimit;
use crate::hard::delayed_link::DelayedLink;
use crate::hard::generator::{at_rate, closed_loop};
use crate::hard::old_records;
use crate::hard::writer::{Log, Outcome};
use crate::results::{HardFigure, Results, rounded};
use crate::systems::System;
use crate::usage::CpuTime;
use crate::workload::{RECORD, TIMEOUT};
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const SMALL: Bytes = Bytes::from_static(&RECORD);
const LARGE: Bytes = Bytes::from_static(&[b'x'; 64 << 10]);
/// The large records in flight on a long link: 16 MiB.
const LARGE_IN_FLIGHT: usize = 256;
/// Appends per second on a long link.
const LONG_LINK_RATE: u32 = 200;
/// On long links, the data is in memory. A disk would limit the throughput before the link does.
const MEMORY_DIR: &str = "/dev/shm";
const MIB: f64 = (1 << 20) as f64;

/// The figures of one run: for each, the load, the unit and the value.
type Figures = Vec<(String, &'static str, f64)>;

pub(crate) async fn measure(args: &Arguments, part: Part, systems: &[System], results: &mut Results) -> Result<()> {
    for (_, system) in in_turns(systems, args.runs).filter(|(_, system)| system.kind != Kind::Etcd) {
        let figures = match part {
            Part::LongLinks => long_links(args, system).await,
            Part::BusyShards => busy_shards(args, system).await,
            Part::Overload => overload(args, system).await,
            Part::OldRecords => old_records(args, system).await,
            Part::Appends | Part::Failover | Part::Start | Part::Readers => bail!("{part:?} is not a hard load"),
        };
        for (load, unit, value) in figures.with_context(|| format!("cannot measure {}", system.label))? {
            eprintln!("{}, {load}: {} {unit}", system.label, rounded(value));
            results.hard_loads.push(HardFigure { system: system.label.clone(), load, unit: unit.into(), value });
        }
    }
    Ok(())
}

async fn long_links(args: &Arguments, system: &System) -> Result<Figures> {
    let program = args.delayed_link.as_ref().context("long links need --delayed-link; `.ci/compare` provides it")?;
    let mut figures = Vec::new();
    for &ms in &args.round_trips {
        let round_trip = Duration::from_millis(ms.into());
        let _link = DelayedLink::start(program, round_trip, args.loss / 100.0).await?;
        let mut cluster = Cluster::configure_apart(system, Path::new(MEMORY_DIR), round_trip).await?;
        cluster.start().await?;
        let log = Log::main(&cluster).await?;
        let window = args.duration / 4..args.duration * 5 / 4;
        let samples = at_rate(std::slice::from_ref(&log), SMALL, LONG_LINK_RATE, Instant::now(), window.end).await;
        let [p50, p99] = samples.latency_ms(window)?;
        let load = format!("round trips of {ms} ms, {LONG_LINK_RATE} records a second");
        figures.extend([(load.clone(), "ms, p50", p50), (load, "ms, p99", p99)]);

        sleep(args.duration / 2).await;
        let window = args.duration * 3 / 2..args.duration * 7 / 2;
        let rate = closed_loop(&log, LARGE, LARGE_IN_FLIGHT, window.end).await.rate(window);
        cluster.check_running()?;
        figures.push((format!("round trips of {ms} ms, records of 64 KiB"), "MiB/s", rate * LARGE.len() as f64 / MIB));
    }
    Ok(figures)
}

/// Starts a cluster with many logs, and lets it settle.
async fn with_shards(args: &Arguments, system: &System) -> Result<(Cluster, Vec<Log>)> {
    let mut cluster = Cluster::configure(system, &args.dir).await?;
    cluster.start().await?;
    let logs = Log::create_many(&cluster, args.shards).await?;
    sleep(args.duration * 2).await;
    Ok((cluster, logs))
}

fn cpu_times(cluster: &Cluster) -> Result<Vec<CpuTime>> {
    cluster.pids().map(CpuTime::of).collect()
}

fn cpu_seconds(since: &[CpuTime]) -> Result<f64> {
    since.iter().map(CpuTime::elapsed).sum()
}

async fn busy_shards(args: &Arguments, system: &System) -> Result<Figures> {
    let (cluster, logs) = with_shards(args, system).await?;
    let (window, cpu) = (args.duration / 2..args.duration * 3, cpu_times(&cluster)?);
    let samples = at_rate(&logs, SMALL, args.shards_rate, Instant::now(), window.end).await;
    cluster.check_running()?;
    let cost_us = cpu_seconds(&cpu)? * 1e6 / samples.count(Outcome::Acknowledged).max(1) as f64;
    let [p50, p99] = samples.latency_ms(window)?;
    let load = format!("{} shards, {} records a second", args.shards, args.shards_rate);
    let figures = [("ms, p50", p50), ("ms, p99", p99), ("µs of CPU time for each record", cost_us)];
    Ok(figures.map(|(unit, value)| (load.clone(), unit, value)).into())
}

async fn overload(args: &Arguments, system: &System) -> Result<Figures> {
    let (cluster, logs) = with_shards(args, system).await?;
    let limited = Duration::ZERO..args.duration * 15 / 2;
    let recovered = limited.end + args.duration * 5..limited.end + args.duration * 6;
    let (elections, cpu) = (cluster.count_elections()?, cpu_times(&cluster)?);
    let (limit, start) = (CpuLimit::impose(cluster.pids().collect())?, Instant::now());
    let lift = async {
        sleep_until(start + limited.end).await;
        let cores = cpu_seconds(&cpu)? / start.elapsed().as_secs_f64();
        limit.lift().map(|()| cores)
    };
    let (samples, cores) = tokio::join!(at_rate(&logs, SMALL, args.shards_rate, start, recovered.end), lift);
    cluster.check_running()?;
    let figures = [
        ("cores for all members", cores?),
        ("records/s", samples.rate(limited.clone())),
        ("ms, p50", samples.latency_ms(limited)?[0]),
        ("elections", (cluster.count_elections()? - elections) as f64),
        ("unknown outcomes", samples.count(Outcome::Unknown) as f64),
        ("refused appends", samples.count(Outcome::Refused) as f64),
        ("ms, p50 after the limit", samples.latency_ms(recovered)?[0]),
    ];
    let load = format!("{} shards, {} records a second, short of CPU", args.shards, args.shards_rate);
    Ok(figures.map(|(unit, value)| (load.clone(), unit, value)).into())
}

async fn old_records(args: &Arguments, system: &System) -> Result<Figures> {
    let mut cluster = Cluster::configure(system, &args.dir).await?;
    cluster.start().await?;
    let log = Log::main(&cluster).await?;
    let count = closed_loop(&log, LARGE, 64, args.duration * 2).await.count(Outcome::Acknowledged);
    ensure!(count > 0, "no append was acknowledged");
    cluster.settle().await?;
    sleep(args.duration).await;
    let (cpu, start) = (cpu_times(&cluster)?, Instant::now());
    let bytes = timeout(TIMEOUT, old_records::read(&cluster, &log, count)).await.context("the read did not end")??;
    ensure!(bytes == count * LARGE.len(), "{count} records had {bytes} bytes");
    let mib = bytes as f64 / MIB;
    let figures = [
        ("ms of CPU time for each MiB", cpu_seconds(&cpu)? * 1e3 / mib),
        ("MiB/s", mib / start.elapsed().as_secs_f64()),
    ];
    Ok(figures.map(|(unit, value)| ("reading old records of 64 KiB".into(), unit, value)).into())
}
