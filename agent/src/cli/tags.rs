//! `quorate tags`: shows or changes the tags of one agent.
//!
//! The agent that owns the tags applies the change, persists it, and gossips it to all members.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Ui};
use super::pair;
use clap::Args;
use quorate_client::client::TagsChange;
use quorate_protocol::limits::{check_tags, printable};
use serde::Serialize;
use std::collections::BTreeMap;

/// Arguments of `quorate tags`.
#[derive(Debug, Args)]
pub(crate) struct TagsArgs {
    /// The name of the agent [default: the agent that this command connects to]
    #[arg(value_name = "NAME", value_parser = super::name)]
    name: Option<String>,
    /// Set the tag KEY to VALUE; may be repeated
    #[arg(long, env = "QUORATE_SET", value_name = "KEY=VALUE", value_parser = pair)]
    set: Vec<(String, String)>,
    /// Delete the tag KEY; may be repeated
    #[arg(long, env = "QUORATE_DELETE", value_name = "KEY", value_parser = key)]
    delete: Vec<String>,
}

/// Parses the key of `--delete`. Rejects `key=value` as ambiguous, instead of guessing that the key alone is meant.
fn key(text: &str) -> Result<String, String> {
    if let Some((key, _)) = text.split_once('=') {
        return Err(format!("give only the key: --delete {key}"));
    }
    let single_tag = BTreeMap::from([(text.to_owned(), String::new())]);
    check_tags(&single_tag).map(|()| text.to_owned()).map_err(|e| e.to_string())
}

#[derive(Serialize)]
struct TagsObject<'a> {
    v: u32,
    name: &'a str,
    tags: &'a BTreeMap<String, String>,
    notes: &'a [String],
}

/// Applies the requested change, if any, and prints the agent's tags.
pub(crate) async fn run(global: &Global, args: &TagsArgs, ui: &Ui) -> Result<(), CliError> {
    let change = change(args)?;
    // Without NAME, the command applies to the agent that it connects to, so that agent must be unambiguous. With NAME,
    // any agent can forward the request.
    let target = if args.name.is_some() { AgentTarget::Any } else { AgentTarget::One };
    let client = find::client(global, target)?;
    let failed = |e| if change.is_empty() { find::error(e, false) } else { find::idempotent_error(e) };
    let response = client.tags(args.name.as_deref(), &change).await.map_err(failed);
    let response = if change.is_empty() { response? } else { ui.record_write(response)? };
    client.close().await;
    if ui.is_json() {
        return ui.json(&TagsObject { v: 1, name: &response.name, tags: &response.tags, notes: &response.notes });
    }
    for (key, value) in &response.tags {
        ui.line(&format!("{}={}", printable(key), printable(value)))?;
    }
    response.notes.iter().for_each(|note| ui.note(&printable(note)));
    if response.tags.is_empty() {
        ui.note(&format!("{} has no tags; set one with `quorate tags --set KEY=VALUE`", printable(&response.name)));
    }
    Ok(())
}

/// Builds and validates the requested change. The agent does the remaining validation, since only it knows its current
/// tags.
fn change(args: &TagsArgs) -> Result<TagsChange, CliError> {
    let usage = |what: String, hint: &str| CliError::new(Exit::Usage, what, hint);
    let mut set = BTreeMap::new();
    for (key, value) in &args.set {
        if set.insert(key.clone(), value.clone()).is_some() {
            return Err(usage(format!("the tag {} is set twice", printable(key)), "use each key once"));
        }
    }
    if let Some(key) = args.delete.iter().find(|key| set.contains_key(*key)) {
        return Err(usage(format!("the tag {} is both set and deleted", printable(key)), "use only one of them"));
    }
    check_tags(&set).map_err(|e| usage(e.to_string(), "write it as --set key=value"))?;
    Ok(TagsChange { set, delete: args.delete.clone() })
}
