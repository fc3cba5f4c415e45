//! `quorate topic delete`: describes what a topic holds, asks for confirmation, and deletes exactly that topic.

use super::show;
use crate::cli::output::{CliError, Outcome, Ui, bytes, records};
use crate::cli::shards::{number_list, number_range};
use crate::cli::target::parse_topic;
use crate::cli::{confirm, find, switch};
use clap::Args;
use quorate_client::client::Client;
use quorate_protocol::limits::printable;
use quorate_protocol::topics::{TopicInfo, TopicState};
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt;

/// Arguments of `quorate topic delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// The name of the topic
    #[arg(value_name = "NAME", value_parser = parse_topic)]
    name: String,
    /// Show what would be deleted, and delete nothing
    #[arg(long, env = "QUORATE_DRY_RUN", value_parser = switch())]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Serialize)]
struct DeletedObject<'a> {
    v: u32,
    name: &'a str,
    deleted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    would_delete: Option<Contents<'a>>,
}

/// Everything that the deletion of a topic removes.
#[derive(Serialize)]
struct Contents<'a> {
    shards: Vec<u32>,
    records: u64,
    /// The size of one replica of each shard.
    bytes: u64,
    /// The shards without a leader, which `records` and `bytes` do not include.
    uncounted_shards: Vec<u32>,
    agents: BTreeSet<&'a str>,
}

impl<'a> Contents<'a> {
    fn of(topic: &'a TopicInfo) -> Self {
        let all = || topic.shards.iter();
        let agents = all().flat_map(|shard| [&shard.target, &shard.voters, &shard.learners]).flatten();
        Self {
            shards: all().map(|shard| shard.shard).collect(),
            records: all().fold(0, |sum, shard| shard.next.saturating_sub(shard.first).saturating_add(sum)),
            bytes: all().fold(0, |sum, shard| shard.bytes.saturating_add(sum)),
            uncounted_shards: all().filter(|shard| shard.leader.is_none()).map(|shard| shard.shard).collect(),
            agents: agents.map(String::as_str).collect(),
        }
    }
}

impl fmt::Display for Contents<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} with ", number_range(self.shards.iter().copied()))?;
        if self.uncounted_shards.len() == self.shards.len() {
            write!(f, "an unknown number of records")?;
        } else {
            write!(f, "{} ({})", records(self.records), bytes(self.bytes))?;
            if !self.uncounted_shards.is_empty() {
                write!(f, " plus an unknown number in {}", number_list(self.uncounted_shards.iter().copied()))?;
            }
        }
        write!(f, ", and all consumers, keys and state machines there")?;
        let agents: Vec<&str> = self.agents.iter().copied().collect();
        if agents.is_empty() { Ok(()) } else { write!(f, ", on {}", printable(&agents.join(", "))) }
    }
}

pub(super) async fn run(client: &Client, args: &DeleteArgs, ui: &Ui) -> Result<(), CliError> {
    let name = &args.name;
    let unchanged = if args.dry_run { Outcome::None } else { Outcome::NotApplied };
    let topic = show::read(client, name, true, ui).await.map_err(|error| error.outcome(unchanged))?;
    let contents = Contents::of(&topic);
    let alias = topic.alias.as_ref().map(|alias| format!(" ({} in Kafka)", printable(alias))).unwrap_or_default();
    let what = format!("the topic {name}{alias}: {contents}");
    for stream in client.streams_hidden_by(topic.kafka_name()).await.unwrap_or_default() {
        let what = format!("without the topic, Kafka clients read the stream {stream} under its name");
        ui.warn("reveals_stream", &format!("{what}, apart from records that they have deleted"));
    }
    if args.dry_run {
        if ui.is_json() {
            return ui.json(&DeletedObject { v: 1, name, deleted: false, would_delete: Some(contents) });
        }
        return ui.line(&format!("would delete {what}"));
    }
    if topic.state == TopicState::Deleting {
        ui.note(&format!("the topic {name} is being deleted already; waiting for its agents"));
    } else {
        confirm::deletion(&format!("this permanently deletes {what}"), args.yes, ui)?;
    }
    ui.record_write(client.delete_exact_topic(&topic).await.map_err(find::idempotent_error))?;
    if ui.is_json() {
        return ui.json(&DeletedObject { v: 1, name, deleted: true, would_delete: None });
    }
    ui.line(&format!("deleted {what}"))
}
