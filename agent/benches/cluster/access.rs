//! Measures what access control costs appends, on a cluster of three agent processes.
//!
//! Run with `cargo bench -p quorate --bench access`. A member of a team with 1,000 grants and a client without a team
//! append the same records in alternating rounds, and each line is the ratio of their rates. The first line compares two
//! clients without a team, and so shows the noise.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `QUORATE_BENCH_PROGRAM` | the binary that the agents run | this build's |
//! | `QUORATE_ACCESS_BASELINE` | an earlier binary. A second cluster runs it, to compare clients without a team | none |
//! | `QUORATE_ACCESS_ROUNDS` | the number of rounds for each ratio | 15 |
//! | `QUORATE_ACCESS_ROUND_MS` | how long each client appends in a round | 500 |
//! | `QUORATE_KEYS_DIR` | where the agents store their data | a temporary directory |

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

#[allow(dead_code)]
#[path = "keys/fleet.rs"]
mod fleet;

use fleet::{Fleet, wait_until};
use quorate::access::{Grant, Resource, Right};
use quorate::client::Client;
use quorate::record::Record;
use quorate_certs::Role;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const GRANTS: usize = 1_000;
const VALUE_BYTES: usize = 64;

/// The appends of a closed loop.
struct Workload {
    name: &'static str,
    /// Each task sends these in turn.
    appends: Arc<[Vec<Record>]>,
    in_flight: usize,
}

fn record(stream: String) -> Record {
    Record { stream, ..Record::of(vec![b'.'; VALUE_BYTES]) }
}

fn granted_prefix(number: usize) -> String {
    format!("department-{number:04}/")
}

fn workloads() -> [Workload; 3] {
    // Consecutive records match distant grants, so that remembering the last match does not help.
    let granted: Vec<Record> = (0..GRANTS).map(|n| record(granted_prefix(n * 377 % GRANTS) + "orders")).collect();
    let batches = |size| granted.chunks(size).map(<[_]>::to_vec).collect();
    [
        Workload { name: "1 record, own prefix", appends: [vec![record("red/orders".into())]].into(), in_flight: 256 },
        Workload { name: "1 record, granted prefixes", appends: batches(1), in_flight: 256 },
        Workload { name: "100 records, 100 grants", appends: batches(100), in_flight: 16 },
    ]
}

/// Returns the number of records per second that `client` appends during `duration`.
async fn rate(client: &Client, workload: &Workload, duration: Duration) -> f64 {
    let (started, mut tasks) = (Instant::now(), JoinSet::new());
    for task in 0..workload.in_flight {
        let (client, appends) = (client.clone(), workload.appends.clone());
        tasks.spawn(async move {
            let mut count = 0;
            for records in appends.iter().cycle().skip(task).take_while(|_| started.elapsed() < duration) {
                client.append(records).await.unwrap();
                count += records.len();
            }
            count
        });
    }
    tasks.join_all().await.iter().sum::<usize>() as f64 / started.elapsed().as_secs_f64()
}

/// Prints the rate of `measured` as a fraction of that of `reference`.
async fn compare(what: &str, workload: &Workload, measured: &Client, reference: &Client) {
    let duration = Duration::from_millis(setting("ROUND_MS", 500));
    // The first appends connect and create the streams.
    for client in [measured, reference] {
        rate(client, workload, duration).await;
    }
    let (mut ratios, mut references) = (Vec::new(), Vec::new());
    for round in 0..setting("ROUNDS", 15) {
        let mut rates = [0.0; 2];
        for side in if round.is_multiple_of(2) { [0, 1] } else { [1, 0] } {
            rates[side] = rate([measured, reference][side], workload, duration).await;
        }
        ratios.push(rates[0] / rates[1]);
        references.push(rates[1]);
    }
    let ([low, median, high], [_, reference, _]) = (quartiles(ratios), quartiles(references));
    println!(
        "{what:22} {:28} {median:.3} (quartiles {low:.3} to {high:.3}) of {reference:.0} records/s",
        workload.name
    );
}

fn quartiles(mut samples: Vec<f64>) -> [f64; 3] {
    samples.sort_by(f64::total_cmp);
    [1, 2, 3].map(|quarter| samples[samples.len() * quarter / 4])
}

fn setting(name: &str, default: u64) -> u64 {
    let name = format!("QUORATE_ACCESS_{name}");
    let Ok(text) = std::env::var(&name) else { return default };
    text.parse().ok().filter(|n| *n > 0).unwrap_or_else(|| panic!("{name} must be a positive number, not {text:?}"))
}

fn main() {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let (fleet, workloads) = (Fleet::new().await, workloads());
        let leader = fleet.leader().await;
        let [plain, twin, member] =
            ["app", "twin", "red/app"].map(|name| fleet.client_with(name, Role::Append, leader));
        compare("no team / no team", &workloads[0], &twin, &plain).await;
        if let Some(program) = std::env::var_os("QUORATE_ACCESS_BASELINE") {
            let baseline = Fleet::running(program).await;
            let earlier = baseline.client_with("app", Role::Append, baseline.leader().await);
            for workload in [&workloads[0], &workloads[2]] {
                compare("no team / baseline", workload, &plain, &earlier).await;
            }
        }
        let admin = fleet.client(leader);
        for number in 0..GRANTS {
            let grant = Grant::new("red", Right::Write, Resource::Stream, granted_prefix(number));
            wait_until("the grant is added", async || admin.grant(&grant).await.ok()).await;
        }
        for workload in &workloads {
            compare("1,000 grants / no team", workload, &member, &plain).await;
        }
    });
}
