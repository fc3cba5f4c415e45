//! The latency of one command against that of one append.

use super::workloads::{Counter, append, funded_ledger, transfer};
use crate::samples::Samples;
use quorate::client::Client;
use std::time::Instant;

/// The number of requests of one kind in a row. A ledger's next commands compete with the append of its events.
const TURN: u64 = 50;

pub(crate) async fn measure(client: &Client, samples: u64) {
    let counter = client.machine::<Counter>("counter").await.unwrap();
    let ledger = funded_ledger(client, "ledger").await;
    let [mut appends, mut additions, mut transfers]: [Samples; 3] = Default::default();
    for turn in 0..samples.div_ceil(TURN) {
        sample(&mut appends, async |_| append(client).await).await;
        sample(&mut additions, async |_| assert!(counter.submit(&1).await.unwrap().output > 0)).await;
        sample(&mut transfers, async |number| transfer(&ledger, turn * TURN + number).await).await;
        ledger.flush().await.unwrap();
    }
    let ratio = |samples: &Samples| samples.median().as_secs_f64() / appends.median().as_secs_f64();
    println!("latency with 1 in flight, in turns of {TURN} (target: at most 1.3 times an append)");
    println!("  append of 256 bytes   {appends}");
    println!("  counter, submit       {additions}, {:.2} times", ratio(&additions));
    println!("  ledger, submit_once   {transfers}, {:.2} times", ratio(&transfers));
}

async fn sample(samples: &mut Samples, request: impl AsyncFn(u64)) {
    for number in 0..TURN {
        let started = Instant::now();
        request(number).await;
        samples.push(started.elapsed());
    }
}
