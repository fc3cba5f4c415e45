//! The cases that compare the throughput of `quorate bench`.

use super::testbed::Testbed;
use crate::samples::median;
use crate::settings::pick;
use serde_json::Value;
use std::fmt;
use std::time::Duration;

const SHARDS: u32 = 12;
const SECONDS_DEFAULT: Duration = Duration::from_secs(15);

/// The result of one run of `quorate bench`.
pub(super) struct Run {
    pub(super) records_per_s: f64,
    /// The lowest and the highest rate of a shard.
    shard_rates: (f64, f64),
    p50_ms: f64,
    failed: u64,
    elections: u64,
    /// The CPU time of the agents and the load, in cores.
    cores: f64,
}

impl Run {
    fn measure(testbed: &Testbed, flags: &str, duration: Duration) -> Self {
        // With a short timeout, appends that only wait in a long queue would count as failed.
        let (seconds, warm_up) = (duration.as_secs(), pick("", " --warm-up 0s"));
        let report = testbed.run(&format!("bench {flags} --duration {seconds}s --floor 0s --timeout 2m{warm_up}"));
        let (row, number) = (&report["runs"][0], |value: &Value| value.as_f64().unwrap_or(0.0));
        let shards = row["shards"].as_array().map_or(&[][..], Vec::as_slice);
        let rates = || shards.iter().map(|shard| number(&shard["records_per_s"]));
        Self {
            records_per_s: number(&row["records_per_s"]),
            shard_rates: (rates().fold(f64::INFINITY, f64::min), rates().fold(0.0, f64::max)),
            p50_ms: number(&row["latency"]["p50_us"]) / 1e3,
            failed: row["not_applied"].as_u64().unwrap() + row["unknown"].as_u64().unwrap(),
            elections: shards.iter().map(|shard| shard["elections"].as_u64().unwrap()).sum(),
            cores: (number(&row["used"]["agents_cpu_s"]) + number(&row["used"]["clients_cpu_s"]))
                / duration.as_secs_f64(),
        }
    }

    /// Loads all shards of the topic `t` with records of 1 KiB. Counts the elections of the main log too.
    pub(super) fn of_topic(testbed: &Testbed, in_flight: u32, duration: Duration) -> Self {
        let main_term = || testbed.run("status")["term"].as_u64().unwrap();
        let before = main_term();
        let run = Self::measure(testbed, &format!("--topic t --size 1024 --in-flight {in_flight}"), duration);
        Self { elections: run.elections + main_term().saturating_sub(before), ..run }
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { records_per_s, shard_rates: (min, max), p50_ms, failed, elections, cores } = self;
        write!(f, "{records_per_s:>6.0} records/s (a shard: {min:.0} to {max:.0}), p50 {p50_ms:.0} ms, ")?;
        write!(f, "{failed} failed, {elections} elections, {cores:.2} cores")
    }
}

/// Compares one topic on 3, 6 and 12 agents whose links are the limit.
pub(crate) fn agents(duration: Option<Duration>) {
    println!("{SHARDS} shards, links of 3 Mbit/s, records of 1 KiB, 16 in flight for each shard");
    let mut of_three = None;
    for (agents, target) in [(3, 1.0), (6, 1.8), (12, 3.4)].into_iter().take(pick(3, 1)) {
        let testbed = Testbed::new(agents, Some("3mbit"));
        testbed.create_topic("t", pick(SHARDS, 2));
        let run = Run::of_topic(&testbed, 16, duration.unwrap_or(SECONDS_DEFAULT));
        let ratio = run.records_per_s / *of_three.get_or_insert(run.records_per_s);
        println!("{agents:>4} agents: {run}; {ratio:.2} times 3 agents (target {target:.1})");
    }
}

/// Compares a load that queues seconds of traffic with smaller loads.
pub(crate) fn overload(duration: Option<Duration>) {
    println!("{SHARDS} shards on 3 agents, links of 10 Mbit/s, records of 1 KiB");
    let testbed = Testbed::new(3, Some("10mbit"));
    testbed.create_topic("t", pick(SHARDS, 2));
    let measure = |in_flight: u32, default| {
        let run = Run::of_topic(&testbed, in_flight, duration.unwrap_or(default));
        println!("{in_flight:>4} in flight for each shard: {run}");
        run
    };
    let smaller = pick(&[4, 16, 64][..], &[4]).iter().map(|in_flight| measure(*in_flight, SECONDS_DEFAULT));
    let best = smaller.map(|run| run.records_per_s).fold(0.0, f64::max);
    let full = measure(pick(512, 8), Duration::from_mins(1));
    let percent = 100.0 * full.records_per_s / best;
    println!("with 512: {} elections (target 0), {percent:.0} % of the best smaller load (target 80)", full.elections);
}

/// Compares one shard with the main log of the same cluster, in turns.
pub(crate) fn single(duration: Option<Duration>) {
    println!("one shard and the main log on 3 agents, no rate limit, records of 256 bytes, 256 in flight");
    let percents = (0..pick(3, 1)).map(|round| {
        // A new cluster for each round bounds the memory that the logs take.
        let testbed = Testbed::new(3, None);
        let shard = testbed.create_topic("t", 1).shards[0].shard;
        let mut rates = [0.0; 2];
        for log in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
            let flags = format!("--shard {} --in-flight 256", [0, shard][log]);
            rates[log] = Run::measure(&testbed, &flags, duration.unwrap_or(Duration::from_secs(5))).records_per_s;
        }
        let percent = 100.0 * rates[1] / rates[0];
        println!("  main log {:.0} records/s, shard {:.0}: {percent:.0} %", rates[0], rates[1]);
        percent
    });
    println!("median: the shard reaches {:.0} % of the main log (target 90)", median(percents));
}
