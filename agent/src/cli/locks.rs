//! `quorate locks`: lists the locks that are held.

use super::Global;
use super::find;
use super::kv::{StoreArg, parse_prefix};
use super::output::{CliError, Ui};
use super::record::printable_value;
use super::table::table;
use super::target::OneLog;
use clap::Args;
use quorate_gateway::json::locks::LocksObject;
use quorate_gateway::json::record::Values;
use quorate_protocol::limits::printable;

/// Arguments of `quorate locks`.
#[derive(Debug, Args)]
pub(crate) struct LocksArgs {
    /// Only locks whose names start with this prefix
    #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true, value_parser = parse_prefix)]
    prefix: String,
    #[command(flatten)]
    store: StoreArg,
    #[command(flatten)]
    log: OneLog,
}

/// Prints the locks with their holders.
pub(crate) async fn run(global: &Global, args: &LocksArgs, ui: &Ui) -> Result<(), CliError> {
    let client = args.log.connect(global, ui).await?;
    let locks = client.kv(&args.store.store).locks(&args.prefix).await;
    client.close().await;
    let locks = locks.map_err(|error| find::error(error, false))?;
    if ui.is_json() {
        return ui.json(&LocksObject::new(&locks, Values::Json));
    }
    let rows = locks.iter().map(|lock| {
        let value = if lock.value.is_empty() { "-".into() } else { printable_value(&lock.value) };
        [printable(&lock.name), printable(&lock.holder), lock.token.to_string(), value, lock.waiters.to_string()]
    });
    ui.line(&table(["NAME", "HOLDER", "TOKEN", "VALUE", "WAITERS"], rows))
}
