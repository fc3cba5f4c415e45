//! `quorate log remember`: shows or sets the deduplication window, during which the log recognises a retried append.

use super::find;
use super::output::{CliError, Ui};
use super::target::OneLog;
use super::{Global, confirm};
use clap::Args;
use quorate_protocol::api::RetentionRequest;
use quorate_protocol::duration;
use serde::Serialize;
use std::time::Duration;

/// Arguments of `quorate log remember`.
#[derive(Debug, Args)]
pub(crate) struct DedupWindowArgs {
    /// How long each idempotency key is remembered, such as 1h; the log holds up to 1,048,576 keys
    #[arg(long, env = "QUORATE_IDS", value_name = "SPAN", value_parser = seconds)]
    ids: Option<u32>,
    /// How long each producer is remembered after its last append; the log holds up to 65,536 producers
    #[arg(long, env = "QUORATE_PRODUCERS", value_name = "SPAN", value_parser = seconds)]
    producers: Option<u32>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    log: OneLog,
}

fn seconds(text: &str) -> Result<u32, String> {
    let span = duration::parse(text).map_err(|error| error.to_string())?;
    // The window must cover the clients' automatic retries, which last several seconds.
    u32::try_from(span.as_secs())
        .ok()
        .filter(|seconds| *seconds >= 60)
        .ok_or_else(|| "give 1m or more, and less than 136 years".into())
}

#[derive(Serialize)]
struct DedupWindowObject {
    v: u32,
    ids_s: u32,
    producers_s: u32,
}

/// Shows or sets the deduplication window.
pub(super) async fn run(global: &Global, args: &DedupWindowArgs, ui: &Ui) -> Result<(), CliError> {
    let client = args.log.connect(global, ui).await?;
    let current = client.keep(RetentionRequest::Show).await.map_err(find::idempotent_error)?.memory;
    let (id_s, producer_s) = (args.ids.unwrap_or(current.id_s), args.producers.unwrap_or(current.producer_s));
    let format_seconds = |seconds: u32| duration::written(Duration::from_secs(seconds.into()));
    if id_s < current.id_s || producer_s < current.producer_s {
        let what = format!(
            "from now on the log may forget ids after {} and producers after {}",
            format_seconds(id_s),
            format_seconds(producer_s)
        );
        confirm::proceed(&what, args.yes, ui)?;
    }
    let mut memory = current;
    memory.id_s = id_s;
    memory.producer_s = producer_s;
    if memory != current {
        ui.record_write(client.keep(RetentionRequest::Remember(memory)).await.map_err(find::idempotent_error))?;
    }
    if ui.is_json() {
        return ui.json(&DedupWindowObject { v: 1, ids_s: id_s, producers_s: producer_s });
    }
    ui.line(&format!(
        "ids        {}\nproducers  {} after their last append",
        format_seconds(id_s),
        format_seconds(producer_s)
    ))
}
