//! `quorate kv limit`: shows the size of all stores together, and sets their limit.

use super::arguments::Target;
use super::report::read_error;
use crate::cli::find;
use crate::cli::output::{CliError, Ui, bytes, thousands};
use bytesize::ByteSize;
use clap::Args;
use quorate_protocol::kv::{TOTAL_BYTES_MAX, Usage};
use serde::Serialize;

/// The smallest limit that needs no unit. A smaller number is probably a size whose unit was forgotten.
const PLAIN_BYTES_MIN: u64 = 65_536;

#[derive(Debug, Args)]
pub(super) struct LimitArgs {
    /// The new limit, such as 64MiB; at most 512MiB. Each key counts its name, its value and 64 more bytes. Needs the
    /// role admin
    #[arg(value_name = "SIZE", value_parser = parse_size)]
    size: Option<u64>,
}

fn parse_size(text: &str) -> Result<u64, String> {
    let size = text.parse::<ByteSize>().map_err(|_| "a size is a number with a unit, such as 64MiB")?.as_u64();
    if size > TOTAL_BYTES_MAX {
        return Err(format!("the limit can be at most {}MiB", TOTAL_BYTES_MAX >> 20));
    }
    if size < PLAIN_BYTES_MIN && !text.contains(|c: char| c.is_ascii_alphabetic()) {
        return Err(format!("add a unit, such as {size}MiB or {size}B"));
    }
    Ok(size)
}

#[derive(Serialize)]
struct UsageObject {
    v: u32,
    keys: u64,
    bytes: u64,
    bytes_max: u64,
    locks: u64,
    waiters: u64,
}

pub(super) async fn run(target: Target<'_>, args: &LimitArgs, ui: &Ui) -> Result<(), CliError> {
    let usage = target.with_client(async |client| {
        if let Some(size) = args.size {
            ui.record_write(client.set_kv_limit(size).await.map_err(find::idempotent_error))?;
        }
        client.kv(target.store).usage().await.map_err(read_error)
    });
    let Usage { keys, bytes: used, bytes_max, locks, waiters, .. } = usage.await?;
    if ui.is_json() {
        return ui.json(&UsageObject { v: 1, keys, bytes: used, bytes_max, locks, waiters });
    }
    ui.line(&format!("keys    {}", thousands(keys)))?;
    ui.line(&format!("size    {}", bytes(used)))?;
    ui.line(&format!("limit   {}", bytes(bytes_max)))?;
    ui.line(&format!("locks   {} held, {} waiting", thousands(locks), thousands(waiters)))?;
    if used > bytes_max {
        ui.note("the keys exceed the limit: nothing is deleted, but writes that would grow them are refused");
    }
    Ok(())
}
