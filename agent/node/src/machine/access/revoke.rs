//! Applies revocations to the access table, and finds the keys that belong together through renewals.

use super::rows::{Credential, Detail, Revocation, Row};
use super::table::AccessTable;
use crate::machine::access_command::Rejection;
use quorate_protocol::access::{CredentialId, CredentialKind, LEVEL_RENEWAL_CHAINS, RevokeTarget, RowKey};
use quorate_raft::mutant;
use std::collections::{BTreeMap, BTreeSet};

impl AccessTable {
    pub(super) fn revoke(&mut self, target: &RevokeTarget, by: &str, level: u32) -> Result<(), Rejection> {
        target.check().map_err(Rejection::Invalid)?;
        let ids = self.covered_by(target, level);
        let chain = ids.iter().copied().find(|id| self.credential(id).and_then(Credential::key).is_some());
        let chain = chain.filter(|_| level >= LEVEL_RENEWAL_CHAINS && !matches!(target, RevokeTarget::Name(_)));
        ids.iter().for_each(|id| self.revoke_one(id, by, None));
        if let RevokeTarget::Name(name) = target {
            for id in self.ids(|it| it.by == *name && matches!(it.detail, Detail::JoinToken { uses_left: 1.., .. })) {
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
        #[deny(clippy::wildcard_enum_match_arm)]
        let named = match target {
            RevokeTarget::Name(name) => return self.ids(|it| it.owner.name == *name).into_iter().collect(),
            RevokeTarget::Id(short) => self
                .credentials_with(*short)
                .map(|it| it.id)
                .chain(self.revocations_of(target).map(|it| it.id))
                .collect(),
            RevokeTarget::Key { id, .. } => BTreeSet::from([*id]),
            _ => BTreeSet::new(),
        };
        if level >= LEVEL_RENEWAL_CHAINS && !mutant!(RenewalsNotRevoked) { self.with_renewals(named) } else { named }
    }

    /// Returns `ids`, and the keys that any of them was renewed from or to. An id without a row counts as a key.
    pub(crate) fn with_renewals(&self, ids: BTreeSet<CredentialId>) -> BTreeSet<CredentialId> {
        // The keys that were obtained with one join token do not belong together.
        let successors: BTreeSet<_> = self.credentials().filter_map(Credential::successor).collect();
        let is_key = |id: &CredentialId| {
            let kind = self.credential(id).map(Credential::kind).or(self.revocation(id).map(|it| it.kind));
            kind.map_or(ids.contains(id) || successors.contains(id), |kind| kind == CredentialKind::Key)
        };
        let mut links: BTreeMap<CredentialId, Vec<CredentialId>> = BTreeMap::new();
        for (id, key) in self.credentials().filter_map(|it| Some((it.id, it.key()?))) {
            for other in key.successor.into_iter().chain(key.origin.filter(is_key)) {
                links.entry(id).or_default().push(other);
                links.entry(other).or_default().push(id);
            }
        }
        let (mut found, mut pending) = (BTreeSet::new(), Vec::from_iter(ids));
        while let Some(id) = pending.pop() {
            found.insert(id);
            pending.extend(links.remove(&id).unwrap_or_default());
        }
        found
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn revocations_of<'a>(&'a self, target: &'a RevokeTarget) -> impl Iterator<Item = &'a Revocation> {
        let is_named = move |it: &&Revocation| match target {
            RevokeTarget::Name(name) => it.owner.name == *name || it.creator.as_ref() == Some(name),
            RevokeTarget::Id(short) => it.id.short() == *short,
            RevokeTarget::Key { id, .. } => it.id == *id,
            _ => false,
        };
        let chain = self.revocations().find(is_named).and_then(|it| it.chain);
        self.revocations().filter(move |it| is_named(it) || chain.is_some() && it.chain == chain)
    }

    pub(super) fn revoke_all(&mut self, by: &str, selects: impl Fn(&Credential) -> bool) {
        for id in self.ids(selects) {
            self.revoke_one(&id, by, None);
        }
    }

    fn revoke_one(&mut self, &id: &CredentialId, by: &str, creator: Option<String>) {
        let Some(it) = self.credential(&id) else { return };
        let (kind, owner, expires, by) = (it.kind(), it.owner.clone(), it.expires, by.into());
        self.remove(&RowKey::Credential(id));
        self.insert(Row::Revocation(Revocation { id, kind, owner, expires, by, creator, closes: None, chain: None }));
    }
}
