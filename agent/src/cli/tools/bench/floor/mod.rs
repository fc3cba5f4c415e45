//! Measures the floor: the raw disk sync latency and network round trip, which are a lower bound for append latency.
//!
//! The floor is never measured while the benchmark load runs, because the measurement and the load would disturb each
//! other.

mod disk;
mod network;

use quorate_cli::load::latency::Percentiles;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Parameters of a floor (disk and network baseline) measurement.
#[derive(Clone, Debug)]
pub(super) struct FloorConfig {
    /// A directory on the file system to measure, if one is known.
    pub(super) dir: Option<PathBuf>,
    /// Size of an append in bytes.
    pub(super) bytes: usize,
    /// Number of agents that write concurrently.
    pub(super) writers: usize,
    /// Whether the agents run on this machine and so communicate over loopback.
    pub(super) loopback: bool,
    /// Round trip between the agents as they report it, in microseconds. Used instead of a loopback measurement if the
    /// agents run on several machines.
    pub(super) reported_rtt_us: Option<f64>,
    /// How long to measure each value; zero disables the measurement.
    pub(super) duration: Duration,
}

/// One measurement of raw disk sync latency and network round trip.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Floor {
    /// Latency of an append plus `fdatasync`, with one writer.
    pub(super) sync_alone: Option<Percentiles>,
    /// Latency of an append plus `fdatasync`, with one concurrent writer per agent.
    pub(super) sync_together: Option<Percentiles>,
    /// QUIC round trip on one stream with mutual TLS over loopback.
    pub(super) round_trip: Option<Percentiles>,
    /// Round trip reported by the agents, in microseconds. Used if `round_trip` was not measured.
    pub(super) round_trip_told_us: Option<f64>,
    /// Error messages of the measurements that failed.
    pub(super) missing: Vec<String>,
}

impl Floor {
    /// Measures the raw disk sync latency and network round trip. Blocks for several times the configured duration.
    pub(super) fn measure(config: &FloorConfig) -> Self {
        let mut floor = Self { round_trip_told_us: config.reported_rtt_us, ..Self::default() };
        if config.duration.is_zero() {
            return floor;
        }
        if let Some(dir) = &config.dir {
            floor.sync_alone = floor.sync(config, dir, 1);
            floor.sync_together =
                if config.writers > 1 { floor.sync(config, dir, config.writers) } else { floor.sync_alone };
        }
        if config.loopback {
            match network::measure(config.bytes, config.duration) {
                Ok(latencies) => floor.round_trip = Some(latencies.percentiles()),
                Err(why) => floor.missing.push(format!("QUIC round trip: {why}")),
            }
        }
        floor
    }

    fn sync(&mut self, config: &FloorConfig, dir: &Path, writers: usize) -> Option<Percentiles> {
        match disk::measure(dir, config.bytes, writers, config.duration) {
            Ok(latencies) => Some(latencies.percentiles()),
            Err(e) => {
                self.missing.push(format!("fdatasync in {}: {e}", dir.display()));
                None
            }
        }
    }

    /// Returns the median sync latency with one concurrent writer per agent, in microseconds. The results table shows
    /// it as `f`.
    pub(super) fn sync_us(&self) -> Option<f64> {
        self.sync_together.map(|latencies| latencies.p50_us)
    }

    /// Returns the median network round trip in microseconds. The results table shows it as `r`.
    pub(super) fn round_trip_us(&self) -> Option<f64> {
        self.round_trip.map(|latencies| latencies.p50_us).or(self.round_trip_told_us)
    }
}
