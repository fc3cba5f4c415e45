//! `quorate consume`: reads records from a named consumer's committed offset, and prints them or passes them to a
//! command.
//!
//! A record counts as processed once it has been printed or its command has succeeded.

mod dead_letter;
mod exec;
mod group;

use super::find;
use super::output::{CliError, Exit, Ui, now};
use super::record::{RecordObject, line};
use super::target::{Logs, Target};
use super::{Global, switch};
use crate::client::{Client, ClientError, Code, Consumer, Item};
use crate::limits::{Illegal, check_id, check_readable_stream, check_stream};
use crate::offsets::{self, LogPosition};
use crate::server::lifecycle::children::{Child, GRACE};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use dead_letter::DeadLetters;
use exec::{BatchError, Exec};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long a batch waits for more records. A batch is also complete once it reaches `BATCH_BYTES_MAX`.
const LINGER: Duration = Duration::from_millis(10);
const BATCH_BYTES_MAX: usize = 16 << 20;

/// Arguments of `quorate consume`.
#[derive(Debug, Args)]
pub(crate) struct ConsumeArgs {
    /// The consumer name, under which its offset is stored in the log. With --topic, all processes that use this name
    /// form a group and share the shards
    #[arg(value_name = "NAME")]
    name: String,
    /// For a new consumer: read only this stream
    #[arg(long, env = "QUORATE_STREAM", hide_env = true, value_name = "STREAM")]
    stream: Option<String>,
    /// Where a new consumer starts, as in `quorate tail`; an existing consumer resumes from its stored offset
    #[arg(short = 'o', long, env = "QUORATE_OFFSET", hide_env = true, value_name = "SPEC", allow_hyphen_values = true, value_parser = parse_start)]
    offset: Option<LogPosition>,
    /// Run this command for each batch, with one JSON line per record on stdin. Exit code 0 means success; a batch that
    /// fails six times is split to find the failing record
    #[arg(long, env = "QUORATE_EXEC", hide_env = true, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    exec: Option<String>,
    /// If the command keeps failing for a record, copy that record to this stream and continue with the next record
    #[arg(long, env = "QUORATE_DEAD_LETTER", hide_env = true, value_name = "STREAM", requires = "exec")]
    dead_letter: Option<String>,
    /// Maximum number of records per batch
    #[arg(long, env = "QUORATE_BATCH", hide_env = true, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    batch: u64,
    /// Stop after this many records
    #[arg(short = 'n', long, env = "QUORATE_NUMBER", hide_env = true, value_name = "N")]
    number: Option<u64>,
    /// Stop at the current end of the log instead of waiting for new records
    #[arg(long, env = "QUORATE_UNTIL_END", hide_env = true, value_parser = switch())]
    until_end: bool,
    /// Keep unprocessed records from being deleted, until the log reaches twice the limits of `quorate log keep`
    #[arg(long, env = "QUORATE_HOLD_BACK", hide_env = true, value_parser = switch())]
    hold_back: bool,
    /// Take over the consumer immediately, instead of waiting for its current owner to stop
    #[arg(long, env = "QUORATE_TAKE_OVER", hide_env = true, value_parser = switch())]
    take_over: bool,
    #[command(flatten)]
    target: Target,
}

pub(super) fn parse_start(text: &str) -> Result<LogPosition, String> {
    let start = offsets::parse(text, now()).map_err(|error| error.to_string())?;
    if start.until.is_some() { Err("give the first record, not a range".into()) } else { Ok(start) }
}

/// Consumes records until interrupted, or until the limit set by `--number` or `--until-end`.
pub(crate) async fn run(global: &Global, args: &ConsumeArgs, ui: &Ui) -> Result<(), CliError> {
    check_id("consumer name", &args.name).map_err(usage_error)?;
    args.stream.as_deref().map_or(Ok(()), check_readable_stream).map_err(usage_error)?;
    args.dead_letter.as_deref().map_or(Ok(()), check_stream).map_err(usage_error)?;
    check_dead_letter(args, args.stream.as_deref())?;
    let is_group = args.target.topic.is_some() && args.target.shard.is_none();
    if is_group {
        group::check_flags(args)?;
    }
    let command = async |logs| match logs {
        Logs::Topic(shards) if is_group => group::run(&shards, args, ui).await,
        Logs::Topic(shards) => open_and_consume(shards.require_one("a consumer")?, args, ui).await,
        Logs::One(client) => open_and_consume(&client, args, ui).await,
    };
    args.target.run(global, ui, command).await
}

/// Rejects a dead-letter stream that is the same as `reads`, the stream that the consumer reads.
fn check_dead_letter(args: &ConsumeArgs, reads: Option<&str>) -> Result<(), CliError> {
    match args.dead_letter.as_deref().filter(|stream| Some(*stream) == reads) {
        Some(stream) => {
            let what = format!("the consumer reads the stream {stream}, so its dead letters cannot go there");
            Err(CliError::new(Exit::Usage, what, "give --dead-letter another stream"))
        }
        None => Ok(()),
    }
}

async fn open_and_consume(client: &Client, args: &ConsumeArgs, ui: &Ui) -> Result<(), CliError> {
    // Validate `--dead-letter` before opening the consumer. Otherwise `--take-over` could displace the current owner,
    // only for this command to fail afterwards.
    if args.dead_letter.is_some() {
        let existing = client.consumer_info(&args.name).await.map_err(|error| consumer_error(error, false))?;
        check_dead_letter(args, existing.and_then(|info| info.stream).as_deref())?;
    }
    let mut builder = client.consumer(&args.name);
    if let Some(stream) = &args.stream {
        builder = builder.stream(stream);
    }
    if let Some(position) = args.offset {
        builder = builder.begin(position.start);
    }
    if args.hold_back {
        builder = builder.hold_back();
    }
    let mut stopped = std::pin::pin!(super::interrupt::interrupted());
    let opening = async { if args.take_over { builder.take_over().await } else { builder.open().await } };
    let opened = tokio::select! {
        opened = with_waiting_note(opening, ui) => opened,
        _ = &mut stopped => return Err(interrupted()),
    };
    let mut consumer = opened.map_err(|error| consumer_error(error, args.offset.is_none()))?;
    if args.until_end {
        consumer = consumer.until_end().await.map_err(|error| consumer_error(error, false))?;
    }
    let gone = ui.stdout_closed();
    let mut child = None;
    let mut processor = Processor { args, ui, child: &mut child, stopping: None };
    let result = tokio::select! {
        // Check for a signal first: the `--exec` command may have received the same signal, which makes its exit status
        // meaningless.
        biased;
        _ = &mut stopped => Err(interrupted()),
        result = processor.process_all(&mut consumer) => result,
        () = gone => Ok(()),
    };
    // Keep the consumer's lease until the `--exec` command has exited, so that the command never runs concurrently with
    // the consumer's next owner.
    if let Some(child) = &mut child {
        child.terminate(GRACE).await;
    }
    // Commit the processed records, however the loop ended.
    let closed = consumer.close().await.map_err(|error| consumer_error(error, false));
    result.and(closed)
}

pub(super) fn usage_error(error: Illegal) -> CliError {
    CliError::new(Exit::Usage, error.to_string(), "correct it")
}

/// Awaits `opening`. If that takes more than two seconds, prints a note that the command is waiting for the consumer's
/// current owner.
async fn with_waiting_note<T>(opening: impl Future<Output = T>, ui: &Ui) -> T {
    let mut opening = std::pin::pin!(opening);
    tokio::select! {
        opened = &mut opening => return opened,
        () = tokio::time::sleep(Duration::from_secs(2)) => {}
    }
    ui.note("waiting for the current owner of this consumer to stop; --take-over takes it immediately");
    opening.await
}

fn interrupted() -> CliError {
    CliError::new(Exit::Interrupted, "interrupted", "run this again to resume with the next record")
}

/// Converts a consumer error into a CLI error with a hint. `lacks_start` means that no start offset was given for a new
/// consumer.
pub(super) fn consumer_error(error: ClientError, lacks_start: bool) -> CliError {
    let is_new = matches!(&error, ClientError::Failed(failure) if failure.code == Code::NotFound);
    let is_fenced = matches!(&error, ClientError::Fenced { .. });
    let cli_error = find::error(error, false);
    if is_new && lacks_start {
        CliError { hint: "give a start offset, for example -o start".into(), ..cli_error }
    } else if is_fenced {
        CliError {
            hint: "another program has taken over this consumer and resumes from its offset".into(),
            ..cli_error
        }
    } else {
        cli_error
    }
}

/// Prints batches, or passes them to the `--exec` command.
struct Processor<'a> {
    args: &'a ConsumeArgs,
    ui: &'a Ui,
    child: &'a mut Option<Child>,
    /// Set for the worker of a group. It becomes `true` after a signal.
    stopping: Option<&'a watch::Receiver<bool>>,
}

impl Processor<'_> {
    /// Processes batches until the end, or until the limit set by `--number`.
    async fn process_all(&mut self, consumer: &mut Consumer) -> Result<(), CliError> {
        let mut remaining = self.args.number.unwrap_or(u64::MAX);
        while remaining > 0 {
            match self.process_batch(consumer, &mut remaining).await {
                Ok(true) => {}
                Ok(false) => break,
                Err(BatchError::Client(error)) => return Err(consumer_error(error, false)),
                Err(BatchError::Record(error) | BatchError::Fatal(error)) => return Err(error),
            }
        }
        Ok(())
    }

    /// Processes up to `remaining` records as one batch, and subtracts those that are done. Returns `false` at the end.
    async fn process_batch(&mut self, consumer: &mut Consumer, remaining: &mut u64) -> Result<bool, BatchError> {
        let Self { args, ui, stopping, .. } = *self;
        let dead_letters =
            args.dead_letter.clone().map(|stream| DeadLetters { client: consumer.client().clone(), stream });
        let dead_letters = dead_letters.as_ref();
        let (mut batch, read_error) = next_batch(consumer, args.batch.min(*remaining)).await;
        let last = batch.last().cloned();
        batch.retain(|item| dead_letters.is_none_or(|dead_letters| !dead_letters.contains(item)));
        if let Some(last) = &last {
            let processed = match &args.exec {
                Some(command) => {
                    Exec { command, dead_letters, ui, child: self.child, stopping }.process(consumer, &batch).await
                }
                None => {
                    print(&batch, args.target.topic.is_some(), ui).map_err(BatchError::Fatal)?;
                    batch.last().into_iter().for_each(|item| consumer.done(item));
                    Ok(())
                }
            };
            let done = batch.partition_point(|item| item.offset < consumer.done_position());
            *remaining -= done as u64;
            processed?;
            // Also mark the dead letters that were left out at the end, unless a signal has interrupted the batch.
            if done == batch.len() {
                consumer.done(last);
            }
        }
        read_error.map_or(Ok(last.is_some()), |error| Err(BatchError::Client(error)))
    }
}

/// Waits for one record, then batches those that arrive within `LINGER`. Also returns the error that ended the batch,
/// if any.
async fn next_batch(consumer: &mut Consumer, max_records: u64) -> (Vec<Item>, Option<ClientError>) {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    let mut next = consumer.next_if_any().await;
    let until = Instant::now() + LINGER;
    while let Ok(Some(item)) = next {
        bytes += item.stored.record.encoded_len();
        batch.push(item);
        let is_full = batch.len() as u64 >= max_records || bytes >= BATCH_BYTES_MAX;
        next = if is_full { Ok(None) } else { timeout_at(until, consumer.next_if_any()).await.unwrap_or(Ok(None)) };
    }
    match next {
        // Another program has taken over this consumer, so discard the batch and leave its records to that program.
        Err(lost @ ClientError::Fenced { .. }) => (Vec::new(), Some(lost)),
        next => (batch, next.err()),
    }
}

fn print(batch: &[Item], shows_shard: bool, ui: &Ui) -> Result<(), CliError> {
    for item in batch {
        if ui.is_json() {
            ui.json(&RecordObject::of(item))?;
        } else if shows_shard {
            ui.line(&format!("{}/{}", item.shard, line(item)))?;
        } else {
            ui.line(&line(item))?;
        }
    }
    ui.flush()
}
