//! An authority without cryptography. A private key and a CSR are the bytes of their key's id.

use super::random::Random;
use crate::bootstrap::PublicKey;
use crate::machine::access::Authority;
use crate::node::{Secret, Signer};
use quorate_protocol::access::{ApiCertificateRequest, CredentialId, Owner};
use quorate_protocol::codec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

/// The join key of the cluster token that all machines have.
pub(super) const CLUSTER_TOKEN: CredentialId = CredentialId([0xc1; 32]);
/// The join key of the cluster token for light agents.
pub(super) const LIGHT_TOKEN: CredentialId = CredentialId([0xc2; 32]);

/// The content of a certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Certificate {
    pub(super) key: CredentialId,
    pub(super) owner: Owner,
    /// The key that has signed it, and the generation of the authority that it names.
    pub(super) signed_with: CredentialId,
    pub(super) generation: u32,
}

/// The signer of one process. It holds the seed of the next key.
#[derive(Debug)]
pub(super) struct FakeSigner(pub(super) AtomicU64);

pub(super) fn new_key(random: &mut Random) -> CredentialId {
    let bytes = random.next().to_be_bytes();
    CredentialId(std::array::from_fn(|at| bytes[at % 8]))
}

/// Returns the id of a private key or a CSR.
pub(super) fn key_of(bytes: &[u8]) -> Option<CredentialId> {
    bytes.try_into().ok().map(CredentialId)
}

/// Returns an authority that never expires, and its private key.
pub(super) fn authority(generation: u32, key: CredentialId, has_link: bool) -> (Authority, Secret) {
    let link = if has_link { vec![1] } else { Vec::new() };
    (Authority { generation, key, certificate: key.short().into(), link, expires: i64::MAX }, Secret(key.0.into()))
}

impl Signer for FakeSigner {
    fn id_of(&self, secret: &Secret) -> Option<CredentialId> {
        key_of(&secret.0)
    }

    fn id_of_node_key(&self, key: &PublicKey) -> CredentialId {
        CredentialId(*key)
    }

    fn requested_key(&self, csr: &[u8]) -> Result<CredentialId, String> {
        key_of(csr).ok_or_else(|| "this is not a CSR".into())
    }

    fn sign(
        &self,
        (issuer, secret): (&Authority, &Secret),
        csr: &[u8],
        owner: &Owner,
        _validity: RangeInclusive<i64>,
    ) -> Result<Vec<u8>, String> {
        let (key, signed_with) = (self.requested_key(csr)?, self.requested_key(&secret.0)?);
        Ok(codec::encode(&Certificate { key, owner: owner.clone(), signed_with, generation: issuer.generation }))
    }

    fn sign_for_api(
        &self,
        _issuer: (&Authority, &Secret),
        _name: &str,
        _request: &ApiCertificateRequest,
        _dns_names: &BTreeSet<String>,
        _validity: RangeInclusive<i64>,
    ) -> Result<Vec<u8>, String> {
        Err("simulated agents serve no HTTP API".into())
    }

    fn successor(&self, open: &Authority, secret: Option<&Secret>) -> Result<(Authority, Secret), String> {
        let key = new_key(&mut Random::new(self.0.fetch_add(1, Ordering::Relaxed)));
        Ok(authority(open.generation + 1, key, secret.is_some() || open.is_provisional()))
    }
}
