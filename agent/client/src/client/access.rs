//! Reads and changes the access table: grants, revocations and tokens.

use super::error::ClientError;
use super::retries::Retries;
use super::session::Expectation;
use super::{Client, unexpected};
use quorate_certs::ClusterToken;
use quorate_protocol::access::{
    AccessCall, AccessRequest, AccessResponse, AuthorityInfo, CredentialId, CredentialInfo, DnsNameChange, Grant,
    NewClusterToken, NewToken, Resource, RevokeTarget, Revoked,
};
use quorate_protocol::api::RequestKind;
use quorate_protocol::codec;
use quorate_protocol::wire::rpc::Response;
use std::collections::BTreeSet;
use tokio::time::Instant;

/// The content of the access table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessList {
    /// The grants, sorted by team.
    pub grants: Vec<Grant>,
    /// The keys and tokens, including the revoked ones.
    pub credentials: Vec<CredentialInfo>,
}

impl Client {
    /// Lists the grants and credentials. Needs the role `admin`.
    ///
    /// A long list is read in pages, so it may include only some of the changes that are made meanwhile.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn access_list(&self) -> Result<AccessList, ClientError> {
        let (mut list, mut after) = (AccessList::default(), None);
        loop {
            let AccessResponse::List(page) = self.access(&AccessRequest::List { after }).await? else {
                return Err(unexpected("access list"));
            };
            list.grants.extend(page.grants.into_iter().map(Grant::decoded));
            list.credentials.extend(page.credentials);
            after = page.next;
            if after.is_none() {
                return Ok(list);
            }
        }
    }

    /// Returns the cluster's own certificate authority, or `None` if it has an outside one.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn authority(&self) -> Result<Option<AuthorityInfo>, ClientError> {
        match self.access(&AccessRequest::Authority).await? {
            AccessResponse::Authority(authority) => Ok(authority),
            _ => Err(unexpected("authority")),
        }
    }

    /// Replaces the signing key of the cluster's own authority, and returns the new authority. Issued certificates stay
    /// valid, and all join tokens become void. Needs the role `admin`.
    ///
    /// `generation` is that of the authority to replace. If it has been replaced already, nothing changes.
    ///
    /// # Cancel safety
    /// If the future is dropped, the rotation may still take effect. The request is idempotent.
    pub async fn rotate_authority(&self, generation: u32) -> Result<AuthorityInfo, ClientError> {
        match self.access(&AccessRequest::Rotate { generation }).await? {
            AccessResponse::Authority(Some(authority)) => Ok(authority),
            _ => Err(unexpected("authority")),
        }
    }

    /// Changes the DNS names of API certificates. Returns them, and the certificate of the oldest trusted authority.
    #[doc(hidden)]
    pub async fn dns_names(&self, change: DnsNameChange) -> Result<(BTreeSet<String>, Vec<u8>), ClientError> {
        match self.access(&AccessRequest::DnsNames(change)).await? {
            AccessResponse::DnsNames { names, oldest_authority } => Ok((names, oldest_authority)),
            _ => Err(unexpected("DNS names")),
        }
    }

    /// Adds a grant, and returns whether it is new. Needs the role `admin`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the grant may still be added. The request is idempotent.
    pub async fn grant(&self, grant: &Grant) -> Result<bool, ClientError> {
        if grant.resource == Resource::Service {
            grant.check().map_err(|why| ClientError::Invalid { why })?;
        }
        self.change_grant(&AccessRequest::Grant(grant.encoded())).await
    }

    /// Removes a grant, and returns whether it existed. Needs the role `admin`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the grant may still be removed. The request is idempotent.
    pub async fn remove_grant(&self, grant: &Grant) -> Result<bool, ClientError> {
        self.change_grant(&AccessRequest::RemoveGrant(grant.encoded())).await
    }

    async fn change_grant(&self, request: &AccessRequest) -> Result<bool, ClientError> {
        match self.access(request).await? {
            AccessResponse::Granted { has_changed } => Ok(has_changed),
            _ => Err(unexpected("grant")),
        }
    }

    /// Returns the percentage of each shared table, such as that of streams or keys, that one team can fill. Needs the
    /// role `admin`.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn team_share(&self) -> Result<u8, ClientError> {
        match self.access(&AccessRequest::Share).await? {
            AccessResponse::Share(percent) => Ok(percent),
            _ => Err(unexpected("share")),
        }
    }

    /// Sets the [share](Self::team_share) of each team to 1 to 100 percent. A team that already has more loses nothing,
    /// but cannot add to it. Needs the role `admin`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the share may still be changed. The request is idempotent.
    pub async fn set_team_share(&self, percent: u8) -> Result<(), ClientError> {
        self.access(&AccessRequest::SetShare(percent)).await.map(drop)
    }

    /// Revokes credentials permanently, and closes their connections. Revoking an agent also removes it. Needs the role
    /// `admin`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the revocation may still take effect. The request is idempotent.
    pub async fn revoke(&self, target: &RevokeTarget) -> Result<Revoked, ClientError> {
        match self.access(&AccessRequest::Revoke(target.clone())).await? {
            AccessResponse::Revoked(revoked) => Ok(revoked),
            _ => Err(unexpected("revocation")),
        }
    }

    /// Lists a token, and returns its last second of validity.
    pub(crate) async fn add_token(&self, token: NewToken) -> Result<i64, ClientError> {
        self.list_token(&AccessRequest::CreateToken(token)).await
    }

    /// Lets agents join with `token`, and returns its last second of validity in Unix time. Only the hash of its join key
    /// is sent. Needs the role `admin`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the token may still be added. The request is idempotent.
    pub async fn add_cluster_token(&self, token: &ClusterToken) -> Result<i64, ClientError> {
        let token = NewClusterToken { id: CredentialId(token.key_hash().to_bytes()), is_light: token.is_light() };
        self.list_token(&AccessRequest::AddClusterToken(token)).await
    }

    async fn list_token(&self, request: &AccessRequest) -> Result<i64, ClientError> {
        match self.access(request).await? {
            AccessResponse::Token { expires } => Ok(expires),
            _ => Err(unexpected("token")),
        }
    }

    /// Sends a request, and repeats it while its outcome is unknown.
    pub(crate) async fn access(&self, request: &AccessRequest) -> Result<AccessResponse, ClientError> {
        let (call, deadline) = (AccessCall::new(request), Instant::now() + self.timeout);
        let kind = |timeout_ms| RequestKind::Access { call: call.clone(), timeout_ms };
        let retries = Retries::repeatable(request.is_query(), deadline);
        match self.request(retries.expecting(Expectation::Delayed), kind).await? {
            Response::Machine(body) => codec::decode(&body, "response").map_err(|_| unexpected("access")),
            _ => Err(unexpected("access")),
        }
    }
}
