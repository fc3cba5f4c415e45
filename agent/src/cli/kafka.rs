//! `quorate kafka config`: shows or changes the settings that all Kafka ports of the cluster share.

use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Ui};
use super::{Global, confirm, pair, settings};
use clap::{Args, Subcommand};
use quorate_client::client::{Client, ClientError};
use quorate_protocol::api::kafka_lookup::{LOOKUP_TTL, LookupProtocol};
use quorate_protocol::duration::written;
use quorate_protocol::kafka_settings::KafkaSettings;
use quorate_protocol::topics::KafkaRequest;

const CONFIG_HELP: &str = "Settings:
  topics        `streams`: an unknown name is a stream of the main log. `own`: topics behave as in Kafka
  partitions    with `own`, the partitions of a topic that is created automatically; 0 turns that off
  group_expiry  deletes the offsets of a group without members and commits after this time, such as 7d; or `off`";

/// Subcommands of `quorate kafka`.
#[derive(Debug, Subcommand)]
pub(crate) enum KafkaCommand {
    /// Show the settings, or change some with --set
    #[command(after_help = CONFIG_HELP)]
    Config(ConfigArgs),
}

/// Arguments of `quorate kafka config`.
#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    /// Change a setting for the whole cluster, such as topics=own; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    set: Vec<(String, String)>,
    /// Do not ask for confirmation of a shorter group_expiry
    #[arg(long)]
    yes: bool,
}

pub(crate) async fn run(global: &Global, KafkaCommand::Config(args): KafkaCommand, ui: &Ui) -> Result<(), CliError> {
    args.applied_to(KafkaSettings::default())?;
    let client = find::client(global, AgentTarget::Any)?;
    let current = match args.set.is_empty() {
        true => read(&client).await.map_err(|error| find::error(error, false))?,
        false => change(&client, args, ui).await?,
    };
    settings::print(&current.pairs(), ui)?;
    client.close().await;
    Ok(())
}

impl ConfigArgs {
    fn applied_to(&self, settings: KafkaSettings) -> Result<KafkaSettings, CliError> {
        settings.with(&self.set).map_err(|failure| CliError::new(Exit::Usage, failure.what, failure.hint))
    }
}

async fn read(client: &Client) -> Result<KafkaSettings, ClientError> {
    Ok(client.query_machine::<LookupProtocol>(&Vec::new()).await?.settings)
}

async fn change(client: &Client, args: ConfigArgs, ui: &Ui) -> Result<KafkaSettings, CliError> {
    let before = read(client).await.map_err(find::idempotent_error)?;
    let after = args.applied_to(before)?;
    if let Some(expiry) = after.group_expiry.filter(|new| before.group_expiry.is_none_or(|old| *new < old)) {
        let what = format!("from now on the offsets of Kafka groups are deleted after {} without use", written(expiry));
        confirm::deletion(&what, args.yes, ui)?;
    }
    let sets = |wanted: &str| args.set.iter().any(|(key, _)| key == wanted);
    let changed = client.kafka_request(KafkaRequest::Configure(args.set.clone())).await;
    ui.record_write(changed.map_err(find::idempotent_error))?;
    if sets("topics") {
        // Agents may still use lookups from before the change.
        tokio::time::sleep(LOOKUP_TTL).await;
    }
    if sets("partitions") && !after.has_own_topics() {
        ui.note("partitions has no effect now: it applies only with topics=own");
    }
    Ok(after)
}
