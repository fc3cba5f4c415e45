//! Validates and applies the commands of the access table.

use super::delta::Delta;
use super::index::Field;
use super::rows::{Credential, Detail, IssuedKey, Row};
use super::table::AccessTable;
use crate::machine::access_command::{AccessChange, AccessCommand, Authority, Issue, Rejection};
use crate::machine::old_levels;
use crate::machine::registry::Command;
use quorate_protocol::access::{
    AUTHORITIES_MAX, CredentialId, CredentialKind, NewToken, Owner, OwnerRole, ROWS_MAX, RowKey,
    TEAM_SHARE_PERCENT_DEFAULT,
};
use quorate_protocol::codec;
use quorate_raft::{NodeId, Wall, mutant};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub(super) const TEN_YEARS_SECS: u64 = 3_650 * 86_400;
const TOKEN_TTL_SECS: RangeInclusive<u64> = 1..=TEN_YEARS_SECS;
const CERT_TTL_SECS: RangeInclusive<u64> = 10..=TEN_YEARS_SECS;

impl AccessTable {
    /// Returns whether `change` would change the table at the feature level `level`, or why it cannot be applied.
    pub(crate) fn check(&self, change: &AccessChange, level: u32) -> Result<bool, Rejection> {
        self.after(change, level).map(|next| next.is_some())
    }

    /// Applies the command of a registry entry. `time` is that of the entry, and `level` the log's feature level.
    pub fn apply_registry_command(&mut self, time: Wall, level: u32, command: &Command) {
        match command {
            Command::Access(change) => self.apply_change(time, level, change),
            Command::Register(new) | Command::RegisterLight(new) => self.apply_registration(time, &new.name, new.node),
            Command::DropLight(nodes) => {
                for node in nodes {
                    if self.drop_keys(Field::Node(*node), Credential::is_agent_key) {
                        self.raise_version(time);
                    }
                }
            }
            Command::Depart { node } | Command::Forget { node, .. } | Command::Remove { node, .. } => {
                self.apply_departure(time, *node);
            }
            _ => {}
        }
    }

    /// Applies a committed change, unless it is rejected.
    pub(super) fn apply_change(&mut self, time: Wall, level: u32, change: &AccessChange) {
        if let Ok(Some(next)) = self.after(change, level) {
            *self = next;
            self.raise_version(time);
        }
    }

    /// Binds the keys of the agent `name` to the node that has registered under that name. The leader has checked that
    /// a new node proves one of them.
    fn apply_registration(&mut self, time: Wall, name: &str, node: NodeId) {
        let is_unbound = |key: &IssuedKey| key.node.is_none_or(|it| it != node && !self.head().departed.contains(&it));
        // Earlier holders of the name may have left any number of dropped keys, which must still expire.
        let needs_binding = |it: &&Credential| match it.key() {
            Some(key) if key.is_dropped => key.node == Some(node) && it.expires >= time.0 / 1_000_000,
            key => key.is_some_and(is_unbound),
        };
        let ids: Vec<_> = self.keys_of_agent(name).filter(needs_binding).map(|it| it.id).collect();
        for id in &ids {
            self.update_key(id, |key| (key.node, key.is_dropped) = (Some(node), false));
        }
        if !ids.is_empty() {
            self.raise_version(time);
        }
    }

    /// Records that `node` has left or was removed. Its keys stay valid until the leader retires it, because its votes
    /// may be needed to commit the configuration without it.
    pub(super) fn apply_departure(&mut self, time: Wall, node: NodeId) {
        if self.has_key_of_node(node) && self.head_mut().departed.insert(node) {
            self.raise_version(time);
        }
    }

    /// Sets the version to `time` in microseconds, or raises it by one if that is higher.
    pub fn raise_version(&mut self, time: Wall) {
        self.head_mut().version = u64::try_from(time.0).unwrap_or(0).max(self.version().saturating_add(1));
    }

    /// Returns the table after `change`, or `None` if that has no effect.
    fn after(&self, change: &AccessChange, level: u32) -> Result<Option<Self>, Rejection> {
        let mut next = self.clone();
        next.execute(change, level)?;
        if !next.has_changed_since(self) {
            return Ok(None);
        }
        // The whole of an imported table is within the limits, although the sum of some of its parts may not be.
        if matches!(change.command, AccessCommand::Import { .. }) {
            return Ok(Some(next));
        }
        // The clock may be wrong. A certificate whose row is gone would work again later, and no name would revoke it.
        let keeps_expired = old_levels::has_renewal_chains(level) && !mutant!(ExpiredCredentialsRemoved);
        next.remove_expired(change.now, if keeps_expired { ROWS_MAX } else { 0 });
        let rows_before = self.row_count(if keeps_expired { change.now } else { i64::MIN });
        if next.row_count(change.now) > ROWS_MAX.max(rows_before) {
            return Err(Rejection::Full);
        }
        next.limit_revocations(change.now)?;
        Ok(Some(next))
    }

    fn execute(&mut self, AccessChange { by, now, command }: &AccessChange, level: u32) -> Result<(), Rejection> {
        match command {
            AccessCommand::Init { authority, cert_ttl_secs, node, key, expires } => {
                if self.authority().is_some() {
                    return Err(Rejection::OtherAuthority);
                }
                check_cert_ttl(*cert_ttl_secs)?;
                let head = self.head_mut();
                head.authorities.push(authority.clone());
                head.holders.insert(*node, by.clone());
                head.cert_ttl_secs = *cert_ttl_secs;
                let issued = IssuedKey { node: Some(*node), ..new_key(authority.generation, *cert_ttl_secs, None) };
                let (owner, detail) = (Owner::new(by, OwnerRole::Agent), Detail::Key(issued));
                self.add(Credential { id: *key, owner, by: by.clone(), created: *now, expires: *expires, detail });
            }
            AccessCommand::AddToken(token) => self.add_token(token, by, *now)?,
            AccessCommand::Found { authority, cert_ttl_secs, founders, tokens } => {
                self.found(authority, *cert_ttl_secs, founders, *now)?;
                tokens.iter().try_for_each(|token| self.add_cluster_token(*token, *now))?;
            }
            AccessCommand::AddClusterToken(token) => self.add_cluster_token(*token, *now)?,
            AccessCommand::Issue(issue) => self.issue(issue, *now, level)?,
            AccessCommand::Reused(id) => {
                // The mark must outlive the copied key, so it is set on the successors too.
                let mut next = Some(*id);
                while let Some(id) = next.filter(|id| self.credential(id).is_some()) {
                    self.update_key(&id, |key| key.is_reused = true);
                    next = self.credential(&id).and_then(Credential::successor);
                }
            }
            AccessCommand::Revoke { target, .. } => self.revoke(target, by, level)?,
            AccessCommand::Retire { node } => {
                self.head_mut().departed.remove(node);
                self.revoke_all(by, Field::Node(*node), |_| true);
            }
            AccessCommand::Grant(grant) => {
                grant.check().map_err(Rejection::Invalid)?;
                if !self.has_grant(grant) {
                    self.insert(Row::Grant { grant: grant.clone(), by: by.clone() });
                }
            }
            AccessCommand::RemoveGrant(grant) => {
                grant.check().map_err(Rejection::Invalid)?;
                self.remove(&RowKey::Grant(grant.clone()));
            }
            &AccessCommand::SetShare(percent) => {
                if !(1..=100).contains(&percent) {
                    return Err(invalid("a team's share is 1 to 100 percent"));
                }
                self.head_mut().team_share_percent = (percent != TEAM_SHARE_PERCENT_DEFAULT).then_some(percent);
            }
            AccessCommand::ChangeDnsNames(change) => {
                self.authority().ok_or(Rejection::OutsideAuthority)?;
                self.head_mut().dns_names = change.applied_to(&self.head().dns_names).map_err(Rejection::Invalid)?;
            }
            AccessCommand::AddHolder { node, name } => {
                if !self.has_agent_key(name) {
                    return Err(Rejection::Unknown);
                }
                self.head_mut().holders.insert(*node, name.clone());
            }
            AccessCommand::Import { delta } => {
                let delta: Delta = codec::decode(delta, "access table").map_err(|why| invalid(&why.to_string()))?;
                let version = self.version();
                delta.overlay(self);
                self.head_mut().version = version.max(self.version());
            }
            AccessCommand::Rotate { authority, holders } => self.rotate(authority, holders)?,
        }
        Ok(())
    }

    fn add_token(&mut self, token: &NewToken, by: &str, now: i64) -> Result<(), Rejection> {
        let NewToken { id, owner, ttl_secs, join } = token;
        match join {
            Some(_) if owner.is_agent() && owner.name.is_empty() => {}
            _ if owner.is_agent() => return Err(invalid("only a join token without a name has the role agent")),
            _ => owner.check().map_err(Rejection::Invalid)?,
        }
        if !TOKEN_TTL_SECS.contains(ttl_secs) {
            return Err(invalid("a token is valid for at least a second, and at most ten years"));
        }
        let detail = match join {
            None => Detail::ApiToken,
            Some(terms) => {
                if self.authority().ok_or(Rejection::OutsideAuthority)?.generation != terms.generation {
                    return Err(Rejection::OtherAuthority);
                }
                if terms.uses == 0 {
                    return Err(invalid("a token needs at least one use"));
                }
                let cert_ttl_secs = terms.cert_ttl_secs.unwrap_or(self.head().cert_ttl_secs);
                check_cert_ttl(cert_ttl_secs)?;
                Detail::JoinToken { uses_left: terms.uses, cert_ttl_secs }
            }
        };
        let expires = later(now, *ttl_secs);
        let new = Credential { id: *id, owner: owner.clone(), by: by.into(), created: now, expires, detail };
        match self.credential(id) {
            None if self.revocation(id).is_some() => return Err(Rejection::Revoked),
            None => self.add(new),
            Some(known) if known.owner == new.owner && known.kind() == new.kind() => {}
            Some(_) => return Err(Rejection::Duplicate),
        }
        Ok(())
    }

    fn issue(&mut self, Issue { proof, key, name }: &Issue, now: i64, level: u32) -> Result<(), Rejection> {
        let generation = self.authority().ok_or(Rejection::OutsideAuthority)?.generation;
        if self.revocation(proof).is_some() || self.revocation(key).is_some() {
            return Err(Rejection::Revoked);
        }
        let origin = self.credential(proof).ok_or(Rejection::Unknown)?.clone();
        if self.has_expired(&origin, now) {
            return Err(Rejection::Expired);
        }
        if origin.key().and_then(|it| it.node).is_some_and(|node| self.head().departed.contains(&node)) {
            return Err(Rejection::Revoked);
        }
        if self.credential(key).is_some() {
            return self.reissue(proof, key, generation, now);
        }
        let (owner, issued) = match &origin.detail {
            Detail::ApiToken => return Err(Rejection::Unknown),
            Detail::JoinToken { uses_left: 0, .. } => return Err(Rejection::Used),
            &Detail::JoinToken { uses_left, cert_ttl_secs } => {
                let owner = self.admit_owner(&origin, name)?;
                let detail =
                    Detail::JoinToken { uses_left: uses_left - u32::from(!mutant!(TokenUseNotCounted)), cert_ttl_secs };
                self.add(Credential { detail, ..origin.clone() });
                (owner, new_key(generation, cert_ttl_secs, Some(*proof)))
            }
            Detail::ClusterToken { is_light: false } => {
                (self.admit_owner(&origin, name)?, new_key(generation, self.head().cert_ttl_secs, Some(*proof)))
            }
            Detail::ClusterToken { is_light: true } => {
                let issued =
                    IssuedKey { is_light: true, ..new_key(generation, self.head().cert_ttl_secs, Some(*proof)) };
                (self.admit_light_owner(name, now)?, issued)
            }
            Detail::Key(IssuedKey { successor: Some(_), .. }) if !mutant!(KeyRenewedTwice) => {
                return Err(Rejection::AlreadyRenewed);
            }
            Detail::Key(present) => {
                // A renewed key stays listed until it expires. Without this rule, any client could fill the table.
                let is_young = (origin.created..later(origin.created, present.cert_ttl_secs / 4)).contains(&now);
                if is_young && present.generation == generation && !origin.owner.is_agent() {
                    return Err(Rejection::TooEarly);
                }
                self.update_key(proof, |it| it.successor = Some(*key));
                (
                    origin.owner.clone(),
                    IssuedKey { generation, origin: Some(*proof), successor: None, ..present.clone() },
                )
            }
        };
        let mut expires = later(now, issued.cert_ttl_secs);
        // The clock has gone back. If it is behind, the certificate may have expired once it is corrected, and the client
        // must still be able to renew it. Later renewals inherit nothing, because the clock may have been ahead instead.
        if old_levels::has_renewal_chains(level) && now < origin.created && origin.key().is_some() && !owner.is_agent()
        {
            expires = expires.max(origin.expires);
        }
        self.add(Credential { id: *key, owner, by: origin.by, created: now, expires, detail: Detail::Key(issued) });
        Ok(())
    }

    /// Returns the owner of a key that `token` enrols. An agent chooses its `name`, whose earlier keys are revoked.
    fn admit_owner(&mut self, token: &Credential, name: &str) -> Result<Owner, Rejection> {
        let owner = if token.owner.is_agent() { Owner::new(name, OwnerRole::Agent) } else { token.owner.clone() };
        owner.check().map_err(Rejection::Invalid)?;
        if owner.is_agent() {
            self.revoke_all(&token.by, Field::Owner(&owner.name), Credential::is_agent_key);
        }
        Ok(owner)
    }

    /// Repeats the issue of a listed key, whose owner has not received a usable certificate.
    fn reissue(&mut self, proof: &CredentialId, id: &CredentialId, generation: u32, now: i64) -> Result<(), Rejection> {
        let mut listed = self.credential(id).ok_or(Rejection::Unknown)?.clone();
        let key = listed.key_mut().filter(|key| key.origin == Some(*proof)).ok_or(Rejection::Duplicate)?;
        if key.successor.is_some() {
            return Err(Rejection::AlreadyRenewed);
        }
        key.generation = generation;
        // The row must outlive every certificate for its key, so that revoking the name covers them.
        let expires = later(now, key.cert_ttl_secs);
        (listed.created, listed.expires) = (listed.created.min(now), listed.expires.max(expires));
        self.add(listed);
        Ok(())
    }

    fn rotate(&mut self, authority: &Authority, holders: &BTreeMap<NodeId, String>) -> Result<(), Rejection> {
        let open = self.authority().ok_or(Rejection::OutsideAuthority)?;
        if open == authority {
            return Ok(());
        }
        if open.generation.checked_add(1) != Some(authority.generation) {
            return Err(Rejection::OtherAuthority);
        }
        // A holder may have been revoked after it was sent the new key.
        if !holders.values().all(|name| self.has_agent_key(name)) {
            return Err(Rejection::Revoked);
        }
        // An ordinary join token pins the authority that is being closed.
        let survives = |it: &Credential| it.is_cluster_token() && !mutant!(RotationVoidsClusterTokens);
        for id in self.ids(|it| it.kind() == CredentialKind::JoinToken && !survives(it)) {
            self.remove(&RowKey::Credential(id));
        }
        let head = self.head_mut();
        head.authorities.push(authority.clone());
        head.authorities.drain(..head.authorities.len().saturating_sub(AUTHORITIES_MAX));
        (head.holders, head.is_rotation_due) = (holders.clone(), false);
        Ok(())
    }

    pub(super) fn ids(&self, selects: impl Fn(&Credential) -> bool) -> Vec<CredentialId> {
        self.credentials().filter(|it| selects(it)).map(|it| it.id).collect()
    }

    pub(super) fn add(&mut self, credential: Credential) {
        self.insert(Row::Credential(credential));
    }

    pub(super) fn update_key(&mut self, id: &CredentialId, change: impl FnOnce(&mut IssuedKey)) {
        let Some(mut credential) = self.credential(id).cloned() else { return };
        if let Some(key) = credential.key_mut() {
            change(key);
            self.add(credential);
        }
    }
}

pub(super) fn new_key(generation: u32, cert_ttl_secs: u64, origin: Option<CredentialId>) -> IssuedKey {
    IssuedKey {
        generation,
        cert_ttl_secs,
        origin,
        successor: None,
        is_reused: false,
        node: None,
        is_light: false,
        is_dropped: false,
    }
}

pub(super) fn later(time: i64, secs: u64) -> i64 {
    time.saturating_add_unsigned(secs)
}

fn invalid(why: &str) -> Rejection {
    Rejection::Invalid(why.into())
}

pub(super) fn check_cert_ttl(secs: u64) -> Result<(), Rejection> {
    if CERT_TTL_SECS.contains(&secs) {
        Ok(())
    } else {
        Err(invalid("a certificate is valid for at least ten seconds, and at most ten years"))
    }
}
