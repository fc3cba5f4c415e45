//! Measures users' state machines on a cluster of three agent processes.
//!
//! The parts are `throughput`, `latency`, `replay` and `life`. Each starts its own cluster, and the replicas run in this
//! process.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `QUORATE_MACHINES_RUN_MS` | the length of each measurement of throughput | 1,500 |
//! | `QUORATE_MACHINES_SAMPLES` | the number of samples of each latency | 1,000 |
//! | `QUORATE_MACHINES_COMMANDS` | the number of commands to replay | 1,000,000 |
//! | `QUORATE_MACHINES_LIFE_MS` | the length of the short life | 4,000 |
//! | `QUORATE_MACHINES_RATE` | the commands a second during a life | 20,000 |

#[allow(dead_code)]
#[path = "../../../../examples/ledger/machine.rs"]
mod ledger;

mod latency;
mod life;
mod replay;
mod throughput;
mod workloads;

use crate::fleet::{Fleet, RUNTIME};
use crate::settings::{select, setting};
use std::time::Duration;

pub(crate) fn run(args: &[String]) {
    let millis = |name, full, brief| Duration::from_millis(setting(name, full, brief));
    for part in select(&["throughput", "latency", "replay", "life"], args) {
        let fleet = Fleet::of_three();
        let client = fleet.connect(&fleet.leader());
        RUNTIME.block_on(async {
            match part {
                "throughput" => throughput::measure(&client, millis("QUORATE_MACHINES_RUN_MS", 1_500, 20)).await,
                "latency" => latency::measure(&client, setting("QUORATE_MACHINES_SAMPLES", 1_000, 1)).await,
                "replay" => replay::measure(&client, setting("QUORATE_MACHINES_COMMANDS", 1_000_000, 500)).await,
                _ => {
                    let short = millis("QUORATE_MACHINES_LIFE_MS", 4_000, 100);
                    life::measure(&client, short, setting("QUORATE_MACHINES_RATE", 20_000, 100)).await;
                }
            }
            client.close().await;
        });
    }
}
