//! Resource usage of processes and of the machine, as reported by the kernel. Available only on Linux.
//!
//! Nothing is estimated: a process that cannot be read is omitted, and so is any sum that would include it.

use quorate_cli::load::run::Window;
use serde::Serialize;
use std::fs;
use tokio::time::sleep_until;

/// A snapshot of one process's resource usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Process {
    /// User and system CPU seconds since the process started.
    pub(super) cpu_s: f64,
    /// Resident set size in bytes.
    pub(super) rss: u64,
    /// Peak resident set size in bytes.
    pub(super) rss_peak: u64,
    /// Number of open file descriptors.
    pub(super) descriptors: u64,
}

/// CPU seconds of the whole machine since boot.
#[derive(Clone, Copy, Debug, Default)]
struct Machine {
    busy_s: f64,
    stolen_s: f64,
}

/// CPU time used during the measurement window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct CpuUsage {
    /// CPU seconds of all agents together, if all of them could be read.
    pub(super) agents_cpu_s: Option<f64>,
    /// CPU seconds of the load generators.
    pub(super) clients_cpu_s: Option<f64>,
    /// CPU seconds of all other processes on this machine.
    pub(super) others_cpu_s: Option<f64>,
    /// CPU seconds that the hypervisor gave to other guests (steal time).
    pub(super) stolen_cpu_s: Option<f64>,
}

/// Waits until `window` has passed and returns the CPU time used during it.
pub(super) async fn within(window: Window, agents: &[u32], clients: &[u32]) -> CpuUsage {
    sleep_until(window.from).await;
    let before = Snapshot::take(agents, clients);
    sleep_until(window.to).await;
    Snapshot::take(agents, clients).since(&before)
}

struct Snapshot {
    agents: Option<f64>,
    clients: Option<f64>,
    machine: Option<Machine>,
}

impl Snapshot {
    fn take(agents: &[u32], clients: &[u32]) -> Self {
        let sum = |pids: &[u32]| pids.iter().map(|pid| cpu_s(*pid)).sum::<Option<f64>>();
        let agents = if agents.is_empty() { None } else { sum(agents) };
        Self { agents, clients: sum(clients), machine: machine() }
    }

    fn since(&self, before: &Self) -> CpuUsage {
        let delta = |after: Option<f64>, before: Option<f64>| Some((after? - before?).max(0.0));
        let (agents, clients) = (delta(self.agents, before.agents), delta(self.clients, before.clients));
        let machine = |of: fn(&Machine) -> f64| delta(self.machine.as_ref().map(of), before.machine.as_ref().map(of));
        let ours = agents.zip(clients).map(|(a, c)| a + c);
        CpuUsage {
            agents_cpu_s: agents,
            clients_cpu_s: clients,
            others_cpu_s: machine(|machine| machine.busy_s).zip(ours).map(|(busy, ours)| (busy - ours).max(0.0)),
            stolen_cpu_s: machine(|machine| machine.stolen_s),
        }
    }
}

/// Returns the number of CPUs that this process may use.
pub(super) fn cpus() -> usize {
    std::thread::available_parallelism().map_or(1, Into::into)
}

/// Converts clock ticks to seconds.
#[cfg(target_os = "linux")]
fn seconds(ticks: u64) -> Option<f64> {
    Some(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

#[cfg(not(target_os = "linux"))]
fn seconds(_: u64) -> Option<f64> {
    None
}

/// Parses user plus system CPU ticks from `/proc/PID/stat`. They are the 12th and 13th fields after the command
/// name. The name may itself contain `)`, so counting starts at the last `)`.
fn stat_cpu_ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let mut next = || fields.next()?.parse::<u64>().ok();
    Some(next()? + next()?)
}

/// Parses a line such as `VmRSS: 1234 kB` from `/proc/PID/status` into bytes.
fn status_bytes(status: &str, key: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'))?;
    Some(line.split_ascii_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

/// Parses the busy and stolen ticks from `/proc/stat`. The line format is `cpu user nice system idle iowait irq
/// softirq steal guest guest_nice`.
fn machine_ticks(stat: &str) -> Option<(u64, u64)> {
    let line = stat.lines().find(|line| line.starts_with("cpu "))?;
    let fields: Option<Vec<u64>> = line.split_ascii_whitespace().skip(1).map(|n| n.parse().ok()).collect();
    let fields = fields?;
    let at = |i: usize| fields.get(i).copied().unwrap_or(0);
    Some((at(0) + at(1) + at(2) + at(5) + at(6), at(7)))
}

fn cpu_s(pid: u32) -> Option<f64> {
    seconds(stat_cpu_ticks(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)?)
}

/// Returns the current resource usage of process `pid`.
pub(super) fn process(pid: u32) -> Option<Process> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count();
    Some(Process {
        cpu_s: cpu_s(pid)?,
        rss: status_bytes(&status, "VmRSS")?,
        rss_peak: status_bytes(&status, "VmHWM")?,
        descriptors: descriptors as u64,
    })
}

fn machine() -> Option<Machine> {
    let (busy, stolen) = machine_ticks(&fs::read_to_string("/proc/stat").ok()?)?;
    Some(Machine { busy_s: seconds(busy)?, stolen_s: seconds(stolen)? })
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn proc_stat_and_status_files_are_parsed() {
        let stat = "42 (a) b) c) S 1 42 42 0 -1 4194560 1 2 3 4 700 31 0 0 20 0 4 0 9 10 11";
        assert_eq!(stat_cpu_ticks(stat), Some(731));
        let status = "Name:\tx\nVmHWM:\t  2048 kB\nVmRSS:\t    10 kB\n";
        assert_eq!(status_bytes(status, "VmHWM"), Some(2 << 20));
        assert_eq!(status_bytes(status, "VmSwap"), None);
        let machine = "cpu  100 20 30 1000 5 6 7 8 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
        assert_eq!(machine_ticks(machine), Some((163, 8)));
        for junk in ["", "42", "42 (x) S 1", "cpu x y"] {
            assert_eq!((stat_cpu_ticks(junk), machine_ticks(junk)), (None, None), "{junk}");
        }
    }

    #[test]
    fn resource_usage_of_current_process_is_readable() {
        let usage = process(std::process::id()).unwrap();
        assert!(usage.rss > 0 && usage.rss_peak >= usage.rss && usage.descriptors >= 3, "{usage:?}");
        assert!(machine().unwrap().busy_s > 0.0);
    }
}
