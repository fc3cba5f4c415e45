//! Bounded MessagePack encoding for control messages, and Base64 for binary data.
//!
//! Decoding treats lengths and nesting depth as untrusted, and rejects trailing bytes.

mod decoder;

use base64::Engine;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use serde::{Serialize, de::DeserializeOwned};

/// A decoding error, caused by a faulty or malicious peer. The error contains no text from that peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed {0}")]
pub struct Malformed(pub &'static str);

/// Ignores the unused bits of the last character, which RFC 4648 §3.5 permits and released versions do.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

/// Encodes `message` as positional MessagePack (structs become arrays).
pub fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    // Serializing our own types to memory cannot fail. If it did, the peer would reject the empty frame.
    rmp_serde::to_vec(message).unwrap_or_default()
}

/// Encodes `message` as MessagePack with field names, so that later versions can add fields.
pub fn encode_named<T: Serialize>(message: &T) -> Vec<u8> {
    rmp_serde::to_vec_named(message).unwrap_or_default()
}

/// Decodes exactly one value, with bounded depth and no trailing bytes. `what` names the value in the error.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], what: &'static str) -> Result<T, Malformed> {
    let mut decoder = decoder::Decoder::new(bytes);
    T::deserialize(&mut decoder).ok().filter(|_| decoder.is_at_end()).ok_or(Malformed(what))
}

/// Decodes standard Base64 with padding. Returns `None` for invalid input.
pub fn from_base64(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text).ok()
}

/// Encodes `bytes` as standard Base64 with padding (RFC 4648 §4).
pub fn base64(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_requires_padding_and_ignores_unused_bits() {
        for (text, bytes) in [("", &b""[..]), ("Zg==", b"f"), ("Zm8=", b"fo"), ("+/+/", b"\xfb\xff\xbf")] {
            assert_eq!((base64(bytes).as_str(), from_base64(text).as_deref()), (text, Some(bytes)));
        }
        assert_eq!(from_base64("Zh==").unwrap(), b"f");
        for text in ["Zg", "Zg=", "Z===", "====", "Zg==Zg==", "Zg==\n", "Zm 8", "-_-_"] {
            assert_eq!(from_base64(text), None, "{text:?}");
        }
    }
}
