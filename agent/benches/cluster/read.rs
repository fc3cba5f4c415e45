//! Measures read speed on a real cluster: all streams through the client library, and a single stream through
//! `quorate tail --stream`.
//!
//! The log holds `QUORATE_READ_MIB` (default 2048) MiB of 256-byte records, 100 per entry, and is in the page cache.
//! One stream has a record in every entry and one is written in ten bursts; each of the two is 1 % of the log. Another
//! 5,000 streams share the rest. The first read finds no index and builds it.

use crate::fleet::{Fleet, RUNTIME, name, wait_until};
use crate::settings::{pick, setting};
use quorate::client::TailFrom;
use quorate::record::Record;
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 256;
/// Size of a record, including its header and stream name.
const RECORD_BYTES: u64 = 286;
const ENTRY_RECORDS: u64 = 100;

pub(crate) fn run(_: &[String]) {
    let mib: u64 = setting("QUORATE_READ_MIB", 2048, 1);
    let records = ((mib << 20) / RECORD_BYTES).next_multiple_of(pick(1_000, 10) * ENTRY_RECORDS);
    let mut fleet = Fleet::new("scrub_mib_per_second = 0\n");
    (0..3).for_each(|agent| fleet.launch(&name(agent)));
    fleet.wait_group(3, 0);
    fill(&fleet, records);
    // Each agent builds its index of streams during its first read. Read each stream from a different agent, so that
    // the first measurement of every stream runs without an index.
    for (agent, stream) in [("n1", "mixed"), ("n2", "bursts"), ("n3", "s0042")] {
        let expected = (0..records).filter(|offset| stream_of(*offset, records) == stream).count();
        let read = || {
            let (sent, started) = (loopback_bytes(), Instant::now());
            let printed = fleet.command_at(agent, &["tail", "-o", "start", "--stream", stream]).output().unwrap();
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
    let (client, count) = (fleet.connect("n1"), records.min(2_000_000));
    let elapsed = median(|| {
        RUNTIME.block_on(async {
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
    let (client, plain) = (fleet.connect("n1"), Record::of(vec![b'.'; VALUE_BYTES]));
    RUNTIME.block_on(async {
        for first in (0..records).step_by(ENTRY_RECORDS as usize) {
            let record = |offset| Record { stream: stream_of(offset, records), ..plain.clone() };
            let batch: Vec<Record> = (first..first + ENTRY_RECORDS).map(record).collect();
            client.append_within(&batch, Duration::from_mins(1)).await.unwrap();
        }
    });
    wait_until("all agents have it", || {
        ["n2", "n3"].iter().all(|name| fleet.status(name).is_ok_and(|status| status.next == records)).then_some(())
    });
}

fn median<T: Ord>(run: impl Fn() -> T) -> T {
    let mut all: Vec<T> = (0..pick(5, 1)).map(|_| run()).collect();
    all.sort();
    all.swap_remove(all.len() / 2)
}

/// Returns the bytes sent over the loopback interface by all processes, or zero if the OS does not report them.
fn loopback_bytes() -> u64 {
    let text = std::fs::read_to_string("/sys/class/net/lo/statistics/tx_bytes").unwrap_or_default();
    text.trim().parse().unwrap_or(0)
}
