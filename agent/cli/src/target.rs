//! `--topic` and `--shard`: the flags that select the logs of a command.
//!
//! They have no environment variables, because they choose what `log trim` and similar commands delete. A variable that
//! only the other commands read would be worse: `tail` would show one log, and a trim would delete another.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Ui};
use super::shards::{Shards, number_range};
use clap::Args;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::spelling;
use quorate_protocol::topics::{TopicState, check_topic_name};
use std::time::Duration;

/// How long the error for an unknown topic waits to learn whether a stream has its name.
const STREAM_TIMEOUT: Duration = Duration::from_secs(1);

/// The flags of a command that works on one log or on all shards of a topic.
#[derive(Clone, Debug, Default, Args)]
pub struct Target {
    /// Use the shards of this topic instead of the main log
    #[arg(long, global = true, value_name = "TOPIC", value_parser = parse_topic)]
    pub topic: Option<String>,
    /// Use only the shard with this number, as `quorate topic show` lists it; 0 is the main log
    #[arg(long, global = true, value_name = "N", value_parser = parse_shard)]
    pub shard: Option<u32>,
}

/// The flags of a command that works on exactly one log.
#[derive(Clone, Debug, Default, Args)]
pub struct OneLog {
    /// Use the shard with this number, as `quorate topic show` lists it; 0 is the main log
    #[arg(long, global = true, value_name = "N", value_parser = parse_shard)]
    pub shard: Option<u32>,
    /// With --shard: fail unless the shard belongs to this topic
    #[arg(long, global = true, value_name = "TOPIC", value_parser = parse_topic)]
    pub topic: Option<String>,
}

/// The logs that a [`Target`] selects.
pub enum Logs {
    /// The main log or, with `--shard`, one shard. The output has the same form for both.
    One(Client),
    /// The shards of `--topic`, or one of them with `--shard`. The output names the shard of each row.
    Topic(Shards),
}

pub fn parse_topic(text: &str) -> Result<String, String> {
    check_topic_name(text).map(|()| text.to_owned()).map_err(|failure| failure.what)
}

pub fn parse_shard(text: &str) -> Result<u32, String> {
    text.parse().map_err(|_| "give the number of a shard, as `quorate topic show TOPIC` lists it".into())
}

impl Target {
    /// Returns whether the command uses the main log only because no flag selects a log.
    pub fn is_default(&self) -> bool {
        self.topic.is_none() && self.shard.is_none()
    }

    /// Looks up the selected logs through `client`, and directs the hints of `ui` to the shard if there is only one.
    /// Sends nothing for the main log.
    pub async fn resolve(&self, client: &Client, ui: &Ui) -> Result<Logs, CliError> {
        let Some(name) = &self.topic else {
            let client = shard(client, self.shard).await?;
            ui.set_shard(client.shard_number());
            return Ok(Logs::One(client));
        };
        let shards = topic(client, name, self.shard).await?;
        if let Some(only) = shards.only() {
            ui.set_shard(only.shard_number());
        }
        Ok(Logs::Topic(shards))
    }

    /// Connects, runs `command` on the selected logs, and closes the connections.
    pub async fn run(
        &self,
        global: &Global,
        ui: &Ui,
        command: impl AsyncFnOnce(Logs) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.run_with(find::client(global, AgentTarget::Any)?, ui, command).await
    }

    /// Like [`run`](Self::run), with the given client.
    pub(crate) async fn run_with(
        &self,
        client: Client,
        ui: &Ui,
        command: impl AsyncFnOnce(Logs) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let result = async { command(self.resolve(&client, ui).await?).await }.await;
        client.close().await;
        result
    }
}

impl OneLog {
    /// Validates the flags, and returns a client of the selected log. Sends nothing for the main log.
    pub async fn connect(&self, global: &Global, ui: &Ui) -> Result<Client, CliError> {
        self.prepare("this command works on one log", ui)?;
        self.resolve(&find::client(global, AgentTarget::Any)?).await
    }

    /// Refuses `--topic` without `--shard` for the reason `why`, and directs the hints of `ui` to the shard.
    pub fn prepare(&self, why: &str, ui: &Ui) -> Result<(), CliError> {
        if let (Some(name), None) = (&self.topic, self.shard) {
            let hint = format!("add --shard N; `quorate topic show {name}` lists the shards");
            return Err(CliError::new(Exit::Usage, format!("--topic needs --shard here ({why})"), hint));
        }
        ui.set_shard(self.shard.unwrap_or(0));
        Ok(())
    }

    /// Looks up the selected log through `client`. Call [`prepare`](Self::prepare) first.
    pub async fn resolve(&self, client: &Client) -> Result<Client, CliError> {
        let Some(name) = &self.topic else { return shard(client, self.shard).await };
        topic(client, name, self.shard).await?.require_one("this command").cloned()
    }
}

async fn shard(client: &Client, number: Option<u32>) -> Result<Client, CliError> {
    let Some(number @ 1..) = number else { return Ok(client.clone()) };
    client.shard(number).await.map_err(|error| match find::error(error, false) {
        error if error.exit == Exit::NotFound => {
            CliError { hint: "`quorate topic list` shows the shards of each topic".into(), ..error }
        }
        error => error,
    })
}

async fn topic(client: &Client, name: &str, shard: Option<u32>) -> Result<Shards, CliError> {
    let mut shards = match client.topic(name).await {
        Ok(topic) => Shards::new(topic),
        Err(error) => return Err(lookup_error(client, name, error).await),
    };
    if let Some(number) = shard
        && !shards.select(number)
    {
        let what = format!("shard {number} does not belong to the topic {name}");
        let numbers = number_range(shards.clients().iter().map(Client::shard_number));
        return Err(CliError::new(Exit::Usage, what, format!("the topic has {numbers}; numbers are cluster-wide")));
    }
    Ok(shards)
}

/// Converts the error of a request for the topic `name`. If there is no such topic, the hint suggests a stream
/// of that name, or a similar topic.
pub async fn lookup_error(client: &Client, name: &str, error: ClientError) -> CliError {
    let error = find::error(error, false);
    if error.exit != Exit::NotFound {
        return error;
    }
    let topics = client.topics().await.unwrap_or_default();
    // The name is right, but the topic cannot be used.
    if topics.iter().any(|topic| topic.name == name && topic.state >= TopicState::Restoring) {
        return error;
    }
    let others = topics.iter().map(|topic| topic.name.as_str()).filter(|known| *known != name);
    let stream = tokio::time::timeout(STREAM_TIMEOUT, client.stream_info(name)).await;
    let hint = match spelling::nearest(name, others) {
        _ if matches!(stream, Ok(Ok(Some(_)))) => {
            format!("the main log has a stream of that name: use --stream {name}")
        }
        Some(nearest) => format!("did you mean {nearest}?"),
        None => "see `quorate topic list`".into(),
    };
    CliError { hint, ..error }
}
