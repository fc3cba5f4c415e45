//! `quorate kv`: dispatches the commands for the key-value store.

mod arguments;
mod dump;
mod export;
mod import;
mod input;
mod limit;
mod read;
mod report;
mod txn;
mod watch;
mod write;

use super::Global;
use super::output::{CliError, Ui};
use super::target::OneLog;
use arguments::Target;
pub(super) use arguments::{StoreArg, parse_prefix};
use clap::{Args, Subcommand};

/// Arguments of `quorate kv`.
#[derive(Debug, Args)]
pub(crate) struct KvArgs {
    #[command(flatten)]
    store: StoreArg,
    #[command(flatten)]
    log: OneLog,
    #[command(subcommand)]
    command: KvCommand,
}

#[derive(Debug, Subcommand)]
enum KvCommand {
    /// Print the value of a key; exits with 8 if it does not exist
    Get(read::GetArgs),
    /// Write a key, and print its new revision
    Put(write::PutArgs),
    /// Write a key only if it does not exist; exits with 5 if it does
    Create(write::WriteArgs),
    /// Delete a key, or all keys with a prefix
    Delete(write::DeleteArgs),
    /// List keys with their revisions and values
    List(read::ListArgs),
    /// Print each change of the keys with a prefix
    Watch(watch::WatchArgs),
    /// Run the transaction that stdin describes in JSON; exits with 5 if a comparison fails
    #[command(after_help = txn::HELP)]
    Txn,
    /// Export keys as JSON lines
    Export(export::ExportArgs),
    /// Write the keys from `quorate kv export`, `consul kv export` or `etcdctl get --prefix -w json`
    Import(import::ImportArgs),
    /// Show the size of all stores together, or set their limit
    Limit(limit::LimitArgs),
}

pub(crate) async fn run(global: &Global, args: KvArgs, ui: &Ui) -> Result<(), CliError> {
    args.log.prepare("a store belongs to one log", ui)?;
    let target = Target { global, log: &args.log, store: &args.store.store };
    match args.command {
        KvCommand::Get(args) => read::get(target, &args, ui).await,
        KvCommand::Put(args) => write::put(target, args, ui).await,
        KvCommand::Create(args) => write::create(target, args, ui).await,
        KvCommand::Delete(args) => write::delete(target, &args, ui).await,
        KvCommand::List(args) => read::list(target, &args, ui).await,
        KvCommand::Watch(args) => watch::run(target, &args, ui).await,
        KvCommand::Txn => txn::run(target, ui).await,
        KvCommand::Export(args) => export::run(target, &args, ui).await,
        KvCommand::Import(args) => import::run(target, &args, ui).await,
        KvCommand::Limit(args) => limit::run(target, &args, ui).await,
    }
}
