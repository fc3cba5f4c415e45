//! `quorate consumer`: lists consumers and their offsets, seeks, skips records, and deletes consumers.

use super::consume::{consumer_error, parse_start, usage_error};
use super::find;
use super::idle_consumers::idle_cell;
use super::output::{CliError, Exit, Ui, bytes, records};
use super::shards::{PerShard, Shards, number_list, of_shard};
use super::table::{cell, table};
use super::target::{Logs, Target};
use super::{Global, confirm, idle_consumers, left_out, worker_groups};
use clap::{Args, Subcommand};
use quorate_client::client::{Client, ClientError, Code, ConsumerInfo};
use quorate_gateway::json::consumer::{
    ConsumerObject, ConsumersObject, ShardConsumerObject, add_idle_times, describe, describe_in_shard,
};
use quorate_protocol::api::WriteEffect;
use quorate_protocol::limits::{check_id, printable};
use quorate_protocol::offsets::LogPosition;
use std::time::Duration;

const HEADER: [&str; 8] = ["NAME", "STREAM", "POSITION", "LAG", "AGE", "OWNER", "HOLDS", "IDLE"];

/// Arguments of `quorate consumer`.
#[derive(Debug, Args)]
pub(crate) struct ConsumerArgs {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    command: ConsumerCommand,
}

#[derive(Debug, Subcommand)]
enum ConsumerCommand {
    /// List all consumers with their offsets, lag and idle time, and the worker groups of all topics
    List,
    /// Show one consumer
    Show {
        /// The consumer name
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Move a stopped consumer to another offset
    Seek {
        /// The consumer name
        #[arg(value_name = "NAME")]
        name: String,
        /// The next record to read, as in `quorate tail -o`
        #[arg(value_name = "SPEC", allow_negative_numbers = true, value_parser = parse_start, required_unless_present = "offset")]
        to: Option<LogPosition>,
        /// The next record to read, given as a flag instead of as the SPEC argument
        #[arg(short = 'o', long, env = "QUORATE_OFFSET", value_name = "SPEC", allow_hyphen_values = true, value_parser = parse_start)]
        offset: Option<LogPosition>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Mark the next records of a stopped consumer as done, without processing them
    Skip {
        /// The consumer name
        #[arg(value_name = "NAME")]
        name: String,
        /// The number of records to skip; a consumer of one stream counts only that stream's records
        #[arg(value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
        count: u64,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Delete a stopped consumer, or all that have been idle for some time
    Drop {
        /// The consumer name
        #[arg(value_name = "NAME", required_unless_present = "idle", conflicts_with_all = ["idle", "dry_run"])]
        name: Option<String>,
        /// Delete the consumers and Kafka groups that have been idle this long, such as 30d, in the main log and all topics
        #[arg(long, value_name = "DURATION", value_parser = quorate_protocol::duration::parse)]
        idle: Option<Duration>,
        /// With --idle: show what would be deleted, and delete nothing
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// Runs a `quorate consumer` subcommand.
pub(crate) async fn run(global: &Global, args: &ConsumerArgs, ui: &Ui) -> Result<(), CliError> {
    if let ConsumerCommand::Drop { idle: Some(idle), dry_run, yes, .. } = args.command {
        return idle_consumers::Cleanup { idle, dry_run, yes }.run(global, &args.target, ui).await;
    }
    let command = async |logs| match logs {
        Logs::One(client) if matches!(args.command, ConsumerCommand::List) && args.target.is_default() => {
            execute(&client, &args.command, ui).await?;
            if !ui.is_json() {
                return worker_groups::list(&client, ui).await;
            }
            left_out::warn_of_topics(&client, "the list has no worker groups of", "--topic NAME lists them", ui).await;
            Ok(())
        }
        Logs::One(client) => execute(&client, &args.command, ui).await,
        Logs::Topic(shards) => execute_on_shards(&shards, &args.command, ui).await,
    };
    args.target.run(global, ui, command).await
}

async fn execute(client: &Client, command: &ConsumerCommand, ui: &Ui) -> Result<(), CliError> {
    let consumers = match command {
        ConsumerCommand::List => client.consumers().await.map_err(|error| find::error(error, false))?,
        ConsumerCommand::Show { name } => vec![get_consumer(client, name).await?],
        ConsumerCommand::Seek { name, to, offset, yes } => {
            let position = get_consumer(client, name).await?.position;
            confirm::proceed(
                &format!("this moves the consumer {}{} away from offset {position}", printable(name), of_shard(client)),
                *yes,
                ui,
            )?;
            if let Some(target) = to.or(*offset) {
                ui.record_write(client.seek_consumer(name, target.start).await.map_err(find::idempotent_error))?;
            }
            get_moved(client, name).await?
        }
        ConsumerCommand::Skip { name, count, yes } => {
            skip(client, name, *count, *yes, ui).await?;
            get_moved(client, name).await?
        }
        ConsumerCommand::Drop { name, yes, .. } => {
            let name = name.as_deref().unwrap_or_default();
            let position = get_consumer(client, name).await?.position;
            confirm::proceed(
                &format!(
                    "this deletes the consumer {}{}, which is at offset {position}",
                    printable(name),
                    of_shard(client)
                ),
                *yes,
                ui,
            )?;
            ui.record_write(client.drop_consumer(name).await.map_err(find::idempotent_error))?;
            return if ui.is_json() { show(Vec::new(), ui) } else { Ok(()) };
        }
    };
    let mut consumers = describe(client, consumers).await;
    add_idle_times(client, consumers.iter_mut().collect()).await;
    show(consumers, ui)
}

/// Runs `command` on a topic. A command about one consumer concerns the shards in which that consumer exists.
async fn execute_on_shards(shards: &Shards, command: &ConsumerCommand, ui: &Ui) -> Result<(), CliError> {
    let confirm = |found: &PerShard<ConsumerInfo>, verb: &str, name: &str, yes: bool| {
        let details = found.details(|consumer| Some(format!("it is at offset {}", consumer.position)));
        let what = format!("this {verb} the consumer {name} in these shards of {}", shards.topic().name());
        confirm::deletion_with_details(&details, &what, yes || found.iter().next().is_none(), ui)
    };
    let consumers = match command {
        ConsumerCommand::List => {
            shards.each(async |shard| shard.consumers().await.map_err(|error| find::error(error, false))).await
        }
        ConsumerCommand::Show { name } => find_in_shards(shards, name).await?.then(async |_, one| Ok(vec![one])).await,
        ConsumerCommand::Seek { name, to, offset, yes } => {
            let position = to.or(*offset).unwrap_or_default();
            shards.check_position(position)?;
            let found = find_in_shards(shards, name).await?;
            confirm(&found, "moves", name, *yes)?;
            let seek = async |shard: &Client, _| {
                ui.record_write(shard.seek_consumer(name, position.start).await.map_err(find::idempotent_error))?;
                get_moved(shard, name).await
            };
            found.then(seek).await
        }
        ConsumerCommand::Skip { name, count, yes } => {
            skip(shards.require_one("skipping records")?, name, *count, *yes, ui).await?;
            shards.each(async |shard| get_moved(shard, name).await).await
        }
        ConsumerCommand::Drop { name, yes, .. } => {
            let name = name.as_deref().unwrap_or_default();
            let found = find_in_shards(shards, name).await?;
            confirm(&found, "deletes", name, *yes)?;
            let delete = async |shard: &Client, _| {
                ui.record_write(shard.drop_consumer(name).await.map_err(find::idempotent_error)).map(|_| Vec::new())
            };
            let dropped = found.then(delete).await;
            if dropped.iter().next().is_some() {
                let numbers = number_list(dropped.iter().map(|(shard, _)| shard));
                ui.note(&format!("dropped the consumer {} in {numbers}", printable(name)));
            }
            if !ui.is_json() {
                return dropped.into_parts().1.into_result();
            }
            dropped
        }
    };
    let mut consumers = consumers.then(async |shard, consumers| Ok(describe_in_shard(shard, consumers).await)).await;
    add_idle_times(&shards.clients()[0], consumers.complete_mut().flatten().map(|row| &mut row.consumer).collect())
        .await;
    let header = with_worker(HEADER, "WORKER");
    let cells = |row: &&ShardConsumerObject| with_worker(cells(&row.consumer), cell(row.worker.as_deref()));
    consumers.print(("consumers", &consumers.rows_by(|row| &row.consumer.name)), header, cells, ui)
}

fn with_worker<T>([name, stream, position, lag, age, owner, holds, idle]: [T; 8], worker: T) -> [T; 9] {
    [name, stream, position, lag, age, owner, holds, worker, idle]
}

async fn find_in_shards(shards: &Shards, name: &str) -> Result<PerShard<ConsumerInfo>, CliError> {
    check_id("consumer name", name).map_err(usage_error)?;
    let infos = shards.each(async |shard| shard.consumer_info(name).await.map_err(|error| find::error(error, false)));
    infos.await.found(|| not_found(&shards.clients()[0], name, &format!(" --topic {}", shards.topic().name())))
}

/// Returns the error for a consumer that is not listed. `flags` select the logs that were searched.
fn not_found(client: &Client, name: &str, flags: &str) -> CliError {
    let (what, hint) =
        (format!("there is no consumer {}", printable(name)), format!("see `quorate consumer list{flags}`"));
    find::or_not_granted(CliError::new(Exit::NotFound, what, hint), client, name)
}

/// Skips up to `count` records. Holds the consumer's lease throughout, so that exactly the reported records are
/// skipped.
async fn skip(client: &Client, name: &str, count: u64, yes: bool, ui: &Ui) -> Result<(), CliError> {
    let shown = printable(name);
    let owned = || {
        let hint = "stop that program first; if it was killed, wait until its lease ends, or use `quorate consume NAME --take-over`";
        CliError::new(Exit::Conflict, format!("another program owns the consumer {shown}"), hint)
    };
    if get_consumer(client, name).await?.is_owned {
        return Err(owned());
    }
    let consumer = client.consumer(name).try_open().await.map_err(|error| match error {
        ClientError::Failed(failure) if failure.code == Code::Late => owned(),
        error => consumer_error(error, false),
    })?;
    let mut consumer = consumer.until_end().await.map_err(|error| consumer_error(error, false))?;
    let Some(mut last) = consumer.next_if_any().await.map_err(|error| consumer_error(error, false))? else {
        let what = format!("the consumer {shown} has no record to skip");
        return Err(CliError::new(Exit::NotFound, what, "see `quorate consumer list`"));
    };
    let (first, mut skipped) = (last.offset, 1);
    while skipped < count
        && let Some(item) = consumer.next_if_any().await.map_err(|error| consumer_error(error, false))?
    {
        (last, skipped) = (item, skipped + 1);
    }
    let offsets = if skipped == 1 { format!("offset {first}") } else { format!("offsets {first} to {}", last.offset) };
    let which = format!("{} ({offsets})", records(skipped));
    confirm::deletion(&format!("the consumer {shown} skips {which}"), yes, ui)?;
    consumer.done(&last);
    ui.record_write(consumer.close().await.map_err(|error| {
        let hint = "check the position with `quorate consumer show` before you repeat it";
        CliError { hint: hint.into(), ..find::error(error, true) }
    }))?;
    let rest = if skipped < count { ", which is all that it had left" } else { "" };
    ui.warn("records_skipped", &format!("the consumer {name} skipped {which}{rest}"));
    Ok(())
}

async fn get_consumer(client: &Client, name: &str) -> Result<ConsumerInfo, CliError> {
    check_id("consumer name", name).map_err(usage_error)?;
    let none = || not_found(client, name, "");
    client.consumer_info(name).await.map_err(|error| find::error(error, false))?.ok_or_else(none)
}

/// Reads the consumer that this command has just moved.
async fn get_moved(client: &Client, name: &str) -> Result<Vec<ConsumerInfo>, CliError> {
    get_consumer(client, name).await.map(|consumer| vec![consumer]).map_err(|error| error.after(WriteEffect::Applied))
}

fn show(consumers: Vec<ConsumerObject>, ui: &Ui) -> Result<(), CliError> {
    if ui.is_json() {
        return ui.json(&ConsumersObject { v: 1, consumers });
    }
    ui.line(&table(HEADER, consumers.iter().map(cells)))
}

fn cells(consumer: &ConsumerObject) -> [String; 8] {
    [
        printable(&consumer.name),
        cell(consumer.stream.as_deref().map(printable)),
        consumer.position.to_string(),
        cell(consumer.lag),
        cell(consumer.age_s.map(|age| quorate_protocol::duration::written(Duration::from_secs(age)))),
        cell(consumer.owner.as_deref().map(printable)),
        cell(consumer.holds_back.then(|| bytes(consumer.holds_bytes))),
        idle_cell(consumer.idle_s),
    ]
}
