//! Creates join tokens and API tokens. Their secrets are generated here, and the cluster receives only a hash.

use super::Client;
use super::error::ClientError;
use quorate_certs::{ApiToken, CertsError, JoinToken};
use quorate_protocol::access::{CredentialId, JoinTerms, NewToken, Owner, OwnerRole};
use quorate_protocol::api::{Code, Failure, not_applied};
use std::fmt;
use std::time::Duration;

const TTL_DEFAULT: Duration = Duration::from_hours(1);
const CLIENT_CERT_TTL_DEFAULT: Duration = Duration::from_hours(90 * 24);

/// The identity and the limits of a join token. By default it can be used once, within an hour.
#[derive(Clone, Debug)]
#[must_use]
pub struct JoinTokenOptions {
    owner: Owner,
    uses: u32,
    ttl: Duration,
    cert_ttl: Option<Duration>,
}

impl JoinTokenOptions {
    /// Describes a token for agents, which choose their own names. An agent has all rights.
    pub fn agent() -> Self {
        Self { owner: Owner::new("", OwnerRole::Agent), uses: 1, ttl: TTL_DEFAULT, cert_ttl: None }
    }

    /// Describes a token for the client `owner`.
    pub fn client(owner: Owner) -> Self {
        Self { owner, cert_ttl: Some(CLIENT_CERT_TTL_DEFAULT), ..Self::agent() }
    }

    /// Sets the number of keys that the token admits.
    pub fn uses(self, uses: u32) -> Self {
        Self { uses, ..self }
    }

    /// Sets how long the token is valid, in whole seconds.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Sets the lifetime of the certificates. The default is 90 days for a client, and the cluster's setting for agents.
    pub fn cert_ttl(self, cert_ttl: Duration) -> Self {
        Self { cert_ttl: Some(cert_ttl), ..self }
    }
}

/// A new token. `Debug` omits its secret.
#[derive(Clone)]
pub struct CreatedToken {
    /// The id under which the token is listed and revoked.
    pub id: CredentialId,
    /// The last second of validity, in Unix time.
    pub expires: i64,
    secret: String,
}

impl CreatedToken {
    /// Returns the token's text. The cluster cannot provide it again.
    #[must_use]
    pub fn secret(&self) -> &str {
        &self.secret
    }
}

impl fmt::Debug for CreatedToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CreatedToken").field("id", &self.id).field("expires", &self.expires).finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a token that an agent or client exchanges for a certificate. Needs the role `admin`.
    ///
    /// # Errors
    /// Fails with [`Code::Refused`] if the cluster has an outside certificate authority.
    ///
    /// # Cancel safety
    /// If the future is dropped, the token may still be listed until it expires, but its secret is lost.
    pub async fn create_join_token(&self, options: JoinTokenOptions) -> Result<CreatedToken, ClientError> {
        match self.create_for_current_authority(&options).await {
            // The authority was rotated after it was read.
            Err(ClientError::Conflict { .. } | ClientError::Failed(Failure { code: Code::Conflict, .. })) => {
                self.create_for_current_authority(&options).await
            }
            result => result,
        }
    }

    async fn create_for_current_authority(&self, options: &JoinTokenOptions) -> Result<CreatedToken, ClientError> {
        let authority = self.authority().await?.ok_or_else(outside_authority)?;
        let malformed = || ClientError::Protocol { why: "the certificate of the authority is malformed".into() };
        let token =
            JoinToken::generate_under(&authority.certificate).map_err(generation_error)?.ok_or_else(malformed)?;
        let cert_ttl_secs = options.cert_ttl.map(|ttl| ttl.as_secs());
        let join = Some(JoinTerms { uses: options.uses, cert_ttl_secs, generation: authority.generation });
        let (id, owner) = (CredentialId(token.key_hash().to_bytes()), options.owner.clone());
        let expires = self.add_token(NewToken { id, owner, ttl_secs: options.ttl.as_secs(), join }).await?;
        Ok(CreatedToken { id, expires, secret: token.reveal() })
    }

    /// Creates a bearer token for `owner` that is valid for `ttl`, in whole seconds. Needs the role `admin`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the token may still be listed until it expires, but its secret is lost.
    pub async fn create_api_token(&self, owner: Owner, ttl: Duration) -> Result<CreatedToken, ClientError> {
        let token = ApiToken::generate().map_err(generation_error)?;
        let id = CredentialId(token.hash().to_bytes());
        let expires = self.add_token(NewToken { id, owner, ttl_secs: ttl.as_secs(), join: None }).await?;
        Ok(CreatedToken { id, expires, secret: token.reveal() })
    }
}

fn outside_authority() -> ClientError {
    let what = "this cluster has an outside certificate authority, so it has no join tokens";
    ClientError::Failed(not_applied(Code::Refused, what, "issue a certificate with `quorate certs issue`"))
}

fn generation_error(error: CertsError) -> ClientError {
    ClientError::Invalid { why: format!("cannot generate a token: {error}") }
}
