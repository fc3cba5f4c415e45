//! Notes on the reliability of benchmark results: noise, failures and missing measurements.
//!
//! Notes never alter a result.

use super::floor::{Floor, FloorConfig};
use super::report::{LoadObject, Report, Row, Spread};
use super::table::format_micros;
use crate::cli::tools::IS_OPTIMISED;
use std::path::Path;

/// If repeated measurements of the raw disk or network latency (the floor) vary by more than this fraction, a note
/// reports the machine as unstable.
const FLOOR_DRIFT_MAX: f64 = 0.3;
/// If the runs at one load level differ by more than this fraction, the report gets a note.
const RUN_SPREAD_MAX: f64 = 0.15;
/// If unrelated processes use more than this fraction of the total CPU time, the report gets a note.
const OTHER_CPU_MAX: f64 = 0.05;
/// If the hypervisor steals more than this fraction of the total CPU time, the report gets a note.
const STOLEN_CPU_MAX: f64 = 0.02;
/// CPU utilization above which a load-generating process is itself the bottleneck.
const GENERATOR_CPU_MAX: f64 = 0.9;
/// Fraction of the target rate that a run must reach to count as keeping up.
const RATE_ACHIEVED_MIN: f64 = 0.99;

/// Returns the notes for `report`, one sentence each. May be empty.
pub(super) fn for_report(report: &Report, floor_config: &FloorConfig) -> Vec<String> {
    let mut notes = Vec::new();
    if !IS_OPTIMISED {
        notes.push("this program was built without optimisation, so the figures are not meaningful".into());
    }
    failures(&report.runs, report.load.workload.name(), &mut notes);
    let overwrites: u64 = report.runs.iter().map(|row| row.overwrites).sum();
    if overwrites > 0 {
        let keys = report.load.keys.unwrap_or(0);
        notes.push(format!("{overwrites} puts overwrote an earlier key, because a run is limited to {keys} keys"));
    }
    let elections: u64 = report.runs.iter().flat_map(|row| &row.shards).map(|shard| shard.elections).sum();
    if elections > 0 {
        notes.push(format!("the shards had {elections} elections or leadership transfers under load"));
    }
    schedule(&report.runs, &mut notes);
    noise(report, &mut notes);
    generator_saturation(&report.runs, &report.load, &mut notes);
    floor(&report.floors, floor_config, &mut notes);
    notes
}

fn failures(rows: &[Row], request: &str, notes: &mut Vec<String>) {
    let sum = |of: fn(&Row) -> u64| rows.iter().map(of).sum::<u64>();
    if let Some(why) = rows.iter().find_map(|row| row.failure.as_ref()) {
        let (refused, unknown) = (sum(|row| row.not_applied), sum(|row| row.unknown));
        notes.push(format!(
            "{refused} {request}s were refused and are not in the latencies; {unknown} {request}s had an unknown outcome, and count with the time until they failed; first error: {why}"
        ));
    }
    let forwarded: u32 = rows.iter().map(|row| row.forwarded).sum();
    if forwarded > 0 {
        notes.push(format!(
            "{forwarded} of the connections used an agent that does not lead, and forwards {request}s to the leader"
        ));
    }
}

fn schedule(rows: &[Row], notes: &mut Vec<String>) {
    let missed = |row: &&Row| row.rate.is_some_and(|rate| row.records_per_s < rate * RATE_ACHIEVED_MIN);
    if let Some(row) = rows.iter().find(missed) {
        notes.push(format!(
            "the cluster was too slow for this rate: {:.0} of {:.0} records/s were acknowledged; with a longer duration the latencies grow",
            row.records_per_s,
            row.rate.unwrap_or(0.0)
        ));
    }
    let late = |row: &Row| row.lateness.filter(|late| late.p99_us > row.latency.p50_us).map(|late| late.p99_us);
    if let Some(us) = rows.iter().find_map(late) {
        notes.push(format!("the load itself was late (p99 {}); the latencies include that", format_micros(us)));
    }
}

fn noise(report: &Report, notes: &mut Vec<String>) {
    if let Some(worst) =
        widest(report.summary.iter().filter_map(|s| s.records_per_s)).filter(|s| s.relative() > RUN_SPREAD_MAX)
    {
        notes.push(format!("runs at one level differ by up to {:.0} %", worst.relative() * 100.0));
    }
    let figures =
        [("the disk's own sync", Floor::sync_us as fn(&Floor) -> _), ("the round trip", Floor::round_trip_us)];
    for (what, of) in figures {
        let Some(moved) = Spread::of(report.floors.iter().filter_map(of)).filter(|s| s.relative() > FLOOR_DRIFT_MAX)
        else {
            continue;
        };
        let (min, max) = (format_micros(moved.min), format_micros(moved.max));
        notes.push(format!(
            "{what} changed between {min} and {max} during the run; the ratios are more reliable than the times"
        ));
    }
    let cpu_fraction = |used: fn(&Row) -> Option<f64>| {
        let cpus = report.cluster.cpus.max(1) as f64;
        Spread::of(report.runs.iter().filter_map(|row| Some(used(row)? / row.seconds / cpus))).map(|all| all.max)
    };
    if let Some(others) = cpu_fraction(|row| row.used.others_cpu_s).filter(|others| *others > OTHER_CPU_MAX) {
        notes.push(format!("other processes used up to {:.0} % of this machine's CPUs", others * 100.0));
    }
    if let Some(stolen) = cpu_fraction(|row| row.used.stolen_cpu_s).filter(|stolen| *stolen > STOLEN_CPU_MAX) {
        notes.push(format!("the hypervisor gave up to {:.0} % of the CPU time to other machines", stolen * 100.0));
    }
}

fn widest(all: impl Iterator<Item = Spread>) -> Option<Spread> {
    all.max_by(|a, b| a.relative().total_cmp(&b.relative()))
}

fn generator_saturation(rows: &[Row], load: &LoadObject, notes: &mut Vec<String>) {
    let busy = |row: &&Row| {
        let each = row.used.clients_cpu_s.map(|s| s / row.seconds / f64::from(load.processes));
        each.is_some_and(|each| each > GENERATOR_CPU_MAX)
    };
    if rows.iter().any(|row| busy(&row)) {
        notes.push(
            "a process of the load used a whole CPU; use more --processes to measure the limit of the cluster".into(),
        );
    }
}

fn floor(floors: &[Floor], floor_config: &FloorConfig, notes: &mut Vec<String>) {
    if floor_config.duration.is_zero() {
        return;
    }
    let mut missing: Vec<_> = floors.iter().flat_map(|floor| &floor.missing).collect();
    missing.dedup();
    notes.extend(missing.first().map(|why| format!("the floor is incomplete ({why})")));
    match &floor_config.dir {
        None => notes
            .push("the disk was not measured, because no agent stores its data on this machine; give a similar disk with --dir".into()),
        Some(dir) if is_in_memory(dir) => {
            notes.push(format!("{} is in memory, where a sync does nothing; give a directory on a disk with --dir", dir.display()));
        }
        Some(_) => {}
    }
    if !floor_config.loopback && floor_config.reported_rtt_us.is_some() {
        notes.push("r was reported by the agents and not measured here, because they run on several machines".into());
    }
}

#[cfg(target_os = "linux")]
fn is_in_memory(dir: &Path) -> bool {
    const TMPFS: u64 = 0x0102_1994;
    const RAMFS: u64 = 0x8584_58f6;
    rustix::fs::statfs(dir).is_ok_and(|fs| [TMPFS, RAMFS].contains(&(fs.f_type as u64)))
}

#[cfg(not(target_os = "linux"))]
fn is_in_memory(_: &Path) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::super::report::{ClusterObject, Summary};
    use super::super::usage::CpuUsage;
    use super::*;
    use quorate_cli::load::generator::Workload;
    use quorate_cli::load::latency::Percentiles;

    fn floor_of(sync: f64) -> Floor {
        let of = |p50_us| Some(Percentiles { p50_us, ..Percentiles::default() });
        Floor { sync_together: of(sync), round_trip: of(80.0), ..Floor::default() }
    }

    /// Returns the notes that a benchmark report would have for `runs` on a two-CPU machine. Omits the note about debug
    /// builds.
    fn notes(runs: Vec<Row>, floors: Vec<Floor>, dir: Option<&str>) -> Vec<String> {
        let cluster =
            ClusterObject { own: true, version: "0".into(), voters: 3, leader: "n1".into(), local: true, cpus: 2 };
        let load = LoadObject {
            size: 256,
            batch: 1,
            clients: 1,
            processes: 1,
            warm_up_s: 1.0,
            duration_s: 10.0,
            workload: Workload::Append,
            keys: None,
            topic: None,
        };
        let summary = Summary::of_all(&runs);
        let report = Report {
            v: 1,
            cluster,
            load,
            runs,
            floors,
            summary,
            agents: Vec::new(),
            stages: None,
            verify: None,
            notes: Vec::new(),
        };
        let floor_config = FloorConfig {
            dir: dir.map(Into::into),
            bytes: 256,
            writers: 3,
            loopback: true,
            reported_rtt_us: None,
            duration: std::time::Duration::from_secs(1),
        };
        for_report(&report, &floor_config).into_iter().filter(|note| !note.contains("optimisation")).collect()
    }

    fn row(records_per_s: f64) -> Row {
        let latency = Percentiles { p50_us: 500.0, ..Percentiles::default() };
        Row { records_per_s, seconds: 10.0, latency, ..Row::default() }
    }

    #[test]
    fn stable_benchmark_results_produce_no_notes() {
        let quiet = CpuUsage { others_cpu_s: Some(0.2), stolen_cpu_s: Some(0.0), ..CpuUsage::default() };
        let rows = vec![row(100.0), Row { used: quiet, ..row(105.0) }];
        assert_eq!(notes(rows, vec![floor_of(200.0), floor_of(210.0)], Some("/")), Vec::<String>::new());
    }

    #[test]
    fn each_source_of_unreliable_results_produces_one_note() {
        let late = Some(Percentiles { p99_us: 900.0, ..Percentiles::default() });
        let used =
            |others, stolen| CpuUsage { others_cpu_s: Some(others), stolen_cpu_s: Some(stolen), ..CpuUsage::default() };
        let busy = CpuUsage { clients_cpu_s: Some(9.5), ..CpuUsage::default() };
        let failed = Row { unknown: 3, not_applied: 2, failure: Some("gone".into()), ..row(100.0) };
        for (rows, floors, expected) in [
            (
                vec![failed],
                vec![],
                "2 appends were refused and are not in the latencies; 3 appends had an unknown outcome",
            ),
            (vec![Row { forwarded: 1, ..row(100.0) }], vec![], "1 of the connections used an agent that does not lead"),
            (vec![Row { rate: Some(200.0), ..row(100.0) }], vec![], "100 of 200 records/s were acknowledged"),
            (vec![Row { lateness: late, ..row(100.0) }], vec![], "the load itself was late (p99 900 µs)"),
            (vec![row(100.0), row(200.0)], vec![], "runs at one level differ by up to 67 %"),
            (vec![], vec![floor_of(100.0), floor_of(200.0)], "sync changed between 100 µs and 200 µs"),
            (vec![Row { used: used(4.0, 0.0), ..row(100.0) }], vec![], "other processes used up to 20 % of"),
            (vec![Row { used: used(0.0, 2.0), ..row(100.0) }], vec![], "the hypervisor gave up to 10 % of"),
            (vec![Row { used: busy, ..row(100.0) }], vec![], "a process of the load used a whole CPU"),
            (vec![], vec![Floor { missing: vec!["no room".into()], ..floor_of(1.0) }], "incomplete (no room)"),
        ] {
            let actual = notes(rows, floors, Some("/"));
            assert!(actual.len() == 1 && actual[0].contains(expected), "{expected:?} is not {actual:?}");
        }
        assert!(notes(vec![], vec![], None)[0].contains("--dir"));
    }
}
