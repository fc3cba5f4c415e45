//! Measures the time from the loss of the leader under load to the next acknowledged append.

use super::turns::in_turns;
use crate::arguments::{Arguments, Kind};
use crate::cluster::Cluster;
use crate::results::{Attachment, Failover, Fault, Results, rounded};
use crate::systems::System;
use crate::workload::MEMBERS;
use anyhow::{Context, Result, bail};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The number of appends that the client keeps pending.
const IN_FLIGHT: usize = 16;
/// The number of trials of each case on one cluster, before the next system has its turn.
const TRIALS_PER_TURN: u32 = 5;
/// How often a trial is set up again because the leader changed before the fault.
const SETUPS_MAX: u32 = 5;

pub(crate) async fn measure(args: &Arguments, systems: &[System], results: &mut Results) -> Result<()> {
    let stop_trials = args.stop_trials.unwrap_or(args.trials.div_ceil(4));
    for (fault, trials) in [(Fault::Kill, args.trials), (Fault::Stop, stop_trials)] {
        for (round, system) in in_turns(systems, trials.div_ceil(TRIALS_PER_TURN)) {
            let count = (trials - round * TRIALS_PER_TURN).min(TRIALS_PER_TURN);
            let outcome = turn(args, system, fault, count, results).await;
            outcome.with_context(|| format!("cannot measure the failover of {}", system.label))?;
        }
    }
    Ok(())
}

async fn turn(args: &Arguments, system: &System, fault: Fault, trials: u32, results: &mut Results) -> Result<()> {
    let attachments: &[_] = match system.kind {
        Kind::Quorate => &[Attachment::Leader, Attachment::Follower],
        Kind::Nats | Kind::Etcd => &[Attachment::All],
    };
    let mut cluster = Cluster::configure(system, &args.dir).await?;
    cluster.start().await?;
    for &client_at in (0..trials).flat_map(|_| attachments) {
        let seconds = trial(&mut cluster, fault, client_at).await?.as_secs_f64();
        eprintln!("{}, {}, client at {}: {} s", system.label, fault.name(), client_at.name(), rounded(seconds));
        results.failovers.push(Failover { system: system.label.clone(), fault, client_at, seconds });
    }
    Ok(())
}

/// Halts the leader of a healthy cluster, and restarts it after the failover.
async fn trial(cluster: &mut Cluster, fault: Fault, client_at: Attachment) -> Result<Duration> {
    for _ in 0..SETUPS_MAX {
        let (leader, begun) = (cluster.settle().await?, Instant::now());
        let first = if client_at == Attachment::Follower { (leader + 1) % MEMBERS } else { leader };
        let mut client = cluster.client(first, IN_FLIGHT)?;
        client.first_ack(begun).await?;
        client.during(sleep(Duration::from_millis(200))).await;
        // Halting a follower by mistake would look like an instant failover.
        if client.during(cluster.leader()).await? != leader {
            continue;
        }
        // A random delay keeps the fault out of phase with heartbeats.
        client.during(sleep(Duration::from_millis(100 + RandomState::new().hash_one(()) % 200))).await;

        let signalled = Instant::now();
        client.during(cluster.halt(leader, fault)).await?;
        // The old leader can still acknowledge appends until the signal has reached all its threads.
        let acknowledged = client.first_ack(Instant::now()).await?;
        drop(client);
        cluster.restart(leader)?;
        return Ok(acknowledged - signalled);
    }
    bail!("the leader changed {SETUPS_MAX} times without a fault; measure on a quieter machine")
}
