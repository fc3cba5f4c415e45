//! The proof with which an agent presents a renewed certificate on an open connection.
//!
//! A proof is a sequence of fields, each a big-endian `u16` length and that many bytes: a signature, the certificate,
//! and its intermediates. The certificate's key signs [`CONTEXT`] and a challenge that is unique to the connection.

use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;
use webpki::EndEntityCert;

use crate::pem::BLOCKS_MAX;
use crate::trust::{Expected, Trust};
use crate::{CertsError, Date, Fault, Peer, Refusal, provider};

/// Separates these signatures from those of TLS handshakes, certificates and CSRs, whose messages start differently.
const CONTEXT: &[u8] = b"quorate renewed certificate 1\0";

pub(crate) fn sign(certified: &CertifiedKey, challenge: &[u8]) -> Result<Vec<u8>, CertsError> {
    let failed = |why: String| CertsError::crypto("prove a key", why);
    let schemes = provider().signature_verification_algorithms.supported_schemes();
    let signer = certified.key.choose_scheme(&schemes).ok_or_else(|| failed("its type is not supported".into()))?;
    let signature = signer.sign(&[CONTEXT, challenge].concat()).map_err(|e| failed(e.to_string()))?;
    let mut proof = Vec::new();
    for field in [signature.as_slice()].into_iter().chain(certified.cert.iter().map(|der| der.as_ref())) {
        let length = u16::try_from(field.len()).map_err(|_| failed("its certificate is too large".into()))?;
        proof.extend_from_slice(&length.to_be_bytes());
        proof.extend_from_slice(field);
    }
    Ok(proof)
}

/// Applies the checks of a handshake to the certificate in `proof`, and verifies the signature.
pub(crate) fn verify(trust: &Trust, proof: &[u8], challenge: &[u8]) -> Result<Peer, Refusal> {
    let fields = fields(proof).ok_or(Refusal::Broken)?;
    let (signature, chain) = fields.split_first().ok_or(Refusal::Broken)?;
    let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(der.to_vec())).collect();
    let (leaf, intermediates) = chain.split_first().ok_or(Refusal::NoCertificate)?;
    trust.verify(leaf, intermediates, Date::now(), Expected::Agent)?;
    let certificate = EndEntityCert::try_from(leaf).map_err(|error| Refusal::from_webpki(&error))?;
    let (message, algorithms) = ([CONTEXT, challenge].concat(), provider().signature_verification_algorithms.all);
    if !algorithms.iter().any(|algorithm| certificate.verify_signature(*algorithm, &message, signature).is_ok()) {
        return Err(Refusal::Unfit(Fault::NotItsKey));
    }
    Peer::from_chain(chain.clone()).ok_or(Refusal::Broken)
}

fn fields(mut bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() && fields.len() <= BLOCKS_MAX {
        let (length, rest) = bytes.split_first_chunk()?;
        let (field, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
        fields.push(field);
        bytes = rest;
    }
    bytes.is_empty().then_some(fields)
}
