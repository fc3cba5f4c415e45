//! The authority that a cluster runs itself: it signs the keys of joining agents and clients, and is rotated.
//!
//! All generations have the same name and differ in their key identifiers. A *link* is the certificate of one
//! generation, signed by the previous one. A certificate that is presented with links therefore verifies under an older
//! `ca.pem` too.

use std::fmt;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::api_subject::ApiSubject;
use crate::authority::{authority_params, leaf_params};
use crate::certificates::{OWN_AUTHORITY_PREFIX, dates, has_name_constraint, own_authority_cluster};
use crate::{
    CertsError, ClusterId, Date, KeyHash, Principal, PrivateKey, PublicKey, Scope, VALIDITY_CA_DAYS, Validity,
};

/// One generation of a cluster's own authority, with its signing key. All certificates are DER-encoded.
pub struct OwnAuthority {
    cluster: ClusterId,
    key: PrivateKey,
    certificate: Vec<u8>,
    issuer: Issuer<'static, KeyPair>,
}

impl fmt::Debug for OwnAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnAuthority").field("cluster", &self.cluster).field("key", &self.key).finish_non_exhaustive()
    }
}

impl OwnAuthority {
    /// Creates the first generation for `cluster`, in memory. It is valid for ten years.
    pub fn create(cluster: ClusterId) -> Result<Self, CertsError> {
        Self::generate(cluster, validity())
    }

    /// Creates the generation after the one with the certificate `predecessor`, whose key is lost. It has no link.
    pub fn replace(cluster: ClusterId, predecessor: &[u8]) -> Result<Self, CertsError> {
        Self::generate(cluster, validity_after(predecessor))
    }

    fn generate(cluster: ClusterId, validity: Validity) -> Result<Self, CertsError> {
        CertsError::check_clock()?;
        let key = PrivateKey::generate()?;
        let certificate = params(cluster, validity)?.self_signed(&key.pair()?);
        let certificate = certificate.map_err(|e| CertsError::crypto("sign the authority", e))?;
        Self::new(key, certificate.der())
    }

    /// Combines a signing key with its certificate. Fails if they do not belong together.
    pub fn new(key: PrivateKey, certificate: &[u8]) -> Result<Self, CertsError> {
        let unusable = |why| CertsError::SigningKey { why };
        let parsed = X509Certificate::from_der(certificate).ok().filter(|(_, parsed)| parsed.is_ca());
        let cluster = parsed.and_then(|(_, parsed)| own_authority_cluster(parsed.subject()));
        let cluster = cluster.ok_or_else(|| unusable("the certificate is not that of a cluster's own authority"))?;
        if KeyHash::of_certificate(certificate) != Some(key.hash()) {
            return Err(unusable("it is not the key of the authority's certificate"));
        }
        let issuer = Issuer::from_ca_cert_der(&CertificateDer::from(certificate), key.pair()?)
            .map_err(|e| CertsError::crypto("read the authority", e))?;
        Ok(Self { cluster, key, certificate: certificate.to_vec(), issuer })
    }

    /// Returns the cluster for which this authority signs.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the signing key.
    pub fn key(&self) -> &PrivateKey {
        &self.key
    }

    /// Returns the self-signed certificate.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// Signs a certificate for `key` that names `principal`. Its holder should present it with the last four links,
    /// newest first.
    pub fn sign(&self, key: &PublicKey, principal: &Principal, validity: Validity) -> Result<Vec<u8>, CertsError> {
        let asked = principal.subject().cluster;
        if asked != self.cluster {
            return Err(CertsError::OtherCluster { ours: self.cluster, asked });
        }
        self.sign_params(&leaf_params(principal, validity)?, key)
    }

    /// Signs a certificate for `key` with which the HTTP API can be served. The server should present it with the last
    /// four links between the authority's generations, newest first.
    pub fn sign_for_api(
        &self,
        key: &PublicKey,
        subject: &ApiSubject,
        validity: Validity,
    ) -> Result<Vec<u8>, CertsError> {
        self.sign_params(&subject.params(&self.cluster.zone(), has_name_constraint(&self.certificate), validity)?, key)
    }

    /// Creates the next generation with a new key. Returns it and the link to it. Both are valid for the next ten
    /// years, and whenever this generation is.
    pub fn successor(&self) -> Result<(Self, Vec<u8>), CertsError> {
        let validity = validity_after(&self.certificate);
        let successor = Self::generate(self.cluster, validity)?;
        let link = self.sign_params(&link_params(self.cluster, validity)?, successor.key.public())?;
        Ok((successor, link))
    }

    fn sign_params(&self, params: &CertificateParams, key: &PublicKey) -> Result<Vec<u8>, CertsError> {
        CertsError::check_clock()?;
        let signed = params.signed_by(&key.to_rcgen()?, &self.issuer);
        Ok(signed.map_err(|e| CertsError::crypto("sign a certificate", e))?.der().to_vec())
    }
}

/// Returns the validity of an authority that is created now. Its start does not depend on the clock, which may be ahead:
/// the cluster can replace any other certificate once the clock is corrected.
fn validity() -> Validity {
    Validity { not_before: Date::EARLIEST.plus_days(-1), not_after: Date::now().plus_days(VALIDITY_CA_DAYS) }
}

/// Returns the validity of the generation after `predecessor`. It includes the predecessor's, so that a rotation by a
/// wrong clock cannot lock out machines whose clocks are right.
fn validity_after(predecessor: &[u8]) -> Validity {
    let own = validity();
    let Ok((_, parsed)) = X509Certificate::from_der(predecessor) else { return own };
    let (not_before, not_after) = dates(&parsed);
    Validity { not_before: own.not_before.min(not_before), not_after: own.not_after.max(not_after) }
}

pub(crate) fn link_params(cluster: ClusterId, validity: Validity) -> Result<CertificateParams, CertsError> {
    let mut link = params(cluster, validity)?;
    link.use_authority_key_identifier_extension = true;
    Ok(link)
}

pub(crate) fn params(cluster: ClusterId, validity: Validity) -> Result<CertificateParams, CertsError> {
    let name = format!("{OWN_AUTHORITY_PREFIX}{cluster}");
    let mut params = authority_params(Scope::Cluster(cluster), &name, validity)?;
    // RFC 5280 does not count links towards a path length, but Go does.
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    // A constraint would have to list the API's DNS names, so each new name would invalidate every client's `ca.pem`.
    params.name_constraints = None;
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::anchors::Anchors;
    use crate::{AgentName, Fault, Refusal, Subject};

    #[test]
    fn authority_in_a_shared_file_cannot_certify_agents_of_another_cluster() {
        let [ours, theirs] = [(); 2].map(|()| OwnAuthority::create(ClusterId::random().unwrap()).unwrap());
        let anchors = Anchors::of(&[ours.certificate().into(), theirs.certificate().into()]);
        let agent = Subject::agent(ours.cluster, AgentName::new("n1").unwrap()).into();
        let (params, key) = (leaf_params(&agent, Validity::default()).unwrap(), PrivateKey::generate().unwrap());
        let verdicts = [ours, theirs].map(|authority| {
            let leaf = authority.sign_params(&params, key.public()).unwrap().into();
            anchors.verify_remaining(&leaf, &[], Date::now(), webpki::KeyUsage::server_auth())
        });
        assert_eq!(verdicts, [Ok(()), Err(Refusal::Unfit(Fault::NameConstraint))]);
    }
}
