//! Measures how topics scale, with agents in network namespaces whose links are rate-limited.
//!
//! Run with `cargo bench -p quorate --bench scale`, or select cases: `-- agents overload --seconds 20`. It needs Linux,
//! `ip`, `tc` and `unshare`, and either root or unprivileged user namespaces. It changes nothing outside its own
//! namespaces, and stores all data in memory.
//!
//! | case | what it compares |
//! |---|---|
//! | `agents` | 12 shards at 3 Mbit/s on 3, 6 and 12 agents |
//! | `overload` | 12 shards on 3 agents at 10 Mbit/s: 512 appends in flight for each shard, and smaller loads |
//! | `single` | one shard and the main log, without a rate limit |
//! | `idle` | the CPU time and memory of agents with 64 idle replicas, and with none |
//! | `failover` | the time until 20 shards serve again after `kill -9` of their leader |
//! | `main-down` | whether the shards of nine agents serve without the voters of the main log |
//! | `workers` | a group of 4 workers and of 1, and the pauses after a join, a clean stop and `kill -9` |
//! | `grow` | the moves, pauses and records while 12 shards go from 3 agents to 6 and back |
//! | `heal` | the moves after restarts, and the time until the replicas of a dead agent are replaced |
//!
//! `grow` and `heal` run on the loopback interface, with data in the temporary directory, and need no namespaces.
//!
//! `--seconds N` sets the length of each measurement: for `grow` the quiet period (600), and for `heal` the setting
//! `replace_after` (30). `QUORATE_BENCH_PROGRAM` selects the binary that runs the agents
//! and generates the load, so the benchmark itself can be built without optimisation (`--profile dev`).

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod availability;
mod fleet;
mod idle;
#[path = "../../../src/cli/tools/keyed_load.rs"]
mod keyed_load;
#[path = "../../../src/cli/tools/launcher/mod.rs"]
mod launcher;
mod moves;
mod network;
#[allow(dead_code)]
#[path = "../../../src/cli/tools/spread.rs"]
mod spread;
mod throughput;
mod workers;

use std::process::ExitCode;
use std::time::Duration;

/// Runs one case. The argument overrides the length of its measurements.
type Case = fn(Option<Duration>);

const CASES: [(&str, Case); 9] = [
    ("agents", throughput::agents),
    ("overload", throughput::overload),
    ("single", throughput::single),
    ("idle", idle::measure),
    ("failover", availability::failover),
    ("main-down", availability::main_down),
    ("workers", workers::measure),
    ("grow", moves::grow),
    ("heal", moves::heal),
];
/// The cases that need no namespaces.
const ON_LOOPBACK: [&str; 2] = ["grow", "heal"];

fn main() -> ExitCode {
    if let Ok(target) = std::env::var(workers::WORKER_VARIABLE) {
        workers::run_worker(&target);
        return ExitCode::SUCCESS;
    }
    run().unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::from(2)
    })
}

fn run() -> Result<ExitCode, String> {
    let (mut selected, mut duration) = (Vec::new(), None);
    // `cargo bench` adds `--bench`.
    let mut args = std::env::args().skip(1).filter(|arg| arg != "--bench");
    while let Some(arg) = args.next() {
        if arg == "--seconds" {
            let seconds = args.next().and_then(|text| text.parse().ok()).filter(|seconds| *seconds > 0);
            duration = Some(Duration::from_secs(seconds.ok_or("--seconds needs a positive number")?));
            continue;
        }
        let unknown = || format!("there is no case {arg:?}; choose from {}", CASES.map(|(name, _)| name).join(", "));
        selected.push(CASES.into_iter().find(|(name, _)| *name == arg).ok_or_else(unknown)?);
    }
    if selected.is_empty() || selected.iter().any(|(name, _)| !ON_LOOPBACK.contains(name)) {
        if !network::is_isolated() {
            return network::run_isolated();
        }
        network::prepare()?;
    }
    for (_, case) in if selected.is_empty() { CASES.to_vec() } else { selected } {
        case(duration);
        println!();
    }
    Ok(ExitCode::SUCCESS)
}
