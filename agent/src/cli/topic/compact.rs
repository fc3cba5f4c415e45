//! `quorate topic compact`: starts a round of compaction in each shard of a topic.

use crate::cli::find;
use crate::cli::output::{self, CliError, Exit, Outcome, Ui};
use crate::cli::target::{lookup_error, parse_topic};
use clap::Args;
use quorate_client::client::{Client, ClientError, CompactionRound};
use quorate_gateway::json::topic::RoundsObject;

/// Arguments of `quorate topic compact`.
#[derive(Debug, Args)]
pub(crate) struct CompactArgs {
    /// The name of a topic that was created with --compact
    #[arg(value_name = "NAME", value_parser = parse_topic)]
    name: String,
    /// Wait until all current records are compacted, for which they must reach the topic's minimum lag; exits with 124
    /// if --timeout expires first
    #[arg(long)]
    wait: bool,
}

pub(super) async fn run(client: &Client, CompactArgs { name, wait }: &CompactArgs, ui: &Ui) -> Result<(), CliError> {
    let topic = match client.topic(name).await {
        Ok(topic) => topic,
        Err(error) => return Err(lookup_error(client, name, error).await),
    };
    let rounds = ui.record_write(topic.compact().await.map_err(find::idempotent_error))?;
    let mut line = format!("started a round in each shard of {name}; `quorate topic show {name}` shows its end");
    if *wait {
        let finished = tokio::time::timeout(client.timeout(), live_size(&rounds)).await.map_err(|_| {
            let what = "the compaction continues: it waits for the minimum lag, and for pins and running backups";
            CliError::new(Exit::WaitTimeout, what, "give a longer --timeout, or see `quorate doctor`")
                .outcome(Outcome::Unknown)
        })?;
        line = format!("compacted {name} to {}", finished.map_err(|error| find::error(error, false))?);
    }
    if ui.is_json() { ui.json(&RoundsObject::of(&topic, *wait)) } else { ui.line(&line) }
}

/// Waits for `rounds`, and describes the records that remain.
async fn live_size(rounds: &[CompactionRound]) -> Result<String, ClientError> {
    let (mut records, mut bytes) = (0, 0);
    for round in rounds {
        let status = round.finished().await?;
        records += status.live_records;
        bytes += status.live_bytes;
    }
    Ok(format!("{}, {}", output::records(records), output::bytes(bytes)))
}
