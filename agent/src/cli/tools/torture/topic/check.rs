//! Reads every replica of every shard, and checks it against the history of the shard's clients.

use super::writer::reordered;
use super::{TestedShard, TopicMonitor};
use crate::cli::output::{CliError, Exit, thousands};
use crate::cli::tools::replica;
use crate::cli::tools::torture::fleet::Fleet;
use crate::cli::tools::torture::load::Recording;
use crate::cli::tools::torture::payload::number;
use quorate_protocol::history::{self, Replica};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for reading one replica.
const READ_TIMEOUT: Duration = Duration::from_mins(1);

/// What happened in the topic.
#[derive(Debug, Default, Serialize)]
pub(in crate::cli::tools::torture) struct TopicCounts {
    shards: usize,
    acked: u64,
    not_applied: u64,
    unknown: u64,
    /// Number of records in all shards at the end of the run.
    records: u64,
    trimmed: u64,
    /// Number of times that an agent was seen to become a voter of a shard.
    replicas_moved: u64,
}

impl TopicCounts {
    pub(in crate::cli::tools::torture) fn line(&self) -> String {
        let [acked, not_applied, unknown, records, trimmed, moved] =
            [self.acked, self.not_applied, self.unknown, self.records, self.trimmed, self.replicas_moved]
                .map(thousands);
        format!(
            "{} shards; {acked} appends acknowledged, {not_applied} not applied, {unknown} unknown; {records} records, \
             {trimmed} trimmed; {moved} replicas moved",
            self.shards
        )
    }
}

/// Checks all shards, and returns the counts and the findings. `recordings` has one item for each of `shards`.
pub(in crate::cli::tools::torture) async fn check(
    fleet: &Fleet,
    monitor: &TopicMonitor,
    shards: &[TestedShard],
    recordings: &[Recording],
) -> Result<(TopicCounts, Vec<String>), CliError> {
    let mut counts = TopicCounts { shards: shards.len(), replicas_moved: monitor.moves(), ..TopicCounts::default() };
    let mut all = Vec::new();
    for (shard, recorded) in shards.iter().zip(recordings) {
        let retention = shard.trims.end(&fleet.directory).await?;
        let first = retention.first;
        let replicas = read_replicas(fleet, shard.number, &monitor.voters(shard.number), first).await?;
        let verdict = history::check_from(&recorded.history, first, &replicas);
        let trimmed = history::trimmed::trimmed_records(&recorded.history, first);
        let stored = replicas.iter().take(1).flat_map(|replica| (first..).zip(&replica.values));
        let offsets: BTreeMap<u64, u64> = trimmed.into_iter().chain(stored).map(|(at, value)| (*value, at)).collect();

        let mut findings: Vec<String> = verdict.anomalies.iter().map(ToString::to_string).collect();
        findings.extend(recorded.bursts.iter().find_map(|burst| reordered(burst, &offsets)));
        findings.extend(shard.trims.violation(first, retention.next));
        findings.extend(recorded.findings(first));
        all.extend(findings.iter().map(|finding| format!("shard {}: {finding}", shard.number)));
        counts.acked += verdict.acked;
        counts.not_applied += verdict.not_applied;
        counts.unknown += verdict.unknown;
        counts.records += verdict.records;
        counts.trimmed += first;
    }
    Ok((counts, all))
}

async fn read_replicas(
    fleet: &Fleet,
    shard: u32,
    voters: &[String],
    first: u64,
) -> Result<Vec<Replica<u64>>, CliError> {
    let mut replicas = Vec::new();
    for (agent, name) in (0..fleet.len()).map(|agent| (agent, fleet.name(agent))) {
        if voters.iter().any(|voter| voter == name) {
            let main = fleet.directory.operator(agent, READ_TIMEOUT)?;
            let client = main.shard(shard).await.map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))?;
            replicas.push(replica::read(&client, name, first, &number).await?.replica);
            main.close().await;
        }
    }
    Ok(replicas)
}
