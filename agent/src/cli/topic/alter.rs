//! `quorate topic alter`: changes the settings of a compacted topic.

use crate::cli::find;
use crate::cli::output::{CliError, Ui};
use crate::cli::target::parse_topic;
use clap::{ArgGroup, Args};
use quorate_client::client::Client;
use quorate_gateway::json::topic::TopicObject;
use quorate_protocol::compaction::CompactionChange;
use quorate_protocol::duration;
use std::time::Duration;

/// Arguments of `quorate topic alter`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("settings").required(true).multiple(true)))]
pub(crate) struct AlterArgs {
    /// The name of a topic that was created with --compact
    #[arg(value_name = "NAME", value_parser = parse_topic)]
    name: String,
    // These flags choose what is deleted, so they read no environment variable.
    /// Keep every record for at least this long
    #[arg(long, group = "settings", value_name = "DURATION", value_parser = duration::parse)]
    min_lag: Option<Duration>,
    /// Compact new records after this long, even if they are few
    #[arg(long, group = "settings", value_name = "DURATION", value_parser = duration::parse)]
    max_lag: Option<Duration>,
    /// Keep a tombstone for this long after its first round
    #[arg(long, group = "settings", value_name = "DURATION", value_parser = duration::parse)]
    tombstone_retention: Option<Duration>,
}

pub(super) async fn run(client: &Client, args: &AlterArgs, ui: &Ui) -> Result<(), CliError> {
    let change = CompactionChange::of([args.min_lag, args.max_lag, args.tombstone_retention]);
    let topic = ui.record_write(client.alter_compaction(&args.name, change).await.map_err(find::idempotent_error))?;
    if topic.compaction.is_some_and(|it| it.min_lag > it.max_lag) {
        let what = "the minimum lag exceeds the maximum lag, and takes precedence";
        ui.warn("min_lag_exceeds_max_lag", &format!("{what}; lower --min-lag to delete replaced records sooner"));
    }
    let object = TopicObject::of(&topic);
    match &object.compaction {
        Some(settings) if !ui.is_json() => ui.line(&format!("{}: {settings}", args.name)),
        _ => ui.json(&object),
    }
}
