//! `quorate kv get` and `quorate kv list`.

use super::arguments::{Target, parse_key, parse_prefix};
use super::report::read_error;
use crate::cli::output::{CliError, Exit, Ui, json_line};
use crate::cli::record::printable_value;
use crate::cli::tail::read_level;
use clap::Args;
use quorate_client::client::{ClientError, Kv, ListBuilder, ReadLevel};
use quorate_gateway::json::keys::KeyObject;
use quorate_gateway::json::record::{ValueField, Values};
use quorate_protocol::kv::{KeyValue, PAGE_KEYS_MAX, Page};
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

/// Reads a list one page at a time.
pub(super) struct Pages<'a> {
    /// The request for the next page, or `None` after the last one.
    request: Option<ListBuilder<'a>>,
    /// The number of keys that may still be returned.
    remaining: u64,
}

impl<'a> Pages<'a> {
    pub(super) fn of(kv: &'a Kv, prefix: &str) -> Self {
        Self { request: Some(kv.list_builder(prefix)), remaining: u64::MAX }
    }

    /// Returns the next page. There is always a first one, even if it is empty.
    pub(super) async fn next(&mut self) -> Result<Option<Page>, ClientError> {
        let Some(request) = self.request.take() else { return Ok(None) };
        let page = request.clone().limit(self.remaining.min(PAGE_KEYS_MAX.into()) as u32).page().await?;
        self.remaining = self.remaining.saturating_sub(page.keys.len() as u64);
        let last = page.keys.last().filter(|_| page.more && self.remaining > 0);
        self.request = last.map(|last| request.after(&last.key).not_before(page.next_revision));
        Ok(Some(page))
    }
}

pub(super) async fn list(target: Target<'_>, args: &ListArgs, ui: &Ui) -> Result<(), CliError> {
    let listed = target.with_client(async |client| {
        let kv = client.kv(target.store).with_read_level(args.level.read);
        let request = args.after.iter().fold(kv.list_builder(&args.prefix), ListBuilder::after);
        let request = if args.keys_only { request.keys_only() } else { request };
        let pages = Pages { request: Some(request), remaining: args.limit.unwrap_or(u64::MAX) };
        if ui.is_json() {
            print_json(pages, args.keys_only, ui).await
        } else {
            print_text(pages, args.keys_only, ui).await
        }
    });
    listed.await
}

/// Prints one JSON object in pieces, so that only one page is in memory.
async fn print_json(mut pages: Pages<'_>, keys_only: bool, ui: &Ui) -> Result<(), CliError> {
    let (mut first_next_revision, mut more, mut separator) = (None, false, "");
    while let Some(page) = pages.next().await.map_err(read_error)? {
        if first_next_revision.is_none() {
            first_next_revision = Some(page.next_revision);
            ui.data(br#"{"v":1,"keys":["#)?;
        }
        for entry in &page.keys {
            let object = KeyObject::listed(entry, (!keys_only).then_some(Values::Json));
            ui.data(std::mem::replace(&mut separator, ",").as_bytes())?;
            ui.data(json_line(&object)?.as_bytes())?;
        }
        more = page.more;
    }
    let next = first_next_revision.unwrap_or_default();
    let revision = serde_json::json!(next.checked_sub(1));
    ui.data(format!("],\"revision\":{revision},\"next_revision\":{next},\"more\":{more}}}\n").as_bytes())
}

/// Prints a table whose columns are as wide as the pages so far need.
async fn print_text(mut pages: Pages<'_>, keys_only: bool, ui: &Ui) -> Result<(), CliError> {
    let (mut key_width, mut revision_width, mut needs_header, mut more) = ("KEY".len(), "REVISION".len(), true, false);
    let is_exact = keys_only && !io::stdout().is_terminal();
    while let Some(page) = pages.next().await.map_err(read_error)? {
        for entry in &page.keys {
            key_width = key_width.max(entry.key.chars().count().min(KEY_COLUMN_MAX));
            revision_width = revision_width.max(entry.revision.checked_ilog10().unwrap_or(0) as usize + 1);
        }
        if std::mem::take(&mut needs_header) && !keys_only {
            ui.line(&format!("{:key_width$}  {:revision_width$}  VALUE", "KEY", "REVISION"))?;
        }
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
        more = page.more;
    }
    if more {
        ui.note("more keys follow; to continue, give the last key to --after");
    }
    Ok(())
}
