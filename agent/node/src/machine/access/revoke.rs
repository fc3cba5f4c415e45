//! Applies revocations to the access table, and finds the keys that belong together through renewals.

use super::index::Field;
use super::rows::{Credential, Detail, Revocation, Row};
use super::table::AccessTable;
use crate::machine::access_command::Rejection;
use crate::machine::old_levels;
use quorate_protocol::access::{CredentialId, CredentialKind, RevokeTarget, RowKey};
use quorate_raft::mutant;
use std::collections::{BTreeMap, BTreeSet};

impl AccessTable {
    pub(super) fn revoke(&mut self, target: &RevokeTarget, by: &str, level: u32) -> Result<(), Rejection> {
        target.check().map_err(Rejection::Invalid)?;
        let ids = self.covered_by(target, level);
        let chain = ids.iter().copied().find(|id| self.credential(id).and_then(Credential::key).is_some());
        let chain = chain.filter(|_| old_levels::has_renewal_chains(level) && !matches!(target, RevokeTarget::Name(_)));
        ids.iter().for_each(|id| self.revoke_one(id, by, None));
        if let RevokeTarget::Name(name) = target {
            let is_usable = |it: &Credential| matches!(it.detail, Detail::JoinToken { uses_left: 1.., .. });
            for id in self.ids_by(Field::Creator(name), is_usable) {
                self.revoke_one(&id, by, Some(name.clone()));
            }
            if self.authority().is_none() && self.ban(name).is_none() {
                self.insert(Row::Ban { name: name.clone(), by: by.into() });
            }
        } else if let RevokeTarget::Key { id, owner, expires } = target.clone()
            && self.revocation(&id).is_none()
        {
            let (kind, by) = (CredentialKind::Key, by.into());
            self.insert(Row::Revocation(Revocation {
                id,
                kind,
                owner,
                expires,
                by,
                creator: None,
                closes: None,
                chain,
                detail: None,
            }));
        }
        for id in ids.iter().filter(|_| chain.is_some()) {
            let marked = self.revocation(id).map(|it| Revocation { chain, ..it.clone() });
            marked.into_iter().for_each(|it| self.insert(Row::Revocation(it)));
        }
        let revoked: Vec<Revocation> = self.revocations_of(target).cloned().collect();
        let is_banned = matches!(target, RevokeTarget::Name(name) if self.ban(name).is_some());
        if revoked.is_empty() && !is_banned {
            return Err(Rejection::Unknown);
        }
        let closes = self.authority().map(|authority| authority.generation);
        for revocation in revoked.into_iter().filter(|it| it.owner.is_agent() && it.closes.is_none()) {
            if self.head().holders.values().any(|holder| *holder == revocation.owner.name) {
                self.head_mut().is_rotation_due = !mutant!(RevokedHolderNotRotated);
                self.insert(Row::Revocation(Revocation { closes, ..revocation }));
            }
        }
        Ok(())
    }

    /// Returns the keys and tokens that revoking `target` covers at the feature level `level`, except the join tokens that
    /// a name has created. Some may be revoked already, or not listed.
    pub(crate) fn covered_by(&self, target: &RevokeTarget, level: u32) -> BTreeSet<CredentialId> {
        let named = match target {
            RevokeTarget::Name(name) => return self.credentials_by(Field::Owner(name)).map(|it| it.id).collect(),
            RevokeTarget::Id(short) => self
                .credentials_with(*short)
                .map(|it| it.id)
                .chain(self.revocations_of(target).map(|it| it.id))
                .collect(),
            RevokeTarget::Key { id, .. } => BTreeSet::from([*id]),
        };
        if old_levels::has_renewal_chains(level) && !mutant!(RenewalsNotRevoked) {
            self.with_renewals(named)
        } else {
            named
        }
    }

    /// Returns `ids`, and the keys that any of them was renewed from or to. An id without a row counts as a key.
    pub(crate) fn with_renewals(&self, ids: BTreeSet<CredentialId>) -> BTreeSet<CredentialId> {
        let predecessors = |id| self.credentials_by(Field::Successor(id));
        // The keys that were obtained with one join token do not belong together.
        let is_key = |id: &CredentialId| {
            let kind = self.credential(id).map(Credential::kind).or(self.revocation(id).map(|it| it.kind));
            kind.map_or_else(|| ids.contains(id) || predecessors(*id).next().is_some(), |it| it == CredentialKind::Key)
        };
        let mut found = BTreeSet::new();
        let mut pending = Vec::from_iter(ids.iter().copied());
        while let Some(id) = pending.pop() {
            if !found.insert(id) {
                continue;
            }
            if let Some(key) = self.credential(&id).and_then(Credential::key) {
                pending.extend(key.successor.into_iter().chain(key.origin.filter(is_key)));
            }
            pending.extend(predecessors(id).map(|it| it.id));
            if is_key(&id) {
                pending.extend(self.credentials_by(Field::Origin(id)).map(|it| it.id));
            }
        }
        found
    }

    /// Iterates over the revocations that `target` names, and over the chain of the first, in the order of their ids.
    pub(crate) fn revocations_of(&self, target: &RevokeTarget) -> impl Iterator<Item = &Revocation> {
        let named: Vec<&Revocation> = match target {
            RevokeTarget::Name(name) => {
                self.revocations_by(Field::Owner(name)).chain(self.revocations_by(Field::Creator(name))).collect()
            }
            RevokeTarget::Id(short) => self.revocations.list(short.to_vec(), None).map(AsRef::as_ref).collect(),
            RevokeTarget::Key { id, .. } => self.revocation(id).into_iter().collect(),
        };
        let chain = named.iter().min_by_key(|it| it.id).and_then(|it| it.chain);
        let chained = chain.into_iter().flat_map(|chain| self.revocations_by(Field::Chain(chain)));
        let by_id: BTreeMap<_, _> = named.into_iter().chain(chained).map(|it| (it.id, it)).collect();
        by_id.into_values()
    }

    /// Revokes the credentials that have `field` and that `selects` accepts.
    pub(super) fn revoke_all(&mut self, by: &str, field: Field<'_>, selects: impl Fn(&Credential) -> bool) {
        for id in self.ids_by(field, selects) {
            self.revoke_one(&id, by, None);
        }
    }

    pub(super) fn ids_by(&self, field: Field<'_>, selects: impl Fn(&Credential) -> bool) -> Vec<CredentialId> {
        self.credentials_by(field).filter(|it| selects(it)).map(|it| it.id).collect()
    }

    fn revoke_one(&mut self, &id: &CredentialId, by: &str, creator: Option<String>) {
        let Some(it) = self.credential(&id) else { return };
        let (kind, owner, expires, by) = (it.kind(), it.owner.clone(), it.expires, by.into());
        let detail = it.is_cluster_token().then(|| it.detail.clone());
        self.remove(&RowKey::Credential(id));
        self.insert(Row::Revocation(Revocation {
            id,
            kind,
            owner,
            expires,
            by,
            creator,
            closes: None,
            chain: None,
            detail,
        }));
    }
}
