//! `quorate kv get` and `quorate kv list`.

use super::arguments::{Target, parse_key, parse_prefix};
use super::report::read_error;
use crate::cli::output::{CliError, Exit, Ui, json_line};
use crate::cli::record::printable_value;
use crate::cli::tail::read_level;
use clap::Args;
use quorate_client::client::{ListBuilder, ReadLevel};
use quorate_gateway::json::keys::KeyObject;
use quorate_gateway::json::record::{ValueField, Values};
use quorate_protocol::kv::{KeyValue, Page};
use quorate_protocol::limits::{printable, shown};
use std::io::{self, IsTerminal};

/// The width beyond which a long key does not widen the column for all others.
const KEY_COLUMN_MAX: usize = 64;

#[derive(Debug, Args)]
struct ReadArg {
    /// Read consistency: linear (all writes acknowledged before this command), committed (needs no quorum, but may be
    /// stale) or after=REVISION (at least that revision)
    #[arg(long, value_name = "LEVEL", default_value = "linear", value_parser = read_level)]
    read: ReadLevel,
}

#[derive(Debug, Args)]
pub(super) struct GetArgs {
    /// The key
    #[arg(value_name = "KEY", value_parser = parse_key)]
    key: String,
    #[command(flatten)]
    level: ReadArg,
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Only keys that start with this prefix
    #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true, value_parser = parse_prefix)]
    prefix: String,
    /// Print only the keys, one per line
    #[arg(long)]
    keys_only: bool,
    /// Stop after this many keys
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Start after this key
    #[arg(long, value_name = "KEY", allow_hyphen_values = true, value_parser = parse_prefix)]
    after: Option<String>,
    #[command(flatten)]
    level: ReadArg,
}

pub(super) async fn get(target: Target<'_>, args: &GetArgs, ui: &Ui) -> Result<(), CliError> {
    let found = target.with_client(async |client| {
        client.kv(target.store).with_read_level(args.level.read).get(&args.key).await.map_err(read_error)
    });
    let Some(entry) = found.await? else {
        let what = format!("the store {} has no key {}", target.store, shown(&args.key));
        return Err(CliError::new(Exit::NotFound, what, "`quorate kv list` shows its keys"));
    };
    if ui.is_json() {
        ui.json(&KeyObject::new(&entry, ValueField::of(&entry.value)))
    } else if io::stdout().is_terminal() {
        let lines = entry.value.strip_suffix(b"\n").unwrap_or(&entry.value).split(|byte| *byte == b'\n');
        lines.into_iter().try_for_each(|line| ui.line(&printable_value(line)))
    } else {
        ui.data(&entry.value)
    }
}

pub(super) async fn list(target: Target<'_>, args: &ListArgs, ui: &Ui) -> Result<(), CliError> {
    let listed = target.with_client(async |client| {
        let kv = client.kv(target.store).with_read_level(args.level.read);
        let request = args.after.iter().fold(kv.list_builder(&args.prefix), ListBuilder::after);
        let request = if args.keys_only { request.keys_only() } else { request };
        let keys_max = args.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        request.snapshot(keys_max, usize::MAX).await.map_err(read_error)
    });
    let page = listed.await?;
    if ui.is_json() { print_json(&page, args.keys_only, ui) } else { print_text(&page, args.keys_only, ui) }
}

/// Prints one JSON object in pieces, so that the keys are not in memory twice.
fn print_json(page: &Page, keys_only: bool, ui: &Ui) -> Result<(), CliError> {
    ui.data(br#"{"v":1,"keys":["#)?;
    let mut separator = "";
    for entry in &page.keys {
        let object = KeyObject::listed(entry, (!keys_only).then_some(Values::Json));
        ui.data(std::mem::replace(&mut separator, ",").as_bytes())?;
        ui.data(json_line(&object)?.as_bytes())?;
    }
    let Page { next_revision: next, more, .. } = page;
    let revision = serde_json::json!(next.checked_sub(1));
    ui.data(format!("],\"revision\":{revision},\"next_revision\":{next},\"more\":{more}}}\n").as_bytes())
}

fn print_text(page: &Page, keys_only: bool, ui: &Ui) -> Result<(), CliError> {
    let (mut key_width, mut revision_width) = ("KEY".len(), "REVISION".len());
    for entry in &page.keys {
        key_width = key_width.max(entry.key.chars().count().min(KEY_COLUMN_MAX));
        revision_width = revision_width.max(entry.revision.checked_ilog10().unwrap_or(0) as usize + 1);
    }
    if !keys_only {
        ui.line(&format!("{:key_width$}  {:revision_width$}  VALUE", "KEY", "REVISION"))?;
    }
    let is_exact = keys_only && !io::stdout().is_terminal();
    for KeyValue { key, value, revision, .. } in &page.keys {
        // A script must get the exact keys. They cannot contain a line feed or another control character.
        let key = if is_exact { key.clone() } else { printable(key) };
        let line = match keys_only {
            true => format!("{key}\n"),
            false if value.is_empty() => format!("{key:key_width$}  {revision}\n"),
            false => format!("{key:key_width$}  {revision:<revision_width$}  {}\n", printable_value(value)),
        };
        ui.data(line.as_bytes())?;
    }
    if page.more {
        ui.note("more keys follow; to continue, give the last key to --after");
    }
    Ok(())
}
