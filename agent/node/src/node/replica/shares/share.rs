//! A team's share of the bounded tables: its size, the names that count towards it, and the error when it is used up.

use crate::machine::teams::Prefixes;
use crate::machine::{State, access::AccessTable, keys::Keys};
use crate::node::failures::not_applied;
use crate::node::host::Host;
use quorate_protocol::access::{Resource, Right, TEAM_SHARE_PERCENT_DEFAULT};
use quorate_protocol::access::{share_of, team_of};
use quorate_protocol::api::{Code, Failure, allowances::Allowance};
use quorate_protocol::kafka_names::{self, members_key};
use quorate_protocol::limits::STREAMS_MAX;

/// The names that one share covers. The log does not record who created a stream, a key or a pin, so these count by
/// their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// The names that start with `TEAM/`, and the keys of the team's Kafka groups.
    Own,
    /// The names under all other prefixes that the team may write. They have a share of their own, so that another
    /// writer of such a prefix cannot use up the team's own share.
    Granted,
}

/// The share of the team that a request comes from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share<'a> {
    pub(crate) team: &'a str,
    percent: u8,
    table: Option<&'a AccessTable>,
}

impl<'a> Share<'a> {
    /// Returns the share of the team of `client`, or `None` if no share limits that client.
    #[inline]
    pub(crate) fn of(host: &'a Host, client: &'a str) -> Option<Self> {
        Self::of_member(host, client).filter(Self::is_limited)
    }

    #[inline]
    pub(crate) fn of_member(host: &'a Host, client: &'a str) -> Option<Self> {
        Some(Self::of_team(host, team_of(client)?))
    }

    pub(super) fn of_team(host: &'a Host, team: &'a str) -> Self {
        let table = host.access.as_ref();
        let percent = table.map_or(TEAM_SHARE_PERCENT_DEFAULT, AccessTable::team_share_percent);
        Self { team, percent, table }
    }

    #[cfg(test)]
    pub(crate) fn without_grants(team: &'a str, percent: u8) -> Self {
        Self { team, percent, table: None }
    }

    pub(super) fn is_limited(&self) -> bool {
        self.percent < 100
    }

    /// Returns how much of a table of this capacity the team may fill. It can always have one row.
    pub(crate) fn limit(&self, capacity: u64) -> u64 {
        share_of(capacity, self.percent)
    }

    /// Returns the scope of a name that the team may write.
    pub(crate) fn scope_of(&self, name: &str) -> Scope {
        if team_of(name) == Some(self.team) { Scope::Own } else { Scope::Granted }
    }

    /// Returns the prefixes of a scope. `store` is the store of keys, and empty for other kinds.
    pub(crate) fn prefixes(&self, scope: Scope, kind: Resource, store: &str) -> Prefixes {
        let Some(table) = self.table.filter(|_| scope == Scope::Granted) else {
            return [format!("{}/", self.team)].into_iter().collect();
        };
        let grants = table
            .grants_to(self.team)
            .filter(|grant| grant.right == Right::Write && grant.resource == kind && grant.store == store);
        grants.map(|grant| grant.prefix.clone()).filter(|prefix| self.scope_of(prefix) == Scope::Granted).collect()
    }

    /// Returns the scope of a key that is written by the team, or for it.
    pub(crate) fn scope_of_key(&self, store: &str, key: &str) -> Scope {
        if store == kafka_names::STORE && key.starts_with(&self.group_keys()) { Scope::Own } else { self.scope_of(key) }
    }

    /// Returns the size of the keys in a scope.
    pub(crate) fn key_bytes(&self, keys: &Keys, scope: Scope) -> u64 {
        keys.bytes_under(|store| {
            let prefixes = self.prefixes(scope, Resource::Key, store);
            if scope == Scope::Own && store == kafka_names::STORE {
                return prefixes.as_slice().iter().cloned().chain([self.group_keys()]).collect();
            }
            prefixes
        })
    }

    /// Returns the prefix of the keys of the team's Kafka groups.
    fn group_keys(&self) -> String {
        members_key(&format!("{}/", self.team))
    }

    /// Returns what the team may still write in each scope.
    pub(crate) fn allowances(&self, state: &State, kind: Resource, store: &str) -> [Allowance; 2] {
        [Scope::Own, Scope::Granted].map(|scope| {
            let prefixes = |store: &str| self.prefixes(scope, kind, store);
            let free = match kind == Resource::Key {
                true => self.limit(state.keys.bytes_max()) as i64 - self.key_bytes(&state.keys, scope) as i64,
                false => self.limit(STREAMS_MAX as u64) as i64 - state.log.count_streams(&prefixes(store)) as i64,
            };
            Allowance { prefixes: prefixes(store).as_slice().into(), free }
        })
    }

    /// Returns a value that changes whenever the grants do.
    pub(crate) fn grants_version(&self) -> u64 {
        self.table.map_or(0, AccessTable::version)
    }

    /// Returns the error for a request that needs more than the share of `capacity` `rows`, such as "streams".
    pub(crate) fn used_up(&self, code: Code, scope: Scope, (capacity, rows): (u64, &str), remedy: &str) -> Failure {
        let Self { team, percent, .. } = self;
        let under = if scope == Scope::Granted { " under its granted prefixes" } else { "" };
        let limit = self.limit(capacity);
        let what =
            format!("this exceeds the share of the team {team}: {limit} {rows}{under}, {percent}% of {capacity}");
        not_applied(code, what, format!("{remedy}, or ask an admin to raise the share with `quorate access share`"))
    }
}
