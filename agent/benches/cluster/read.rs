//! Measures read speed on a real cluster: all streams through the client library, and a single stream through
//! `quorate tail --stream`.
//!
//! Run with `cargo bench -p quorate --bench read`. The log holds `QUORATE_READ_MIB` (default 2048) MiB of 256-byte
//! records, 100 per entry, and is in the page cache. One stream has a record in every entry and one is written in ten
//! bursts; each of the two is 1 % of the log. Another 5,000 streams share the rest. The first read finds no index and
//! builds it. Set `QUORATE_BENCH_PROGRAM` to measure a different binary.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

#[expect(dead_code, reason = "the bench of healing uses the rest")]
#[path = "heal/fleet.rs"]
mod fleet;

use fleet::Fleet;
use quorate::client::TailFrom;
use quorate::record::Record;
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 256;
/// Size of a record, including its header and stream name.
const RECORD_BYTES: u64 = 286;
const ENTRY_RECORDS: u64 = 100;
const RUNS: usize = 5;

fn main() {
    let mib: u64 = std::env::var("QUORATE_READ_MIB").map_or(2048, |mib| mib.parse().unwrap());
    let records = ((mib << 20) / RECORD_BYTES).next_multiple_of(1_000 * ENTRY_RECORDS);
    let fleet = Fleet::new();
    fill(&fleet, records);
    // Each agent builds its index of streams during its first read. Read each stream from a different agent, so that
    // the first measurement of every stream runs without an index.
    for (agent, stream) in [("n1", "mixed"), ("n2", "bursts"), ("n3", "s0042")] {
        let expected = (0..records).filter(|offset| stream_of(*offset, records) == stream).count();
        let read = || {
            let (sent, started) = (loopback_bytes(), Instant::now());
            let printed = fleet.command(agent).args(["tail", "-o", "start", "--stream", stream]).output().unwrap();
            let elapsed = started.elapsed();
            assert_eq!(printed.stdout.iter().filter(|byte| **byte == b'\n').count(), expected);
            (elapsed, loopback_bytes() - sent)
        };
        let ((first, _), (again, sent)) = (read(), median(read));
        let wire = sent as f64 / (expected as u64 * RECORD_BYTES) as f64;
        println!(
            "figure {stream}: {expected} of {records} records; first read {first:.2?}, then {again:.2?}; {wire:.2} times their bytes on the wire"
        );
    }
    let (client, count) = (fleet.client("n1"), records.min(2_000_000));
    let elapsed = median(|| {
        fleet.handle().block_on(async {
            let (started, mut read) = (Instant::now(), 0);
            let mut tail = client.tail(TailFrom { until: Some(count), ..TailFrom::default() });
            while tail.next().await.transpose().unwrap().is_some() {
                read += 1;
            }
            assert_eq!(read, count);
            started.elapsed()
        })
    });
    println!("figure library: {:.0} records/s", count as f64 / elapsed.as_secs_f64());
}

fn stream_of(offset: u64, records: u64) -> String {
    if offset.is_multiple_of(100) {
        "mixed".into()
    } else if offset % (records / 10) < records / 1_000 {
        "bursts".into()
    } else {
        format!("s{:04}", offset % 5_003)
    }
}

/// Fills the log with sequential appends, so that each batch becomes exactly one entry.
fn fill(fleet: &Fleet, records: u64) {
    let (client, plain) = (fleet.client("n1"), Record::of(vec![b'.'; VALUE_BYTES]));
    fleet.handle().block_on(async {
        for first in (0..records).step_by(ENTRY_RECORDS as usize) {
            let record = |offset| Record { stream: stream_of(offset, records), ..plain.clone() };
            let batch: Vec<Record> = (first..first + ENTRY_RECORDS).map(record).collect();
            client.append_within(&batch, Duration::from_secs(60)).await.unwrap();
        }
    });
    fleet.wait_until("all agents have it", |fleet| {
        ["n2", "n3"].iter().all(|name| fleet.status(name).next == records).then_some(())
    });
}

fn median<T: Ord>(run: impl Fn() -> T) -> T {
    let mut all: Vec<T> = (0..RUNS).map(|_| run()).collect();
    all.sort();
    all.swap_remove(RUNS / 2)
}

/// Returns the bytes sent over the loopback interface by all processes, or zero if the OS does not report them.
fn loopback_bytes() -> u64 {
    let text = std::fs::read_to_string("/sys/class/net/lo/statistics/tx_bytes").unwrap_or_default();
    text.trim().parse().unwrap_or(0)
}
