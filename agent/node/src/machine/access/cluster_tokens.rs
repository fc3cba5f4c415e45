//! Applies the commands about cluster tokens: founding a cluster with one, and adding one.

use super::apply::{TEN_YEARS_SECS, check_cert_ttl, later, new_key};
use super::rows::{Credential, Detail, IssuedKey};
use super::table::AccessTable;
use crate::machine::access_command::{Authority, Founder, Rejection};
use quorate_protocol::access::{NewClusterToken, Owner, OwnerRole};
use quorate_raft::mutant;

impl AccessTable {
    /// Returns whether the table has an authority whose key no token reveals.
    pub fn is_founded(&self) -> bool {
        self.authority().is_some_and(|open| !open.is_provisional())
    }

    /// Iterates over the cluster tokens that are not revoked.
    pub fn cluster_tokens(&self) -> impl Iterator<Item = &Credential> {
        self.credentials_by(super::Field::Owner("")).filter(|it| it.is_cluster_token())
    }

    /// Lists the provisional `authority` and the keys that it has signed for the `founders`. The authority has no
    /// holders, because the leader signs nothing with it but the link to its successor.
    pub(super) fn found(
        &mut self,
        authority: &Authority,
        cert_ttl_secs: u64,
        founders: &[Founder],
        now: i64,
    ) -> Result<(), Rejection> {
        if self.authority().is_some() {
            return Err(Rejection::OtherAuthority);
        }
        check_cert_ttl(cert_ttl_secs)?;
        let head = self.head_mut();
        head.authorities.push(authority.clone());
        head.cert_ttl_secs = cert_ttl_secs;
        head.is_rotation_due = !mutant!(ProvisionalAuthorityKept);
        for Founder { node, name, key } in founders {
            let issued = IssuedKey { node: Some(*node), ..new_key(authority.generation, cert_ttl_secs, None) };
            self.add(Credential {
                id: *key,
                owner: Owner::new(name, OwnerRole::Agent),
                by: name.clone(),
                created: now,
                expires: later(now, cert_ttl_secs),
                detail: Detail::Key(issued),
            });
        }
        Ok(())
    }

    /// Lists a token without a creator, so that revoking a name never revokes the token of a whole fleet.
    pub(super) fn add_cluster_token(&mut self, token: NewClusterToken, now: i64) -> Result<(), Rejection> {
        self.authority().ok_or(Rejection::OutsideAuthority)?;
        let (id, detail) = (token.id, Detail::ClusterToken { is_light: token.is_light });
        match self.credential(&id) {
            None if self.revocation(&id).is_some() => return Err(Rejection::Revoked),
            Some(known) if known.detail != detail => return Err(Rejection::Duplicate),
            Some(known) if known.expires >= now => {}
            _ => {
                let (owner, expires) = (Owner::new("", OwnerRole::Agent), later(now, TEN_YEARS_SECS));
                self.add(Credential { id, owner, by: String::new(), created: now, expires, detail });
            }
        }
        Ok(())
    }
}
