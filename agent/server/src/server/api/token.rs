//! Authenticates the bearer of an API token against the access table.

use quorate_certs::{ApiToken, ClusterId, Date, KeyHash, Principal};
use quorate_node::machine::access::{AccessTable, Detail};
use quorate_protocol::access::CredentialId;

/// The reason why an API token is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::server) enum TokenRefusal {
    #[error("the cluster does not know the token; it may have expired")]
    Unknown,
    #[error("the token expired at {0}")]
    Expired(Date),
    #[error("the token was revoked")]
    Revoked,
}

/// Returns the client that `token` identifies.
pub(in crate::server) fn authenticate(
    table: &AccessTable,
    cluster: ClusterId,
    token: &ApiToken,
    now: Date,
) -> Result<Principal, TokenRefusal> {
    let id = CredentialId(token.hash().to_bytes());
    // Search by the short id, which is public, and compare the whole hash in constant time.
    let found = table.credentials_with(id.short()).find(|it| token.matches(&KeyHash::from_bytes(it.id.0)));
    // The id of a key is the hash of public bytes, which must not work as a secret.
    let Some(credential) = found.filter(|it| it.detail == Detail::ApiToken) else {
        return Err(if table.revocation(&id).is_some() { TokenRefusal::Revoked } else { TokenRefusal::Unknown });
    };
    if credential.expires < now.unix() {
        return Err(TokenRefusal::Expired(Date::from_unix(credential.expires)));
    }
    // `agent` is not a client's role, so no token identifies an agent.
    let role = credential.owner.role.as_str().parse().map_err(|_| TokenRefusal::Unknown)?;
    Principal::client(cluster, role, &credential.owner.name).map_err(|_| TokenRefusal::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_certs::Role;
    use quorate_node::machine::access::{Credential, Revocation, Row};
    use quorate_protocol::access::{CredentialKind, Owner, OwnerRole, RowKey};

    #[test]
    fn only_current_api_token_identifies_its_owner() {
        let (cluster, token) = (ClusterId::from_bytes([7; 16]), ApiToken::generate().unwrap());
        let (id, owner) = (CredentialId(token.hash().to_bytes()), Owner::new("shop/web", OwnerRole::Append));
        let row = |id, detail| {
            let (owner, by) = (owner.clone(), "root".into());
            Row::Credential(Credential { id, owner, by, created: 0, expires: 100, detail })
        };
        let at = |table: &AccessTable, now| authenticate(table, cluster, &token, Date::from_unix(now));
        let mut table = AccessTable::default();
        let mut similar = id;
        similar.0[31] ^= 1;
        table.insert(row(similar, Detail::ApiToken));
        table.insert(row(id, Detail::JoinToken { uses_left: 1, cert_ttl_secs: 60 }));
        assert_eq!(at(&table, 100), Err(TokenRefusal::Unknown));

        table.insert(row(id, Detail::ApiToken));
        assert_eq!(at(&table, 100), Ok(Principal::client(cluster, Role::Append, "shop/web").unwrap()));
        assert_eq!(at(&table, 101), Err(TokenRefusal::Expired(Date::from_unix(100))));

        table.remove(&RowKey::Credential(id));
        let (kind, by) = (CredentialKind::ApiToken, "root".into());
        let revocation = Revocation {
            id,
            kind,
            owner: owner.clone(),
            expires: 100,
            by,
            creator: None,
            closes: None,
            chain: None,
            detail: None,
        };
        table.insert(Row::Revocation(revocation));
        assert_eq!(at(&table, 100), Err(TokenRefusal::Revoked));
    }
}
