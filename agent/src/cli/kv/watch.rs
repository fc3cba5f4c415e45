//! `quorate kv watch`: prints one line for each change of the keys with a prefix.

use super::arguments::{Target, parse_prefix};
use super::report::read_error;
use crate::cli::consume::parse_start;
use crate::cli::output::{CliError, Ui};
use crate::cli::record::printable_value;
use clap::Args;
use quorate_client::client::last;
use quorate_client::client::{Client, ClientError, KeyWatch, ReadLevel, Start, TailFrom};
use quorate_gateway::json::keys::ChangeObject;
use quorate_gateway::json::record::Values;
use quorate_protocol::api::RecordFilter;
use quorate_protocol::kv::{Change, ChangeKind};
use quorate_protocol::limits::printable;
use quorate_protocol::offsets::LogPosition;
use quorate_protocol::record::kv::STORE_STREAM;
use std::time::Duration;

/// The interval at which a waiting watch checks whether it can receive changes.
const TROUBLE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(super) struct WatchArgs {
    /// Only keys that start with this prefix
    #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true, value_parser = parse_prefix)]
    prefix: String,
    /// Where to start, as in `quorate tail`: a revision, start, -N (the last N changes) or a time such as @-1h. By
    /// default, only new changes are printed
    #[arg(short = 'o', long, value_name = "SPEC", allow_hyphen_values = true, value_parser = parse_start)]
    offset: Option<LogPosition>,
    /// First print each existing key, as a put
    #[arg(long, conflicts_with = "offset")]
    initial: bool,
    /// Stop after this many lines
    #[arg(short = 'n', long, value_name = "N")]
    number: Option<u64>,
    /// Read from a follower or learner that is caught up, and from the leader only if there is none
    #[arg(long)]
    spread: bool,
}

pub(super) async fn run(target: Target<'_>, args: &WatchArgs, ui: &Ui) -> Result<(), CliError> {
    let watched = target.with_client(async |client| {
        let client = if args.spread { client.spread_reads() } else { client.clone() };
        tokio::select! {
            result = print_changes(&client, target.store, args, ui) => result,
            () = ui.stdout_closed() => Ok(()),
        }
    });
    watched.await
}

async fn print_changes(client: &Client, store: &str, args: &WatchArgs, ui: &Ui) -> Result<(), CliError> {
    let mut watch = open(client, store, args).await.map_err(watch_error)?;
    for _ in 0..args.number.unwrap_or(u64::MAX) {
        // Flush only before waiting, so that a backlog is printed in large writes.
        let change = tokio::select! {
            biased;
            change = watch.next() => change,
            () = std::future::ready(()) => {
                ui.flush()?;
                next_or_warn(&mut watch, ui).await
            }
        };
        let Some(change) = change else { break };
        print(&change.map_err(watch_error)?, watch.position(), ui)?;
    }
    ui.flush()
}

/// Waits for the next change. Warns once for each outage that lasts a few seconds.
async fn next_or_warn(watch: &mut KeyWatch, ui: &Ui) -> Option<Result<Change, ClientError>> {
    let mut failed_checks = 0;
    loop {
        if let Ok(change) = tokio::time::timeout(TROUBLE_INTERVAL, watch.next()).await {
            return change;
        }
        let trouble = watch.trouble();
        failed_checks = if trouble.is_some() { failed_checks + 1 } else { 0 };
        if let Some(why) = trouble.filter(|_| failed_checks == 2) {
            ui.warn("stalled", &format!("changes may be delayed: {}", why.what()));
        }
    }
}

async fn open(client: &Client, store: &str, args: &WatchArgs) -> Result<KeyWatch, ClientError> {
    let start = match args.offset.map_or(Start::End, |position| position.start) {
        _ if args.initial => return client.kv(store).watch_with_initial(&args.prefix).await,
        Start::BeforeEnd(n) => {
            let stream = Some(format!("{STORE_STREAM}{store}"));
            let from = TailFrom { stream, read: ReadLevel::Linear, ..TailFrom::default() };
            let only = RecordFilter::with_key_prefix(&args.prefix);
            Start::Offset(last::offset_range(client, (&from, &only), n).await?.from)
        }
        start => start,
    };
    client.kv(store).watch(&args.prefix, start).await
}

fn watch_error(error: ClientError) -> CliError {
    let why = match error {
        ClientError::Trimmed { .. } => "retention has deleted changes that this watch would miss",
        ClientError::Conflict { .. } => "its revisions may refer to different changes",
        _ => return read_error(error),
    };
    let hint = format!("{why}: start again from the current keys with `quorate kv watch --initial`");
    CliError { hint, ..read_error(error) }
}

fn print(change: &Change, next_revision: Option<u64>, ui: &Ui) -> Result<(), CliError> {
    let Change { kind, key, value, revision, .. } = change;
    if ui.is_json() {
        return ui.json(&ChangeObject::new(change, next_revision, Values::Json));
    }
    let key = printable(key);
    let line = match kind {
        ChangeKind::Put => format!("{revision}  put  {key}  {}\n", printable_value(value)),
        ChangeKind::Delete => format!("{revision}  delete  {key}\n"),
        ChangeKind::Expire => format!("{revision}  expire  {key}\n"),
        ChangeKind::DeletePrefix => format!("{revision}  delete-prefix  {key}\n"),
    };
    ui.data(line.as_bytes())
}
