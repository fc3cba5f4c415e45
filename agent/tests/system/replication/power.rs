//! Simulates power failures by killing all agents at once under load. The cluster must recover by itself within seconds
//! every time.
//!
//! For a long run, use `QUORATE_POWER_CYCLES=100 cargo test --release -p quorate --test system replication::power:: -- --nocapture`.
//! A normal run does a few cycles and does not assert on timing.

use crate::harness::cluster::Cluster;
use crate::support::history::{self, FailoverProbe, Load};
use std::time::{Duration, Instant};

/// Number of power cycles, unless `QUORATE_POWER_CYCLES` overrides it.
const CYCLES: usize = 3;
/// Maximum time from starting the first agent to the first acknowledged append. It is enforced only if
/// `QUORATE_POWER_CYCLES` is set.
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(3);

/// Each agent process is killed at an arbitrary point, including while writing a checkpoint (items 21 and 43 of the bug
/// list).
#[test]
fn cluster_recovers_from_repeated_power_failures() {
    let requested_cycles = std::env::var("QUORATE_POWER_CYCLES").ok().and_then(|n| n.parse().ok());
    let cycles: usize = requested_cycles.unwrap_or(CYCLES);
    let mut cluster = Cluster::of(3);
    let load = Load::on(&cluster, 4);
    let mut probe = FailoverProbe::through(&cluster, &cluster.running());
    let mut times = Vec::new();
    for cycle in 0..cycles {
        load.wait_ack_after(Instant::now());
        let names = cluster.running();
        names.iter().for_each(|name| cluster.signal(name, "KILL"));
        for name in &names {
            cluster.wait_exit(name);
        }
        let started = Instant::now();
        names.iter().for_each(|name| cluster.restart(name, &[]));
        let took = probe.first_ack(&cluster, &load, started);
        if requested_cycles.is_some() {
            println!("cycle {cycle}: first ack {took:?} after the first start");
        }
        times.push(took);
    }
    cluster.wait_group(3, 0);
    let history = load.stop(&cluster);
    println!("figure: {:?}", history::verify(&cluster, &cluster.running(), &history));
    let late = times.iter().filter(|took| **took > MAX_RECOVERY_TIME).count();
    let (median, worst) = history::median_and_worst(times);
    println!(
        "figure: {cycles} power cycles, serving after {median:?} (median), {worst:?} (worst); {late} later than {MAX_RECOVERY_TIME:?}"
    );
    assert!(
        requested_cycles.is_none() || late == 0,
        "{late} of {cycles} took longer than {MAX_RECOVERY_TIME:?}; worst {worst:?}"
    );
}
