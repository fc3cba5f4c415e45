//! The command line.

use crate::readers::options::ReaderOptions;
use clap::{Parser, ValueEnum, value_parser};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Compare Quorate with etcd and NATS JetStream on this machine
///
/// Each system runs as three members on loopback, with mutual TLS, and syncs every record before acknowledging it.
/// The systems are measured in turns. Progress goes to stderr, and Markdown tables go to stdout.
#[derive(Debug, Parser)]
#[command(name = "quorate-compare")]
pub(crate) struct Arguments {
    /// The Quorate program
    #[arg(long, value_name = "PROGRAM", default_value = "target/release/quorate")]
    pub(crate) quorate: PathBuf,
    /// Another build of Quorate to measure, such as old=/tmp/quorate
    #[arg(long, value_name = "LABEL=PROGRAM", value_parser = parse_baseline)]
    pub(crate) baseline: Option<(String, PathBuf)>,
    /// The etcd program, version 3.4 or later
    #[arg(long, value_name = "PROGRAM", default_value = "etcd")]
    pub(crate) etcd: PathBuf,
    /// The NATS server, version 2.10 or later
    #[arg(long, value_name = "PROGRAM", default_value = "nats-server")]
    pub(crate) nats: PathBuf,
    /// A directory on the disk to measure; the data is removed afterwards
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
    /// The systems to measure
    #[arg(long, value_delimiter = ',', default_value = "quorate,nats,etcd")]
    pub(crate) systems: Vec<Kind>,
    /// What to measure
    #[arg(long, value_delimiter = ',', default_value = "appends,failover,start,readers")]
    pub(crate) parts: Vec<Part>,
    /// Numbers of appends in flight
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "1,64,256,1024", value_parser = value_parser!(u32).range(1..=8192))]
    pub(crate) in_flight: Vec<u32>,
    /// Also measure this many connections with one append in flight each; 0 skips that
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = value_parser!(u32).range(0..=512))]
    pub(crate) connections: u32,
    /// The clients of etcd and NATS open one connection for every N appends in flight
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = value_parser!(u32).range(16..))]
    pub(crate) per_connection: u32,
    /// Number of runs of appends, and of starts
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    pub(crate) runs: u32,
    /// How long to measure each load in each run, after a warm-up of a quarter of that time
    #[arg(long, value_name = "SPAN", default_value = "2s", value_parser = parse_duration)]
    pub(crate) duration: Duration,
    /// How long to measure each rate of appends in the part `readers`
    #[arg(long, value_name = "SPAN", default_value = "2s", value_parser = parse_duration)]
    pub(crate) reader_duration: Duration,
    /// How long to measure the load `idle` of the part `readers`
    #[arg(long, value_name = "SPAN", default_value = "15s", value_parser = parse_duration)]
    pub(crate) idle_duration: Duration,
    /// Number of times that the leader is killed with SIGKILL
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    pub(crate) trials: u32,
    /// Number of times that the leader is stopped with SIGSTOP [default: a quarter of --trials]
    #[arg(long, value_name = "N")]
    pub(crate) stop_trials: Option<u32>,
    /// The program that delays packets in the part `long-links`, built from .ci/delayed-link.c
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) delayed_link: Option<PathBuf>,
    /// The round-trip times of the part `long-links`, in milliseconds
    #[arg(long, value_name = "MS", value_delimiter = ',', default_value = "20,80,120,200", value_parser = value_parser!(u32).range(1..=500))]
    pub(crate) round_trips: Vec<u32>,
    /// The percentage of packets that those links lose
    #[arg(long, value_name = "PERCENT", default_value_t = 0.0, value_parser = parse_loss)]
    pub(crate) loss: f64,
    /// Number of shards or streams in the parts `busy-shards` and `overload`
    #[arg(long, value_name = "N", default_value_t = 128, value_parser = value_parser!(u32).range(1..=1000))]
    pub(crate) shards: u32,
    /// Appends per second to all those shards together
    #[arg(long, value_name = "N", default_value_t = 2_000, value_parser = value_parser!(u32).range(1..))]
    pub(crate) shards_rate: u32,
    /// Write every sample to this file as JSON
    #[arg(long, value_name = "FILE", value_parser = parse_output)]
    pub(crate) json: Option<PathBuf>,
    /// Write a chart of throughput and failover to this file as SVG
    #[arg(long, value_name = "FILE", value_parser = parse_output)]
    pub(crate) chart: Option<PathBuf>,
    /// Measure nothing; report the samples in a file from --json
    #[arg(long, value_name = "FILE")]
    pub(crate) from_json: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) readers: ReaderOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    Quorate,
    Nats,
    Etcd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Throughput and latency of appends at the leader
    Appends,
    /// From the loss of the leader to the next acknowledged append
    Failover,
    /// From starting three members to the first acknowledged append
    Start,
    /// The CPU time, memory and latency of many readers; not for etcd
    Readers,
    /// Latency and throughput between distant members; not for etcd
    LongLinks,
    /// Latency of appends that are spread over many logs; not for etcd
    BusyShards,
    /// The same load with a third of a core for all members; not for etcd
    Overload,
    /// The CPU time for reading large records from disk; not for etcd
    OldRecords,
}

fn parse_baseline(text: &str) -> Result<(String, PathBuf), String> {
    match text.split_once('=') {
        Some((label, program)) if !label.is_empty() && !program.is_empty() => Ok((label.into(), program.into())),
        _ => Err("give a label and a program, such as old=/tmp/quorate".into()),
    }
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    let (number, unit_ms) = text.strip_suffix("ms").map_or((text.strip_suffix('s'), 1000), |ms| (Some(ms), 1));
    let ms = number.and_then(|number| number.parse::<u64>().ok()?.checked_mul(unit_ms));
    let ms = ms.filter(|ms| (100..=600_000).contains(ms));
    ms.map(Duration::from_millis).ok_or_else(|| "give whole seconds or milliseconds, from 100ms to 600s".into())
}

fn parse_loss(text: &str) -> Result<f64, String> {
    text.parse().ok().filter(|percent| (0.0..=20.0).contains(percent)).ok_or_else(|| "give 0 to 20".into())
}

/// Checks the path of a report before the measurement, which takes minutes.
fn parse_output(text: &str) -> Result<PathBuf, String> {
    let path = Path::new(text);
    let has_parent = path.parent().is_some_and(|parent| parent.as_os_str().is_empty() || parent.is_dir());
    if has_parent && !path.is_dir() { Ok(path.into()) } else { Err("name a file in an existing directory".into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_needs_a_unit_and_is_bounded() {
        assert_eq!(parse_duration("2s"), Ok(Duration::from_secs(2)));
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        for text in ["2", "s", "0s", "-1s", "601s", "18446744073709551615s"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }
}
