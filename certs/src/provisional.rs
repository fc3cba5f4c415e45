//! The provisional authority, under which the holders of a cluster token meet until they have founded their cluster.
//!
//! Every holder of the token can derive its key. It therefore signs only the founders' first certificates, and the link to
//! the random authority that replaces it.

use std::fmt;

use rcgen::{Issuer, KeyPair};
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::authority::leaf_params;
use crate::certificates::PROVISIONAL_NOT_AFTER;
use crate::own_authority::{link_params, params};
use crate::{AgentName, CertsError, ClusterId, ClusterToken, Date, Issued, OwnAuthority, Subject, Validity, pem};

/// The authority that a cluster token determines.
pub struct ProvisionalAuthority {
    cluster: ClusterId,
    certificate: Vec<u8>,
    issuer: Issuer<'static, KeyPair>,
}

impl ProvisionalAuthority {
    /// Derives the authority of `token`.
    pub fn of(token: &ClusterToken) -> Result<Self, CertsError> {
        let (cluster, key) = (token.cluster(), KeyPair::try_from(&token.authority_key()).map_err(failed)?);
        let params = params(cluster, validity())?;
        let certificate = params.self_signed(&key).map_err(failed)?.der().to_vec();
        Ok(Self { cluster, certificate, issuer: Issuer::new(params, key) })
    }

    /// Returns the self-signed certificate, in DER.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// Signs a certificate for the agent `name` and its Ed25519 key, which is given in PKCS #8.
    pub fn issue(&self, name: AgentName, pkcs8: &[u8]) -> Result<Issued, CertsError> {
        let key = KeyPair::try_from(&PrivateKeyDer::from(PrivatePkcs8KeyDer::from(pkcs8))).map_err(failed)?;
        let params = leaf_params(&Subject::agent(self.cluster, name).into(), validity())?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok(Issued {
            cert_pem: pem::write(&[certificate.der()]),
            key_pem: key.serialize_pem(),
            ca_pem: pem::write(&[&self.certificate]),
        })
    }

    /// Creates the cluster's first random authority. Returns it and the link to it.
    pub fn successor(&self) -> Result<(OwnAuthority, Vec<u8>), CertsError> {
        let successor = OwnAuthority::create(self.cluster)?;
        let link =
            link_params(self.cluster, validity())?.signed_by(&successor.key().public().to_rcgen()?, &self.issuer);
        Ok((successor, link.map_err(failed)?.der().to_vec()))
    }
}

impl fmt::Debug for ProvisionalAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProvisionalAuthority").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

fn validity() -> Validity {
    Validity { not_before: Date::from_unix(0), not_after: Date::from_unix(PROVISIONAL_NOT_AFTER) }
}

fn failed(error: rcgen::Error) -> CertsError {
    CertsError::crypto("sign a provisional certificate", error)
}
