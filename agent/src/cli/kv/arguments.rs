//! The arguments that several commands for keys and locks share.

use crate::cli::Global;
use crate::cli::find::{self, AgentTarget};
use crate::cli::output::CliError;
use crate::cli::target::OneLog;
use clap::Args;
use quorate_cli::global::parse_store;
use quorate_client::client::Client;
use quorate_protocol::kv::{STORE_DEFAULT, check_key, check_prefix};
use quorate_protocol::limits::Illegal;

/// The flag that selects a store.
#[derive(Debug, Args)]
pub(in crate::cli) struct StoreArg {
    /// The store; each store has its own keys and locks
    #[arg(long, global = true, env = "QUORATE_STORE", value_name = "STORE", default_value = STORE_DEFAULT,
        value_parser = parse_store)]
    pub(in crate::cli) store: String,
}

pub(super) fn parse_key(text: &str) -> Result<String, Illegal> {
    check_key(text).map(|()| text.to_owned())
}

pub(in crate::cli) fn parse_prefix(text: &str) -> Result<String, Illegal> {
    check_prefix(text).map(|()| text.to_owned())
}

/// The store that a command uses.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) global: &'a Global,
    pub(super) log: &'a OneLog,
    pub(super) store: &'a str,
}

impl Target<'_> {
    /// Runs `command` with a new client, and closes the client afterwards.
    pub(super) async fn with_client<T>(
        self,
        command: impl AsyncFnOnce(&Client) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let client = self.log.resolve(&find::client(self.global, AgentTarget::Any)?).await?;
        let result = command(&client).await;
        client.close().await;
        result
    }
}
