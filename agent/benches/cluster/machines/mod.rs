//! Measures users' state machines on a cluster of three agent processes.
//!
//! Run with `cargo bench -p quorate --bench machines`, or select parts with `-- throughput`, `-- latency`, `-- replay`
//! or `-- life`. Each part starts its own cluster, and the replicas run in this process.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `QUORATE_BENCH_PROGRAM` | the binary that the agents run | this build's |
//! | `QUORATE_KEYS_DIR` | where the agents store their data, as in the benchmark `keys` | a temporary directory |
//! | `QUORATE_MACHINES_RUN_MS` | the length of each measurement of throughput | 1,500 |
//! | `QUORATE_MACHINES_SAMPLES` | the number of samples of each latency | 1,000 |
//! | `QUORATE_MACHINES_COMMANDS` | the number of commands to replay | 1,000,000 |
//! | `QUORATE_MACHINES_LIFE_MS` | the length of the short life | 4,000 |
//! | `QUORATE_MACHINES_RATE` | the commands a second during a life | 20,000 |

#![allow(clippy::unwrap_used)]

#[allow(dead_code)]
#[path = "../keys/fleet.rs"]
mod fleet;
#[allow(dead_code)]
#[path = "../../../../examples/ledger/machine.rs"]
mod ledger;
#[path = "../keys/samples.rs"]
mod samples;

mod latency;
mod life;
mod replay;
mod throughput;
mod workloads;

use fleet::Fleet;
use std::time::Duration;

const PARTS: [&str; 4] = ["throughput", "latency", "replay", "life"];

fn main() {
    let selected: Vec<_> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    if let Some(unknown) = selected.iter().find(|part| !PARTS.contains(&part.as_str())) {
        eprintln!("there is no part {unknown:?}; choose from {}", PARTS.join(", "));
        std::process::exit(2);
    }
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        for part in PARTS.into_iter().filter(|part| selected.is_empty() || selected.iter().any(|own| own == part)) {
            let fleet = Fleet::new().await;
            let client = fleet.client(fleet.leader().await);
            match part {
                "throughput" => throughput::measure(&client, Duration::from_millis(setting("RUN_MS", 1_500))).await,
                "latency" => latency::measure(&client, setting("SAMPLES", 1_000)).await,
                "replay" => replay::measure(&client, setting("COMMANDS", 1_000_000)).await,
                _ => {
                    let short = Duration::from_millis(setting("LIFE_MS", 4_000));
                    life::measure(&client, short, setting("RATE", 20_000)).await;
                }
            }
            client.close().await;
        }
    });
}

fn setting(name: &str, default: u64) -> u64 {
    let name = format!("QUORATE_MACHINES_{name}");
    let Ok(text) = std::env::var(&name) else { return default };
    text.parse().ok().filter(|n| *n > 0).unwrap_or_else(|| panic!("{name} must be a positive number, not {text:?}"))
}
