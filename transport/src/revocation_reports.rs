//! Decides when to believe other agents that report the local certificate as revoked.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_certs::AgentName;
use tokio::time::Instant;

/// How long reports are collected. Meanwhile, the other agents either report too, or connect.
const COLLECTION_TIME: Duration = Duration::from_secs(2);

/// The authenticated agents that have closed a connection because the local certificate is revoked.
#[derive(Debug, Default)]
pub(crate) struct RevocationReports {
    first_at: Option<Instant>,
    agents: BTreeSet<AgentName>,
}

impl RevocationReports {
    pub(crate) fn record(&mut self, now: Instant, agent: AgentName) {
        self.first_at.get_or_insert(now);
        self.agents.insert(agent);
    }

    /// Ends a collection that is due, and returns the reporting agents if they are credible. One agent could be lying,
    /// so it is believed only if no agent is `connected`.
    pub(crate) fn conclude(&mut self, now: Instant, connected: &[&AgentName]) -> Option<Vec<AgentName>> {
        self.first_at.take_if(|first| now.duration_since(*first) >= COLLECTION_TIME)?;
        let agents: Vec<_> =
            std::mem::take(&mut self.agents).into_iter().filter(|it| !connected.contains(&it)).collect();
        (agents.len() >= if connected.is_empty() { 1 } else { 2 }).then_some(agents)
    }
}
