//! `quorate log pins` and `unpin`, and the list of pins that other commands show.

use super::find;
use super::output::{CliError, Exit, Outcome, Ui, thousands};
use super::shards::{ShardRow, Shards};
use super::table::table;
use super::target::{Logs, Target};
use super::{Global, confirm};
use clap::Args;
use quorate_client::client::Client;
use quorate_gateway::json::pins::{Pin, PinKind, read, summary};
use quorate_protocol::api::pins::check_pin_name;
use quorate_protocol::limits::{Illegal, printable};
use quorate_protocol::spelling;
use serde::Serialize;

/// Arguments of `quorate log unpin`.
#[derive(Debug, Args)]
pub(crate) struct UnpinArgs {
    /// The pin's name, as `quorate log pins` shows it
    #[arg(value_name = "NAME", value_parser = parse_name)]
    name: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: Target,
}

fn parse_name(text: &str) -> Result<String, Illegal> {
    check_pin_name(text).map(|()| text.to_owned())
}

/// Returns the rows that `status` and `log keep` print for `pins`.
pub(super) fn rows(pins: &[Pin]) -> impl Iterator<Item = String> {
    summary(pins).into_iter().map(|pin| format!("pinned by {pin}"))
}

#[derive(Serialize)]
struct PinsObject<'a> {
    v: u32,
    pins: &'a [Listed],
}

const HEADER: [&str; 5] = ["NAME", "KIND", "OFFSET", "RECORDS", "RETENTION"];

/// A pin, and the end of its log.
#[derive(Serialize)]
struct Listed {
    #[serde(flatten)]
    pin: Pin,
    #[serde(skip)]
    next: u64,
}

impl Listed {
    fn cells(&self) -> [String; 5] {
        let Self { pin, next } = self;
        [
            printable(&pin.name),
            pin.kind.as_str().into(),
            pin.offset.to_string(),
            thousands(next.saturating_sub(pin.offset)),
            if pin.blocks_retention { "blocked" } else { "-" }.into(),
        ]
    }
}

async fn read_listed(client: &Client) -> Result<Vec<Listed>, CliError> {
    let result = async { Ok((read(client).await?, client.barrier().await?)) }.await;
    let (pins, next): (Vec<Pin>, u64) = result.map_err(|error| find::error(error, false))?;
    Ok(pins.into_iter().map(|pin| Listed { pin, next }).collect())
}

pub(super) async fn list(global: &Global, target: &Target, ui: &Ui) -> Result<(), CliError> {
    let list = async |logs| match logs {
        Logs::One(log) => {
            let pins = read_listed(&log).await?;
            if ui.is_json() {
                return ui.json(&PinsObject { v: 1, pins: &pins });
            }
            ui.line(&table(HEADER, pins.iter().map(Listed::cells)))
        }
        Logs::Topic(shards) => {
            let pins = shards.each(read_listed).await;
            pins.print(("pins", &pins.rows_by(|listed| &listed.pin.name)), HEADER, |listed| listed.cells(), ui)
        }
    };
    target.run(global, ui, list).await
}

pub(super) async fn unpin(global: &Global, args: &UnpinArgs, ui: &Ui) -> Result<(), CliError> {
    let unpin = async |logs| match logs {
        Logs::One(log) => unpin_in_log(&log, args, ui).await,
        Logs::Topic(shards) => unpin_in_shards(&shards, args, ui).await,
    };
    args.target.run(global, ui, unpin).await
}

async fn read_before_change(client: &Client) -> Result<Vec<Pin>, CliError> {
    read(client).await.map_err(|error| find::error(error, false).outcome(Outcome::NotApplied))
}

async fn unpin_in_log(client: &Client, args: &UnpinArgs, ui: &Ui) -> Result<(), CliError> {
    let pins = read_before_change(client).await?;
    let pin = find_named(&pins, &args.name).map_err(|error| find::or_not_granted(error, client, &args.name))?;
    let what = format!("this removes {pin}, so that retention and trims can permanently delete its records");
    confirm::deletion(&what, args.yes, ui)?;
    ui.record_write(client.unpin(&args.name).await.map_err(find::idempotent_error))?;
    ui.note(&format!("removed {pin}"));
    if ui.is_json() { ui.json(&PinsObject { v: 1, pins: &[] }) } else { Ok(()) }
}

async fn unpin_in_shards(shards: &Shards, args: &UnpinArgs, ui: &Ui) -> Result<(), CliError> {
    let name = &args.name;
    let missing = || {
        let hint = format!("see `quorate log pins --topic {}`", shards.topic().name());
        let error = CliError::new(Exit::NotFound, format!("no shard has a pin {name}"), hint);
        find::or_not_granted(error, &shards.clients()[0], name).outcome(Outcome::NotApplied)
    };
    let find = async |shard: &Client| Ok(find_named(&read_before_change(shard).await?, name).ok().cloned());
    let pins = shards.each(find).await.found(missing)?;
    if pins.iter().next().is_some() {
        let what = "this removes these pins, so that retention and trims can permanently delete their records";
        confirm::deletion_with_details(&pins.details(|pin| Some(pin.to_string())), what, args.yes, ui)?;
    }
    let removed = pins.then(async |shard, pin| {
        ui.record_write(shard.unpin(name).await.map_err(find::idempotent_error)).map(|()| pin)
    });
    let removed = removed.await;
    removed.iter().for_each(|(shard, pin)| ui.note(&format!("shard {shard}: removed {pin}")));
    if ui.is_json() {
        return removed.print(("pins", &[] as &[ShardRow<Listed>]), HEADER, Listed::cells, ui);
    }
    removed.into_parts().1.into_result()
}

fn find_named<'a>(pins: &'a [Pin], name: &str) -> Result<&'a Pin, CliError> {
    let named = || pins.iter().filter(|pin| pin.kind == PinKind::Pin);
    named().find(|pin| pin.name == name).ok_or_else(|| {
        let hint = if pins.iter().any(|pin| pin.name == name) {
            format!("that is a machine: `quorate machine snapshot {name}` moves its pin, and `drop` removes it")
        } else {
            suggestion(name, named().map(|pin| pin.name.as_str()), "quorate log pins")
        };
        CliError::new(Exit::NotFound, format!("there is no pin {name}"), hint).outcome(Outcome::NotApplied)
    })
}

/// Returns the hint for an unknown `name`: the nearest of the `known` names, or the command that lists them.
pub(super) fn suggestion<'a>(name: &str, known: impl IntoIterator<Item = &'a str>, list: &str) -> String {
    spelling::nearest(name, known).map_or_else(|| format!("see `{list}`"), |nearest| format!("did you mean {nearest}?"))
}
