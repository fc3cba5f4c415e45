//! `quorate event`: broadcasts an event to all members.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Ui};
use clap::Args;
use quorate_client::client::Repeat;
use quorate_gateway::json::event::{DurableObject, SentObject};
use quorate_protocol::events;
use std::ffi::OsString;
use std::io::Read;

/// Arguments of `quorate event`.
#[derive(Debug, Args)]
pub(crate) struct EventArgs {
    /// The name of the event, such as deploy
    #[arg(value_name = "NAME")]
    name: String,
    /// The payload, up to 64 KiB; - reads it from stdin
    #[arg(value_name = "PAYLOAD|-", allow_negative_numbers = true, default_value = "", hide_default_value = true)]
    payload: OsString,
    /// If several events with this name arrive within a second, handlers receive only the last one
    #[arg(long, env = "QUORATE_COALESCE", value_parser = super::switch())]
    coalesce: bool,
    /// Append the event to the log, so that it is ordered and never lost. Needs a quorum; prints the offset
    #[arg(long, env = "QUORATE_DURABLE", conflicts_with = "coalesce", value_parser = super::switch())]
    durable: bool,
}

/// Sends the event, or appends it to the log with `--durable`.
pub(crate) async fn run(global: &Global, args: EventArgs, ui: &Ui) -> Result<(), CliError> {
    let payload = payload("event", &args.name, args.payload)?;
    let client = find::client(global, AgentTarget::Any)?;
    let failed = |error| find::request_error(error, Repeat::EVENT);
    if args.durable {
        let offset = ui.record_write(client.durable_event(&args.name, &payload).await.map_err(failed))?;
        client.close().await;
        return if ui.is_json() {
            ui.json(&DurableObject { v: 1, offset, deduped: None })
        } else {
            ui.line(&offset.to_string())
        };
    }
    let ltime = ui.record_write(client.event(&args.name, &payload, args.coalesce).await.map_err(failed))?;
    client.close().await;
    if ui.is_json() { ui.json(&SentObject { v: 1, ltime }) } else { Ok(()) }
}

/// Reads the payload of an event or query from the argument or from stdin, and validates it. `what` is "event" or
/// "query", for use in error messages.
pub(super) fn payload(what: &str, name: &str, argument: OsString) -> Result<Vec<u8>, CliError> {
    let payload = if argument == "-" {
        let mut payload = Vec::new();
        // Reading one byte more than the limit is enough to detect an oversized payload.
        let limit = events::PAYLOAD_BYTES_MAX as u64 + 1;
        let read = std::io::stdin().lock().take(limit).read_to_end(&mut payload);
        read.map_err(|error| CliError::system("cannot read stdin", &error, "check the source of the input"))?;
        payload
    } else {
        argument.into_encoded_bytes()
    };
    if let Err(why) = events::check(name, &payload) {
        let is_large = payload.len() > events::PAYLOAD_BYTES_MAX;
        let next = if is_large {
            "put large data into the log: `quorate append`"
        } else {
            "choose a short name, such as deploy"
        };
        return Err(CliError::new(Exit::Usage, format!("the {what} {why}"), next));
    }
    Ok(payload)
}
