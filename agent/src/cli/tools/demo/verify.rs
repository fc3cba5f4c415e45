//! Verifies the demo: compares the acknowledged appends with the log, and the replicas with each other.
//!
//! It does not trust the agents' status reports, but reads every entry from each agent.

use super::load::{Attempt, PROBE, number};
use crate::cli::output::CliError;
use crate::cli::tools::cluster::Cluster;
use crate::cli::tools::replica;
use quorate_protocol::history::{self, Append, History, Kind, Outcome, Span};
use std::time::{Duration, Instant};

/// The result of verifying the log.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    pub(super) acked: u64,
    pub(super) unknown: u64,
    pub(super) unknown_appended: u64,
    pub(super) lost: u64,
    pub(super) duplicated: u64,
    pub(super) identical: bool,
    pub(super) replicas: usize,
    pub(super) entries: u64,
    /// Descriptions of all anomalies; empty if verification passed.
    pub(super) anomalies: Vec<String>,
}

/// Reads the log from every agent and checks it against `attempts`.
pub(super) async fn verify(cluster: &Cluster, attempts: &[Attempt]) -> Result<Verdict, CliError> {
    let (mut replicas, mut entries) = (Vec::new(), 0);
    for name in cluster.names() {
        let client = cluster.pinned(&name)?;
        let sent = replica::read(&client, &name, 0, number).await?;
        client.close().await;
        entries = sent.entries;
        replicas.push(sent.replica);
    }
    let result = history::check(&to_history(attempts), &replicas);
    Ok(Verdict {
        acked: result.acked,
        // Do not count the probe record, which the demo appended first to check that the cluster is ready. That append
        // was acknowledged, but the history lists its outcome as unknown because its offset was not recorded.
        unknown: result.unknown - 1,
        unknown_appended: result.unknown_applied.saturating_sub(1),
        lost: result.count(Kind::Lost),
        duplicated: result.count(Kind::Doubled),
        identical: result.count(Kind::ReplicasDiffer) == 0,
        replicas: replicas.len(),
        entries,
        anomalies: result.anomalies.iter().map(ToString::to_string).collect(),
    })
}

/// Converts `attempts` into a history for the checker. Adds the probe record that the demo appended first; its outcome
/// is listed as unknown, because its offset was not recorded.
fn to_history(attempts: &[Attempt]) -> History<u64> {
    let origin = attempts.iter().map(|attempt| attempt.issued).min().unwrap_or_else(Instant::now);
    let append = |attempt: &Attempt| Append {
        values: vec![attempt.id],
        span: Span { asked: attempt.issued - origin, ended: attempt.ended - origin },
        outcome: attempt.outcome,
    };
    let first = Span { asked: Duration::ZERO, ended: Duration::ZERO };
    let probe = Append { values: vec![PROBE], span: first, outcome: Outcome::Unknown };
    History { appends: attempts.iter().map(append).chain([probe]).collect(), ..History::default() }
}
