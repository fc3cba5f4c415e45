//! Attributes the rows of shared tables to teams: by the client that wrote them, or by the prefixes of their names.

use quorate_protocol::access::team_of;
use quorate_protocol::kafka_names;
use quorate_protocol::kv::locks::LockName;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Returns the name whose team a lease of `client` counts for. An agent holds the lock of a Kafka group for its team.
pub(super) fn lease_owner<'a>(lock: &'a LockName, client: &'a str) -> &'a str {
    if lock.store == kafka_names::STORE && team_of(client).is_none() { &lock.name } else { client }
}

/// The number of rows that each team has in one table. Clients without a team are not counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TeamCounts(Arc<BTreeMap<Box<str>, u64>>);

impl TeamCounts {
    pub(crate) fn get(&self, team: &str) -> u64 {
        self.0.get(team).copied().unwrap_or(0)
    }

    /// Iterates over the teams that have a row.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(|team| &**team)
    }

    /// Counts a new row of `client`.
    pub(crate) fn add(&mut self, client: &str) {
        if let Some(team) = team_of(client) {
            *Arc::make_mut(&mut self.0).entry(team.into()).or_default() += 1;
        }
    }

    /// Stops counting a row of `client`.
    pub(crate) fn remove(&mut self, client: &str) {
        let Some(team) = team_of(client) else { return };
        let counts = Arc::make_mut(&mut self.0);
        match counts.get_mut(team) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(team)),
        }
    }
}

/// Sorted prefixes of which none starts with another, so that a name matches at most one.
#[derive(Debug)]
pub(crate) struct Prefixes(Vec<String>);

impl Prefixes {
    pub(crate) fn as_slice(&self) -> &[String] {
        &self.0
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        let after = self.0.partition_point(|prefix| prefix.as_str() <= name);
        self.0[..after].last().is_some_and(|prefix| name.starts_with(prefix))
    }
}

impl FromIterator<String> for Prefixes {
    fn from_iter<I: IntoIterator<Item = String>>(prefixes: I) -> Self {
        let mut prefixes: Vec<String> = prefixes.into_iter().collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        Self(prefixes)
    }
}
