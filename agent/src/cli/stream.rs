//! `quorate stream`: lists streams, and shows or sets their retention policies.

use super::find;
use super::keep::{age, micros};
use super::left_out::checking_stream;
use super::limit_sources::LimitSources;
use super::output::{self, CliError, Exit, Ui, bytes, thousands};
use super::shards::Shards;
use super::table::{cell, table};
use super::target::{Logs, Target};
use super::{Global, confirm, deletion, switch};
use clap::{Args, Subcommand};
use quorate_client::client::{Client, ClientError};
use quorate_gateway::json::stream::{self as streams, RetentionObject, StreamObject, StreamsObject};
use quorate_protocol::api::{Policy, RetentionRequest, Start};
use quorate_protocol::limits::{Illegal, check_stream, printable};
use serde::Serialize;
use std::time::Duration;
use tokio::time::timeout;

const LIST_HEADER: [&str; 6] = ["NAME", "FIRST", "LAST", "RECORDS", "BYTES", "LAST-TIME"];

/// Arguments of `quorate stream`.
#[derive(Debug, Args)]
pub(crate) struct StreamArgs {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    command: StreamCommand,
}

#[derive(Debug, Subcommand)]
enum StreamCommand {
    /// List streams with their record counts and sizes
    List {
        /// Only streams whose names start with this prefix
        #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
        prefix: String,
    },
    /// Show or set the retention policy of a stream. It hides old records from readers; only `quorate log keep` frees
    /// their disk space
    Keep(StreamRetentionArgs),
}

/// Arguments of `quorate stream keep`.
#[derive(Debug, Args)]
struct StreamRetentionArgs {
    #[command(flatten)]
    sources: LimitSources,
    /// The name of the stream
    #[arg(value_name = "STREAM", value_parser = stream)]
    stream: String,
    /// Hide records older than this, such as 7d
    #[arg(long, env = "QUORATE_AGE", value_name = "SPAN", value_parser = age, conflicts_with = "off")]
    age: Option<Duration>,
    /// Hide the oldest records when the stream exceeds this number of records
    #[arg(long, env = "QUORATE_RECORDS", value_name = "N", value_parser = clap::value_parser!(u64).range(1..),
        conflicts_with = "off")]
    records: Option<u64>,
    /// Remove the stream's retention limits
    #[arg(long, env = "QUORATE_OFF", value_parser = switch())]
    off: bool,
    /// Show what the policy would hide now, and change nothing
    #[arg(long, env = "QUORATE_DRY_RUN", value_parser = switch())]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

fn stream(text: &str) -> Result<String, Illegal> {
    check_stream(text).map(|()| text.to_owned())
}

#[derive(Serialize)]
struct PolicyObject<'a> {
    v: u32,
    #[serde(flatten)]
    policy: StreamPolicy<'a>,
}

/// The policy of a stream in one log.
#[derive(Serialize)]
struct StreamPolicy<'a> {
    stream: &'a str,
    #[serde(skip)]
    policy: Policy,
    /// The policy of the log, which is not read for a preview or by a team's member.
    #[serde(skip)]
    log_policy: Option<Policy>,
    #[serde(flatten)]
    keep: RetentionObject,
    #[serde(skip_serializing_if = "Option::is_none")]
    would_hide: Option<HiddenRecords>,
}

/// The readable records of a stream that a policy would hide now.
#[derive(Default, Serialize)]
struct HiddenRecords {
    records: u64,
    oldest_time: Option<String>,
}

impl HiddenRecords {
    async fn read(client: &Client, stream: &str, policy: Policy) -> Result<Self, ClientError> {
        let Some(oldest) = client.first_from(Start::First, Some(stream)).await? else { return Ok(Self::default()) };
        let next = client.stream_info(stream).await?.map_or(0, |info| info.records) + 1;
        let mut first = policy.records.map_or(0, |records| next.saturating_sub(records));
        if let Some(age_us) = policy.age_us {
            let since = Start::Time(deletion::young_since(client, age_us, output::now()).await?);
            first = first.max(client.first_from(since, Some(stream)).await?.map_or(next, |item| item.stored.seq));
        }
        let records = first.saturating_sub(oldest.stored.seq);
        Ok(Self { records, oldest_time: (records > 0).then(|| output::time(oldest.time, 6)) })
    }
}

impl std::fmt::Display for HiddenRecords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", output::records(self.records))?;
        self.oldest_time.as_ref().map_or(Ok(()), |oldest| write!(f, " (the oldest was written at {oldest})"))
    }
}

fn cells(stream: &StreamObject) -> [String; 6] {
    let StreamObject { name, first, last, records, last_time, .. } = stream;
    [printable(name), cell(*first), last.to_string(), cell(*records), bytes(stream.bytes), cell(last_time.as_ref())]
}

/// Lists streams, or shows or sets the retention policy of one.
pub(crate) async fn run(global: &Global, args: &StreamArgs, ui: &Ui) -> Result<(), CliError> {
    let execute = async |logs| match (&args.command, logs) {
        (StreamCommand::List { prefix }, Logs::One(client)) => list(&client, prefix, ui).await,
        (StreamCommand::List { prefix }, Logs::Topic(shards)) => list_shards(&shards, prefix, ui).await,
        (StreamCommand::Keep(policy), Logs::One(client)) => {
            checking_stream(&client, (&args.target, Some(&policy.stream)), ui, keep(&client, policy, ui)).await
        }
        (StreamCommand::Keep(args), Logs::Topic(shards)) => keep_shards(&shards, args, ui).await,
    };
    args.target.run(global, ui, execute).await
}

async fn list(client: &Client, prefix: &str, ui: &Ui) -> Result<(), CliError> {
    let streams = all(client, prefix).await.map_err(|error| find::error(error, false))?;
    if ui.is_json() {
        return ui.json(&StreamsObject { v: 1, streams });
    }
    ui.line(&table(LIST_HEADER, streams.iter().map(cells)))
}

async fn list_shards(shards: &Shards, prefix: &str, ui: &Ui) -> Result<(), CliError> {
    let lists = shards.each(async |shard| all(shard, prefix).await.map_err(|error| find::error(error, false))).await;
    lists.print(("streams", &lists.rows_by(|stream| &stream.name)), LIST_HEADER, |stream| cells(stream), ui)
}

async fn all(client: &Client, prefix: &str) -> Result<Vec<StreamObject>, ClientError> {
    streams::describe(client, streams::list(client, prefix, "", usize::MAX).await?).await
}

fn describe_limits(policy: Policy) -> Vec<String> {
    let age = policy.age_us.map(|us| quorate_protocol::duration::written(Duration::from_micros(us)));
    let age = age.map(|age| format!("those of the last {age}"));
    age.into_iter().chain(policy.records.map(|n| format!("the last {}", thousands(n)))).collect()
}

impl StreamRetentionArgs {
    /// Returns the policy to set, or `None` if the command only shows the current one.
    fn policy(&self, ui: &Ui) -> Option<Policy> {
        let policy = Policy::new(self.age.map(micros), None, self.records);
        let is_update = self.sources.should_set_policy(self.yes || self.dry_run, ui) && (self.off || !policy.is_off());
        is_update.then_some(policy)
    }

    /// Returns the policy if it hides records and the user must confirm it.
    fn to_confirm(&self, policy: Option<Policy>, ui: &Ui) -> Option<Policy> {
        policy.filter(|policy| !self.dry_run && !policy.is_off() && confirm::would_prompt(self.yes || ui.is_json()))
    }

    /// Shows, previews or sets the policy in one log. Returns `None` if it is to be shown and there is no such stream.
    async fn execute(
        &self,
        client: &Client,
        policy: Option<Policy>,
        ui: &Ui,
    ) -> Result<Option<StreamPolicy<'_>>, CliError> {
        let (stream, read_error) = (self.stream.as_str(), |error| find::error(error, false));
        let result = |policy, log_policy, would_hide| {
            Ok(Some(StreamPolicy { stream, policy, log_policy, keep: RetentionObject::of(policy), would_hide }))
        };
        // A policy can be set before the stream has any records, so only showing one requires the stream to exist.
        let (request, policy) = match policy {
            Some(policy) if self.dry_run => {
                return result(
                    policy,
                    None,
                    Some(HiddenRecords::read(client, stream, policy).await.map_err(read_error)?),
                );
            }
            Some(policy) => (RetentionRequest::Stream { stream: stream.to_owned(), policy }, policy),
            None => match client.stream_info(stream).await.map_err(read_error)? {
                Some(info) if client.team().is_some() => return result(info.policy, None, None),
                Some(info) => (RetentionRequest::Show, info.policy),
                None => return Ok(None),
            },
        };
        let is_read = request == RetentionRequest::Show;
        let log = client.keep(request).await.map_err(find::idempotent_error);
        result(policy, Some(if is_read { log? } else { ui.record_write(log)? }.policy), None)
    }

    /// Returns a clause for the prompt about the records that `policy` hides at once, if they can be read in time.
    async fn hidden_clause(&self, client: &Client, policy: Policy) -> Option<String> {
        let hidden = timeout(client.timeout(), HiddenRecords::read(client, &self.stream, policy)).await.ok()?.ok()?;
        Some(format!("that now hides {hidden}"))
    }

    fn question(&self, policy: Policy) -> String {
        format!("from now on readers of {} get {} only", self.stream, describe_limits(policy).join(" and "))
    }

    /// Returns the error for a stream that does not exist. `flags` select the logs that were searched.
    fn not_found(&self, client: &Client, flags: &str) -> CliError {
        let hint = format!("see `quorate stream list{flags}`");
        let error = CliError::new(Exit::NotFound, format!("there is no stream {}", self.stream), hint);
        find::or_not_granted(error, client, &self.stream)
    }
}

async fn keep(client: &Client, args: &StreamRetentionArgs, ui: &Ui) -> Result<(), CliError> {
    let policy = args.policy(ui);
    if let Some(policy) = args.to_confirm(policy, ui) {
        let clauses = [args.question(policy)].into_iter().chain(args.hidden_clause(client, policy).await);
        confirm::proceed(&clauses.collect::<Vec<_>>().join("; "), args.yes, ui)?;
    }
    let result = args.execute(client, policy, ui).await?.ok_or_else(|| args.not_found(client, ""))?;
    if ui.is_json() {
        return ui.json(&PolicyObject { v: 1, policy: result });
    }
    if let Some(hidden) = result.would_hide {
        return ui.line(&format!("would hide {hidden}"));
    }
    if result.policy.is_off() {
        return ui.line("readers get all records that the log keeps");
    }
    ui.line(&format!("readers get {}", describe_limits(result.policy).join(" and ")))?;
    ui.line(&match result.log_policy.filter(|policy| !policy.is_off()) {
        Some(log_policy) => format!(
            "older records are hidden, and are removed from disk with those of the log, beyond {}",
            super::keep::describe_limits(log_policy).join(" or ")
        ),
        None if result.log_policy.is_none() => "older records are hidden".to_owned(),
        None => ui.with_shard(
            "older records are hidden and stay on disk, since the log keeps all records; see `quorate log keep`",
        ),
    })
}

async fn keep_shards(shards: &Shards, args: &StreamRetentionArgs, ui: &Ui) -> Result<(), CliError> {
    let (policy, topic) = (args.policy(ui), shards.topic().name());
    if let Some(policy) = args.to_confirm(policy, ui) {
        let clauses = shards.each(async |shard| Ok(args.hidden_clause(shard, policy).await)).await;
        let unknown = || "that hides an unknown number of records".to_owned();
        let details = clauses.details(|clause| Some(clause.clone().unwrap_or_else(unknown)));
        let what = format!("{} from each of these shards of {topic}", args.question(policy));
        confirm::deletion_with_details(&details, &what, args.yes, ui)?;
    }
    let results = shards.each(async |shard| args.execute(shard, policy, ui).await).await;
    let results = results.found(|| args.not_found(&shards.clients()[0], &format!(" --topic {topic}")))?;
    let readers_get = |row: &StreamPolicy<'_>| match row.policy.is_off() {
        true => "all records".to_owned(),
        false => describe_limits(row.policy).join(" and "),
    };
    if policy.is_some() && args.dry_run {
        return results.print_each(
            ["WOULD-GET", "WOULD-HIDE"],
            |row| [readers_get(row), cell(row.would_hide.as_ref())],
            ui,
        );
    }
    let log_keeps = |row: &StreamPolicy<'_>| cell(row.log_policy.map(super::keep::limits));
    results.print_each(["READERS-GET", "LOG-KEEPS"], |row| [readers_get(row), log_keeps(row)], ui)
}
