//! `quorate facts`: cluster-wide gossiped key-value pairs, which every side of a partition can read and write.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Ui};
use clap::{Args, Subcommand};
use quorate_protocol::limits::{printable, shown};
use quorate_protocol::shared_facts::{Fact, check_key};
use serde::Serialize;
use std::io::IsTerminal;

/// Arguments of `quorate facts`.
#[derive(Debug, Args)]
pub(crate) struct FactsArgs {
    #[command(subcommand)]
    command: Option<FactsCommand>,
}

#[derive(Debug, Subcommand)]
enum FactsCommand {
    /// Print the value of one fact; exits with 8 if there is none
    Get {
        /// The key
        #[arg(value_name = "KEY", value_parser = key)]
        key: String,
    },
    /// Write a fact
    Set {
        /// The key, such as limits/rate
        #[arg(value_name = "KEY", value_parser = key)]
        key: String,
        /// The value, up to 64 KiB of text
        #[arg(value_name = "VALUE", allow_hyphen_values = true)]
        value: String,
    },
    /// Delete a fact
    Delete {
        /// The key
        #[arg(value_name = "KEY", value_parser = key)]
        key: String,
    },
}

fn key(text: &str) -> Result<String, quorate_protocol::limits::Illegal> {
    check_key(text).map(|()| text.to_owned())
}

#[derive(Serialize)]
struct FactsObject<'a> {
    v: u32,
    facts: Vec<FactObject<'a>>,
}

#[derive(Serialize)]
struct ValueObject<'a> {
    v: u32,
    value: &'a str,
    #[serde(flatten)]
    fact: FactObject<'a>,
}

/// The JSON form of a fact (a gossiped key-value pair). Conflicting values are listed newest first, and null marks a
/// deletion.
#[derive(Serialize)]
struct FactObject<'a> {
    key: &'a str,
    values: Vec<Option<&'a str>>,
    writers: Vec<&'a str>,
    conflict: bool,
}

/// Lists all facts (gossiped key-value pairs), or gets, sets or deletes one.
pub(crate) async fn run(global: &Global, args: FactsArgs, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::Any)?;
    let (key, value) = match args.command {
        Some(FactsCommand::Set { key, value }) => (key, Some(value)),
        Some(FactsCommand::Delete { key }) => (key, None),
        reading => {
            let facts = client.shared_facts().await.map_err(|error| find::error(error, false))?;
            client.close().await;
            return if let Some(FactsCommand::Get { key }) = reading {
                get(ui, &facts, &key)
            } else {
                show(ui, &facts)
            };
        }
    };
    let fact = ui.record_write(client.write_fact(&key, value.as_deref()).await.map_err(find::idempotent_error))?;
    client.close().await;
    if ui.is_json() { show(ui, &[(key, fact)]) } else { Ok(()) }
}

/// Prints the latest value of the gossiped fact `key`: verbatim for scripts, escaped for a terminal.
fn get(ui: &Ui, facts: &[(String, Fact)], key: &str) -> Result<(), CliError> {
    let entry = facts.iter().find(|(fact_key, _)| fact_key == key);
    if entry.is_some_and(|(_, fact)| fact.is_conflict()) {
        ui.warn(
            "conflict",
            &format!(
                "the fact {key} has concurrent values, and the latest is used; write it again to resolve the conflict"
            ),
        );
    }
    let Some((entry, value)) = entry.and_then(|entry| Some((entry, entry.1.value()?))) else {
        return Err(CliError::new(
            Exit::NotFound,
            format!("there is no fact {}", shown(key)),
            "list them with `quorate facts`",
        ));
    };
    if ui.is_json() {
        ui.json(&ValueObject { v: 1, value, fact: object(entry) })
    } else if std::io::stdout().is_terminal() {
        value.split('\n').try_for_each(|line| ui.line(&printable(line)))
    } else {
        ui.data(format!("{value}\n").as_bytes())
    }
}

fn object((key, fact): &(String, Fact)) -> FactObject<'_> {
    let values = fact.values().iter().map(|value| value.value.as_deref()).collect();
    let writers = fact.values().iter().map(|value| value.writer.as_str()).collect();
    FactObject { key: key.as_str(), values, writers, conflict: fact.is_conflict() }
}

fn show(ui: &Ui, facts: &[(String, Fact)]) -> Result<(), CliError> {
    if ui.is_json() {
        return ui.json(&FactsObject { v: 1, facts: facts.iter().map(object).collect() });
    }
    for (key, fact) in facts {
        for value in fact.values() {
            let text = value.value.as_ref().map_or_else(|| "(deleted)".to_owned(), |text| printable(text));
            ui.line(&format!("{}  {text}  {}", printable(key), printable(&value.writer)))?;
        }
    }
    let conflicts: Vec<&str> =
        facts.iter().filter(|(_, fact)| fact.is_conflict()).map(|(key, _)| key.as_str()).collect();
    if !conflicts.is_empty() {
        ui.note(&format!(
            "{} was written concurrently by several agents; the first line is the latest value; to resolve the conflict, write it again",
            printable(&conflicts.join(", "))
        ));
    }
    Ok(())
}
