//! Encoding primitives of the wire format: big-endian integers and length-prefixed strings.
//!
//! Decoding never panics on peer input, and never allocates more than the input's size.

use crate::compact_addr::CompactAddr;
use crate::violation::ProtocolViolation;
use bytes::{Buf, BufMut, TryGetError};

/// The input is truncated or contains an invalid value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed: {0}")]
pub(crate) struct Malformed(pub(crate) &'static str);

/// The protocol version, which is the first byte of every datagram and stream message.
pub(crate) const VERSION: u8 = 2;
/// The error for a protocol version mismatch, the only decoding error that a correct peer can cause.
pub(crate) const OTHER_VERSION: Malformed = Malformed("another version of the gossip protocol");

impl Malformed {
    /// Returns the protocol violation that this error proves, if any.
    pub(crate) fn violation(self) -> Option<ProtocolViolation> {
        (self != OTHER_VERSION).then_some(ProtocolViolation::Malformed)
    }
}

pub(crate) type Result<T> = std::result::Result<T, Malformed>;

impl From<TryGetError> for Malformed {
    fn from(_: TryGetError) -> Self {
        Self("ends early")
    }
}

pub(crate) fn get_version(buf: &mut impl Buf) -> Result<()> {
    if buf.try_get_u8()? == VERSION { Ok(()) } else { Err(OTHER_VERSION) }
}

/// Reads a node id, which must not be zero.
pub(crate) fn get_node(buf: &mut impl Buf) -> Result<u64> {
    match buf.try_get_u64()? {
        0 => Err(Malformed("node id is zero")),
        node => Ok(node),
    }
}

/// Reads a UTF-8 string with a one-byte length prefix.
pub(crate) fn get_text(buf: &mut impl Buf) -> Result<String> {
    let len = buf.try_get_u8()?;
    get_utf8(buf, len.into())
}

/// Reads a UTF-8 string with a two-byte length prefix.
pub(crate) fn get_long_text(buf: &mut impl Buf) -> Result<String> {
    let len = buf.try_get_u16()?;
    get_utf8(buf, len.into())
}

fn get_utf8(buf: &mut impl Buf, len: usize) -> Result<String> {
    // Never allocate more than the input can fill.
    if len > buf.remaining() {
        return Err(Malformed("ends early"));
    }
    let mut bytes = vec![0; len];
    buf.copy_to_slice(&mut bytes);
    String::from_utf8(bytes).map_err(|_| Malformed("text is not UTF-8"))
}

/// Writes a string with a two-byte length prefix. The caller must have validated that it has at most 65,535 bytes.
pub(crate) fn put_long_text(buf: &mut impl BufMut, text: &str) {
    let len = u16::try_from(text.len()).expect("validated: text of at most 65,535 bytes");
    buf.put_u16(len);
    buf.put_slice(text.as_bytes());
}

/// Writes a string with a one-byte length prefix. The caller must have validated that it has at most 255 bytes.
pub(crate) fn put_text(buf: &mut impl BufMut, text: &str) {
    let len = u8::try_from(text.len()).expect("validated: text of at most 255 bytes");
    buf.put_u8(len);
    buf.put_slice(text.as_bytes());
}

/// Reads an address: the family byte (4 or 6), 4 or 16 bytes of IP address, and the port.
pub(crate) fn get_addr(buf: &mut impl Buf) -> Result<CompactAddr> {
    match buf.try_get_u8()? {
        4 => Ok(CompactAddr::V4(buf.try_get_u32()?.to_be_bytes(), buf.try_get_u16()?)),
        6 => {
            let mut octets = [0; 16];
            buf.try_copy_to_slice(&mut octets)?;
            Ok(CompactAddr::V6(octets, buf.try_get_u16()?))
        }
        _ => Err(Malformed("unknown address family")),
    }
}

pub(crate) fn put_addr(buf: &mut impl BufMut, addr: CompactAddr) {
    let port = match addr {
        CompactAddr::V4(ip, port) => {
            buf.put_u8(4);
            buf.put_slice(&ip);
            port
        }
        CompactAddr::V6(ip, port) => {
            buf.put_u8(6);
            buf.put_slice(&ip);
            port
        }
    };
    buf.put_u16(port);
}

/// Encoded size of an address, in bytes.
pub(crate) fn addr_bytes(addr: CompactAddr) -> usize {
    match addr {
        CompactAddr::V4(..) => 1 + 4 + 2,
        CompactAddr::V6(..) => 1 + 16 + 2,
    }
}
