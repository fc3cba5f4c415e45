//! The hand-over of a contended lock, compared with one put.

use crate::fleet::{Fleet, retry_until};
use crate::samples::Samples;
use quorate::client::Client;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The number of clients that wait for the lock, each with its own connection to the leader.
const WAITERS: usize = 10;
const LOCK: &str = "contended";
/// Long enough that no renewal is counted as an entry of a hand-over.
const TTL: Duration = Duration::from_mins(1);

pub(crate) async fn measure(fleet: &Fleet, leader: &str, handovers: usize) {
    let first = fleet.connect(leader);
    let waiters: Vec<_> = (0..WAITERS).map(|_| fleet.connect(leader)).collect();
    let (mut puts, mut times) = (Samples::default(), Samples::default());
    let (mut releases, mut release_entries, mut all_entries) = (0, 0, 0);
    while times.len() < handovers {
        // Alternate puts and hand-overs, so that a change in the disk's speed affects both.
        for _ in 0..WAITERS {
            let started = Instant::now();
            first.kv("default").put("key", "value").await.unwrap();
            puts.push(started.elapsed());
        }
        let before = applied_index(&first).await;
        let queued = drain_queue(&first, &waiters, &mut times).await;
        let after = applied_index(&first).await;
        releases += WAITERS + 1;
        release_entries += after - queued;
        all_entries += after - before;
    }
    println!("lock: one put: {puts}");
    println!("lock: hand-over, from the call of release until the next waiter holds the lock: {times}");
    println!(
        "lock: a hand-over takes {:.2} times a put and {:.2} log entries, or {:.2} with the entry that joins the queue",
        times.median().div_duration_f64(puts.median()),
        release_entries as f64 / releases as f64,
        all_entries as f64 / releases as f64,
    );
}

/// Queues `waiters` behind `first`, then lets each holder release at once. Returns the log index of the full queue.
async fn drain_queue(first: &Client, waiters: &[Client], times: &mut Samples) -> u64 {
    let lock = first.lock(LOCK, TTL).await.unwrap();
    let mut holders = JoinSet::new();
    for client in waiters {
        let client = client.clone();
        holders.spawn(async move {
            let lock = client.lock(LOCK, TTL).await.unwrap();
            let granted = Instant::now();
            lock.release().await.unwrap();
            granted
        });
    }
    let kv = first.kv("default");
    let is_full = async || kv.holder(LOCK).await.unwrap().filter(|lock| lock.waiters == waiters.len() as u64);
    retry_until("all clients wait", is_full).await;
    let queued = applied_index(first).await;
    let mut moments = vec![Instant::now()];
    lock.release().await.unwrap();
    moments.extend(holders.join_all().await);
    moments.sort();
    moments.windows(2).for_each(|pair| times.push(pair[1] - pair[0]));
    queued
}

async fn applied_index(client: &Client) -> u64 {
    client.barrier().await.unwrap();
    client.status().await.unwrap().applied_index
}
