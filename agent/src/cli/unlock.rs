//! `quorate unlock`: takes a lock from its holder.

use super::kv::StoreArg;
use super::output::{CliError, Exit, Outcome, Ui};
use super::record::printable_value;
use super::target::OneLog;
use super::{Global, confirm, find};
use clap::Args;
use quorate_client::client::{Kv, Repeat};
use quorate_protocol::kv::LockInfo;
use quorate_protocol::limits::{check_id, printable, shown};
use serde::Serialize;

const CHECK_HINT: &str = "`quorate locks` shows who holds it now";
const WARNING: &str =
    "The holder notices only at its next renewal. Until then, only the fencing token protects against it";

/// Arguments of `quorate unlock`.
#[derive(Debug, Args)]
#[command(after_help = format!("The first waiter gets the lock. {WARNING}. Needs the role admin."))]
pub(crate) struct UnlockArgs {
    /// The name of the lock
    #[arg(value_name = "NAME", value_parser = |text: &str| check_id("lock name", text).map(|()| text.to_owned()))]
    name: String,
    /// Only show the holder
    #[arg(long, env = "QUORATE_DRY_RUN", value_parser = super::switch())]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    store: StoreArg,
    #[command(flatten)]
    log: OneLog,
}

#[derive(Serialize)]
struct UnlockedObject<'a> {
    v: u32,
    name: &'a str,
    holder: &'a str,
    token: u64,
    released: bool,
}

pub(crate) async fn run(global: &Global, args: &UnlockArgs, ui: &Ui) -> Result<(), CliError> {
    let client = args.log.connect(global, ui).await?;
    let unlocked = unlock(&client.kv(&args.store.store), args, ui).await;
    client.close().await;
    let lock = unlocked?;
    if ui.is_json() {
        let LockInfo { name, holder, token, .. } = &lock;
        return ui.json(&UnlockedObject { v: 1, name, holder, token: *token, released: !args.dry_run });
    }
    ui.line(&format!("{} {}", if args.dry_run { "would take" } else { "took" }, describe(&lock)))
}

/// Ends the lease that the user was shown, and never a later one.
async fn unlock(kv: &Kv, args: &UnlockArgs, ui: &Ui) -> Result<LockInfo, CliError> {
    let unchanged = if args.dry_run { Outcome::None } else { Outcome::NotApplied };
    let lock = kv.holder(&args.name).await.map_err(|error| find::error(error, false).outcome(unchanged))?;
    let lock = lock.ok_or_else(|| {
        let what = format!("the lock {} of the store {} is not held", shown(&args.name), kv.store());
        CliError::new(Exit::NotFound, what, "`quorate locks` lists those that are").outcome(unchanged)
    })?;
    if args.dry_run {
        return Ok(lock);
    }
    confirm::deletion(&format!("this takes {}. {WARNING}", describe(&lock)), args.yes, ui)?;
    let released = kv.unlock(&lock.name, lock.token).await;
    let released = released.map_err(|error| find::request_error(error, Repeat::Unsafe(CHECK_HINT)));
    ui.record_write(released.and_then(|is_released| {
        let what = format!("the lock {} is no longer held with the token {}", shown(&lock.name), lock.token);
        is_released.then_some(()).ok_or_else(|| CliError::new(Exit::Conflict, what, CHECK_HINT).outcome(unchanged))
    }))?;
    Ok(lock)
}

fn describe(LockInfo { name, holder, token, value, .. }: &LockInfo) -> String {
    let value = if value.is_empty() { String::new() } else { format!(", value {}", printable_value(value)) };
    format!("the lock {} from {} (token {token}{value})", shown(name), printable(holder))
}
