//! Compares Quorate with Serf: forms a cluster of the same size on one machine, measures it while idle, and kills an
//! agent.
//!
//! The arguments are cluster sizes, by default `3 10 50`. Quorate and Serf alternate for `QUORATE_GOSSIP_ROUNDS` (3)
//! rounds, so that background load affects both. Each round idles for `QUORATE_GOSSIP_IDLE_SECONDS` (20) and kills
//! `QUORATE_GOSSIP_KILLS` (3) agents. Both use `QUORATE_GOSSIP_PROFILE` (`lan`). If `serf` is not on the `PATH`, only
//! Quorate is measured. The output shows medians and ratios (Quorate to Serf; below 1 is better):
//!
//! - full: time from the first agent listening until every agent lists all others;
//! - cpu, memory, bytes: per idle agent. Bytes are the loopback traffic per agent per second, including all headers.
//!   They are counted in a dedicated network namespace, and omitted if creating one is not permitted;
//! - event: time between the first and the last agent receiving an event, with events sent one at a time;
//! - lost: share of deliveries still missing after 10 s, for `QUORATE_GOSSIP_EVENTS` (2000) events sent at 1,000 per
//!   second;
//! - query: time from starting the command until the last member's response is printed; each member runs a handler;
//! - first, all: time from `kill -9` of an agent until the first, and all, of the other agents report it as failed.
//!
//! Serf's times are taken from its log lines as they arrive. Quorate's agents are polled every few milliseconds, which
//! puts Quorate at a disadvantage. Quorate also runs a Raft group with heartbeats and an on-disk log; Serf has neither.

mod ours;
mod serf;

use crate::fleet::memory_kib;
use crate::samples::median;
use crate::settings::{pause, pick, setting};
use ours::Quorate;
use serf::Serf;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc::Receiver;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Delay between cluster convergence and the start of the idle measurement.
const SETTLE: Duration = Duration::from_secs(15);
/// Environment variable set for the child process that runs the benchmark in its own network namespace.
const IN_NAMESPACE_VAR: &str = "QUORATE_GOSSIP_INSIDE";

/// A cluster of agents of one implementation (Quorate or Serf).
pub(crate) trait Subject {
    /// Returns the time from the first agent listening until every agent listed all others.
    fn convergence_time(&self) -> Duration;
    fn pids(&self) -> Vec<u32>;
    /// Kills an agent and returns how long the first and the last of the other agents took to detect the failure.
    fn kill(&mut self, agent: usize) -> (Duration, Duration);
    /// Restarts a killed agent and waits until all other agents see it as alive.
    fn restart(&mut self, agent: usize);
    /// Sends `count` events, `pause` apart. Returns, for each event, the times at which the agents received it.
    fn events(&mut self, count: usize, pause: Duration) -> Vec<Vec<Instant>>;
    /// Returns a command that sends a query to all members.
    fn query(&self) -> Command;
}

/// Samples collected for one implementation.
#[derive(Default)]
struct Samples {
    full_ms: Vec<f64>,
    cpu_percent: Vec<f64>,
    memory_mib: Vec<f64>,
    bytes_s: Vec<f64>,
    packets_s: Vec<f64>,
    event_ms: Vec<f64>,
    lost_percent: Vec<f64>,
    query_ms: Vec<f64>,
    first_ms: Vec<f64>,
    all_ms: Vec<f64>,
}

pub(crate) fn run(args: &[String]) {
    let isolated = std::env::var_os(IN_NAMESPACE_VAR).is_some();
    if !isolated && let Some(code) = run_in_namespace() {
        std::process::exit(code);
    }
    let sizes: Vec<usize> = args.iter().filter_map(|n| n.parse().ok()).collect();
    let sizes = if sizes.is_empty() { pick(vec![3, 10, 50], vec![3]) } else { sizes };
    let profile = std::env::var("QUORATE_GOSSIP_PROFILE").unwrap_or_else(|_| pick("lan", "local").into());
    let with_serf = Command::new("serf").arg("version").output().is_ok_and(|o| o.status.success());
    println!("profile {profile}; medians of {} rounds, {} kills each", rounds(), kills());
    println!(
        "{:>4} {:<8} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9}",
        "N", "", "full ms", "cpu %", "MiB", "B/s", "packets/s", "event ms", "lost %", "query ms", "first ms", "all ms"
    );
    for n in sizes {
        let (mut ours, mut serfs) = (Samples::default(), Samples::default());
        for _ in 0..rounds() {
            round(&mut Quorate::start(n, &profile), isolated, &mut ours);
            if with_serf {
                round(&mut Serf::start(n, &profile), isolated, &mut serfs);
            }
        }
        let figures = report(n, "quorate", &ours);
        if with_serf {
            let theirs = report(n, "serf", &serfs);
            let ratios: Vec<String> = figures.iter().zip(&theirs).map(|(a, b)| format!("x{:.2}", a / b)).collect();
            row(n, "ratio", &ratios);
        }
    }
}

fn rounds() -> u64 {
    setting("QUORATE_GOSSIP_ROUNDS", 3, 1)
}

fn kills() -> u64 {
    setting("QUORATE_GOSSIP_KILLS", 3, 1)
}

/// Re-runs this benchmark in a network namespace with a private loopback interface. Returns its exit code, or `None` if
/// namespaces are not permitted.
fn run_in_namespace() -> Option<i32> {
    let works = Command::new("unshare").args(["-rn", "ip", "link", "set", "lo", "up"]).output().ok()?;
    if !works.status.success() {
        eprintln!("no network namespace of its own (it takes `unshare` and `ip`): bytes are not counted");
        return None;
    }
    let mut command = Command::new("unshare");
    command.args(["-rn", "sh", "-c", "ip link set lo up && exec \"$0\" \"$@\""]);
    command.arg(std::env::current_exe().ok()?).args(std::env::args_os().skip(1)).env(IN_NAMESPACE_VAR, "1");
    Some(command.status().ok()?.code().unwrap_or(1))
}

fn round(subject: &mut dyn Subject, isolated: bool, samples: &mut Samples) {
    samples.full_ms.push(subject.convergence_time().as_secs_f64() * 1e3);
    let pids = subject.pids();
    let agents = pids.len() as f64;
    sleep(pause(SETTLE));
    let (cpu, loopback_traffic, started) = (cpu_s(&pids), loopback_traffic(), Instant::now());
    sleep(Duration::from_secs(setting("QUORATE_GOSSIP_IDLE_SECONDS", 20, 1)));
    let seconds = started.elapsed().as_secs_f64();
    samples.cpu_percent.push((cpu_s(&pids) - cpu) / agents / seconds * 100.0);
    samples.memory_mib.push(median(pids.iter().map(|pid| memory_kib(*pid, "VmRSS") as f64 / 1024.0)));
    if isolated {
        let now = self::loopback_traffic();
        samples.bytes_s.push((now.0 - loopback_traffic.0) / agents / seconds);
        samples.packets_s.push((now.1 - loopback_traffic.1) / agents / seconds);
    }
    measure_broadcasts(subject, samples);
    for kill in 0..kills() {
        // Never kill the first agent, which the others join through. Vary the delay so that kills do not align with the
        // probe period.
        let victim = 1 + (kill as usize * 7) % (pids.len() - 1);
        sleep(Duration::from_millis(137 * (kill + 1)));
        let (first, all) = subject.kill(victim);
        samples.first_ms.push(first.as_secs_f64() * 1e3);
        samples.all_ms.push(all.as_secs_f64() * 1e3);
        subject.restart(victim);
    }
}

/// Measures the latency of single events, the loss rate of an event burst, and query latency.
fn measure_broadcasts(subject: &mut dyn Subject, samples: &mut Samples) {
    let agents = subject.pids().len();
    for received in subject.events(pick(20, 2), Duration::from_millis(100)) {
        let (first, last) = (received.iter().min().unwrap(), received.iter().max().unwrap());
        samples.event_ms.push(last.duration_since(*first).as_secs_f64() * 1e3);
    }
    let count = setting("QUORATE_GOSSIP_EVENTS", 2000, 5);
    let received: usize = subject.events(count, Duration::from_millis(1)).iter().map(Vec::len).sum();
    samples.lost_percent.push((1.0 - received as f64 / (agents * count) as f64) * 100.0);
    for _ in 0..pick(5, 1) {
        let started = Instant::now();
        let mut child = subject.query().stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let mut responses = lines.filter(|line| line.contains("it-is-me")).map(|_| started.elapsed());
        if let Some(last) = responses.by_ref().take(agents).nth(agents - 1) {
            samples.query_ms.push(last.as_secs_f64() * 1e3);
        }
        let _ = child.kill();
        let _ = child.wait();
    }
}

/// Collects the times at which the agents receive `count` events, numbered from `first`. Stops when every agent has
/// received them all, or when nothing arrives for 10 s.
fn collect_receive_times(
    received: &Receiver<(usize, usize, Instant)>,
    first: usize,
    count: usize,
    agents: usize,
) -> Vec<Vec<Instant>> {
    let mut all = vec![BTreeMap::new(); count];
    let mut missing = count * agents;
    while missing > 0
        && let Ok((agent, event, at)) = received.recv_timeout(Duration::from_secs(10))
    {
        if let Some(times) = event.checked_sub(first).and_then(|event| all.get_mut(event)) {
            missing -= usize::from(times.insert(agent, at).is_none());
        }
    }
    all.into_iter().map(|times: BTreeMap<usize, Instant>| times.into_values().collect()).collect()
}

fn report(n: usize, label: &str, shown: &Samples) -> [f64; 10] {
    let all = [
        &shown.full_ms,
        &shown.cpu_percent,
        &shown.memory_mib,
        &shown.bytes_s,
        &shown.packets_s,
        &shown.event_ms,
        &shown.lost_percent,
        &shown.query_ms,
        &shown.first_ms,
        &shown.all_ms,
    ];
    let figures = all.map(|samples| median(samples.clone()));
    let digits = [0, 2, 1, 0, 1, 1, 2, 0, 0, 0];
    let cells: Vec<String> = figures.iter().zip(digits).map(|(figure, digits)| format!("{figure:.digits$}")).collect();
    row(n, label, &cells);
    let worst = shown.all_ms.iter().copied().fold(0.0, f64::max);
    println!("{:>4} {label:<8} the slowest of {} detections took {worst:.0} ms", "", shown.all_ms.len());
    figures
}

fn row(n: usize, label: &str, cells: &[String]) {
    let cells: String = cells.iter().map(|cell| format!(" {cell:>9}")).collect();
    println!("{n:>4} {label:<8}{cells}");
}

/// Returns the total user and system CPU time of the given processes, in seconds.
fn cpu_s(pids: &[u32]) -> f64 {
    let ticks = |pid: &u32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let fields = stat.rsplit_once(')').unwrap().1.split_ascii_whitespace().skip(11);
        fields.take(2).map(|n| n.parse::<f64>().unwrap()).sum::<f64>()
    };
    pids.iter().map(ticks).sum::<f64>() / rustix::param::clock_ticks_per_second() as f64
}

/// Returns the bytes and packets sent over the loopback interface of this namespace.
fn loopback_traffic() -> (f64, f64) {
    let devices = fs::read_to_string("/proc/net/dev").unwrap();
    let line = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:")).unwrap();
    let fields: Vec<f64> = line.split_ascii_whitespace().map(|n| n.parse().unwrap()).collect();
    (fields[8], fields[9])
}
