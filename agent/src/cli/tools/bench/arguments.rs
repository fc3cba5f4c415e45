//! Command-line arguments of `quorate bench`.
//!
//! Validation does not contact a cluster, so invalid arguments are rejected before anything is changed.

use crate::cli::global::span;
use crate::cli::output::{CliError, Exit};
use crate::cli::switch;
use crate::cli::target::{parse_shard, parse_topic};
use clap::Args;
use quorate_cli::load::generator::{Pace, Workload};
use quorate_cli::load::payload::{SIZE_MAX, SIZE_MIN, batch_bytes};
use quorate_cli::load::shards::KEY_BYTES;
use quorate_protocol::kv::VALUE_BYTES_MAX;
use quorate_protocol::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX};
use quorate_protocol::topics::TopicFilter;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum number of records in flight per process. This is several times what an agent accepts on one QUIC stream.
const IN_FLIGHT_MAX: i64 = 65_536;
/// Default number of records in flight when `--rate` is not given. In that mode, each acknowledgement triggers the next
/// append.
const IN_FLIGHT_DEFAULT: u32 = 64;
/// Default limit on records in flight with `--rate`. Equals the number that an agent accepts on one QUIC stream before
/// it stops reading from that stream.
const IN_FLIGHT_RATE: u32 = 8_192;
/// Maximum number of connections per process, each with its own socket. An agent accepts no more connections than this
/// from one client.
const CLIENTS_MAX: i64 = 1_024;
/// Maximum number of load-generating processes.
const PROCESSES_MAX: i64 = 256;
/// Maximum rate in records per second. No machine reaches it, so a higher value is a typo.
const RATE_MAX: i64 = 100_000_000;
/// Default number of keys that `--workload get` reads.
const GET_KEYS_DEFAULT: u64 = 10_000;

const AFTER_HELP: &str = "\
Without --nodes, bench measures the cluster that any command would ask. Its log grows by the records that bench \
appends (stream \"bench\"). With --nodes, bench starts a cluster of its own on loopback, with mutual TLS, in a \
directory that it removes afterwards.

--workload put writes a new key with each request, and --workload get reads keys linearizably and checks each value. \
A request then counts as one record. The keys are in the store \"quorate.bench\" and are deleted after each run. They \
take at most half of the space that is free for keys; beyond that, puts overwrite their earlier keys. A get needs no \
sync, so its \"x floor\" is p50 / 2r.

With --topic, each shard gets its own load, with keys that belong to it. --in-flight then counts for each shard, \
and --rate for all together. Each run prints the total, and below it a row for each shard with its leader and the \
number of elections.

There are two kinds of load. With --in-flight N, each process always has N records that wait for their \
acknowledgement. This measures the throughput at full load. If the cluster stalls, the load stalls too, so a stall \
counts only once for each record in flight; \"p99 corr\" also counts the appends that a constant load would have sent \
during the stall. With --rate N, records are sent at a constant rate. A latency counts from the moment when the record \
was due, so a stall counts for every record that it delayed; \"p99 late\" shows how late the load itself was.

The floor is what the disk and the network need at least. It is measured before and after each run: f is the median \
time to append and sync as many bytes to a file, with as many writers as agents; r is the median round trip over QUIC \
with mutual TLS on loopback; \"x floor\" is p50 / (f + 2r). CPU/100k is the CPU time of all agents, in seconds for \
100,000 records. Compare only figures of one machine, measured at about the same time. Notes say what makes the \
figures less reliable.

Examples:
  Measure this machine at several loads:
    quorate bench --nodes 3 --in-flight 1,16,64,256,1024 --runs 3
  64 processes that wait for each append:
    quorate bench --nodes 3 --processes 64 --in-flight 1
  The latency at a constant rate:
    quorate bench --nodes 3 --rate 20000 --duration 30s
  Puts of keys:
    quorate bench --nodes 3 --workload put --in-flight 1,256
  All shards of a topic:
    quorate bench --topic orders --in-flight 64
  A running cluster, and check every record afterwards:
    quorate bench --addr HOST:PORT --certs DIR --verify

Exits with 1 if --verify finds that the log or the keys differ from what was acknowledged, or if a get \
returns a wrong value.";

/// Which agent the benchmark connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Via {
    // Connect to the leader, at the address in the cluster's member list.
    Leader,
    // Connect to the agent given by `--addr` or `--agent`, or else to one found on this machine. That agent forwards
    // appends to the leader, unless it is the leader itself.
    Given,
}

/// Arguments of `quorate bench`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct BenchArgs {
    /// Append to all shards of this topic
    #[arg(long, value_name = "NAME", value_parser = parse_topic)]
    topic: Option<String>,
    /// Append to this shard; 0 is the main log
    #[arg(long, value_name = "N", value_parser = parse_shard, conflicts_with = "topic")]
    shard: Option<u32>,
    /// What to measure: appends of records, puts of new keys, or linearizable gets
    #[arg(long, env = "QUORATE_WORKLOAD", value_enum, value_name = "KIND", default_value = "append")]
    pub(super) workload: Workload,
    /// Maximum number of distinct keys [default: 10000 for get; as many as fit for put]
    #[arg(long, env = "QUORATE_KEYS", value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    keys: Option<u64>,
    /// Records in flight per process [default: 64]. Several values, such as 1,64,256, are measured in turn. With
    /// --rate, the maximum number of records in flight [default: 8192]
    #[arg(
        long,
        env = "QUORATE_IN_FLIGHT",
        value_name = "N",
        value_delimiter = ',',
        value_parser = clap::value_parser!(u32).range(1..=IN_FLIGHT_MAX)
    )]
    in_flight: Vec<u32>,
    /// Send at a constant rate of N records per second. Several values are measured in turn
    #[arg(
        long,
        env = "QUORATE_RATE",
        value_name = "N",
        value_delimiter = ',',
        value_parser = clap::value_parser!(u32).range(1..=RATE_MAX)
    )]
    rate: Vec<u32>,
    /// Size of a record's value in bytes
    #[arg(
        long,
        env = "QUORATE_SIZE",
        value_name = "BYTES",
        default_value_t = 256,
        value_parser = clap::value_parser!(u32).range(SIZE_MIN as i64..=SIZE_MAX as i64)
    )]
    pub(super) size: u32,
    /// Records per append; they are acknowledged together
    #[arg(
        long,
        env = "QUORATE_BATCH",
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=BATCH_RECORDS_MAX as i64)
    )]
    pub(super) batch: u32,
    /// Connections per process; they share the records in flight
    #[arg(
        long,
        env = "QUORATE_CLIENTS",
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX)
    )]
    pub(super) clients: u32,
    /// Append through one idempotent producer per connection, so that no record is duplicated
    #[arg(long, env = "QUORATE_PRODUCER", value_parser = switch())]
    pub(super) producer: bool,
    /// Number of processes that send records concurrently
    #[arg(
        long,
        env = "QUORATE_PROCESSES",
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=PROCESSES_MAX)
    )]
    pub(super) processes: u32,
    /// How long to measure
    #[arg(long, env = "QUORATE_DURATION", value_name = "SPAN", default_value = "8s", value_parser = nonzero_duration)]
    pub(super) duration: Duration,
    /// How long to send records before the measurement begins
    #[arg(long, env = "QUORATE_WARM_UP", value_name = "SPAN", default_value = "2s", value_parser = span)]
    pub(super) warm_up: Duration,
    /// Number of runs. With more than one, medians and their spread are printed too
    #[arg(
        long,
        env = "QUORATE_RUNS",
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=100)
    )]
    pub(super) runs: u32,
    /// Read all records back, and check that each acknowledged record is at its offset, unchanged and not duplicated
    #[arg(long, env = "QUORATE_VERIFY", value_parser = switch())]
    pub(super) verify: bool,
    /// How long to measure the raw disk latency and the raw network latency (the floor), before and after each run; 0s
    /// skips these measurements
    #[arg(long, env = "QUORATE_FLOOR", value_name = "SPAN", default_value = "500ms", value_parser = span)]
    pub(super) floor: Duration,
    /// Start a temporary cluster of N agents (1 to 7) and measure it
    #[arg(long, env = "QUORATE_NODES", value_name = "N", value_parser = clap::value_parser!(u16).range(1..=7))]
    pub(super) nodes: Option<u16>,
    /// A directory on the disk to measure; with --nodes, the data of the agents is stored there
    #[arg(long, env = "QUORATE_DIR", value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
    /// Which agent to connect to
    #[arg(long, env = "QUORATE_VIA", value_enum, value_name = "AGENT", default_value = "leader")]
    pub(super) via: Via,
    /// Run as a load-generating child process that reads its job from stdin
    #[arg(long, env = "QUORATE_WORKER", hide = true, value_parser = switch())]
    pub(super) worker: bool,
}

fn nonzero_duration(text: &str) -> Result<Duration, String> {
    match span(text) {
        Ok(Duration::ZERO) => Err("the duration must be longer than 0".into()),
        Ok(duration) => Ok(duration),
        Err(error) => Err(error.to_string()),
    }
}

impl BenchArgs {
    /// Returns the filter that selects the shards to load, or `None` for the main log.
    pub(super) fn shards(&self) -> Option<TopicFilter> {
        let shard = self.shard.filter(|number| *number > 0).map(TopicFilter::Shard);
        self.topic.clone().map(TopicFilter::Name).or(shard)
    }

    /// Returns the maximum number of distinct keys, or `None` if the workload uses no keys.
    pub(super) fn keys_max(&self) -> Option<u64> {
        match self.workload {
            Workload::Append => None,
            Workload::Put => Some(self.keys.unwrap_or(u64::MAX)),
            Workload::Get => Some(self.keys.unwrap_or(GET_KEYS_DEFAULT)),
        }
    }

    /// Validates the arguments and returns the load levels to measure, in order.
    pub(super) fn paces(&self) -> Result<Vec<Pace>, CliError> {
        let usage = |what: &str, next: &str| Err(CliError::new(Exit::Usage, what, next));
        if self.workload == Workload::Append {
            if self.keys.is_some() {
                return usage("--keys does not apply to appends", "add --workload put or --workload get");
            }
        } else if self.batch > 1 || self.producer {
            return usage("--batch and --producer apply only to appends", "omit them, or use --workload append");
        } else if self.size as usize > VALUE_BYTES_MAX {
            let what = format!("--size {} is too large for the value of a key", self.size);
            return usage(&what, &format!("use at most {VALUE_BYTES_MAX} bytes"));
        }
        let has_shards = self.shards().is_some();
        if has_shards && self.workload != Workload::Append {
            return usage("--topic and --shard apply only to appends", "omit them, or use --workload append");
        }
        if has_shards && self.nodes.is_some() {
            return usage(
                "the temporary cluster of --nodes has no topics",
                "omit --nodes to measure a running cluster",
            );
        }
        let key_bytes = if has_shards { KEY_BYTES as u64 * u64::from(self.batch) } else { 0 };
        let bytes = batch_bytes(self.size, self.batch) + key_bytes;
        if bytes > BATCH_BYTES_MAX as u64 {
            let what =
                format!("--batch {} of --size {} is too large ({bytes} bytes per append)", self.batch, self.size);
            return usage(&what, &format!("use less than {BATCH_BYTES_MAX} bytes"));
        }
        match (&*self.in_flight, &*self.rate) {
            (levels, []) => {
                let levels = if levels.is_empty() { &[IN_FLIGHT_DEFAULT] } else { levels };
                if levels.iter().any(|in_flight| *in_flight < self.batch) {
                    return usage("--in-flight is smaller than --batch (it counts records)", "use a larger one");
                }
                Ok(levels.iter().map(|&in_flight| Pace::Closed { in_flight }).collect())
            }
            ([] | [_], rates) => {
                let in_flight = self.in_flight.first().copied().unwrap_or(IN_FLIGHT_RATE).max(self.batch);
                Ok(rates.iter().map(|&rate| Pace::Rate { per_second: f64::from(rate), in_flight }).collect())
            }
            _ => usage(
                "--rate takes only one value of --in-flight (the maximum number of records in flight)",
                "give one value, or none",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct CommandLine {
        #[command(flatten)]
        bench: BenchArgs,
    }

    fn paces(line: &str) -> Result<Vec<Pace>, String> {
        let words = std::iter::once("bench").chain(line.split_whitespace());
        let line = CommandLine::try_parse_from(words).map_err(|e| e.to_string())?;
        line.bench.paces().map_err(|e| {
            assert_eq!(e.exit, Exit::Usage);
            e.message
        })
    }

    #[test]
    fn in_flight_and_rate_lists_parse_into_load_levels() {
        let closed = |in_flight| Pace::Closed { in_flight };
        assert_eq!(paces("").unwrap(), [closed(64)]);
        assert_eq!(paces("--in-flight 1,16").unwrap(), [closed(1), closed(16)]);
        let rate = |per_second, in_flight| Pace::Rate { per_second, in_flight };
        assert_eq!(paces("--rate 10,2000").unwrap(), [rate(10.0, 8_192), rate(2_000.0, 8_192)]);
        assert_eq!(paces("--rate 10 --in-flight 3").unwrap(), [rate(10.0, 3)]);
        assert_eq!(paces("--rate 10 --in-flight 3 --batch 5").unwrap(), [rate(10.0, 5)]);
    }

    #[test]
    fn invalid_bench_arguments_are_rejected() {
        for line in [
            "--in-flight 0",
            "--in-flight 65537",
            "--rate 0",
            "--rate 10 --in-flight 1,2",
            "--in-flight 4 --batch 5",
            "--size 31",
            "--size 4194305",
            "--size 4194304 --batch 2 --in-flight 2",
            "--clients 0",
            "--processes 257",
            "--duration 0s",
            "--duration 8",
            "--nodes 0",
            "--nodes 8",
            "--runs 0",
            "--keys 5",
            "--workload put --keys 0",
            "--workload put --batch 2",
            "--workload get --producer",
            "--workload put --size 524289",
            "--topic t --shard 1",
            "--topic t --nodes 3",
            "--shard 1 --workload put",
        ] {
            assert!(paces(line).is_err(), "{line}");
        }
        for line in ["--size 32", "--size 4194304", "--in-flight 65536", "--warm-up 0s", "--floor 0s", "--nodes 7"] {
            assert!(paces(line).is_ok(), "{line}");
        }
    }
}
