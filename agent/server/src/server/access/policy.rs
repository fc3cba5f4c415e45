//! Presents the access table to TLS, which consults it in every handshake.

use crate::config::token::TokenSource;
use quorate_certs::{ClusterToken, Date, KeyHash, KeyStatus, Policy, Principal, Role};
use quorate_node::machine::access::AccessTable;
use quorate_protocol::access::{CredentialId, Owner, OwnerRole};
use std::sync::Arc;

/// Returns the policy that enforces `table`, and proves the cluster tokens of `tokens` to joining agents.
pub(in crate::server) fn of(table: &AccessTable, tokens: Option<Arc<TokenSource>>) -> Arc<dyn Policy> {
    Arc::new(TablePolicy { table: table.clone(), tokens })
}

struct TablePolicy {
    table: AccessTable,
    tokens: Option<Arc<TokenSource>>,
}

impl Policy for TablePolicy {
    fn authorities(&self) -> Vec<Vec<u8>> {
        self.table.head().authorities.iter().rev().map(|authority| authority.certificate.clone()).collect()
    }

    fn certificate_status(&self, key: &KeyHash, principal: &Principal) -> KeyStatus {
        let (id, owner) = (CredentialId(key.to_bytes()), owner_of(principal));
        if self.table.is_revoked(&id, &owner.name) {
            KeyStatus::Revoked
        } else if self.table.is_listed(&id, &owner, Date::now().unix()) {
            KeyStatus::Listed
        } else {
            KeyStatus::Unknown
        }
    }

    fn joining_status(&self, key: &KeyHash) -> KeyStatus {
        let id = CredentialId(key.to_bytes());
        if self.table.revocation(&id).is_some() {
            KeyStatus::Revoked
        } else if self.table.may_enrol(&id, Date::now().unix()) {
            KeyStatus::Listed
        } else {
            KeyStatus::Unknown
        }
    }

    fn is_for_agent(&self, key: &KeyHash) -> bool {
        self.table.is_for_agent(&CredentialId(key.to_bytes()))
    }

    fn cluster_tokens(&self) -> Vec<ClusterToken> {
        self.tokens.as_deref().map(TokenSource::cluster_tokens).unwrap_or_default()
    }
}

fn owner_of(principal: &Principal) -> Owner {
    let role = match principal.role() {
        _ if principal.is_agent() => OwnerRole::Agent,
        Role::Read => OwnerRole::Read,
        Role::Append => OwnerRole::Append,
        Role::Admin => OwnerRole::Admin,
    };
    Owner::new(principal.name(), role)
}
