//! The storage of the access table, and its queries.

use super::index::{Field, Index};
use super::items::{Ban, Expiries, SharedRow, TeamGrants};
use super::rows::{Credential, Head, Revocation, Row};
use crate::machine::access_command::Authority;
use crate::machine::paged_map::PagedMap;
use quorate_protocol::access::team_of;
use quorate_protocol::access::{CredentialId, Grant, Owner, Resource, Right, RowKey, TEAM_SHARE_PERCENT_DEFAULT};
use quorate_raft::NodeId;
use std::sync::Arc;

/// Who may connect, and what teams may do. Clones share the content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessTable {
    head: Arc<Head>,
    // Only `insert` and `remove` change the following fields, so that the indexes match the rows.
    pub(super) grants: PagedMap<Arc<TeamGrants>>,
    pub(super) credentials: PagedMap<Arc<Credential>>,
    pub(super) revocations: PagedMap<Arc<Revocation>>,
    pub(super) bans: PagedMap<Arc<Ban>>,
    credential_index: Index,
    revocation_index: Index,
    /// The credentials that are keys of agents, except those that expire like a client's.
    pub(super) agent_keys: PagedMap<Arc<Credential>>,
    /// The credentials that [can expire](Self::can_expire).
    pub(super) credential_expiries: Expiries,
    pub(super) revocation_expiries: Expiries,
}

impl AccessTable {
    /// Returns the part of the table that is not in rows, such as the version and the authorities.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// Returns a number that rises with each change. It is zero for a table that was never used.
    pub fn version(&self) -> u64 {
        self.head.version
    }

    /// Returns the open authority, or `None` if the cluster has an outside authority.
    pub fn authority(&self) -> Option<&Authority> {
        self.head.authorities.last()
    }

    /// Returns a key or token that is not revoked. It may have expired.
    pub fn credential(&self, id: &CredentialId) -> Option<&Credential> {
        self.credentials.get(&id.0).map(AsRef::as_ref)
    }

    /// Iterates over the keys and tokens that are not revoked. They may have expired.
    pub fn credentials(&self) -> impl Iterator<Item = &Credential> {
        self.credentials.iter().map(AsRef::as_ref)
    }

    /// Iterates over the keys of agents, except those of light agents that are not registered.
    pub fn agent_keys(&self) -> impl Iterator<Item = &Credential> {
        self.agent_keys.iter().map(AsRef::as_ref)
    }

    /// Returns the credentials whose ids start with `short`.
    pub fn credentials_with(&self, short: [u8; 8]) -> impl Iterator<Item = &Credential> {
        self.credentials.list(short.to_vec(), None).map(AsRef::as_ref)
    }

    /// Iterates over the credentials that have `field`, in the order of their ids.
    pub(crate) fn credentials_by(&self, field: Field<'_>) -> impl Iterator<Item = &Credential> {
        self.credential_index.find(&self.credentials, field)
    }

    /// Iterates over the keys of the agent `name`.
    pub(crate) fn keys_of_agent(&self, name: &str) -> impl Iterator<Item = &Credential> {
        self.credentials_by(Field::Owner(name)).filter(|it| it.is_agent_key())
    }

    /// Returns whether a key of an agent is bound to `node`.
    pub(crate) fn has_key_of_node(&self, node: NodeId) -> bool {
        self.credentials_by(Field::Node(node)).any(Credential::is_agent_key)
    }

    /// Iterates over the revocations that have `field`, in the order of their ids.
    pub(crate) fn revocations_by(&self, field: Field<'_>) -> impl Iterator<Item = &Revocation> {
        self.revocation_index.find(&self.revocations, field)
    }

    /// Returns the revocation of the credential `id`, if there is one.
    pub fn revocation(&self, id: &CredentialId) -> Option<&Revocation> {
        self.revocations.get(&id.0).map(AsRef::as_ref)
    }

    pub(crate) fn revocations(&self) -> impl Iterator<Item = &Revocation> {
        self.revocations.iter().map(AsRef::as_ref)
    }

    /// Returns the row that bans `name`, if there is one.
    pub(crate) fn ban(&self, name: &str) -> Option<Row> {
        self.bans.get(name.as_bytes()).map(|it| it.row())
    }

    /// Returns whether a certificate with this key and name (`NAME` or `TEAM/NAME`) must be refused.
    pub fn is_revoked(&self, key: &CredentialId, name: &str) -> bool {
        self.revocation(key).is_some() || self.bans.get(name.as_bytes()).is_some()
    }

    /// Returns whether the cluster issued `key` to `owner`. Under a closed authority, only such certificates count.
    pub fn is_listed(&self, key: &CredentialId, owner: &Owner, now: i64) -> bool {
        self.credential(key).is_some_and(|it| {
            // A holder can sign a new certificate for its newest key without changing the table.
            let is_current = it.expires >= now || it.is_member_key() && it.successor().is_none();
            it.key().is_some() && it.owner == *owner && is_current
        })
    }

    /// Returns whether `proof` may open a connection to join or renew. The leader decides about the request itself.
    pub fn may_enrol(&self, proof: &CredentialId, now: i64) -> bool {
        self.credential(proof)
            .is_some_and(|it| it.detail != super::rows::Detail::ApiToken && !self.has_expired(it, now))
    }

    /// Returns whether `credential` is of no more use at the time `now`.
    pub fn has_expired(&self, credential: &Credential, now: i64) -> bool {
        credential.expires < now && self.can_expire(credential)
    }

    /// Returns `false` for the two newest keys of an agent, with which it can renew at any time. It needs the older one
    /// if it never received the certificate for the newer.
    fn can_expire(&self, credential: &Credential) -> bool {
        let is_newest = |id| self.credential(&id).is_some_and(|next| next.successor().is_none());
        !(credential.is_member_key() && credential.successor().is_none_or(is_newest))
    }

    /// Returns whether `proof` is the key of an agent, or a join token for agents.
    pub fn is_for_agent(&self, proof: &CredentialId) -> bool {
        self.credential(proof).is_some_and(|it| it.owner.is_agent())
    }

    /// Returns whether an agent with this name has a listed key.
    pub(crate) fn has_agent_key(&self, name: &str) -> bool {
        self.keys_of_agent(name).next().is_some()
    }

    /// Returns the percentage of each shared table that one team can fill.
    pub fn team_share_percent(&self) -> u8 {
        self.head.team_share_percent.unwrap_or(TEAM_SHARE_PERCENT_DEFAULT)
    }

    /// Iterates over the teams that have a credential or a grant, with repetitions.
    pub(crate) fn teams(&self) -> impl Iterator<Item = &str> {
        self.credentials()
            .filter_map(|it| team_of(&it.owner.name))
            .chain(self.grants.iter().map(|all| all[0].0.team.as_str()))
    }

    /// Iterates over the grants that `team` has received.
    pub(crate) fn grants_to(&self, team: &str) -> impl Iterator<Item = &Grant> + use<'_> {
        self.grants.get(team.as_bytes()).into_iter().flat_map(|all| all.iter()).map(|it| &it.0)
    }

    /// Returns whether the agent `name` has a listed key, has registered as `node`, and has not departed.
    pub(crate) fn is_listed_agent(&self, node: NodeId, name: &str) -> bool {
        let is_its_key = |it: &Credential| it.key().is_some_and(|key| key.node == Some(node));
        !self.head.departed.contains(&node) && self.keys_of_agent(name).any(is_its_key)
    }

    /// Returns the links that accompany a certificate of the open authority, newest first.
    pub fn links(&self) -> impl Iterator<Item = &[u8]> {
        let authorities = &self.head.authorities;
        links_between(&authorities[authorities.partition_point(Authority::is_provisional)..])
    }

    /// Like [`links`](Self::links), but includes the link from the provisional authority. A founder that has missed
    /// the first rotation needs it, and a client without it would take its own certificate for outdated. Browsers do not
    /// support its signature.
    pub fn all_links(&self) -> impl Iterator<Item = &[u8]> {
        links_between(&self.head.authorities)
    }

    pub(crate) fn has_grant(&self, grant: &Grant) -> bool {
        self.grants.get(grant.team.as_bytes()).is_some_and(|all| search(all, grant).is_ok())
    }

    /// Returns whether `team` has `right` to `name`, as its owner or by a grant. `store` is empty except for keys.
    ///
    /// The team then has that right to every name that starts with `name`, too.
    pub fn allows(&self, team: &str, right: Right, (resource, store): (Resource, &str), name: &[u8]) -> bool {
        if name.strip_prefix(team.as_bytes()).is_some_and(|rest| rest.starts_with(b"/")) {
            return true;
        }
        let Some(grants) = self.grants.get(team.as_bytes()) else { return false };
        covers(grants, (resource, store, Right::Write), name)
            || right == Right::Read && covers(grants, (resource, store, Right::Read), name)
    }

    /// Iterates over the grants of `team` in ascending order.
    pub fn grants_of(&self, team: &str) -> impl Iterator<Item = &Grant> {
        self.grants.get(team.as_bytes()).into_iter().flat_map(|all| all.iter()).map(|it| &it.0)
    }

    /// Iterates over the prefixes that are granted to `team` with either right, and that start with `prefix`.
    pub fn granted_within<'a>(
        &'a self,
        team: &str,
        (resource, store): (Resource, &'a str),
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let grants = self.grants.get(team.as_bytes()).map_or(&[][..], |all| all.as_slice());
        [Right::Read, Right::Write].into_iter().flat_map(move |right| {
            let scope = (resource, store, right);
            let first = grants.partition_point(|it| order(&it.0) < (scope, prefix.as_bytes()));
            let following = grants[first..].iter().map(|it| &it.0);
            following
                .take_while(move |grant| order(grant).0 == scope && grant.prefix.starts_with(prefix))
                .map(|grant| grant.prefix.as_str())
        })
    }

    /// Iterates over all rows in the order of their keys.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Row> {
        self.rows_after(None)
    }

    /// Iterates over the rows whose keys are greater than `after`, in that order.
    pub(crate) fn rows_after(&self, after: Option<&RowKey>) -> impl Iterator<Item = Row> {
        let grants = self.grants.iter().flat_map(|all| all.iter()).skip_while(move |it| match after {
            Some(RowKey::Grant(last)) => it.0 <= *last,
            other => other.is_some(),
        });
        let highest_id = || Some(vec![u8::MAX; size_of::<CredentialId>()]);
        let (credential, revocation, ban) = match after {
            None | Some(RowKey::Grant(_)) => (None, None, None),
            Some(RowKey::Credential(id)) => (Some(id.0.to_vec()), None, None),
            Some(RowKey::Revocation(id)) => (highest_id(), Some(id.0.to_vec()), None),
            Some(RowKey::Ban(name)) => (highest_id(), highest_id(), Some(name.clone().into_bytes())),
        };
        grants
            .map(|it| Row::Grant { grant: it.0.clone(), by: it.1.clone() })
            .chain(self.credentials.list(Vec::new(), credential).map(|it| Row::Credential(Credential::clone(it))))
            .chain(self.revocations.list(Vec::new(), revocation).map(|it| Row::Revocation(Revocation::clone(it))))
            .chain(self.bans.list(Vec::new(), ban).map(|it| it.row()))
    }

    /// Returns the [head](Self::head) in order to change it.
    pub fn head_mut(&mut self) -> &mut Head {
        Arc::make_mut(&mut self.head)
    }

    /// Inserts a row, or replaces the one with its key.
    pub fn insert(&mut self, row: Row) {
        self.remove(&row.key());
        match row {
            Row::Grant { grant, by } => {
                let mut all = self.grants.remove(grant.team.as_bytes()).unwrap_or_default();
                let (Ok(at) | Err(at)) = search(&all, &grant);
                Arc::make_mut(&mut all).insert(at, Arc::new((grant, by)));
                self.grants.insert(all);
            }
            Row::Credential(it) => {
                let it = Arc::new(it);
                if it.is_member_key() {
                    self.agent_keys.insert(Arc::clone(&it));
                }
                self.credential_index.insert(&*it);
                self.credentials.insert(Arc::clone(&it));
                self.update_expiries(it.id);
            }
            Row::Revocation(it) => {
                self.revocation_expiries.insert(it.expires, it.id, it.counted_rows());
                self.revocation_index.insert(&it);
                self.revocations.insert(Arc::new(it));
            }
            Row::Ban { name, by } => self.bans.insert(Arc::new(Ban { name, by })),
        }
    }

    /// Removes a row, if it exists.
    pub fn remove(&mut self, key: &RowKey) {
        match key {
            RowKey::Grant(grant) => {
                let team = grant.team.as_bytes();
                let Some(all) = self.grants.get(team) else { return };
                let Ok(at) = search(all, grant) else { return };
                if all.len() == 1 {
                    self.grants.remove(team);
                } else {
                    self.grants.update(team, |all| Arc::make_mut(all).remove(at));
                }
            }
            RowKey::Credential(id) => {
                let Some(it) = self.credentials.remove(&id.0) else { return };
                self.agent_keys.remove(&id.0);
                self.credential_expiries.remove(it.expires, id);
                self.credential_index.remove(&*it);
                self.update_expiries(*id);
            }
            RowKey::Revocation(id) => {
                let Some(it) = self.revocations.remove(&id.0) else { return };
                self.revocation_expiries.remove(it.expires, id);
                self.revocation_index.remove(&*it);
            }
            RowKey::Ban(name) => drop(self.bans.remove(name.as_bytes())),
        }
    }

    /// Updates the index by expiry for the credential `id`, and for its predecessors, which depend on it.
    fn update_expiries(&mut self, id: CredentialId) {
        let mut expiries = std::mem::take(&mut self.credential_expiries);
        for it in self.credential(&id).into_iter().chain(self.credentials_by(Field::Successor(id))) {
            if self.can_expire(it) {
                expiries.insert(it.expires, it.id, it.counted_rows());
            } else {
                expiries.remove(it.expires, &it.id);
            }
        }
        self.credential_expiries = expiries;
    }
}

fn links_between(authorities: &[Authority]) -> impl Iterator<Item = &[u8]> {
    // The link of the oldest authority leads to one that is not among them.
    let links = authorities.iter().skip(1).rev().map(|authority| authority.link.as_slice());
    links.take_while(|link| !link.is_empty())
}

fn search(grants: &TeamGrants, grant: &Grant) -> Result<usize, usize> {
    grants.binary_search_by(|it| it.0.cmp(grant))
}

/// Returns the scope and the prefix of `grant`, by which the grants of a team are sorted.
fn order(grant: &Grant) -> ((Resource, &str, Right), &[u8]) {
    ((grant.resource, grant.store.as_str(), grant.right), grant.prefix.as_bytes())
}

/// Returns whether a grant in `scope` has a prefix of `name`.
///
/// Each step finds the greatest prefix that is not greater than `name`. If that does not match, any match is also a
/// prefix of the bytes that the two have in common.
fn covers(grants: &TeamGrants, scope: (Resource, &str, Right), mut name: &[u8]) -> bool {
    let mut candidates = grants.as_slice();
    loop {
        let end = candidates.partition_point(|it| order(&it.0) <= (scope, name));
        let Some((last, before)) = candidates[..end].split_last() else { return false };
        let (found, prefix) = order(&last.0);
        if found != scope {
            return false;
        }
        if name.starts_with(prefix) {
            return true;
        }
        let common = name.iter().zip(prefix).take_while(|(a, b)| a == b).count();
        (candidates, name) = (before, &name[..common]);
    }
}
