//! `quorate transfer`: transfers leadership to another voter.
//!
//! The leader chooses the successor unless the operator names one.

use super::Global;
use super::find;
use super::output::{CliError, Exit, Ui};
use super::target::OneLog;
use clap::Args;
use quorate_client::client::Repeat;
use quorate_protocol::limits::{check_name, printable};
use serde::Serialize;

/// Arguments of `quorate transfer`.
#[derive(Debug, Args)]
pub(crate) struct TransferArgs {
    /// The new leader [default: the healthy voter that has the most entries]
    #[arg(value_name = "NAME")]
    name: Option<String>,
    #[command(flatten)]
    log: OneLog,
}

#[derive(Serialize)]
struct TransferObject<'a> {
    v: u32,
    from: &'a str,
    to: &'a str,
    ms: u64,
}

/// Requests the leadership transfer and prints the new leader.
pub(crate) async fn run(global: &Global, args: &TransferArgs, ui: &Ui) -> Result<(), CliError> {
    if let Some(name) = &args.name {
        check_name(name).map_err(|e| CliError::new(Exit::Usage, e.to_string(), "list names with `quorate members`"))?;
    }
    let client = args.log.connect(global, ui).await?;
    let done = client.transfer(args.name.as_deref()).await;
    let done = done.map_err(|error| {
        match find::request_error(error, Repeat::TRANSFER) {
            // `quorate members` shows only the voters of the main log.
            error if error.exit == Exit::Refused && args.name.is_some() && client.shard_number() > 0 => {
                CliError { hint: format!("{}; `quorate status` lists the voters of the shard", error.hint), ..error }
            }
            error => error,
        }
    });
    let done = ui.record_write(done)?;
    if ui.is_json() {
        ui.json(&TransferObject { v: 1, from: &done.from, to: &done.to, ms: done.ms })?;
    } else if done.from == done.to {
        ui.line(&format!("{} leads already", printable(&done.to)))?;
    } else {
        ui.line(&format!("{} leads  ({} ms)", printable(&done.to), done.ms))?;
    }
    client.close().await;
    Ok(())
}
