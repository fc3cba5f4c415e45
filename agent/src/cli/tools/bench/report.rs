//! The benchmark report, printed as JSON. The human-readable tables are derived from it.
//!
//! Values are not rounded, and failures are always included.

use super::floor::Floor;
use super::usage::{CpuUsage, Process};
use super::verify::VerifyResult;
use quorate_cli::load::generator::{Pace, Workload};
use quorate_cli::load::latency::Percentiles;
use quorate_cli::load::run::Measurements;
use quorate_protocol::api::AppendStages;
use serde::Serialize;
use std::time::Duration;

/// The complete results of a benchmark.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) v: u32,
    pub(super) cluster: ClusterObject,
    pub(super) load: LoadObject,
    /// One row per run, in measurement order.
    pub(super) runs: Vec<Row>,
    /// Floor (disk and network baseline) measurements, taken before the first run and after each run.
    pub(super) floors: Vec<Floor>,
    /// One summary per load level.
    pub(super) summary: Vec<Summary>,
    pub(super) agents: Vec<AgentObject>,
    /// The leader's append latency by stage, over the last 30 to 60 seconds.
    pub(super) stages: Option<AppendStages>,
    /// The result of `--verify`, over all runs.
    pub(super) verify: Option<VerifyResult>,
    /// Notes on the reliability of the results, one sentence each.
    pub(super) notes: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct ClusterObject {
    /// Whether the cluster was started for this benchmark.
    pub(super) own: bool,
    pub(super) version: String,
    /// Number of agents that vote in the main log, or in a selected shard.
    pub(super) voters: usize,
    /// The leader of the main log, or of the first selected shard.
    pub(super) leader: String,
    /// Whether all voters run on this machine.
    pub(super) local: bool,
    /// Number of CPUs on this machine.
    pub(super) cpus: usize,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct LoadObject {
    /// Size of a record's value in bytes.
    pub(super) size: u32,
    /// Records per append.
    pub(super) batch: u32,
    /// Connections per process.
    pub(super) clients: u32,
    pub(super) processes: u32,
    pub(super) warm_up_s: f64,
    pub(super) duration_s: f64,
    /// The kind of request. A put or a get counts as one record.
    pub(super) workload: Workload,
    /// Maximum number of distinct keys of all processes; `None` for appends.
    pub(super) keys: Option<u64>,
    /// The topic whose shards are loaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) topic: Option<String>,
}

/// Resource usage of a local agent before and after the benchmark.
#[derive(Clone, Debug, Serialize)]
pub(super) struct AgentObject {
    pub(super) name: String,
    pub(super) before: Option<Process>,
    pub(super) after: Option<Process>,
}

/// The results of one run.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Row {
    pub(super) run: u32,
    /// Records in flight per process and log. At a constant rate, this is the upper limit.
    pub(super) in_flight: u32,
    /// Target rate in records per second; `None` in a closed loop.
    pub(super) rate: Option<f64>,
    /// Records acknowledged in the measurement window.
    pub(super) records: u64,
    pub(super) seconds: f64,
    pub(super) records_per_s: f64,
    /// Throughput of record values, in 10⁶ bytes per second.
    pub(super) mb_per_s: f64,
    /// The time from when an append was issued (closed loop) or due (constant rate) until it was acknowledged. For an
    /// append with an unknown outcome, the time ends when it failed. Rejected appends are excluded.
    pub(super) latency: Percentiles,
    /// The latency corrected for coordinated omission: it adds the appends that a constant-rate client would have sent
    /// during stalls, taking the median latency as the interval between appends. `None` with `--rate`.
    pub(super) corrected: Option<Percentiles>,
    /// Constant rate only: the delay from an append's due time until it was issued.
    pub(super) lateness: Option<Percentiles>,
    /// Constant rate only: appends that were due but never issued because of the in-flight limit.
    pub(super) unissued: u64,
    /// Number of appends that definitely failed, including those during the warm-up.
    pub(super) not_applied: u64,
    /// Number of appends with an unknown outcome, including those during the warm-up.
    pub(super) unknown: u64,
    /// Error message of the first failed append.
    pub(super) failure: Option<String>,
    /// Number of connections whose agent was not the leader.
    pub(super) forwarded: u32,
    pub(super) used: CpuUsage,
    /// CPU seconds of all agents per 100,000 records.
    pub(super) agents_cpu_s_per_100k: Option<f64>,
    /// CPU seconds of the load generators per 100,000 records.
    pub(super) clients_cpu_s_per_100k: Option<f64>,
    /// Median time in microseconds to append to a file and fdatasync it, with as many concurrent writers as voters.
    /// Averaged over the measurements before and after the run, and shown as `f` in the table.
    pub(super) sync_us: Option<f64>,
    /// Median network round trip in microseconds. Averaged over the measurements before and after the run, and shown as
    /// `r` in the table.
    pub(super) round_trip_us: Option<f64>,
    /// Median latency relative to the floor (the minimum that disk and network allow):
    /// `p50 / (sync_us + 2 * round_trip_us)`.
    pub(super) floor_ratio: Option<f64>,
    /// Number of puts that reused a key because all distinct keys were taken, including those during the warm-up.
    pub(super) overwrites: u64,
    /// The results of each shard. The other fields are then their total.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) shards: Vec<ShardRow>,
}

/// The results of one shard in one run.
#[derive(Clone, Debug, Serialize)]
pub(super) struct ShardRow {
    pub(super) shard: u32,
    /// The leader after the run.
    pub(super) leader: Option<String>,
    /// The number of Raft terms that began during the run. A leadership transfer counts too.
    pub(super) elections: u64,
    #[serde(flatten)]
    pub(super) row: Row,
}

impl Row {
    pub(super) fn of(measured: &Measurements, pace: Pace, load: &LoadObject, window: Duration) -> Self {
        let records = measured.acked * u64::from(load.batch);
        let seconds = window.as_secs_f64();
        let (in_flight, rate) = match pace {
            Pace::Closed { in_flight } => (in_flight, None),
            Pace::Rate { per_second, in_flight } => (in_flight, Some(per_second)),
        };
        Self {
            in_flight,
            rate,
            records,
            seconds,
            records_per_s: records as f64 / seconds,
            mb_per_s: (records * u64::from(load.size)) as f64 / seconds / 1e6,
            latency: measured.latency.percentiles(),
            corrected: rate.is_none().then(|| measured.latency.corrected().percentiles()),
            lateness: rate.map(|_| measured.lateness.percentiles()),
            unissued: measured.unissued,
            not_applied: measured.not_applied,
            unknown: measured.unknown,
            failure: measured.failure.clone(),
            forwarded: measured.forwarded,
            ..Self::default()
        }
    }

    pub(super) fn with_usage(self, used: CpuUsage) -> Self {
        let per_100k = |cpu_s: Option<f64>| cpu_s.filter(|_| self.records > 0).map(|s| s / self.records as f64 * 1e5);
        Self {
            agents_cpu_s_per_100k: per_100k(used.agents_cpu_s),
            clients_cpu_s_per_100k: per_100k(used.clients_cpu_s),
            used,
            ..self
        }
    }

    /// Sets `sync_us`, `round_trip_us` and `floor_ratio` from the disk and network baselines (the floor) measured
    /// before and after the run.
    pub(super) fn with_floor(self, before: &Floor, after: &Floor) -> Self {
        let mean = |of: fn(&Floor) -> Option<f64>| Some((of(before)? + of(after)?) / 2.0);
        let (sync, round_trip) = (mean(Floor::sync_us), mean(Floor::round_trip_us));
        let floor_us = sync.zip(round_trip).map(|(f, r)| f + 2.0 * r);
        let floor_ratio = floor_us.filter(|floor_us| *floor_us > 0.0).map(|floor_us| self.latency.p50_us / floor_us);
        Self { sync_us: sync, round_trip_us: round_trip, floor_ratio, ..self }
    }

    /// Removes the sync from the floor, for requests that write nothing.
    pub(super) fn without_sync(self) -> Self {
        let floor_ratio = self.round_trip_us.filter(|r| *r > 0.0).map(|r| self.latency.p50_us / (2.0 * r));
        Self { sync_us: None, floor_ratio, ..self }
    }
}

/// Median, minimum and maximum of a value over several runs.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Spread {
    pub(super) median: f64,
    pub(super) min: f64,
    pub(super) max: f64,
}

impl Spread {
    /// Computes the spread of `values`, or returns `None` if there are none.
    pub(super) fn of(values: impl Iterator<Item = f64>) -> Option<Self> {
        let mut values: Vec<_> = values.collect();
        values.sort_by(f64::total_cmp);
        let (min, max) = (*values.first()?, *values.last()?);
        let half = values.len() / 2;
        let median =
            if values.len().is_multiple_of(2) { (values[half - 1] + values[half]) / 2.0 } else { values[half] };
        Some(Self { median, min, max })
    }

    /// Returns the difference between maximum and minimum as a fraction of the median.
    pub(super) fn relative(&self) -> f64 {
        if self.median > 0.0 { (self.max - self.min) / self.median } else { 0.0 }
    }
}

/// Summary of all runs at one load level.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Summary {
    pub(super) in_flight: u32,
    pub(super) rate: Option<f64>,
    pub(super) runs: usize,
    pub(super) records_per_s: Option<Spread>,
    pub(super) p50_us: Option<Spread>,
    pub(super) p90_us: Option<Spread>,
    pub(super) p99_us: Option<Spread>,
    pub(super) p999_us: Option<Spread>,
    pub(super) max_us: Option<Spread>,
    pub(super) agents_cpu_s_per_100k: Option<Spread>,
    pub(super) clients_cpu_s_per_100k: Option<Spread>,
    pub(super) sync_us: Option<Spread>,
    pub(super) round_trip_us: Option<Spread>,
    pub(super) floor_ratio: Option<Spread>,
}

impl Summary {
    /// Returns one summary per load level, in order of first appearance.
    pub(super) fn of_all(rows: &[Row]) -> Vec<Self> {
        let mut levels: Vec<(u32, Option<f64>)> = Vec::new();
        for level in rows.iter().map(|row| (row.in_flight, row.rate)) {
            if !levels.contains(&level) {
                levels.push(level);
            }
        }
        let of = |level: (u32, Option<f64>)| {
            let rows: Vec<_> = rows.iter().filter(|row| (row.in_flight, row.rate) == level).collect();
            let spread = |metric: &dyn Fn(&Row) -> Option<f64>| Spread::of(rows.iter().filter_map(|row| metric(row)));
            Self {
                in_flight: level.0,
                rate: level.1,
                runs: rows.len(),
                records_per_s: spread(&|row| Some(row.records_per_s)),
                p50_us: spread(&|row| Some(row.latency.p50_us)),
                p90_us: spread(&|row| Some(row.latency.p90_us)),
                p99_us: spread(&|row| Some(row.latency.p99_us)),
                p999_us: spread(&|row| Some(row.latency.p999_us)),
                max_us: spread(&|row| Some(row.latency.max_us)),
                agents_cpu_s_per_100k: spread(&|row| row.agents_cpu_s_per_100k),
                clients_cpu_s_per_100k: spread(&|row| row.clients_cpu_s_per_100k),
                sync_us: spread(&|row| row.sync_us),
                round_trip_us: spread(&|row| row.round_trip_us),
                floor_ratio: spread(&|row| row.floor_ratio),
            }
        };
        levels.into_iter().map(of).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn floor(sync: f64, round_trip: f64) -> Floor {
        let of = |p50_us| Some(Percentiles { p50_us, ..Percentiles::default() });
        Floor { sync_together: of(sync), round_trip: of(round_trip), ..Floor::default() }
    }

    #[test]
    fn latency_ratio_uses_mean_of_baselines_before_and_after_run() {
        let latency = Percentiles { p50_us: 600.0, ..Percentiles::default() };
        let row = Row { latency, ..Row::default() }.with_floor(&floor(150.0, 90.0), &floor(250.0, 110.0));
        assert_eq!((row.sync_us, row.round_trip_us, row.floor_ratio), (Some(200.0), Some(100.0), Some(1.5)));
        assert_eq!(row.without_sync().floor_ratio, Some(3.0));
        let without_floor = Row::default().with_floor(&floor(150.0, 90.0), &Floor::default());
        assert_eq!(without_floor.floor_ratio, None);
    }

    #[test]
    fn cpu_time_is_reported_per_100_000_records() {
        let used = CpuUsage { agents_cpu_s: Some(3.0), clients_cpu_s: None, ..CpuUsage::default() };
        let row = Row { records: 200_000, ..Row::default() }.with_usage(used);
        assert_eq!((row.agents_cpu_s_per_100k, row.clients_cpu_s_per_100k), (Some(1.5), None));
        assert_eq!(Row::default().with_usage(used).agents_cpu_s_per_100k, None);
    }

    #[test]
    fn summary_groups_runs_by_load_level() {
        let row = |in_flight, records_per_s| Row { in_flight, records_per_s, ..Row::default() };
        let rows = [row(1, 10.0), row(64, 500.0), row(1, 12.0), row(64, 300.0), row(1, 11.0), row(64, 400.0)];
        let summaries = Summary::of_all(&rows);
        let values: Vec<_> = summaries.iter().map(|s| (s.in_flight, s.runs, s.records_per_s.unwrap())).collect();
        assert_eq!(
            values,
            [
                (1, 3, Spread { median: 11.0, min: 10.0, max: 12.0 }),
                (64, 3, Spread { median: 400.0, min: 300.0, max: 500.0 })
            ]
        );
        assert_eq!(values[1].2.relative(), 0.5);
        assert_eq!(Spread::of([1.0, 2.0].into_iter()).unwrap().median, 1.5);
        assert_eq!(summaries[0].floor_ratio, None);
    }
}
