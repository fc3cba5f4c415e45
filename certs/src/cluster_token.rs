//! Cluster tokens: one secret, made offline, with which agents found a cluster and join it.
//!
//! The text is `qs1_`, or `ql1_` for light agents, then 32 random bytes in hexadecimal, and then the first eight digits of
//! the SHA-256 of those 64 digits. HKDF-SHA256 derives everything else, separately for the two kinds:
//!
//! | purpose | result |
//! |---|---|
//! | `join` | the Ed25519 key that a joining agent proves. The cluster lists only its hash |
//! | `agent` | the Ed25519 key that a running agent proves to the joining one |
//! | `name` | the TLS server name, by which the running agent selects among its tokens |
//! | `authority` | the Ed25519 key of the provisional authority |
//! | `cluster` | the id of a cluster that the token founds |

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use aws_lc_rs::hkdf::{HKDF_SHA256, Prk, Salt};
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivateKeyDer;

use crate::entropy::entropy;
use crate::nameless::nameless;
use crate::token::{CHECKSUM_BYTES, body, checksum, decode, ed25519_key};
use crate::{CertsError, ClusterId, KeyHash, TokenError};

const SERVER_PREFIX: &str = "qs1_";
const LIGHT_PREFIX: &str = "ql1_";
const SERVER_NAME_PREFIX: &str = "token-";
const SECRET_BYTES: usize = 32;
const SALT: &[u8] = b"quorate cluster token 1";

/// A secret with which any number of agents obtain their certificates. Unless it is light, it can also found a cluster.
///
/// It is an admin's credential. `Debug` shows only the hash of its join key. Clones share the content.
#[derive(Clone)]
pub struct ClusterToken(Arc<Derived>);

struct Derived {
    secret: Secret,
    /// The self-signed certificates for the keys `join` and `agent`.
    joiner: Arc<CertifiedKey>,
    agent: Arc<CertifiedKey>,
    key_hash: KeyHash,
    server_name: String,
}

struct Secret {
    bytes: [u8; SECRET_BYTES],
    is_light: bool,
}

impl Secret {
    fn derive(&self, purpose: &str) -> [u8; 32] {
        let key: Prk = Salt::new(HKDF_SHA256, SALT).extract(&self.bytes);
        let info = [if self.is_light { &b"light/"[..] } else { b"server/" }, purpose.as_bytes()];
        let mut derived = [0; 32];
        let filled = key.expand(&info, HKDF_SHA256).and_then(|output| output.fill(&mut derived));
        assert!(filled.is_ok(), "HKDF can always output the length of one hash");
        derived
    }
}

impl ClusterToken {
    /// Generates a token from the operating system's random source. A light one enrols only light agents.
    pub fn generate(is_light: bool) -> Result<Self, CertsError> {
        Self::new(Secret { bytes: entropy()?, is_light })
    }

    fn new(secret: Secret) -> Result<Self, CertsError> {
        let joiner = nameless(ed25519_key(&secret.derive("join")))?;
        let agent = nameless(ed25519_key(&secret.derive("agent")))?;
        let key_hash = KeyHash::of_certificate(&joiner.cert[0]);
        let key_hash = key_hash.ok_or_else(|| CertsError::crypto("make a key", "its certificate is malformed"))?;
        let server_name = format!("{SERVER_NAME_PREFIX}{}.quorate.internal", hex::encode(&secret.derive("name")[..8]));
        Ok(Self(Arc::new(Derived { secret, joiner, agent, key_hash, server_name })))
    }

    /// Returns whether `text` begins like a cluster token of either kind.
    pub fn has_prefix(text: &str) -> bool {
        [SERVER_PREFIX, LIGHT_PREFIX].iter().any(|prefix| text.trim().starts_with(prefix))
    }

    /// Returns whether a caller that connects to the TLS server name `name` asks for the proof of a cluster token.
    #[doc(hidden)]
    pub fn is_server_name(name: &str) -> bool {
        name.starts_with(SERVER_NAME_PREFIX)
    }

    /// Returns whether the token enrols only light agents.
    pub fn is_light(&self) -> bool {
        self.0.secret.is_light
    }

    /// Returns the hash of the token's join key, which identifies the token in the cluster.
    pub fn key_hash(&self) -> KeyHash {
        self.0.key_hash
    }

    /// Returns the id of a cluster that this token founds.
    pub fn cluster(&self) -> ClusterId {
        let derived = self.0.secret.derive("cluster");
        ClusterId::from_bytes(std::array::from_fn(|at| derived[at]))
    }

    /// Returns the token's text, which is secret.
    pub fn reveal(&self) -> String {
        let prefix = if self.is_light() { LIGHT_PREFIX } else { SERVER_PREFIX };
        let digits = hex::encode(self.0.secret.bytes);
        format!("{prefix}{digits}{}", hex::encode(checksum(digits.as_bytes())))
    }

    /// Returns whether both tokens have the same random bytes, so that each reveals the other.
    pub fn shares_secret_with(&self, other: &Self) -> bool {
        self.0.secret.bytes == other.0.secret.bytes
    }

    pub(crate) fn joiner(&self) -> Arc<CertifiedKey> {
        self.0.joiner.clone()
    }

    pub(crate) fn agent(&self) -> Arc<CertifiedKey> {
        self.0.agent.clone()
    }

    pub(crate) fn server_name(&self) -> &str {
        &self.0.server_name
    }

    pub(crate) fn authority_key(&self) -> PrivateKeyDer<'static> {
        ed25519_key(&self.0.secret.derive("authority"))
    }
}

impl FromStr for ClusterToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let is_light = text.trim().starts_with(LIGHT_PREFIX);
        let prefix = if is_light { LIGHT_PREFIX } else { SERVER_PREFIX };
        let (digits, sum) = body(text, prefix, 2 * (SECRET_BYTES + CHECKSUM_BYTES))?.split_at(2 * SECRET_BYTES);
        let bytes = decode(digits)?;
        if decode::<CHECKSUM_BYTES>(sum)? != checksum(hex::encode(bytes).as_bytes()) {
            return Err(TokenError::Damaged);
        }
        Self::new(Secret { bytes, is_light }).map_err(|_| TokenError::Damaged)
    }
}

impl fmt::Debug for ClusterToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterToken").field("key", &self.key_hash()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    /// Another implementation of SHA-256, HKDF and Ed25519 has computed the expected values.
    #[test]
    fn derived_values_never_change() {
        let text = format!("qs1_{}58badd9b", "01".repeat(32));
        let token: ClusterToken = format!("{text}\r\n").parse().unwrap();
        assert_eq!(token.reveal(), text);
        assert_eq!(hex::encode(token.cluster().to_bytes()), "1e429dd3ad3de81086677f84b6bbc83b");
        assert_eq!(token.server_name(), "token-d22f9c7b7b0199c7.quorate.internal");
        assert_eq!(token.key_hash().to_string(), "7ea49ccff7ceb809c732131c17f1120a50386684db6d1c01cd960902d71821aa");
        assert!(!format!("{token:?}").contains("0101"));

        let light: ClusterToken = text.replace("qs1_", "ql1_").parse().unwrap();
        assert!(light.is_light() && light.shares_secret_with(&token));
        assert_ne!(light.key_hash(), token.key_hash());
    }

    #[test]
    fn any_wrong_character_is_detected_and_a_passphrase_is_refused() {
        let text = ClusterToken::generate(false).unwrap().reveal();
        for at in SERVER_PREFIX.len()..text.len() {
            let mut wrong = text.clone();
            wrong.replace_range(at..=at, if &text[at..=at] == "0" { "1" } else { "0" });
            assert_eq!(wrong.parse::<ClusterToken>().unwrap_err(), TokenError::Damaged, "{at}");
        }
        assert_matches!("qs1_correct horse".parse::<ClusterToken>(), Err(TokenError::Length { .. }));
        assert_matches!("correct horse".parse::<ClusterToken>(), Err(TokenError::Prefix { .. }));
    }
}
