//! The start time of a replica and the size of the log, after a short life and after one that is ten times as long.
//!
//! Both rise and fall with each snapshot, so they are sampled under a constant load, for half the short life.

use crate::samples::median;
use quorate::client::{Client, Policy, RetentionRequest};
use quorate::state::{Context, Machine, StateMachine};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, sleep_until};

const SLOTS: u64 = 10_000;
const TICKS_PER_SECOND: u32 = 50;
const SAMPLES: u32 = 20;

/// A state of constant size, which a ledger has only after its windows have passed.
#[derive(Serialize, Deserialize)]
struct Table(BTreeMap<u64, u64>);

impl Default for Table {
    fn default() -> Self {
        Self((0..SLOTS).map(|slot| (slot, u64::MAX)).collect())
    }
}

impl StateMachine for Table {
    type Command = u64;
    type Output = ();
    type Event = u64;

    fn apply(&mut self, cx: &mut Context<u64>, number: u64) {
        self.0.insert(number % SLOTS, cx.seed());
        cx.emit(number);
    }
}

pub(crate) async fn measure(client: &Client, short: Duration, rate: u64) {
    let table = client.machine::<Table>("table").await.unwrap();
    // The replica that wrote the last snapshot writes the next one without the delay of a takeover.
    table.snapshot().await.unwrap();
    client.keep(RetentionRequest::Keep(Policy::new(None, None, Some(rate / 10 + 1)))).await.unwrap();
    let (started, load) = (Instant::now(), tokio::spawn(load(table.clone(), rate)));
    println!("a machine of constant size at up to {rate} commands a second, median (maximum); neither figure may grow");
    for life in [short, 10 * short] {
        sleep_until(started + life - short / 2).await;
        let (mut starts, mut retained) = (Vec::new(), Vec::new());
        while starts.is_empty() || started.elapsed() < life {
            let log = client.keep(RetentionRequest::Show).await.unwrap();
            retained.push((log.next - log.first) as f64);
            let opening = Instant::now();
            let replica = client.machine::<Table>("table").read_only().await.unwrap();
            starts.push(opening.elapsed().as_secs_f64() * 1e3);
            drop(replica);
            sleep(short / 2 / SAMPLES).await;
        }
        let show =
            |values: Vec<f64>| format!("{:.0} ({:.0})", median(values.clone()), values.into_iter().fold(0.0, f64::max));
        let commands = table.status().commands;
        println!(
            "  after {life:.0?} and {commands} commands: start {} ms, retained {} records",
            show(starts),
            show(retained)
        );
    }
    assert!(!load.is_finished(), "the load has stopped");
    load.abort();
}

async fn load(table: Machine<Table>, rate: u64) {
    let (mut ticks, batch) =
        (interval(Duration::from_secs(1) / TICKS_PER_SECOND), rate.div_ceil(TICKS_PER_SECOND.into()));
    let submit = |number: u64| {
        let table = table.clone();
        async move { table.submit(&number).await.unwrap() }
    };
    for first in (0..).step_by(batch as usize) {
        ticks.tick().await;
        (first..first + batch).map(submit).collect::<JoinSet<_>>().join_all().await;
    }
}
