//! Measures what access control costs appends, on a cluster of three agent processes.
//!
//! A member of a team with 1,000 grants and a client without a team append the same records in alternating rounds, and
//! each line is the ratio of their rates. The first line compares two clients without a team, and so shows the noise.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `QUORATE_ACCESS_BASELINE` | an earlier binary. A second cluster runs it, to compare clients without a team | none |
//! | `QUORATE_ACCESS_ROUNDS` | the number of rounds for each ratio | 15 |
//! | `QUORATE_ACCESS_ROUND_MS` | how long each client appends in a round | 500 |

use crate::fleet::{Fleet, RUNTIME, forward, name, wait_until};
use crate::settings::{pick, setting};
use quorate::access::{Grant, Resource, Right};
use quorate::client::Client;
use quorate::record::Record;
use quorate_certs::Role;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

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

fn workloads(grants: usize) -> [Workload; 3] {
    // Consecutive records match distant grants, so that remembering the last match does not help.
    let granted: Vec<Record> = (0..grants).map(|n| record(granted_prefix(n * 377 % grants) + "orders")).collect();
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
    for task in 0..pick(workload.in_flight, 2) {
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
fn compare(what: &str, workload: &Workload, measured: &Client, reference: &Client) {
    let duration = Duration::from_millis(setting("QUORATE_ACCESS_ROUND_MS", 500, 20));
    // The first appends connect and create the streams.
    for client in [measured, reference] {
        RUNTIME.block_on(rate(client, workload, duration));
    }
    let (mut ratios, mut references) = (Vec::new(), Vec::new());
    for round in 0..setting("QUORATE_ACCESS_ROUNDS", 15_u32, 1) {
        let mut rates = [0.0; 2];
        for side in if round.is_multiple_of(2) { [0, 1] } else { [1, 0] } {
            rates[side] = RUNTIME.block_on(rate([measured, reference][side], workload, duration));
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

pub(crate) fn run(_: &[String]) {
    let grants = pick(1_000, 10);
    let (fleet, workloads) = (Fleet::of_three(), workloads(grants));
    let leader = fleet.leader();
    let [plain, twin, member] = ["app", "twin", "red/app"].map(|name| fleet.connect_as(name, Role::Append, &leader));
    compare("no team / no team", &workloads[0], &twin, &plain);
    if let Some(program) = std::env::var_os("QUORATE_ACCESS_BASELINE") {
        let mut baseline = Fleet::new("");
        for agent in (0..3).map(name) {
            baseline.launch_with(&agent, forward(&baseline.agent(&agent), Command::new(&program)));
        }
        let earlier = baseline.connect_as("app", Role::Append, &baseline.wait_group(3, 0));
        for workload in [&workloads[0], &workloads[2]] {
            compare("no team / baseline", workload, &plain, &earlier);
        }
    }
    let admin = fleet.connect(&leader);
    for number in 0..grants {
        let grant = Grant::new("red", Right::Write, Resource::Stream, granted_prefix(number));
        wait_until("the grant is added", || RUNTIME.block_on(admin.grant(&grant)).ok());
    }
    for workload in &workloads {
        compare("1,000 grants / no team", workload, &member, &plain);
    }
}
