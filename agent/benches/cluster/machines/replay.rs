//! The number of small commands that a starting replica applies in a second.

use super::workloads::Counter;
use crate::samples::median;
use quorate::client::{Client, ReadLevel};
use quorate::record::Record;
use std::time::Instant;

const RUNS: usize = 5;
/// The number of commands in an append, as if this many callers had submitted at once.
const BATCH: u64 = 256;

pub(crate) async fn measure(client: &Client, commands: u64) {
    // No replica that could write a snapshot runs afterwards, so each run applies all commands.
    drop(client.machine::<Counter>("counter").await.unwrap());
    let headers = vec![("quorate-version".into(), "1".into())];
    let batch = vec![Record { stream: "counter/commands".into(), headers, ..Record::of("1") }; BATCH as usize];
    for first in (0..commands).step_by(batch.len()) {
        client.append(&batch[..BATCH.min(commands - first) as usize]).await.unwrap();
    }
    let mut rates = Vec::new();
    for _ in 0..RUNS {
        let started = Instant::now();
        let counter = client.machine::<Counter>("counter").read_only().await.unwrap();
        rates.push(commands as f64 / started.elapsed().as_secs_f64());
        assert_eq!(counter.read(ReadLevel::Committed, |counter| counter.0).await.unwrap(), commands);
        assert_eq!(counter.status().snapshots_loaded, 0);
    }
    println!("replay of {commands} small commands in appends of {BATCH}, median of {RUNS} runs");
    println!("  {:.0} a second (target: at least 500000)", median(rates));
}
