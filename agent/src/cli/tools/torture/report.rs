//! The report of a torture run, as text and as JSON.
//!
//! It only presents results; the checks are made elsewhere.

use super::keys::{KeyCounts, LockCounts};
use super::link::LinkCounters;
use super::settling::Settling;
use super::topic::TopicCounts;
use crate::cli::output::{bytes, thousands};
use quorate_protocol::history::Verdict;
use quorate_protocol::history::keys::KeyVerdict;
use quorate_protocol::limits::printable;
use serde::Serialize;
use std::collections::BTreeMap;

/// The complete results of a torture run.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) v: u32,
    pub(super) good: bool,
    pub(super) seed: u64,
    pub(super) minutes: f64,
    pub(super) nodes: usize,
    pub(super) operations: u64,
    pub(super) appends: Appends,
    pub(super) reads: Reads,
    pub(super) keys: KeyCounts,
    pub(super) locks: LockCounts,
    /// Number of records in the log at the end of the run.
    pub(super) records: u64,
    pub(super) trimmed: Trimmed,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) topic: Option<TopicCounts>,
    /// Number of injected faults, by fault name.
    pub(super) blows: BTreeMap<&'static str, u64>,
    pub(super) blows_skipped: u64,
    pub(super) kills: u64,
    pub(super) pauses: u64,
    pub(super) damages: u64,
    pub(super) damaged_bytes: u64,
    /// Number of lost or corrupted replicas that were fully restored.
    pub(super) healed: u64,
    /// Number of corrupted data directories that an agent refused to open and that were replaced with empty ones.
    pub(super) refused_damage: u64,
    /// Number of corrupted entries that agents repaired from other agents.
    pub(super) repaired_entries: u64,
    /// Number of times that a copied or outdated data directory was rejected.
    pub(super) copies_refused: u64,
    pub(super) clones: Clones,
    pub(super) elections: u64,
    pub(super) longest_unavailable_ms: u64,
    pub(super) longest_unavailable_at_s: f64,
    pub(super) came_together_ms: u64,
    pub(super) settled: Settling,
    pub(super) links: LinkCounters,
    pub(super) anomalies: BTreeMap<&'static str, u64>,
    pub(super) findings: Vec<String>,
    /// The directory with the run's files, if it was kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) kept: Option<String>,
}

/// Number of appends by outcome.
#[derive(Debug, Serialize)]
pub(super) struct Appends {
    pub(super) acked: u64,
    pub(super) not_applied: u64,
    pub(super) unknown: u64,
    pub(super) unknown_applied: u64,
    /// Acknowledged appends that came from producers. A producer append that is never acknowledged fails the run.
    pub(super) of_producers: u64,
}

/// Counts of reads and of tail requests (streaming reads).
#[derive(Debug, Serialize)]
pub(super) struct Reads {
    pub(super) answered: u64,
    pub(super) failed: u64,
    pub(super) tails: u64,
    pub(super) records_seen: u64,
}

/// Counts of the starts of clones. An admitted one ends the run.
#[derive(Debug, Serialize)]
pub(super) struct Clones {
    pub(super) starts: u64,
    /// Starts that all other agents refused while the original was down.
    pub(super) refused_alone: u64,
}

/// The effects of retention and trimming during the run.
#[derive(Debug, Serialize)]
pub(super) struct Trimmed {
    /// Number of records that were trimmed.
    pub(super) records: u64,
    /// Trimmed records that no client ever saw, so their contents could not be checked.
    pub(super) unread: u64,
    /// Number of times that an agent discarded its log and continued from a snapshot, because the entries it needed
    /// were trimmed while it was offline.
    pub(super) begun_anew: u64,
    /// Number of snapshots transferred between agents.
    pub(super) states_taken: u64,
    /// Number of checkpoints (state snapshots) that were deleted or overwritten.
    pub(super) states_lost: u64,
}

impl Report {
    pub(super) fn anomalies(verdict: &Verdict, keys: &KeyVerdict) -> BTreeMap<&'static str, u64> {
        let of_keys = keys.violations.by_kind.iter().map(|(kind, count)| (kind.code(), *count));
        verdict.by_kind.iter().map(|(kind, count)| (kind.code(), *count)).chain(of_keys).collect()
    }

    /// Formats the summary table that is printed at the end of a run.
    pub(super) fn lines(&self) -> Vec<String> {
        let row = |name: &str, value: String| format!("{name:<12} {value}");
        let n = thousands;
        let Self { appends, reads, links, trimmed, .. } = self;
        let faults = self.blows.iter().map(|(name, count)| format!("{name} {count}"));
        let mut lines = vec![
            row("operations", n(self.operations)),
            row(
                "appends",
                format!(
                    "{} acknowledged, {} not applied, {} unknown ({} of them are in the log)",
                    n(appends.acked),
                    n(appends.not_applied),
                    n(appends.unknown),
                    n(appends.unknown_applied)
                ),
            ),
            row("producers", format!("{} appends, each retried until it was acknowledged", n(appends.of_producers))),
            row(
                "reads",
                format!(
                    "{} answered, {} tails with {} records, {} failed",
                    n(reads.answered),
                    n(reads.tails),
                    n(reads.records_seen),
                    n(reads.failed)
                ),
            ),
            row("keys", self.keys.operations_line()),
            row("watch", self.keys.watch_line()),
            row("lock", self.locks.line()),
            row("log", format!("{} records", n(self.records))),
            row(
                "trimmed",
                format!(
                    "{} records ({} of them unread); {} logs reset, {} checkpoints lost, {} snapshots transferred",
                    n(trimmed.records),
                    n(trimmed.unread),
                    n(trimmed.begun_anew),
                    n(trimmed.states_lost),
                    n(trimmed.states_taken)
                ),
            ),
            row("blows", format!("{}; {} skipped", faults.collect::<Vec<_>>().join(", "), self.blows_skipped)),
            row(
                "processes",
                format!("{} kills -9, {} stops, {} elections", n(self.kills), n(self.pauses), n(self.elections)),
            ),
            row(
                "disks",
                format!(
                    "{} corruptions ({} bytes), {} entries repaired, {} refused, {} replicas restored, {} copied directories rejected",
                    n(self.damages),
                    n(self.damaged_bytes),
                    n(self.repaired_entries),
                    n(self.refused_damage),
                    n(self.healed),
                    n(self.copies_refused)
                ),
            ),
            row(
                "clones",
                format!(
                    "{} starts, {} refused without the original",
                    n(self.clones.starts),
                    n(self.clones.refused_alone)
                ),
            ),
            row(
                "network",
                format!(
                    "{} datagrams, {}; {} cut off, {} lost, {} duplicated, {} out of order, {} delayed, {} over the rate limit",
                    n(links.datagrams),
                    bytes(links.bytes),
                    n(links.cut),
                    n(links.lost),
                    n(links.duplicated),
                    n(links.reordered),
                    n(links.delayed),
                    n(links.overflowed)
                ),
            ),
            row(
                "unavailable",
                format!(
                    "{:.2} s at most, starting at {:.1} s; fully recovered {:.2} s after the last fault",
                    self.longest_unavailable_ms as f64 / 1e3,
                    self.longest_unavailable_at_s,
                    self.came_together_ms as f64 / 1e3
                ),
            ),
        ];
        lines.extend(self.topic.iter().map(|topic| row("topic", topic.line())));
        lines.push(row("settled", self.settled.line()));
        if self.good {
            lines.push(row("verdict", format!("nothing lost, duplicated or stale (seed {})", self.seed)));
        } else {
            let kinds = self.anomalies.iter().map(|(kind, count)| format!("{kind} {count}"));
            lines.push(row(
                "verdict",
                format!(
                    "GUARANTEES THAT DID NOT HOLD (seed {}), {} findings: {}",
                    self.seed,
                    self.findings.len(),
                    kinds.collect::<Vec<_>>().join(", ")
                ),
            ));
            lines.extend(self.findings.iter().map(|finding| format!("  - {}", printable(finding))));
        }
        lines
    }
}
