//! `quorate consume`: reads records from a named consumer's committed offset, and prints them or passes them to a
//! command.
//!
//! A record counts as processed once the reader of the output has taken it, or its command has succeeded.

mod arguments;
mod batch;
mod dead_letter;
mod errors;
mod exec;
mod group;
mod print;
mod supervisor;
mod unread;

pub use arguments::ConsumeArgs;
pub use arguments::parse_start;
pub use errors::{consumer_error, usage_error};

use super::Global;
use super::find::{self, AgentTarget};
use super::left_out::checking_stream;
use super::output::{CliError, Ui};
use super::target::Logs;
use arguments::check_dead_letter;
use batch::Processor;
use errors::interrupted;
use quorate_client::client::Client;
use quorate_protocol::api::WriteEffect;
use quorate_protocol::limits::{check_id, check_readable_stream, check_stream};
use std::time::Duration;
use supervisor::Supervisor;

/// Consumes records until interrupted, or until the limit set by `--number` or `--until-end`.
pub fn run(global: &Global, args: &ConsumeArgs, ui: &Ui) -> Result<(), CliError> {
    crate::online::run_with_lease(global, consume(global, args, ui))
}

async fn consume(global: &Global, args: &ConsumeArgs, ui: &Ui) -> Result<(), CliError> {
    check_id("consumer name", &args.name).map_err(usage_error)?;
    args.stream.as_deref().map_or(Ok(()), check_readable_stream).map_err(usage_error)?;
    args.dead_letter.as_deref().map_or(Ok(()), check_stream).map_err(usage_error)?;
    check_dead_letter(args, args.stream.as_deref())?;
    let is_group = args.target.topic.is_some() && args.target.shard.is_none();
    if is_group {
        group::check_flags(args)?;
    }
    let command = async |logs| match logs {
        Logs::Topic(shards) if is_group => {
            warn_of_hold_back(&shards.topic().shards()[0], args, ui);
            group::run(&shards, args, ui).await
        }
        Logs::Topic(shards) => open_and_consume(shards.require_one("a consumer")?, args, ui).await,
        Logs::One(log) => {
            checking_stream(&log, (&args.target, args.stream.as_deref()), ui, open_and_consume(&log, args, ui)).await
        }
    };
    args.target.run_with(args.spread.apply(find::client(global, AgentTarget::Any)?), ui, command).await
}

fn warn_of_hold_back(log: &Client, args: &ConsumeArgs, ui: &Ui) {
    if args.hold_back && log.is_compacted() {
        ui.warn(
            "compacted",
            "--hold-back does not delay compaction, which deletes replaced records after the minimum lag",
        );
    }
}

async fn open_and_consume(client: &Client, args: &ConsumeArgs, ui: &Ui) -> Result<(), CliError> {
    // Validate `--dead-letter` before opening the consumer. Otherwise `--take-over` could displace the current owner,
    // only for this command to fail afterwards.
    if args.dead_letter.is_some() {
        let existing = client.consumer_info(&args.name).await.map_err(|error| consumer_error(error, false))?;
        check_dead_letter(args, existing.and_then(|info| info.stream).as_deref())?;
    }
    warn_of_hold_back(client, args, ui);
    let mut builder = client.consumer(&args.name).lease(args.lease);
    if let Some(stream) = &args.stream {
        builder = builder.stream(stream);
    }
    if let Some(position) = args.offset {
        builder = builder.begin(position.start);
    }
    if args.hold_back {
        builder = builder.hold_back();
    }
    let mut supervisor = args.exec.is_some().then(|| Supervisor::start(false)).transpose()?;
    let mut stopped = std::pin::pin!(super::interrupt::interrupted());
    let opening = async { if args.take_over { builder.take_over().await } else { builder.open().await } };
    let opened = tokio::select! {
        opened = with_waiting_note(opening, ui) => opened,
        _ = &mut stopped => return Err(interrupted()),
    };
    let mut consumer = opened.map_err(|error| consumer_error(error, args.offset.is_none()))?;
    if args.until_end {
        let bounded = consumer.until_end().await;
        consumer = bounded.map_err(|error| consumer_error(error, false).after(WriteEffect::Applied))?;
    }
    let gone = ui.stdout_closed();
    let mut fatal_signal = None;
    let mut processor = Processor { args, ui, supervisor: supervisor.as_mut(), stopping: None };
    let result = tokio::select! {
        // Check for a signal first: the `--exec` command may have received the same signal, which makes its exit status
        // meaningless.
        biased;
        _ = &mut stopped => Err(interrupted()),
        signal = super::interrupt::hung_up(), if args.exec.is_some() => {
            fatal_signal = Some(signal);
            Err(interrupted())
        }
        result = processor.process_all(&mut consumer) => result,
        () = gone => Ok(()),
    };
    // Keep the consumer's lease until the `--exec` command has exited, so that the command never runs concurrently with
    // the consumer's next owner.
    if let Some(supervisor) = supervisor {
        supervisor.finish().await;
    }
    // Commit the processed records, however the loop ended.
    let closed = consumer.close().await.map_err(|error| consumer_error(error, false));
    #[cfg(unix)]
    if let Some(signal) = fatal_signal {
        super::interrupt::unix::terminate(signal);
    }
    result.and(closed)
}

/// Awaits `opening`. If that takes more than two seconds, prints a note that the command is waiting. The cause may be
/// another owner, or slow commits.
async fn with_waiting_note<T>(opening: impl Future<Output = T>, ui: &Ui) -> T {
    let mut opening = std::pin::pin!(opening);
    tokio::select! {
        opened = &mut opening => return opened,
        () = tokio::time::sleep(Duration::from_secs(2)) => {}
    }
    ui.note("waiting for this consumer; if another program owns it, --take-over takes it immediately");
    opening.await
}
