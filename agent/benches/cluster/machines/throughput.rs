//! Ledger transfers a second against plain appends a second, with the same number in flight.

use super::workloads::{append, funded_ledger, transfer};
use crate::samples::median;
use crate::settings::pick;
use quorate::client::Client;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const IN_FLIGHT: usize = 256;
/// A run ends early after this many requests, before the ledger's table of ids is full.
const REQUESTS_MAX: u64 = 900_000;

pub(crate) async fn measure(client: &Client, length: Duration) {
    let mut runs = Vec::new();
    for run in 0..pick(5, 1) {
        let started = Instant::now();
        let appended = load(client, length, |client, _| async move { append(&client).await }).await;
        let appends = appended / started.elapsed().as_secs_f64();

        let ledger = funded_ledger(client, &format!("ledger-{run}")).await;
        let started = Instant::now();
        let posted = load(&ledger, length, |ledger, number| async move { transfer(&ledger, number).await }).await;
        // Publishing the events is part of the work.
        ledger.flush().await.unwrap();
        runs.push((appends, posted / started.elapsed().as_secs_f64()));
    }
    let ratios = || runs.iter().map(|(appends, transfers)| transfers / appends);
    println!("throughput with {IN_FLIGHT} in flight, medians of {} runs in turns", runs.len());
    println!("  appends of 256 bytes  {:.0} a second", median(runs.iter().map(|run| run.0)));
    println!("  ledger transfers      {:.0} a second", median(runs.iter().map(|run| run.1)));
    println!(
        "  ratio                 {:.2} (target: at least 0.25), of {:.2?}",
        median(ratios()),
        Vec::from_iter(ratios())
    );
}

/// Repeats `request` with unique numbers on all tasks, and returns the number of requests.
async fn load<T, F>(target: &T, length: Duration, request: fn(T, u64) -> F) -> f64
where
    T: Clone + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let (deadline, count, mut tasks) = (Instant::now() + length, Arc::new(AtomicU64::new(0)), JoinSet::new());
    for _ in 0..IN_FLIGHT {
        let (target, count) = (target.clone(), Arc::clone(&count));
        tasks.spawn(async move {
            while Instant::now() < deadline && count.load(Ordering::Relaxed) < REQUESTS_MAX {
                request(target.clone(), count.fetch_add(1, Ordering::Relaxed)).await;
            }
        });
    }
    tasks.join_all().await;
    count.load(Ordering::Relaxed) as f64
}
