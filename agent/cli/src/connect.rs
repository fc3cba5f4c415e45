//! Creates clients for the agents at known addresses.

use crate::output::{CliError, Exit};
use quorate_certs::Identity;
use quorate_client::client::{Client, ConnectOptions};
use std::sync::Arc;
use std::time::Duration;

/// Returns a client that starts at agent `first` (modulo the number of agents), and may fail over to the others.
pub fn failover(
    addrs: &[String],
    first: usize,
    identity: &Arc<Identity>,
    timeout: Duration,
) -> Result<Client, CliError> {
    let mut rotated = addrs.to_vec();
    rotated.rotate_left(first % addrs.len().max(1));
    create(ConnectOptions::new(rotated, identity.clone()).timeout(timeout))
}

/// Returns a client that stays with the first of `addrs` that responds.
pub fn pinned(addrs: &[String], identity: &Arc<Identity>, timeout: Duration) -> Result<Client, CliError> {
    create(ConnectOptions::new(addrs.to_vec(), identity.clone()).timeout(timeout).pinned())
}

fn create(options: ConnectOptions) -> Result<Client, CliError> {
    Client::new(options).map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))
}
