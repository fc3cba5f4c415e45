//! Measures the resources that the agents of a cluster on the loopback interface use.

use super::testbed::Testbed;
use crate::fleet::{cpu_ns, memory_kib};
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Describes what the average agent uses during the next `duration`.
pub(super) fn describe(testbed: &Testbed, duration: Duration) -> String {
    let pids = testbed.pids();
    let mean = |of: &dyn Fn(u32) -> u64| pids.iter().map(|pid| of(*pid)).sum::<u64>() as f64 / pids.len() as f64;
    let count = |name: &str| mean(&|pid| fs::read_dir(format!("/proc/{pid}/{name}")).unwrap().count() as u64);
    let (started, cpu_before, bytes_before) = (Instant::now(), mean(&cpu_ns), loopback_bytes());
    sleep(duration);
    let cpu_percent = 100.0 * (mean(&cpu_ns) - cpu_before) / started.elapsed().as_nanos() as f64;
    let sent_kb = (loopback_bytes() - bytes_before) as f64 / 1e3 / pids.len() as f64 / started.elapsed().as_secs_f64();
    let (resident_mib, threads, files) = (mean(&|pid| memory_kib(pid, "VmRSS")) / 1024.0, count("task"), count("fd"));
    format!(
        "{cpu_percent:.1} % of a core, {sent_kb:.1} kB/s, {resident_mib:.0} MiB, {threads:.0} threads, {files:.0} descriptors"
    )
}

/// Returns the number of bytes that all processes have sent over the loopback interface, with their IP headers.
fn loopback_bytes() -> u64 {
    let interfaces = fs::read_to_string("/proc/net/dev").unwrap();
    let counters = interfaces.lines().find_map(|line| line.trim().strip_prefix("lo:")).unwrap();
    counters.split_whitespace().next().unwrap().parse().unwrap()
}
