//! Measures how topics scale, with agents in network namespaces whose links are rate-limited.
//!
//! The arguments select cases, as in `agents overload --seconds 20`. It needs Linux, `ip`, `tc` and `unshare`, and either
//! root or unprivileged user namespaces. It changes nothing outside its own namespaces, and stores all data in memory.
//!
//! | case | what it compares |
//! |---|---|
//! | `agents` | 12 shards at 3 Mbit/s on 3, 6 and 12 agents |
//! | `overload` | 12 shards on 3 agents at 10 Mbit/s: 512 appends in flight for each shard, and smaller loads |
//! | `single` | one shard and the main log, without a rate limit |
//! | `thousand` | three agents with 1,000 replicas each: idle costs, busy shards beside them, failover, restarts and growth |
//! | `failover` | the time until 20 shards serve again after `kill -9` of their leader |
//! | `main-down` | whether the shards of nine agents serve without the voters of the main log |
//! | `workers` | a group of 4 workers and of 1, and the pauses after a join, a clean stop and `kill -9` |
//! | `grow` | the moves, pauses and records while 12 shards go from 3 agents to 6 and back |
//! | `heal` | the moves after restarts, and the time until the replicas of a dead agent are replaced |
//! | `updates` | a compacted shard and a plain one: disk use, bytes written and latency. `QUORATE_MIB` sets the amount |
//! | `many-keys` | the memory of an agent before and during rounds with `QUORATE_KEYS` keys |
//!
//! `thousand` and the last four run on the loopback interface, with data in the temporary directory, and need no namespaces.
//! `QUORATE_SHARDS` and `QUORATE_RESTARTS` change the size of `thousand`.
//!
//! `--seconds N` sets the length of each measurement: for `grow` the quiet period (600), and for `heal` the setting
//! `replace_after` (30). `QUORATE_TEST_BINARY` selects the binary that runs the agents and generates the load, so the
//! benchmark itself can be built without optimisation (`--profile dev`).

mod availability;
mod compaction;
#[path = "../../../src/cli/tools/keyed_load.rs"]
mod keyed_load;
mod moves;
mod network;
#[allow(dead_code)]
#[path = "../../../src/cli/tools/spread.rs"]
mod spread;
mod testbed;
mod thousand;
mod throughput;
mod usage;
mod workers;

use crate::settings::{pick, refuse, select};
use std::time::Duration;

/// Runs one case. The argument overrides the length of its measurements.
type Case = fn(Option<Duration>);

const CASES: [(&str, Case); 11] = [
    ("agents", throughput::agents),
    ("overload", throughput::overload),
    ("single", throughput::single),
    ("thousand", thousand::measure),
    ("failover", availability::failover),
    ("main-down", availability::main_down),
    ("workers", workers::measure),
    ("grow", moves::grow),
    ("heal", moves::heal),
    ("updates", compaction::updates),
    ("many-keys", compaction::many_keys),
];
/// The cases that need no namespaces.
const ON_LOOPBACK: [&str; 5] = ["thousand", "grow", "heal", "updates", "many-keys"];

pub(crate) fn run(args: &[String]) {
    if let Ok(target) = std::env::var(workers::WORKER_VARIABLE) {
        return workers::run_worker(&target);
    }
    let (mut args, mut duration) = (args.to_vec(), pick(None, Some(Duration::from_secs(1))));
    if let Some(at) = args.iter().position(|arg| arg == "--seconds") {
        let seconds = args.get(at + 1).and_then(|text| text.parse().ok()).filter(|seconds| *seconds > 0);
        duration = Some(Duration::from_secs(seconds.unwrap_or_else(|| refuse("--seconds needs a positive number"))));
        args.drain(at..at + 2);
    }
    let (selected, is_isolated) = (select(&CASES.map(|(name, _)| name), &args), network::is_isolated());
    if is_isolated {
        network::prepare().unwrap_or_else(|error| refuse(&error));
    } else if selected.iter().any(|name| !ON_LOOPBACK.contains(name))
        && let code @ 1.. = network::run_isolated().unwrap_or_else(|error| refuse(&error))
    {
        std::process::exit(code);
    }
    // The process in the namespaces runs the cases that need them, and its parent the others.
    for (name, case) in CASES {
        if selected.contains(&name) && ON_LOOPBACK.contains(&name) != is_isolated {
            case(duration);
            println!();
        }
    }
}
