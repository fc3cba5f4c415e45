//! The changes with which a restore or a recovery carries the access table into a new log.

use super::apply::new_key;
use super::index::Field;
use super::rows::{Credential, Detail, IssuedKey};
use super::table::AccessTable;
use crate::machine::access_command::Authority;
use quorate_protocol::access::{CredentialId, CredentialKind, Owner, OwnerRole};
use quorate_raft::NodeId;

impl AccessTable {
    /// Removes all join tokens and API tokens.
    pub fn void_tokens(&mut self) {
        self.remove_credentials(|it| it.key().is_none());
    }

    /// Removes the cluster's own authority, with its keys and join tokens.
    pub fn remove_authority(&mut self) {
        self.remove_credentials(|it| it.kind() != CredentialKind::ApiToken);
        let head = self.head_mut();
        head.authorities.clear();
        head.holders.clear();
        head.departed.clear();
        head.is_rotation_due = false;
    }

    /// Makes `authority` the only one. It has no link, so no earlier certificate stays valid.
    pub fn replace_authority(&mut self, authority: Authority) {
        self.remove_authority();
        self.head_mut().authorities.push(authority);
    }

    /// Lists a key that the open authority has signed for the agent `name`, and revokes the earlier keys of that name.
    pub fn add_agent_key(&mut self, (node, name): (NodeId, &str), id: CredentialId, created: i64, expires: i64) {
        let owner = Owner::new(name, OwnerRole::Agent);
        self.revoke_all(name, Field::Owner(name), |it| it.owner == owner);
        let generation = self.authority().map_or(0, |open| open.generation);
        let key = IssuedKey { node: Some(node), ..new_key(generation, self.head().cert_ttl_secs, None) };
        self.head_mut().departed.remove(&node);
        self.add(Credential { id, owner, by: name.into(), created, expires, detail: Detail::Key(key) });
    }

    /// Records that all nodes except `node` have departed, so that the leader revokes their keys.
    pub fn depart_all_except(&mut self, node: NodeId) {
        let others: Vec<NodeId> = self.credentials().filter_map(|it| it.key()?.node).filter(|it| *it != node).collect();
        self.head_mut().departed.extend(others);
    }

    fn remove_credentials(&mut self, selects: impl Fn(&Credential) -> bool) {
        for id in self.ids(selects) {
            self.remove(&quorate_protocol::access::RowKey::Credential(id));
        }
    }
}
