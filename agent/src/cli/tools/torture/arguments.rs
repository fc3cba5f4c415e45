//! Command-line arguments of `quorate torture`.
//!
//! Validation has no side effects, so invalid arguments are rejected before anything starts.

use super::link::LinkPolicy;
use super::plan::NAMES;
use super::topic::SHARDS_MAX;
use crate::cli::global::span;
use crate::cli::switch;
use clap::Args;
use clap::builder::{ArgPredicate, PossibleValuesParser};
use std::path::PathBuf;
use std::time::Duration;

/// Maximum run length in minutes. The recorded operations of a longer run would need too much memory; do several runs
/// with different seeds instead.
const MINUTES_MAX: f64 = 240.0;
/// Minimum run length. A shorter run would end before the first fault.
const MINUTES_MIN: f64 = 0.1;
/// Maximum simulated round trip time. The limit exceeds the round trip between any two points on Earth. With a longer
/// round trip, no leader could be elected.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);
const BYTES_PER_MEGABIT: u64 = 125_000;

const AFTER_HELP: &str = "\
Starts a cluster of real agents on this machine, and sends their traffic through a UDP proxy that can disturb it. The \
seed decides which faults happen when; the schedule is printed first. The faults are: kill -9 (one agent, the leader, \
all, repeatedly), SIGSTOP for up to 30 s, restarts, network partitions, delay, loss, duplication, reordering and low \
bandwidth, leadership transfers, agents that leave and join again, wiped and copied data directories, old copies of \
data directories, damaged bytes in the files of stopped agents, lost and overwritten checkpoints, a log that keeps only \
its newest records and is trimmed besides, agents that are away until what they need is trimmed, and a full disk if a \
small file system can be mounted (root on Linux). Several faults can happen at once, but the run never destroys a second copy of the log before the \
first is complete again. A run of at least 90 s ends with three short outages of one agent, or of several in turn.

Meanwhile clients append and read through all agents, and record every answer. At the end all faults are removed, and \
the logs of all agents are read and compared with the recorded answers: no acknowledged record may be lost, doubled, \
changed or out of order, except for those that were trimmed on purpose; no refused record may be in the log; no read may \
be stale; no tail may have a gap; all logs must be identical; no file may be damaged.

Other clients get, put, swap and delete a few keys, watch them, and contend for a lock whose token fences their writes. \
Every key must be linearizable; no write may be applied twice; the watch may have no gap; tokens must grow; no two \
clients may hold the lock at once; no former holder may write; all agents must end with the same keys.

A clone is copied from a stopped or a running agent, and restarts several times while that agent is down. No other agent \
may admit it.

With --shards, further clients append to a topic by key, and each shard is checked like the main log. The records of a \
key must stay in order. Replicas move when an agent leaves, is wiped, loses a replica, or is down for some seconds.

Every run ends with a check that the cluster has settled: each agent that is ready serves an append; leaders and voters \
stay, apart from one return to each preferred leader; all agents list the true addresses; a new topic takes records; and \
a new agent gets a copy of each log that it is given.

One seed always gives the same schedule, but not the same result, because the timing of real processes differs.

Examples:
  Five minutes with a new schedule:
    quorate torture --minutes 5
  A certain schedule on five agents, and keep all files:
    quorate torture --seed 7 --minutes 10 --nodes 5 --dir /var/tmp --keep
  Without two of the faults:
    quorate torture --without wipe,leave
  With a topic:
    quorate torture --minutes 10 --shards 6
  Agents in distant places:
    quorate torture --round-trip 40ms --megabits 100

Exits with 0 if every guarantee held, and with 1 if not. Then logs, data and recorded answers are kept.";

/// Arguments of `quorate torture`.
#[derive(Clone, Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct TortureArgs {
    /// Seed of the fault schedule [default: random]
    #[arg(long, env = "QUORATE_SEED", value_name = "N")]
    pub(super) seed: Option<u64>,
    /// How long to inject faults, in minutes
    #[arg(long, env = "QUORATE_MINUTES", value_name = "M", default_value = "1", value_parser = minutes)]
    pub(super) minutes: f64,
    /// The number of agents: 3 or 5. With --shards, the default is 5
    #[arg(
        long,
        env = "QUORATE_NODES",
        value_name = "N",
        default_value = "3",
        default_value_if("shards", ArgPredicate::IsPresent, "5"),
        value_parser = PossibleValuesParser::new(["3", "5"])
    )]
    pub(super) nodes: String,
    /// Also test a topic with N shards, whose replicas move between the agents
    #[arg(long, env = "QUORATE_SHARDS", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(SHARDS_MAX)))]
    pub(super) shards: Option<u32>,
    /// The directory for the files of the run [default: the system's directory for temporary files]
    #[arg(long, env = "QUORATE_DIR", value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
    /// Keep certificates, data and logs even if every guarantee held
    #[arg(long, env = "QUORATE_KEEP", value_parser = switch())]
    pub(super) keep: bool,
    /// Write every operation on a key to FILE, as one line of JSON each, for other linearizability checkers
    #[arg(long, env = "QUORATE_KEY_HISTORY", value_name = "FILE")]
    pub(super) key_history: Option<PathBuf>,
    /// Faults to omit, separated by commas
    #[arg(
        long,
        env = "QUORATE_WITHOUT",
        value_name = "FAULT",
        value_delimiter = ',',
        value_parser = PossibleValuesParser::new(NAMES)
    )]
    pub(super) without: Vec<String>,
    /// The round trip time between agents, and between agents and clients
    #[arg(long, env = "QUORATE_ROUND_TRIP", value_name = "TIME", default_value = "0", value_parser = round_trip)]
    pub(super) round_trip: Duration,
    /// The bandwidth of each link in each direction, in Mb/s [default: no limit]
    #[arg(long, env = "QUORATE_MEGABITS", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) megabits: Option<u32>,
}

impl TortureArgs {
    pub(super) fn nodes(&self) -> usize {
        if self.nodes == "5" { 5 } else { 3 }
    }

    pub(super) fn duration(&self) -> Duration {
        Duration::from_secs_f64(self.minutes * 60.0)
    }

    /// Returns the behaviour of a link that has no fault injected.
    pub(super) fn base_link_policy(&self) -> LinkPolicy {
        LinkPolicy {
            delay_ms: u32::try_from(self.round_trip.as_millis() / 2).unwrap_or(u32::MAX),
            rate: self.megabits.map_or(0, |megabits| u64::from(megabits) * BYTES_PER_MEGABIT),
            ..LinkPolicy::default()
        }
    }
}

fn round_trip(text: &str) -> Result<Duration, String> {
    match span(text) {
        Ok(time) if time <= ROUND_TRIP_MAX => Ok(time),
        Ok(_) => Err(format!("at most {} ms", ROUND_TRIP_MAX.as_millis())),
        Err(why) => Err(why.to_string()),
    }
}

fn minutes(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(minutes) if (MINUTES_MIN..=MINUTES_MAX).contains(&minutes) => Ok(minutes),
        Ok(_) => Err(format!("from {MINUTES_MIN} to {MINUTES_MAX}")),
        Err(_) => Err("a number of minutes, such as 5 or 0.5".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct CommandLine {
        #[command(flatten)]
        torture: TortureArgs,
    }

    fn parse(line: &str) -> Result<TortureArgs, clap::Error> {
        CommandLine::try_parse_from(std::iter::once("torture").chain(line.split_whitespace())).map(|line| line.torture)
    }

    #[test]
    fn valid_torture_arguments_are_parsed() {
        let plain = parse("").unwrap();
        assert_eq!((plain.seed, plain.nodes(), plain.duration()), (None, 3, Duration::from_mins(1)));
        let args = parse("--seed 7 --minutes 0.3 --nodes 5 --without wipe,damage").unwrap();
        assert_eq!((args.seed, args.nodes(), args.duration()), (Some(7), 5, Duration::from_secs(18)));
        assert_eq!(args.without, ["wipe", "damage"]);
        assert_eq!(args.base_link_policy(), LinkPolicy::default());
        assert_eq!(["--shards 6", "--shards 6 --nodes 3"].map(|line| parse(line).unwrap().nodes()), [5, 3]);
        let far = parse("--round-trip 40ms --megabits 100").unwrap();
        assert_eq!(far.base_link_policy(), LinkPolicy { delay_ms: 20, rate: 12_500_000, ..LinkPolicy::default() });
    }

    #[test]
    fn invalid_torture_arguments_are_rejected() {
        for line in ["--minutes 0", "--minutes 241", "--minutes x", "--nodes 4", "--seed -1", "--without hope"] {
            assert!(parse(line).is_err(), "{line}");
        }
        for line in ["--round-trip 40", "--round-trip 1s", "--megabits 0", "--shards 0", "--shards 17"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
