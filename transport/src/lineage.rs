//! The part of the handshake in which two agents ask each other about the earlier starts of their data directories.
//!
//! It takes place if both greetings offer it, and adds one round trip. The bytes are opaque to the transport.
//!
//! ```text
//! dialler              acceptor
//! Hello             →
//!                   ←  Welcome, Question
//! Answer, Question  →                      the acceptor decides
//!                   ←  Answer              the dialler decides
//! Ready             →
//! ```

use bytes::Bytes;

use crate::hello::Kind;
use crate::{Code, Refused};

/// Encodes a Question or an Answer.
pub(crate) fn encode(kind: Kind, body: &[u8]) -> Vec<u8> {
    [&[kind as u8], body].concat()
}

/// Returns the body of a Question or an Answer.
pub(crate) fn decode(kind: Kind, frame: &Bytes) -> Result<Bytes, Refused> {
    if frame.first() == Some(&(kind as u8)) { Ok(frame.slice(1..)) } else { Err(Code::Malformed.into()) }
}
