//! `quorate topic`: creates, lists, shows, changes, compacts and deletes topics.

mod alter;
mod compact;
mod create;
mod delete;
mod show;

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Ui};
use super::target::parse_topic;
use clap::Subcommand;

/// Subcommands of `quorate topic`.
#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create a topic, and wait until each of its shards has a leader; repeating the command changes nothing
    Create(create::CreateArgs),
    /// List all topics with their states and sizes
    List,
    /// Show the shards of a topic with their leaders, replicas and offsets
    Show {
        /// The name of the topic
        #[arg(value_name = "NAME", value_parser = parse_topic)]
        name: String,
    },
    /// Change the settings of a compacted topic; those that are not given stay as they are
    Alter(alter::AlterArgs),
    /// Start a round of compaction in each shard of a compacted topic, although none is due
    Compact(compact::CompactArgs),
    /// Permanently delete a topic with all its records, on all agents
    Delete(delete::DeleteArgs),
}

/// Runs a `quorate topic` subcommand.
pub(super) async fn run(global: &Global, command: &TopicCommand, ui: &Ui) -> Result<(), CliError> {
    if let TopicCommand::Create(args) = command {
        args.check()?;
    }
    let client = find::client(global, AgentTarget::Any)?;
    let result = match command {
        TopicCommand::Create(args) => create::run(&client, args, ui).await,
        TopicCommand::List => show::list(&client, ui).await,
        TopicCommand::Show { name } => show::show(&client, name, ui).await,
        TopicCommand::Alter(args) => alter::run(&client, args, ui).await,
        TopicCommand::Compact(args) => compact::run(&client, args, ui).await,
        TopicCommand::Delete(args) => delete::run(&client, args, ui).await,
    };
    client.close().await;
    result
}
