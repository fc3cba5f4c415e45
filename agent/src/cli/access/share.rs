//! `quorate access share`: shows or sets how much of each shared table one team can fill.

use crate::cli::Global;
use crate::cli::find::{self, AgentTarget};
use crate::cli::output::{CliError, Ui};
use clap::Args;
use serde::Serialize;

/// Arguments of `quorate access share`.
#[derive(Debug, Args)]
#[command(
    after_help = "The share applies to streams, idempotency keys, producers, consumers, keys, locks, pins and worker \
                        groups, in the main log and in each shard. A team that already has more loses nothing."
)]
pub(crate) struct ShareArgs {
    /// The new share, from 1% to 100%; it is 25% at first
    #[arg(value_name = "PERCENT", value_parser = percent)]
    percent: Option<u8>,
}

#[derive(Serialize)]
struct ShareObject {
    v: u32,
    percent: u8,
}

fn percent(text: &str) -> Result<u8, &'static str> {
    let number = text.strip_suffix('%').unwrap_or(text).parse().ok();
    number.filter(|number| (1..=100).contains(number)).ok_or("write a whole number from 1 to 100, such as 25%")
}

pub(super) async fn run(global: &Global, args: &ShareArgs, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::Any)?;
    let result = match args.percent {
        Some(percent) => client.set_team_share(percent).await.map(|()| percent),
        None => client.team_share().await,
    };
    client.close().await;
    let percent = result.map_err(|error| find::error(error, args.percent.is_some()));
    let percent = if args.percent.is_some() { ui.record_write(percent)? } else { percent? };
    if ui.is_json() {
        return ui.json(&ShareObject { v: 1, percent });
    }
    ui.line(&format!("each team can fill {percent}% of each shared table"))
}
