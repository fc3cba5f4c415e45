//! Formats benchmark results as a human-readable table: one aligned line per run, with units.
//!
//! All values come from the report; none is computed here.

use super::floor::Floor;
use super::report::{AgentObject, Row, ShardRow, Spread, Summary};
use super::verify::VerifyResult;
use crate::cli::output::{bytes, thousands};
use quorate_cli::load::latency::Percentiles;
use quorate_protocol::api::{AppendStages, Latency};
use quorate_protocol::limits::printable;

/// Returns the table header. `scheduled` is true if the benchmark sends at constant rates (`--rate`) instead of in a
/// closed loop.
pub(super) fn header(scheduled: bool) -> String {
    let (level, other) = if scheduled { ("rate", "p99 late") } else { ("in flight", "p99 corr") };
    format!(
        "{level:>9} {:>3} {:>9} {:>7} {:>8} {:>8} {:>8} {:>8} {:>8} {other:>8} {:>8} {:>8} {:>8} {:>7}",
        "run", "records/s", "MB/s", "p50", "p90", "p99", "p99.9", "max", "CPU/100k", "f", "r", "x floor"
    )
}

fn line(level: &str, run: &str, mb_per_s: Option<f64>, row: &Row) -> String {
    let dash = || "-".to_owned();
    let time = |us: Option<f64>| us.map_or_else(dash, format_micros);
    let number = |n: Option<f64>, digits: usize| n.map_or_else(dash, |n| format!("{n:.digits$}"));
    let l = &row.latency;
    let [p50, p90, p99, p999, max] = [l.p50_us, l.p90_us, l.p99_us, l.p999_us, l.max_us].map(format_micros);
    format!(
        "{level:>9} {run:>3} {:>9} {:>7} {p50:>8} {p90:>8} {p99:>8} {p999:>8} {max:>8} {:>8} {:>8} {:>8} {:>8} {:>7}",
        thousands(row.records_per_s.round() as u64),
        number(mb_per_s, 1),
        // A closed loop has the corrected latency, and a constant rate has the lateness.
        time(row.corrected.or(row.lateness).map(|other| other.p99_us)),
        row.agents_cpu_s_per_100k.map_or_else(dash, |s| format!("{s:.2} s")),
        time(row.sync_us),
        time(row.round_trip_us),
        number(row.floor_ratio, 2),
    )
}

fn level(in_flight: u32, rate: Option<f64>) -> String {
    thousands(rate.map_or(u64::from(in_flight), |rate| rate as u64))
}

pub(super) fn row(row: &Row) -> String {
    labelled_row(&level(row.in_flight, row.rate), row)
}

fn labelled_row(label: &str, row: &Row) -> String {
    let mut line = line(label, &row.run.to_string(), Some(row.mb_per_s), row);
    let mut remark = |n: u64, what: &str| {
        if n > 0 {
            line.push_str(&format!("  {} {what}", thousands(n)));
        }
    };
    remark(row.not_applied, "refused");
    remark(row.unknown, "unknown");
    remark(row.unissued, "never sent");
    if row.forwarded > 0 {
        line.push_str("  forwarded");
    }
    line
}

pub(super) fn shard_row(shard: &ShardRow) -> String {
    let leader = shard.leader.as_deref().map_or_else(|| "no agent".into(), printable);
    let elections = match shard.elections {
        0 => String::new(),
        1 => ", 1 election".into(),
        n => format!(", {n} elections"),
    };
    format!("{}  {leader} leads{elections}", labelled_row(&format!("shard {}", shard.shard), &shard.row))
}

/// Formats a row with the medians of several runs and the spread of their throughput.
pub(super) fn summary(all: &Summary) -> String {
    let median = |spread: Option<Spread>| spread.map(|spread| spread.median);
    let or_zero = |spread: Option<Spread>| median(spread).unwrap_or(0.0);
    let [p50_us, p90_us, p99_us, p999_us, max_us] =
        [all.p50_us, all.p90_us, all.p99_us, all.p999_us, all.max_us].map(or_zero);
    let medians = Row {
        records_per_s: or_zero(all.records_per_s),
        latency: Percentiles { p50_us, p90_us, p99_us, p999_us, max_us, ..Percentiles::default() },
        agents_cpu_s_per_100k: median(all.agents_cpu_s_per_100k),
        sync_us: median(all.sync_us),
        round_trip_us: median(all.round_trip_us),
        floor_ratio: median(all.floor_ratio),
        ..Row::default()
    };
    let spread = all.records_per_s.map_or(0.0, |spread| spread.relative() * 100.0);
    format!("{}  spread {spread:.0} %", line(&level(all.in_flight, all.rate), "med", None, &medians))
}

/// Formats one floor (disk and network baseline) measurement, or returns `None` if it is empty.
pub(super) fn floor(floor: &Floor, writers: usize) -> Option<String> {
    let of = |p: &Percentiles| format!("p50 {} p99 {}", format_micros(p.p50_us), format_micros(p.p99_us));
    let mut parts = Vec::new();
    if let Some(alone) = &floor.sync_alone {
        parts.push(format!("fdatasync, 1 writer {}", of(alone)));
    }
    if let Some(together) = floor.sync_together.as_ref().filter(|_| writers > 1) {
        parts.push(format!("{writers} writers {}", of(together)));
    }
    if let Some(round_trip) = &floor.round_trip {
        parts.push(format!("QUIC round trip {}", of(round_trip)));
    }
    if let Some(us) = floor.round_trip_told_us {
        parts.push(format!("round trip between agents, as they report it, {}", format_micros(us)));
    }
    (!parts.is_empty()).then(|| format!("floor: {}", parts.join("; ")))
}

/// Formats the leader's append latency by stage.
pub(super) fn stages(stages: &AppendStages) -> String {
    let of = |l: &Latency| format!("{} / {}", format_micros(l.p50_us as f64), format_micros(l.p99_us as f64));
    format!(
        "in the leader, over its last 30 to 60 s, p50 / p99: queue {}, its own fsync {}, replicate {}, total {}",
        of(&stages.queue),
        of(&stages.fsync),
        of(&stages.replicate),
        of(&stages.total)
    )
}

/// Formats an agent's memory and file descriptor usage, if it is known.
pub(super) fn agent(agent: &AgentObject) -> Option<String> {
    let (before, after) = (agent.before?, agent.after?);
    Some(format!(
        "{}: resident {}, peak {} ({} before); {} descriptors ({} before)",
        printable(&agent.name),
        bytes(after.rss),
        bytes(after.rss_peak),
        bytes(before.rss),
        after.descriptors,
        before.descriptors
    ))
}

/// Formats the result of `--verify`.
pub(super) fn verdict(verdict: &VerifyResult) -> String {
    format!(
        "read back: {} acknowledged records; lost {}, duplicated {}, altered {}, misplaced {}, unexpected {}; {} unknown, of which {} are in the log",
        thousands(verdict.acked),
        verdict.lost,
        verdict.duplicated,
        verdict.altered,
        verdict.misplaced,
        verdict.uncalled,
        thousands(verdict.unknown),
        thousands(verdict.unknown_appended)
    )
}

/// Formats a duration given in microseconds as µs, ms or s.
pub(super) fn format_micros(us: f64) -> String {
    match us {
        us if us < 1_000.0 => format!("{us:.0} µs"),
        us if us < 10_000.0 => format!("{:.2} ms", us / 1e3),
        us if us < 100_000.0 => format!("{:.1} ms", us / 1e3),
        us if us < 1_000_000.0 => format!("{:.0} ms", us / 1e3),
        us => format!("{:.2} s", us / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_rows_have_same_width_as_header() {
        let row_of = Row { run: 1, in_flight: 64, records_per_s: 1e6, ..Row::default() };
        let width = |line: &str| line.chars().count();
        assert_eq!(width(&row(&row_of)), width(&header(false)));
        assert_eq!(width(&row(&row_of)), width(&header(true)));
        let all = summary(&Summary::of_all(std::slice::from_ref(&row_of))[0]);
        assert_eq!(all, format!("{}  spread 0 %", &all[..all.find("  spread").unwrap()]));
        assert_eq!(width(&all) - width("  spread 0 %"), width(&header(false)));
        let failing = row(&Row { not_applied: 3, unknown: 1_000, unissued: 2, forwarded: 1, ..row_of });
        assert!(failing.ends_with("  3 refused  1,000 unknown  2 never sent  forwarded"), "{failing}");
    }

    #[test]
    fn durations_are_formatted_with_three_significant_digits() {
        for (us, expected) in
            [(97.4, "97 µs"), (1_234.0, "1.23 ms"), (12_340.0, "12.3 ms"), (123_400.0, "123 ms"), (2.5e6, "2.50 s")]
        {
            assert_eq!(format_micros(us), expected);
        }
    }
}
