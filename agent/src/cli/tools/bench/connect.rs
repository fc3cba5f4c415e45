//! Creates the benchmark's clients, and finds out whether they are connected to the leader.

use crate::cli::find;
use crate::cli::output::{CliError, Exit};
use quorate_client::client::{Client, ConnectOptions};

pub(super) fn connect_with(options: ConnectOptions) -> Result<Client, CliError> {
    Client::new(options).map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))
}

/// Returns whether the agent that `client` is connected to forwards appends, because it is not the leader.
pub(super) async fn is_forwarding(client: &Client) -> Result<bool, CliError> {
    let status = client.status().await.map_err(|e| find::error(e, false))?;
    Ok(status.leader.as_ref() != Some(&status.name))
}
