//! Measures the time from starting three members with empty directories to the first acknowledged append.

use super::turns::in_turns;
use crate::arguments::Arguments;
use crate::cluster::Cluster;
use crate::results::{Results, Start, rounded};
use crate::systems::System;
use crate::workload::MEMBERS;
use anyhow::{Context, Result};
use std::time::Instant;

pub(crate) async fn measure(args: &Arguments, systems: &[System], results: &mut Results) -> Result<()> {
    for (_, system) in in_turns(systems, args.runs) {
        let seconds =
            run(args, system).await.with_context(|| format!("cannot measure the start of {}", system.label))?;
        eprintln!("{}, start: {} s", system.label, rounded(seconds));
        results.starts.push(Start { system: system.label.clone(), seconds });
    }
    Ok(())
}

async fn run(args: &Arguments, system: &System) -> Result<f64> {
    let mut cluster = Cluster::configure(system, &args.dir).await?;
    let started = Instant::now();
    cluster.start().await?;
    let acknowledged = cluster.client(0, MEMBERS)?.first_ack(started).await;
    cluster.check_running()?;
    Ok((acknowledged? - started).as_secs_f64())
}
