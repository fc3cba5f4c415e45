//! Adapts `quorate-certs` and the key file to the node's interface for an own authority.

use super::signing_key::{self, StoredKey};
use quorate_certs::{
    AgentName, ApiHost, ApiSubject, CertsError, ClusterId, ClusterToken, Date, Identity, KeyHash, OwnAuthority,
    Principal, PrivateKey, ProvisionalAuthority, PublicKey, Role, Subject, Validity,
};
use quorate_node::machine::access::Authority;
use quorate_node::node::{Founding, InitialAuthority, Secret, Signer, SigningBoot, SigningKey};
use quorate_protocol::access::{ApiCertificateRequest, CredentialId, NewClusterToken, Owner, OwnerRole};
use quorate_protocol::log;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Reads the signing keys in the directory `data`. `identity` was loaded from the directory `certs`.
///
/// An unreadable file counts as empty, because the node fetches the key from another holder.
pub(in crate::server) fn boot(data: &Path, certs: &Path, identity: &Identity) -> SigningBoot {
    let stored = signing_key::read(data).inspect_err(|error| log::warn!("{error}")).unwrap_or_default();
    let initial = stored.iter().find_map(|stored| initial_authority(stored, certs, identity));
    let signer = Arc::new(CertSigner { cluster: identity.cluster(), provisional: None });
    SigningBoot { signer, keys: stored.iter().map(key).collect(), initial, founding: None }
}

/// Extends `boot` for an agent that founds a cluster with `token`. The cluster will list all of `tokens`.
pub(in crate::server) fn founding(
    boot: SigningBoot,
    token: &ClusterToken,
    tokens: &[ClusterToken],
    cert_ttl: Duration,
) -> Result<SigningBoot, String> {
    let provisional = ProvisionalAuthority::of(token).map_err(text)?;
    let authority = row_of(provisional.certificate(), Authority::PROVISIONAL_GENERATION, Vec::new())?;
    let founding = Some(Founding { authority, cert_ttl_secs: cert_ttl.as_secs(), tokens: cluster_tokens(tokens) });
    let signer = Arc::new(CertSigner { cluster: token.cluster(), provisional: Some(provisional) });
    Ok(SigningBoot { signer, founding, ..boot })
}

/// Returns `tokens` as the access table lists them.
pub(super) fn cluster_tokens(tokens: &[ClusterToken]) -> Vec<NewClusterToken> {
    tokens.iter().map(|it| NewClusterToken { id: id(it.key_hash()), is_light: it.is_light() }).collect()
}

/// Reads the intact signing keys of a running agent from the directory `data`.
pub(super) fn read(data: &Path) -> Result<Vec<SigningKey>, String> {
    let sections = signing_key::read_sections(data).map_err(|error| error.to_string())?;
    let keys: Vec<_> = sections.iter().flatten().map(key).collect();
    if keys.is_empty() && !sections.is_empty() {
        Err("ca.key is not used, because it is damaged".into())
    } else {
        Ok(keys)
    }
}

fn key(stored: &StoredKey) -> SigningKey {
    SigningKey { generation: stored.generation, id: id(stored.key.hash()), secret: secret(&stored.key) }
}

/// Durably replaces the signing keys in the directory `data`.
pub(super) fn save(data: &Path, keys: &[SigningKey]) -> Result<(), String> {
    let stored = keys.iter().map(|it| Ok(StoredKey { generation: it.generation, key: private_key(&it.secret)? }));
    let stored: Vec<_> = stored.collect::<Result<_, String>>()?;
    signing_key::write(data, &stored).map_err(|error| error.to_string())
}

fn initial_authority(stored: &StoredKey, certs: &Path, identity: &Identity) -> Option<InitialAuthority> {
    let certificate = quorate_certs::read_certificate(&certs.join("ca.pem")).ok()?;
    let own =
        OwnAuthority::new(stored.key.clone(), &certificate).ok().filter(|it| it.cluster() == identity.cluster())?;
    let (begin, end) = (identity.not_before(), identity.not_after());
    let backdating = begin.unix() - Validity::starting(begin, Duration::ZERO).not_before.unix();
    Some(InitialAuthority {
        authority: row(&own, stored.generation, Vec::new()).ok()?,
        agent_key: id(identity.key_hash()),
        expires: end.unix(),
        cert_ttl_secs: u64::try_from(end.unix() - begin.unix() - backdating).ok()?,
    })
}

/// Signs for one cluster.
#[derive(Debug)]
struct CertSigner {
    cluster: ClusterId,
    provisional: Option<ProvisionalAuthority>,
}

impl Signer for CertSigner {
    fn id_of(&self, secret: &Secret) -> Option<CredentialId> {
        private_key(secret).ok().map(|key| id(key.hash()))
    }

    fn id_of_node_key(&self, key: &[u8; 32]) -> CredentialId {
        id(KeyHash::of_ed25519(key))
    }

    fn requested_key(&self, csr: &[u8]) -> Result<CredentialId, String> {
        PublicKey::from_csr(csr).map(|key| id(key.hash())).map_err(text)
    }

    fn sign(
        &self,
        (authority, secret): (&Authority, &Secret),
        csr: &[u8],
        owner: &Owner,
        validity: RangeInclusive<i64>,
    ) -> Result<Vec<u8>, String> {
        let (key, principal) = (PublicKey::from_csr(csr).map_err(text)?, principal(self.cluster, owner)?);
        load(authority, secret)?.sign(&key, &principal, backdated(&validity)).map_err(text)
    }

    fn sign_for_api(
        &self,
        (authority, secret): (&Authority, &Secret),
        name: &str,
        request: &ApiCertificateRequest,
        dns_names: &BTreeSet<String>,
        validity: RangeInclusive<i64>,
    ) -> Result<Vec<u8>, String> {
        let name = AgentName::new(name).map_err(|error| error.to_string())?;
        let hosts = request.ips.iter().copied().map(ApiHost::Ip).chain(dns_names.iter().cloned().map(ApiHost::Name));
        let subject = ApiSubject { name, hosts: hosts.collect() };
        let key = PublicKey::from_csr(&request.csr).map_err(text)?;
        load(authority, secret)?.sign_for_api(&key, &subject, backdated(&validity)).map_err(text)
    }

    fn successor(&self, open: &Authority, key: Option<&Secret>) -> Result<(Authority, Secret), String> {
        let (next, link) = match key {
            Some(key) => load(open, key)?.successor().map_err(text)?,
            None if open.is_provisional() => {
                self.provisional.as_ref().ok_or("this agent lacks the cluster token")?.successor().map_err(text)?
            }
            None => (OwnAuthority::replace(self.cluster, &open.certificate).map_err(text)?, Vec::new()),
        };
        Ok((row(&next, open.generation.saturating_add(1), link)?, secret(next.key())))
    }
}

fn backdated(validity: &RangeInclusive<i64>) -> Validity {
    let lifetime = Duration::from_secs(validity.end().abs_diff(*validity.start()));
    Validity::starting(Date::from_unix(*validity.start()), lifetime)
}

fn principal(cluster: ClusterId, owner: &Owner) -> Result<Principal, String> {
    let role = match owner.role {
        OwnerRole::Read => Role::Read,
        OwnerRole::Append => Role::Append,
        OwnerRole::Admin => Role::Admin,
        OwnerRole::Agent => {
            let name = AgentName::new(&owner.name).map_err(|error| error.to_string())?;
            return Ok(Subject::agent(cluster, name).into());
        }
    };
    Principal::client(cluster, role, &owner.name).map_err(|error| error.to_string())
}

pub(in crate::server) fn row(own: &OwnAuthority, generation: u32, link: Vec<u8>) -> Result<Authority, String> {
    row_of(own.certificate(), generation, link)
}

fn row_of(certificate: &[u8], generation: u32, link: Vec<u8>) -> Result<Authority, String> {
    let key = KeyHash::of_certificate(certificate).ok_or("the authority has no key")?;
    let expires = quorate_certs::not_after(&certificate.into()).ok_or("the authority has no expiry")?.unix();
    Ok(Authority { generation, key: id(key), certificate: certificate.to_vec(), link, expires })
}

fn load(authority: &Authority, secret: &Secret) -> Result<OwnAuthority, String> {
    OwnAuthority::new(private_key(secret)?, &authority.certificate).map_err(text)
}

fn private_key(secret: &Secret) -> Result<PrivateKey, String> {
    PrivateKey::from_pem(&secret.0).map_err(text)
}

fn secret(key: &PrivateKey) -> Secret {
    Secret(key.pem().into())
}

fn id(hash: KeyHash) -> CredentialId {
    CredentialId(hash.to_bytes())
}

fn text(error: CertsError) -> String {
    error.to_string()
}
