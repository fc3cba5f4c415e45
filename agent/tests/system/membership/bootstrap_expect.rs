//! Tests bootstrapping with `--expect`: identically configured agents start in any order while some are killed or
//! wiped.
//!
//! For a long run, use `QUORATE_FOUNDINGS=20 cargo test --release -p quorate --test system identical_machines --
//! --nocapture`.

use crate::harness::cluster::{Cluster, wait_until};
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

/// Number of bootstrap runs, unless `QUORATE_FOUNDINGS` overrides it.
const DEFAULT_RUNS: u64 = 1;
const NAMES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

pub(crate) fn list(addrs: &[SocketAddr]) -> String {
    addrs.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

pub(crate) fn start(cluster: &mut Cluster, name: &str, at: SocketAddr, join: &str, expect: &str) {
    let data = cluster.data(name);
    cluster.start_as(name, name, &data, &at.to_string(), &["--expect", expect, "--join", join]);
}

/// A pseudo-random number generator seeded by the run number, so that a run is reproducible.
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % n
    }
}

/// Starts five agents with `--expect 3` in random order, killing one and wiping one's disk along the way. Asserts that
/// all five end up with the same log, and returns how long that took.
fn bootstrap_once(run: u64) -> Duration {
    let (mut cluster, mut rng) = (Cluster::new(), Rng(run.wrapping_mul(77).wrapping_add(5)));
    let addrs = cluster.reserve_addrs(NAMES.len());
    let join = list(&addrs);
    let mut order: Vec<usize> = (0..NAMES.len()).collect();
    for last in (1..order.len()).rev() {
        order.swap(last, rng.below(last as u64 + 1) as usize);
    }
    let started = Instant::now();
    let (killed, wiped) = (order[rng.below(4) as usize], order[rng.below(4) as usize]);
    for (nth, agent) in order.iter().enumerate() {
        start(&mut cluster, NAMES[*agent], addrs[*agent], &join, "3");
        // Inject the faults before the last agent starts, while the first four may be bootstrapping.
        if nth == 3 {
            thread::sleep(Duration::from_millis(rng.below(900)));
            cluster.kill(NAMES[killed]);
            if wiped != killed {
                thread::sleep(Duration::from_millis(rng.below(300)));
                cluster.kill(NAMES[wiped]);
            }
            fs::remove_dir_all(cluster.data(NAMES[wiped])).unwrap();
            start(&mut cluster, NAMES[wiped], addrs[wiped], &join, "3");
        }
    }
    if wiped != killed {
        start(&mut cluster, NAMES[killed], addrs[killed], &join, "3");
    }
    let mut logs = BTreeSet::new();
    for name in NAMES {
        logs.insert(wait_until(&format!("{name} is of a log that is led"), || {
            let status = cluster.status(name).ok()?;
            status.log_id.filter(|_| status.leader.is_some())
        }));
    }
    assert_eq!(logs.len(), 1, "run {run}: {logs:?}");
    let took = started.elapsed();
    for name in NAMES {
        let output = cluster.log(name);
        let bootstrapped: BTreeSet<&str> =
            output.lines().filter_map(|l| l.split("bootstrapped log ").nth(1)?.split(' ').next()).collect();
        assert!(
            bootstrapped.iter().all(|id| logs.contains(*id)),
            "run {run}: {name} bootstrapped {bootstrapped:?}, but the agents use {logs:?}"
        );
        cluster.run_via(name, &["append", "one history", "--timeout", "50s"]).ok();
    }
    took
}

#[test]
fn identical_machines_bootstrap_exactly_one_cluster() {
    let requested_runs = std::env::var("QUORATE_FOUNDINGS").ok().and_then(|n| n.parse().ok());
    let runs: u64 = requested_runs.unwrap_or(DEFAULT_RUNS);
    let mut times: Vec<Duration> = Vec::new();
    for run in 0..runs {
        let took = bootstrap_once(run);
        println!("figure: founding {run}: one history after {took:?}");
        times.push(took);
    }
    times.sort();
    println!(
        "figure: {runs} foundings of five identical machines, one killed and one wiped: always one history; all of it after {:?} (median), {:?} (last)",
        times[times.len() / 2],
        times[times.len() - 1]
    );
}

/// Before bootstrap, `status` reports which agents are still missing. Afterwards `--expect` has no effect and can stay
/// set.
#[test]
fn expect_flag_reports_missing_agents_and_is_ignored_after_bootstrap() {
    let mut cluster = Cluster::new();
    let addrs = cluster.reserve_addrs(3);
    let join = list(&addrs);
    start(&mut cluster, "n1", addrs[0], &join, "3");
    let members = cluster.run_via("n1", &["members"]);
    assert!(members.ok().contains("n1"));
    let silent = addrs[1].to_string();
    wait_until("n1 reports which agents it is waiting for", || {
        let problems = cluster.status("n1").ok()?.problems.join(" | ");
        let reports = |word: &str| problems.contains(word);
        (reports("waits for other agents: 3 expected, 1 connected (n1)")
            && reports(&format!("{silent} has not answered (")))
        .then_some(())
    });
    start(&mut cluster, "n2", addrs[1], &join, "5");
    wait_until("n1 names who expects another number", || {
        cluster
            .status("n1")
            .ok()?
            .problems
            .join(" | ")
            .contains("n2 was started with --expect 5, this agent with --expect 3")
            .then_some(())
    });
    cluster.stop("n2");
    start(&mut cluster, "n2", addrs[1], &join, "3");
    start(&mut cluster, "n3", addrs[2], &join, "3");
    cluster.wait_group(3, 0);
    let log = cluster.status("n1").unwrap().log_id;
    for name in ["n1", "n2", "n3"] {
        cluster.kill(name);
    }
    for (name, at) in ["n1", "n2", "n3"].into_iter().zip(&addrs) {
        start(&mut cluster, name, *at, &join, "3");
    }
    cluster.wait_group(3, 0);
    assert_eq!(cluster.status("n2").unwrap().log_id, log);
    cluster.kill("n3");
    let data = cluster.data("n3").display().to_string();
    cluster.run(&["verify", "--data", &data]).ok();
    let file = cluster.data("n3").join("formation");
    let mut bytes = fs::read(&file).unwrap();
    bytes[40] ^= 1;
    fs::write(&file, &bytes).unwrap();
    let output = cluster.run(&["verify", "--data", &data]);
    assert!(output.code == 11 && output.out.contains("formation at byte 0"), "{}{}", output.out, output.err);
}

/// An invalid `--expect` is rejected with a message that lists the valid choices.
#[test]
fn invalid_expect_flag_is_rejected() {
    let cluster = Cluster::new();
    for (args, code, expected) in [
        (vec!["--expect", "2"], 78, "1, 3, 5 or 7"),
        (vec!["--expect", "9"], 78, "1, 3, 5 or 7"),
        (vec!["--expect", "3", "--bootstrap"], 2, "use only one of them"),
    ] {
        let output = crate::harness::output::CommandOutput::run(&mut cluster.agent_command("n1", "127.0.0.1:0", &args));
        assert!(output.code == code && output.err.contains(expected), "{args:?}: {} {}", output.code, output.err);
    }
}
