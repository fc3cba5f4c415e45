//! The text forms of join tokens and API tokens. Errors and `Debug` never contain a secret.
//!
//! | token | text, with all bytes in hexadecimal |
//! |---|---|
//! | join | `qj1_`, an Ed25519 seed (32 bytes), the hash of the authority's key (32), a checksum (4) |
//! | API | `qa1_`, the start of the secret's hash (8 bytes), `_`, the secret (32) |
//!
//! The seed of a join token consists of 24 random bytes, the marker `QCL1`, and the first 4 bytes of the cluster id.
//! Unlike the authority, that id never changes. In a token of version 0.1.1, all 32 bytes are random.

use std::fmt;
use std::hint::black_box;
use std::str::FromStr;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::certificates::own_authority_cluster;
use crate::entropy::entropy;
use crate::{CertsError, ClusterId, KeyHash};

const JOIN_PREFIX: &str = "qj1_";
const API_PREFIX: &str = "qa1_";
pub(crate) const CHECKSUM_BYTES: usize = 4;
/// The random part of a seed that names a cluster. Its 192 bits exceed the 128-bit strength of Ed25519.
const SEED_RANDOM_BYTES: usize = 24;
const CLUSTER_MARKER: &[u8] = b"QCL1";
const CLUSTER_PREFIX_BYTES: usize = 4;
const API_ID_BYTES: usize = 8;
/// The DER of an Ed25519 private key in PKCS #8, up to the seed (RFC 8410 §7).
const ED25519_PRIVATE_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The reason why a text is not a token. The message never quotes the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.what_and_next().join("; "))]
#[non_exhaustive]
pub enum TokenError {
    /// The text is empty.
    Empty,
    /// The text does not start like a token.
    Prefix {
        /// The prefix of the expected kind of token.
        expected: &'static str,
    },
    /// An API token was given where a join token is needed.
    NotForJoining,
    /// A join token was given where an API token is needed.
    NotForApi,
    /// The text is too short or too long.
    Length {
        /// The number of characters in the text.
        found: usize,
        /// The number of characters in a token.
        expected: usize,
    },
    /// The text has an invalid character or a wrong checksum.
    Damaged,
}

impl TokenError {
    /// Returns the error description and the suggested remedy. `Display` prints both.
    #[must_use]
    pub fn what_and_next(&self) -> [String; 2] {
        let copy = "copy the whole token that `quorate token create` printed";
        let (what, next) = match self {
            Self::Empty => ("the token is empty".to_owned(), copy),
            Self::Prefix { expected } => (format!("the token does not start with {expected}"), copy),
            Self::NotForJoining => (
                "this is an API token, which works only over HTTP".to_owned(),
                "create a join token with `quorate token create agent` or `quorate token create client`",
            ),
            Self::NotForApi => {
                ("this is a join token, not an API token".to_owned(), "create one with `quorate token create api`")
            }
            Self::Length { found, expected } => {
                (format!("the token has {found} characters instead of {expected}"), copy)
            }
            Self::Damaged => ("the token has a wrong character".to_owned(), copy),
        };
        [what, next.to_owned()]
    }
}

/// A secret with which an agent or a client obtains its first certificate.
///
/// It contains a private key and the hash of the authority's key, so that both sides of the first connection are
/// authenticated. The cluster knows only [`key_hash`](Self::key_hash). Parsing ignores surrounding whitespace.
#[derive(Clone)]
pub struct JoinToken {
    seed: [u8; 32],
    authority: KeyHash,
    key: KeyHash,
}

impl JoinToken {
    /// Generates a token for the cluster whose authority has the key `authority`.
    pub fn generate(authority: KeyHash) -> Result<Self, CertsError> {
        Self::from_new_seed(entropy()?, authority)
    }

    /// Generates a token that also names its cluster. Returns `None` unless `certificate`, in DER, is that of a
    /// cluster's own authority.
    #[doc(hidden)]
    pub fn generate_under(certificate: &[u8]) -> Result<Option<Self>, CertsError> {
        let cluster =
            X509Certificate::from_der(certificate).ok().and_then(|(_, it)| own_authority_cluster(it.subject()));
        let Some((cluster, authority)) = cluster.zip(KeyHash::of_certificate(certificate)) else { return Ok(None) };
        let mut seed: [u8; 32] = entropy()?;
        seed[SEED_RANDOM_BYTES..]
            .copy_from_slice(&[CLUSTER_MARKER, &cluster.to_bytes()[..CLUSTER_PREFIX_BYTES]].concat());
        Self::from_new_seed(seed, authority).map(Some)
    }

    /// Returns whether the token was created in `cluster`, or `None` if it names no cluster. This serves diagnostics,
    /// and proves nothing.
    #[doc(hidden)]
    pub fn is_of_cluster(&self, cluster: ClusterId) -> Option<bool> {
        let prefix = self.seed[SEED_RANDOM_BYTES..].strip_prefix(CLUSTER_MARKER)?;
        Some(cluster.to_bytes().starts_with(prefix))
    }

    fn from_new_seed(seed: [u8; 32], authority: KeyHash) -> Result<Self, CertsError> {
        Self::new(seed, authority).ok_or_else(|| CertsError::crypto("make a key", "the seed was rejected"))
    }

    fn new(seed: [u8; 32], authority: KeyHash) -> Option<Self> {
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).ok()?;
        let key = KeyHash::of_ed25519(pair.public_key().as_ref().try_into().ok()?);
        Some(Self { seed, authority, key })
    }

    /// Returns the hash of the token's public key, which identifies the token in the cluster.
    pub fn key_hash(&self) -> KeyHash {
        self.key
    }

    /// Returns the hash of the key of the only authority that the token's holder trusts.
    pub fn authority(&self) -> KeyHash {
        self.authority
    }

    /// Returns the token's text, which is secret.
    pub fn reveal(&self) -> String {
        let body = [self.seed, self.authority.to_bytes()].concat();
        format!("{JOIN_PREFIX}{}{}", hex::encode(&body), hex::encode(checksum(&body)))
    }

    pub(crate) fn private_key(&self) -> PrivateKeyDer<'static> {
        ed25519_key(&self.seed)
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let digits = body(text, JOIN_PREFIX, 2 * (64 + CHECKSUM_BYTES))?;
        let (seed, authority) = (decode::<32>(&digits[..64])?, decode::<32>(&digits[64..128])?);
        if decode::<CHECKSUM_BYTES>(&digits[128..])? != checksum(&[seed, authority].concat()) {
            return Err(TokenError::Damaged);
        }
        Self::new(seed, KeyHash::from_bytes(authority)).ok_or(TokenError::Damaged)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("key", &self.key).finish_non_exhaustive()
    }
}

/// A bearer secret for HTTP requests. The cluster knows only its [`hash`](Self::hash).
///
/// Parsing ignores surrounding whitespace.
#[derive(Clone)]
pub struct ApiToken {
    secret: [u8; 32],
}

impl ApiToken {
    /// Generates a token from the operating system's random source.
    pub fn generate() -> Result<Self, CertsError> {
        Ok(Self { secret: entropy()? })
    }

    /// Returns the hash of the secret, which identifies the token in the cluster.
    pub fn hash(&self) -> KeyHash {
        KeyHash::digest(&self.secret)
    }

    /// Whether `stored` is the hash of this token. The comparison takes constant time.
    pub fn matches(&self, stored: &KeyHash) -> bool {
        let pairs = self.hash().to_bytes().into_iter().zip(stored.to_bytes());
        pairs.fold(0, |difference, (ours, theirs)| black_box(difference | (ours ^ theirs))) == 0
    }

    /// Returns the token's text, which is secret.
    pub fn reveal(&self) -> String {
        format!("{API_PREFIX}{}_{}", hex::encode(&self.hash().to_bytes()[..API_ID_BYTES]), hex::encode(self.secret))
    }
}

impl FromStr for ApiToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let (id, rest) = body(text, API_PREFIX, 2 * API_ID_BYTES + 1 + 64)?.split_at(2 * API_ID_BYTES);
        let token = Self { secret: decode(rest.strip_prefix(b"_").ok_or(TokenError::Damaged)?)? };
        if decode::<API_ID_BYTES>(id)? != token.hash().to_bytes()[..API_ID_BYTES] {
            return Err(TokenError::Damaged);
        }
        Ok(token)
    }
}

impl fmt::Debug for ApiToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiToken").field("hash", &self.hash()).finish_non_exhaustive()
    }
}

pub(crate) fn ed25519_key(seed: &[u8; 32]) -> PrivateKeyDer<'static> {
    PrivatePkcs8KeyDer::from([ED25519_PRIVATE_PREFIX, seed].concat()).into()
}

/// Returns the `length` bytes that follow `prefix` in `text`.
pub(crate) fn body<'a>(text: &'a str, prefix: &'static str, length: usize) -> Result<&'a [u8], TokenError> {
    let text = text.trim();
    match text.strip_prefix(prefix) {
        Some(body) if !body.is_ascii() => Err(TokenError::Damaged),
        Some(body) if body.len() == length => Ok(body.as_bytes()),
        Some(_) => Err(TokenError::Length { found: text.len(), expected: prefix.len() + length }),
        None if text.is_empty() => Err(TokenError::Empty),
        None if text.starts_with(API_PREFIX) => Err(TokenError::NotForJoining),
        None if text.starts_with(JOIN_PREFIX) => Err(TokenError::NotForApi),
        None => Err(TokenError::Prefix { expected: prefix }),
    }
}

pub(crate) fn decode<const N: usize>(digits: &[u8]) -> Result<[u8; N], TokenError> {
    let mut bytes = [0; N];
    hex::decode_to_slice(digits, &mut bytes).map_err(|_| TokenError::Damaged)?;
    Ok(bytes)
}

pub(crate) fn checksum(body: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let [a, b, c, d, ..] = KeyHash::digest(body).to_bytes();
    [a, b, c, d]
}
