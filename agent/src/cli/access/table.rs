//! `quorate access`: selects the subcommand.

use super::{list, share};
use crate::cli::Global;
use crate::cli::output::{CliError, Ui};
use clap::Subcommand;

/// Subcommands of `quorate access`.
#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// List the keys and tokens that the cluster has issued or revoked, and the grants of teams
    List,
    /// Show or set how much of each shared table one team can fill
    Share(share::ShareArgs),
}

pub(crate) async fn run(global: &Global, command: &AccessCommand, ui: &Ui) -> Result<(), CliError> {
    match command {
        AccessCommand::List => list::run(global, false, ui).await,
        AccessCommand::Share(args) => share::run(global, args, ui).await,
    }
}
