//! `quorate topic create`: creates a topic, or confirms that it exists with the same size.

use crate::cli::find;
use crate::cli::output::{CliError, Exit, Ui};
use crate::cli::shards::number_range;
use crate::cli::target::parse_topic;
use clap::Args;
use quorate_client::client::Client;
use quorate_gateway::json::topic::CreatedObject;
use quorate_protocol::api::kafka_lookup::{LOOKUP_TTL, LookupProtocol, Meaning};
use quorate_protocol::compaction::Compaction;
use quorate_protocol::duration;
use quorate_protocol::kafka_names::{STORE, created_key};
use quorate_protocol::limits::printable;
use quorate_protocol::topics::TopicOptions;
use std::collections::BTreeSet;
use std::time::Duration;

/// Arguments of `quorate topic create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// The name of the topic: lower-case letters, digits and hyphens
    #[arg(value_name = "NAME", value_parser = parse_topic)]
    name: String,
    /// The number of shards, 1 to 128. It never changes, so choose the most agents or workers that you expect
    #[arg(long, env = "QUORATE_SHARDS", value_name = "N")]
    shards: u32,
    /// The number of replicas of each shard: 3 or 5
    #[arg(long, env = "QUORATE_REPLICAS", value_name = "N", default_value_t = 3)]
    replicas: u32,
    // These flags choose what is deleted, so they read no environment variable.
    /// Delete the records whose keys have newer ones. Each record then needs a key. It never changes
    #[arg(long)]
    compact: bool,
    /// With --compact: keep every record for at least this long [default: 1m]
    #[arg(long, requires = "compact", value_name = "DURATION", value_parser = duration::parse)]
    min_lag: Option<Duration>,
    /// With --compact: compact new records after this long, even if they are few [default: 7d]
    #[arg(long, requires = "compact", value_name = "DURATION", value_parser = duration::parse)]
    max_lag: Option<Duration>,
    /// With --compact: keep a tombstone for this long after its first round [default: 1d]
    #[arg(long, requires = "compact", value_name = "DURATION", value_parser = duration::parse)]
    tombstone_retention: Option<Duration>,
}

impl CreateArgs {
    fn options(&self) -> TopicOptions {
        let options = TopicOptions::new(self.shards).replicas(self.replicas);
        let compaction = Compaction::or_defaults(self.min_lag, self.max_lag, self.tombstone_retention);
        if self.compact { options.compact(compaction) } else { options }
    }

    /// Validates the size of the topic.
    pub(super) fn check(&self) -> Result<(), CliError> {
        self.options().check(&self.name).map_err(|failure| CliError::new(Exit::Usage, failure.what, failure.hint))
    }
}

pub(super) async fn run(client: &Client, args: &CreateArgs, ui: &Ui) -> Result<(), CliError> {
    let meaning = kafka_meaning(client, &args.name).await;
    let created =
        ui.record_write(client.create_topic(&args.name, args.options()).await.map_err(find::idempotent_error))?;
    let (name, replicas) = (&args.name, created.info.replicas);
    let shards: Vec<u32> = created.info.shards.iter().map(|shard| shard.shard).collect();
    let fewest = created.info.shards.iter().map(|shard| shard.target.len()).min().unwrap_or(0);
    if fewest < replicas as usize {
        let has = if fewest == 1 { "1 replica".to_owned() } else { format!("{fewest} replicas") };
        let what = format!("shards of {name} have only {has} instead of {replicas}: too few agents could take one");
        let next = "the shards get more by themselves once enough agents have joined";
        ui.warn("fewer_replicas", &format!("{what}; {next}"));
    }
    let absent: BTreeSet<&str> = created.info.shards.iter().flat_map(|it| &it.impaired).map(String::as_str).collect();
    if !absent.is_empty() {
        let agents = printable(&Vec::from_iter(absent).join(", "));
        let what = format!("the replicas of {name} on {agents} do not work now, so its shards tolerate fewer failures");
        ui.warn("absent_replicas", &format!("{what}; they catch up by themselves once those agents are back"));
    }
    if created.is_new {
        warn_of_hidden_streams(client, name, meaning, ui).await;
    }
    if ui.is_json() {
        return ui.json(&CreatedObject::of(&created));
    }
    let numbers = number_range(shards.into_iter());
    ui.line(&match created.is_new {
        true => format!("created the topic {name} with {numbers}"),
        false => format!("the topic {name} exists already, with {numbers}"),
    })
}

/// Returns what `name` means to Kafka clients, unless the leader does not answer at once.
async fn kafka_meaning(client: &Client, name: &str) -> Option<Meaning> {
    let client = client.with_timeout(LOOKUP_TTL.min(client.timeout() / 4));
    client.query_machine::<LookupProtocol>(&vec![name.into()]).await.ok()?.meanings.pop()
}

async fn warn_of_hidden_streams(client: &Client, name: &str, meaning: Option<Meaning>, ui: &Ui) {
    let mut hidden = client.streams_hidden_by(name).await.unwrap_or_else(|error| {
        let what = format!("the topic may hide streams named {name} or TEAM/{name} from Kafka clients");
        ui.warn("hides_stream", &format!("{what}; they could not be listed: {}", error.what()));
        Vec::new()
    });
    hidden.retain(|stream| stream != name || meaning != Some(Meaning::Absent));
    let was_created = match meaning {
        Some(meaning) => matches!(meaning, Meaning::Stream(view) if !view.is_implicit),
        None => matches!(client.kv(STORE).get(created_key(name)).await, Ok(Some(_))),
    };
    if hidden.is_empty() && was_created {
        ui.warn("hides_stream", &format!("the topic hides the empty stream {name}, which a Kafka client has created"));
    }
    for stream in hidden {
        let what = format!("the main log has a stream named {stream}, which Kafka clients can no longer read");
        ui.warn("hides_stream", &format!("{what}; `quorate tail --stream {stream}` still can"));
    }
}
