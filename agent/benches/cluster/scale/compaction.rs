//! Compares a compacted shard with a plain one under the same updates, and measures the memory of a round.

use super::testbed::Testbed;
use crate::fleet::{RUNTIME, memory_kib};
use crate::settings::{pick, setting};
use quorate::client::Client;
use quorate::record::Record;
use quorate::topics::{Compaction, TopicOptions};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::thread::sleep;
use std::time::{Duration, Instant};

const VALUE_BYTES: u64 = 4 << 10;
const IN_FLIGHT: u64 = 64;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The costs of the updates for the agent that had the highest.
struct Costs {
    disk_bytes: u64,
    written_per_byte: f64,
    p99: Duration,
    records_per_s: f64,
}

/// Starts three agents, and returns a client of a new shard.
fn start(options: TopicOptions) -> (Testbed, Client) {
    let testbed = Testbed::on_loopback(3);
    let number = testbed.create_topic_with("t", options).shards[0].shard;
    let shard = RUNTIME.block_on(testbed.client_with_timeout(Duration::from_mins(1)).shard(number)).unwrap();
    (testbed, shard)
}

fn without_lag() -> TopicOptions {
    TopicOptions::new(1).compact(Compaction::default().min_lag(Duration::ZERO))
}

fn written_bytes(pid: u32) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
    counters.lines().find_map(|line| line.strip_prefix("write_bytes: ")).unwrap().parse().unwrap()
}

/// Updates random keys one after the other, and returns the latencies.
async fn update_keys(shard: Client, count: u64) -> Vec<Duration> {
    let (random, keys) = (RandomState::new(), pick(100 << 20, 1 << 20) / VALUE_BYTES);
    let mut latencies = Vec::new();
    for number in 0..count {
        let key = (random.hash_one(number) % keys).to_string();
        let (record, started) = (Record { key, ..Record::of(vec![7; VALUE_BYTES as usize]) }, Instant::now());
        shard.append(&[record]).await.unwrap();
        latencies.push(started.elapsed());
    }
    latencies
}

fn costs_of_updates(testbed: &Testbed, shard: &Client, bytes: u64) -> Costs {
    let (count, started) = (bytes / VALUE_BYTES / IN_FLIGHT, Instant::now());
    let tasks = Vec::from_iter((0..IN_FLIGHT).map(|_| RUNTIME.spawn(update_keys(shard.clone(), count))));
    let mut disk_bytes = 0;
    while tasks.iter().any(|task| !task.is_finished()) {
        sleep(SAMPLE_INTERVAL);
        disk_bytes = (0..3).map(|machine| testbed.idle_shard_bytes(machine, 0)).fold(disk_bytes, u64::max);
    }
    let records_per_s = (count * IN_FLIGHT) as f64 / started.elapsed().as_secs_f64();
    let mut latencies = Vec::from_iter(tasks.into_iter().flat_map(|task| RUNTIME.block_on(task).unwrap()));
    latencies.sort_unstable();
    let written_per_byte = testbed.pids().into_iter().map(written_bytes).max().unwrap() as f64 / bytes as f64;
    Costs { disk_bytes, written_per_byte, p99: latencies[latencies.len() * 99 / 100], records_per_s }
}

pub(super) fn updates(_: Option<Duration>) {
    let mib: u64 = setting("QUORATE_MIB", 10 << 10, 8);
    println!("{mib} MiB of updates to a compacted shard, and a fifth of that to a plain one");
    let [plain, compacted] = [(TopicOptions::new(1), mib / 5), (without_lag(), mib)].map(|(options, mib)| {
        let (testbed, shard) = start(options);
        costs_of_updates(&testbed, &shard, mib << 20)
    });
    let Costs { disk_bytes, written_per_byte, p99, records_per_s } = compacted;
    println!("  the largest replica had {} MiB (target 600)", disk_bytes >> 20);
    let ratio = written_per_byte / plain.written_per_byte;
    println!("  bytes written for each byte: {written_per_byte:.2}, or {ratio:.2} times as many (target 2.2)");
    println!("  p99 of appends: {p99:.1?}, or {:.2} times as long (target 2)", p99.div_duration_f64(plain.p99));
    println!("  {records_per_s:.0} records a second, or {:.2} times as many", records_per_s / plain.records_per_s);
}

pub(super) fn many_keys(_: Option<Duration>) {
    const BATCH: u64 = 1_000;
    let keys: u64 = setting("QUORATE_KEYS", 10_000_000, BATCH);
    let (testbed, shard) = start(without_lag());
    let before = Vec::from_iter(testbed.pids().into_iter().map(|pid| (pid, memory_kib(pid, "VmRSS"))));
    RUNTIME.block_on(async {
        for first in (0..keys).step_by(BATCH as usize) {
            let record = |key: u64| Record { key: key.to_string(), ..Record::of("value") };
            shard.append(&Vec::from_iter((first..first + BATCH).map(record))).await.unwrap();
        }
        let started = Instant::now();
        let status = shard.compact().await.unwrap().finished().await.unwrap();
        println!("{} keys were compacted in {:.0?}", status.live_records, started.elapsed());
    });
    let growth_kib = before.into_iter().map(|(pid, before)| memory_kib(pid, "VmHWM") - before).max().unwrap();
    println!("  the memory of an agent grew by up to {} MiB (target 200)", growth_kib >> 10);
}
