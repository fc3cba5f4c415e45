//! Measures the time from process start to the first acknowledged append for an agent with a large log on disk.
//!
//! The log has `QUORATE_STARTUP_GIB` (1) GiB, and is written by appending to a real agent. Startup is measured after a
//! clean shutdown, after `kill -9`, without checkpoints, and with a cold page cache (if the OS allows dropping it).

use crate::fleet::{Fleet, RUNTIME, retry_until};
use crate::settings::{is_brief, pick, setting};
use quorate::record::Record;
use std::fs;
use std::time::{Duration, Instant};

/// Size of each record used to fill the log.
const RECORD_BYTES: usize = 1 << 20;
const IN_FLIGHT_MAX: usize = 24;

pub(crate) fn run(_: &[String]) {
    let (gib, rounds) = (setting("QUORATE_STARTUP_GIB", 1.0, 0.002), pick(3, 1));
    let mut fleet = Fleet::new("");
    start(&mut fleet);
    let started_at = Instant::now();
    fleet.fill((gib * 1024.0) as usize, RECORD_BYTES, IN_FLIGHT_MAX);
    println!("{gib} GiB of log written in {:.1?}", started_at.elapsed());
    for round in 0..rounds {
        fleet.stop("n1");
        measure_start(&mut fleet, "after a clean stop", round);
    }
    for round in 0..rounds {
        fleet.fill(pick(20, 1), RECORD_BYTES, IN_FLIGHT_MAX);
        fleet.kill("n1");
        measure_start(&mut fleet, "after kill -9", round);
    }
    // Dropping the caches slows down the whole machine, so a brief run skips it.
    for round in (0..rounds).filter(|_| !is_brief()) {
        fleet.kill("n1");
        if fs::write("/proc/sys/vm/drop_caches", "3").is_err() {
            println!("cold: this system does not permit to drop its caches");
            start(&mut fleet);
            break;
        }
        measure_start(&mut fleet, "after kill -9, cold", round);
    }
    fleet.kill("n1");
    let _ = fs::remove_dir_all(fleet.data("n1").join("checkpoints"));
    measure_start(&mut fleet, "without any checkpoint", 0);
}

/// Starts the agent. Returns the time until it listens, and the time until it has acknowledged an append.
fn start(fleet: &mut Fleet) -> (Duration, Duration) {
    let (command, started_at) = (fleet.agent("n1"), Instant::now());
    fleet.launch_with("n1", command);
    let (time_to_listen, client) = (started_at.elapsed(), fleet.connect("n1"));
    RUNTIME.block_on(async {
        retry_until("an append is acknowledged", async || client.append(&[Record::of("first")]).await.ok()).await;
        let time_to_first_ack = started_at.elapsed();
        client.close().await;
        (time_to_listen, time_to_first_ack)
    })
}

fn measure_start(fleet: &mut Fleet, what: &str, round: usize) {
    let (time_to_listen, time_to_first_ack) = start(fleet);
    println!("{what}, {round}: listens after {time_to_listen:.1?}, first ack after {time_to_first_ack:.1?}");
}
