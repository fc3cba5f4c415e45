//! The clients through which one worker of a torture run reaches the agents.

use super::notes::Shared;
use super::rng::Rng;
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
    all: Vec<Client>,
    is_pinned: bool,
}

impl Clients {
    /// Creates one client that starts at agent `failover_from` and fails over to the others. If `failover_from` is
    /// `None`, creates one client per agent instead, each without failover.
    pub(super) fn new(shared: &Shared, failover_from: Option<usize>) -> Result<Self, CliError> {
        let directory = &shared.directory;
        let timeout = Duration::from_millis(TIMEOUT_MS.1);
        let all = match failover_from {
            Some(first) => vec![directory.failover_client(first, timeout)?],
            None => (0..directory.public.len()).map(|i| directory.pinned(i, timeout)).collect::<Result<_, _>>()?,
        };
        Ok(Self { all, is_pinned: failover_from.is_none() })
    }

    /// Returns the corresponding clients of the shard `number`.
    pub(super) async fn of_shard(&self, number: u32) -> Result<Self, CliError> {
        let mut clients = self.clone();
        for client in &mut clients.all {
            *client = client.shard(number).await.map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))?;
        }
        Ok(clients)
    }

    /// Picks the client for the next request. Also returns the index of its agent if the client connects to only one.
    pub(super) fn pick(&self, rng: &mut Rng) -> (&Client, Option<usize>) {
        let agent = self.is_pinned.then(|| rng.below(self.all.len() as u64) as usize);
        (&self.all[agent.unwrap_or(0)], agent)
    }
}

pub(super) fn millis(rng: &mut Rng, (from, to): (u64, u64)) -> Duration {
    Duration::from_millis(rng.log_between(from, to))
}
