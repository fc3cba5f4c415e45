//! `quorate kv put`, `quorate kv create` and `quorate kv delete`.

use super::arguments::{Target, parse_key, parse_prefix};
use super::input;
use super::report::{keys, report_committed, write_error};
use crate::cli::output::{CliError, Exit, Outcome, Ui};
use crate::cli::{confirm, find};
use clap::Args;
use quorate_client::client::{Kv, PutBuilder};
use quorate_gateway::json::key_input::parse_ttl;
use quorate_gateway::json::keys::{DeletedObject, WrittenObject};
use quorate_protocol::kv::{Deleted, VALUE_BYTES_MAX};
use quorate_protocol::limits::{Illegal, check_id, shown};
use std::ffi::OsString;
use std::time::Duration;

/// The arguments that `put` and `create` share.
#[derive(Debug, Args)]
pub(super) struct WriteArgs {
    /// The key
    #[arg(value_name = "KEY", value_parser = parse_key)]
    key: String,
    /// The value, or - for all of stdin, unchanged. After --, a - is taken literally
    #[arg(value_name = "VALUE|-", allow_negative_numbers = true, required_unless_present = "text")]
    value: Option<OsString>,
    /// The value as a flag, taken literally; for scripts: --value "$v"
    #[arg(id = "text", long = "value", value_name = "TEXT", allow_hyphen_values = true, conflicts_with = "value")]
    text: Option<OsString>,
    /// Delete the key after this time, such as 30s, unless it is written again
    #[arg(long, value_name = "SPAN", value_parser = parse_ttl)]
    ttl: Option<Duration>,
    /// Idempotency key. A retry writes nothing and prints the original revision; exits with 5 if the id was used for another key
    #[arg(long, value_name = "ID", value_parser = parse_id)]
    id: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct PutArgs {
    #[command(flatten)]
    write: WriteArgs,
    /// Write only if the key exists and has this revision (compare-and-swap); exits with 5 otherwise
    #[arg(long, value_name = "REVISION")]
    cas: Option<u64>,
}

#[derive(Debug, Args)]
pub(super) struct DeleteArgs {
    /// The key; it is no error if it does not exist
    #[arg(value_name = "KEY", value_parser = parse_key, required_unless_present = "prefix")]
    key: Option<String>,
    /// Delete only if the key exists and has this revision; exits with 5 otherwise
    #[arg(long, value_name = "REVISION")]
    cas: Option<u64>,
    /// Atomically delete all keys that start with this prefix; an empty prefix deletes every key of the store
    #[arg(long, value_name = "PREFIX", value_parser = parse_prefix, conflicts_with_all = ["key", "cas"])]
    prefix: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

fn parse_id(text: &str) -> Result<String, Illegal> {
    check_id("id", text).map(|()| text.to_owned())
}

pub(super) async fn put(target: Target<'_>, args: PutArgs, ui: &Ui) -> Result<(), CliError> {
    write(target, args.write, |put| args.cas.into_iter().fold(put, PutBuilder::if_revision), ui).await
}

pub(super) async fn create(target: Target<'_>, args: WriteArgs, ui: &Ui) -> Result<(), CliError> {
    write(target, args, |put| put.if_absent(), ui).await
}

async fn write(
    target: Target<'_>,
    args: WriteArgs,
    with_condition: impl FnOnce(PutBuilder<'_>) -> PutBuilder<'_>,
    ui: &Ui,
) -> Result<(), CliError> {
    let WriteArgs { key, value, text, ttl, id } = args;
    // clap does not report whether a positional argument followed `--`.
    let is_literal = || std::env::args_os().skip_while(|arg| arg != "--").any(|arg| arg == "-");
    let value = match value {
        Some(value) if value == "-" && !is_literal() => input::read_stdin("the value", VALUE_BYTES_MAX, ui)?,
        value => value.or(text).unwrap_or_default().into_encoded_bytes(),
    };
    let client = find::client(target.global, find::AgentTarget::Any)?;
    let client = target.log.resolve(&client).await?;
    let (kv, has_id) = (client.kv(target.store), id.is_some());
    // An id that is already in the log returns a revision from before this command.
    let end = if has_id { kv.usage().await.map_err(write_error)?.next_revision } else { 0 };
    let put = ttl.into_iter().fold(kv.put_builder(&key, value), PutBuilder::ttl);
    let written = with_condition(id.into_iter().fold(put, PutBuilder::id)).send().await;
    client.close().await;
    let revision = written.map_err(|error| if has_id { find::idempotent_error(error) } else { write_error(error) })?;
    if revision < end {
        ui.warn("skipped", "a put with this id is already in the log; nothing was written");
    }
    let printed = if ui.is_json() {
        ui.json(&WrittenObject { v: 1, key: &key, revision, deduped: has_id.then_some(revision < end) })
    } else {
        ui.line(&revision.to_string())
    };
    report_committed(printed, ui)
}

pub(super) async fn delete(target: Target<'_>, args: &DeleteArgs, ui: &Ui) -> Result<(), CliError> {
    let deleted = target.with_client(async |client| {
        let kv = client.kv(target.store);
        match (&args.prefix, &args.key, args.cas) {
            (Some(prefix), ..) => delete_prefix(&kv, prefix, args.yes, ui).await,
            (None, Some(key), None) => kv.delete(key).await.map_err(write_error),
            (None, Some(key), Some(revision)) => kv.delete_if_revision(key, revision).await.map_err(|error| {
                let error = write_error(error);
                let is_absent = error.revision == Some(None);
                if is_absent { CliError { hint: "there is nothing to delete".into(), ..error } } else { error }
            }),
            (None, None, _) => Err(CliError::new(Exit::Usage, "no key was given", "give a key, or --prefix")),
        }
    });
    let Deleted { count, revision, .. } = deleted.await?;
    if ui.is_json() {
        return report_committed(ui.json(&DeletedObject { v: 1, deleted: Some(count), revision }), ui);
    }
    if args.prefix.is_some() || count == 0 {
        ui.note(&format!("deleted {}", keys(count)));
    }
    Ok(())
}

async fn delete_prefix(kv: &Kv, prefix: &str, yes: bool, ui: &Ui) -> Result<Deleted, CliError> {
    if confirm::would_prompt(yes) {
        let page = kv.list_builder(prefix).keys_only().page().await;
        let page = page.map_err(|error| find::error(error, false).outcome(Outcome::NotApplied))?;
        let which = if prefix.is_empty() { String::new() } else { format!(" that start with {}", shown(prefix)) };
        let count = format!("{}{}", if page.more { "more than " } else { "" }, keys(page.keys.len() as u64));
        let what = format!("this deletes all keys of the store {}{which}; that is now {count}", kv.store());
        confirm::deletion(&what, yes, ui)?;
    } else if prefix.is_empty() && !yes {
        // In a script, an empty prefix is most likely a variable that is not set.
        let what = format!("an empty prefix deletes all keys of the store {}", kv.store());
        return Err(CliError::new(Exit::Usage, what, "add --yes if you intend that").outcome(Outcome::NotApplied));
    }
    kv.delete_prefix(prefix).await.map_err(write_error)
}
