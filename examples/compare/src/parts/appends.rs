//! Measures the throughput and latency of appends at the leader.

use super::turns::in_turns;
use crate::arguments::{Arguments, Kind};
use crate::cluster::Cluster;
use crate::results::{AppendRun, Load, Results, rounded};
use crate::systems::System;
use crate::workload::ClosedLoop;
use anyhow::{Context, Result};

pub(crate) async fn measure(args: &Arguments, systems: &[System], results: &mut Results) -> Result<()> {
    for (_, system) in in_turns(systems, args.runs) {
        run(args, system, results).await.with_context(|| format!("cannot measure the appends of {}", system.label))?;
    }
    Ok(())
}

/// Measures every load once, on a fresh cluster.
async fn run(args: &Arguments, system: &System, results: &mut Results) -> Result<()> {
    let mut cluster = Cluster::configure(system, &args.dir).await?;
    cluster.start().await?;
    let separate = (args.connections > 0).then_some(Load::Connections(args.connections));
    for load in args.in_flight.iter().copied().map(Load::InFlight).chain(separate) {
        let (in_flight, connections) = match load {
            Load::InFlight(count) if system.kind == Kind::Quorate => (count, 1),
            Load::InFlight(count) => (count, count.div_ceil(args.per_connection)),
            Load::Connections(count) => (count, count),
        };
        let closed_loop = ClosedLoop { in_flight, connections, warm_up: args.duration / 4, duration: args.duration };
        let figures = cluster.bench(cluster.settle().await?, closed_loop).await;
        cluster.check_running()?;
        let figures = figures?;
        eprintln!("{}, {load}: {} records/s", system.label, rounded(figures.records_per_s));
        results.appends.push(AppendRun { system: system.label.clone(), load, figures });
    }
    Ok(())
}
