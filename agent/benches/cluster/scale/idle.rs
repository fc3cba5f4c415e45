//! The case that measures what idle replicas cost.

use super::testbed::Testbed;
use crate::fleet::{cpu_ns, memory_kib};
use crate::settings::{pause, pick};
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

const REPLICAS: u32 = 64;
/// The pause before a measurement, in which the work of the setup ends.
const SETTLE: Duration = Duration::from_secs(3);

/// What the average agent uses.
struct Usage {
    cpu_percent: f64,
    resident_mib: f64,
    threads: usize,
    descriptors: usize,
}

impl Usage {
    fn measure(testbed: &Testbed, label: &str, duration: Duration) -> Self {
        sleep(pause(SETTLE));
        let pids = testbed.pids();
        let mean = |of: &dyn Fn(u32) -> u64| pids.iter().map(|pid| of(*pid)).sum::<u64>() as f64 / pids.len() as f64;
        let (started, before) = (Instant::now(), mean(&cpu_ns));
        sleep(duration);
        let count = |name: &str| mean(&|pid| fs::read_dir(format!("/proc/{pid}/{name}")).unwrap().count() as u64);
        let usage = Self {
            cpu_percent: 100.0 * (mean(&cpu_ns) - before) / started.elapsed().as_nanos() as f64,
            resident_mib: mean(&|pid| memory_kib(pid, "VmRSS")) / 1024.0,
            threads: count("task") as usize,
            descriptors: count("fd") as usize,
        };
        let Self { cpu_percent, resident_mib, threads, descriptors } = usage;
        println!(
            "  {label}: {cpu_percent:.1} % of a core, {resident_mib:.0} MiB, {threads} threads, {descriptors} descriptors"
        );
        usage
    }
}

/// Compares the agents of one cluster before and after each gets its replicas.
pub(crate) fn measure(duration: Option<Duration>) {
    println!("each of 3 idle agents");
    let (testbed, duration) = (Testbed::new(3, None), duration.unwrap_or(Duration::from_secs(15)));
    let without = Usage::measure(&testbed, "without topics", duration);
    testbed.create_topic("t", pick(REPLICAS, 2));
    let with = Usage::measure(&testbed, &format!("with {REPLICAS} replicas"), duration);
    println!(
        "the replicas cost {:.1} % of a core (target below 10) and {:.0} MiB (target below 64)",
        with.cpu_percent - without.cpu_percent,
        with.resident_mib - without.resident_mib
    );
}
