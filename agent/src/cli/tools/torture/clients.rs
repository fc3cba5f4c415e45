//! The clients through which one worker of a torture run reaches the agents.

use super::notes::Shared;
use super::rng::SplitMix64;
use crate::cli::output::{CliError, Exit};
use quorate_client::client::Client;
use std::time::Duration;

/// Range of request timeouts in milliseconds. They are short, so that a client soon moves on to its next append and
/// each fault affects many appends.
pub(super) const TIMEOUT_MS: (u64, u64) = (300, 5_000);

/// The clients of one worker task: either one client that fails over between agents, or one client per agent that
/// connects only to that agent.
#[derive(Clone)]
pub(super) struct Clients {
    failover: Option<Client>,
    pinned: Vec<Client>,
}

impl Clients {
    /// Creates one client that starts at agent `failover_from` and fails over to the others. If `failover_from` is
    /// `None`, creates one client per agent instead, each without failover.
    pub(super) fn new(shared: &Shared, failover_from: Option<usize>) -> Result<Self, CliError> {
        let directory = &shared.directory;
        let request_timeout = Duration::from_millis(TIMEOUT_MS.1);
        Ok(match failover_from {
            Some(first) => {
                Self { failover: Some(directory.failover_client(first, request_timeout)?), pinned: Vec::new() }
            }
            None => {
                let agents = 0..directory.public.len();
                let pinned = agents.map(|agent| directory.pinned(agent, request_timeout)).collect::<Result<_, _>>()?;
                Self { failover: None, pinned }
            }
        })
    }

    /// Returns the corresponding clients of the shard `number`.
    pub(super) async fn of_shard(&self, number: u32) -> Result<Self, CliError> {
        let mut clients = Self { failover: None, pinned: Vec::new() };
        let failed = |e: quorate_client::client::ClientError| CliError::from_parts(Exit::Error, e.what_and_next());
        if let Some(client) = &self.failover {
            clients.failover = Some(client.shard(number).await.map_err(failed)?);
        }
        for client in &self.pinned {
            clients.pinned.push(client.shard(number).await.map_err(failed)?);
        }
        Ok(clients)
    }

    /// Picks the client for the next request. Also returns the index of its agent if the client connects to only one.
    pub(super) fn pick(&self, rng: &mut SplitMix64) -> (&Client, Option<usize>) {
        match &self.failover {
            Some(client) => (client, None),
            None => {
                let agent = rng.below(self.pinned.len() as u64) as usize;
                (&self.pinned[agent], Some(agent))
            }
        }
    }
}

pub(super) fn millis(rng: &mut SplitMix64, (from, to): (u64, u64)) -> Duration {
    Duration::from_millis(rng.log_between(from, to))
}
