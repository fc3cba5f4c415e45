//! Bounded MessagePack encoding for control messages, and Base64 for binary data.
//!
//! Decoding treats lengths and nesting depth as untrusted, and rejects trailing bytes.

use serde::{Serialize, de::DeserializeOwned};

/// A decoding error, caused by a faulty or malicious peer. The error contains no text from that peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed {0}")]
pub struct Malformed(pub &'static str);

/// The maximum nesting depth that the decoder accepts. No valid message is deeper.
const DEPTH_MAX: usize = 24;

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
    let mut rest = bytes;
    #[expect(clippy::disallowed_methods, reason = "this is the one place")]
    let mut de = rmp_serde::Deserializer::new(&mut rest);
    de.set_max_depth(DEPTH_MAX);
    let value = T::deserialize(&mut de).map_err(|_| Malformed(what))?;
    drop(de);
    if rest.is_empty() { Ok(value) } else { Err(Malformed(what)) }
}

/// Decodes the output of [`base64`]. Returns `None` for invalid input.
pub fn from_base64(text: &str) -> Option<Vec<u8>> {
    let six = |byte: u8| {
        Some(match byte {
            b'A'..=b'Z' => byte - b'A',
            b'a'..=b'z' => byte - b'a' + 26,
            b'0'..=b'9' => byte - b'0' + 52,
            b'+' => 62,
            b'/' => 63,
            _ => return None,
        })
    };
    if !text.len().is_multiple_of(4) {
        return None;
    }
    let mut out = Vec::with_capacity(text.len() / 4 * 3);
    for (n, four) in (1..).zip(text.as_bytes().chunks(4)) {
        let padding = four.iter().rev().take_while(|byte| **byte == b'=').count();
        if padding > 2 || padding > 0 && n * 4 != text.len() {
            return None;
        }
        let mut all = 0;
        for byte in &four[..4 - padding] {
            all = all << 6 | u32::from(six(*byte)?);
        }
        all <<= 6 * padding;
        out.extend_from_slice(&all.to_be_bytes()[1..4 - padding]);
    }
    Some(out)
}

/// Encodes `bytes` as standard Base64 with padding (RFC 4648 §4).
pub fn base64(bytes: &[u8]) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut out = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for chunk in bytes.chunks(3) {
        let all = chunk.iter().fold(0_u32, |all, byte| all << 8 | u32::from(*byte)) << (8 * (3 - chunk.len()));
        for i in 0..4 {
            let six = (all >> (18 - 6 * i)) & 63;
            out.push(if i <= chunk.len() { char::from(ALPHABET[six as usize]) } else { '=' });
        }
    }
    out
}
