//! Splits MessagePack into tokens, without knowing its type.

use rmp::Marker;

/// A scalar, or the header of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// An array with this many elements.
    Array(usize),
    /// A map with this many entries.
    Map(usize),
    /// The whole encoding of any other value.
    Scalar(&'a [u8]),
}

/// Returns the first token of `bytes` and the bytes after it, or `None` if there is no valid token.
pub(super) fn token(bytes: &[u8]) -> Option<(Token<'_>, &[u8])> {
    let length = |width: usize| Some(bytes.get(1..=width)?.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)));
    let container = |token, width: usize| Some((token, bytes.get(1 + width..)?));
    let (header, payload) = match Marker::from_u8(*bytes.first()?) {
        Marker::FixArray(len) => return container(Token::Array(len.into()), 0),
        Marker::Array16 => return container(Token::Array(length(2)?), 2),
        Marker::Array32 => return container(Token::Array(length(4)?), 4),
        Marker::FixMap(len) => return container(Token::Map(len.into()), 0),
        Marker::Map16 => return container(Token::Map(length(2)?), 2),
        Marker::Map32 => return container(Token::Map(length(4)?), 4),
        Marker::Reserved => return None,
        Marker::FixPos(_) | Marker::FixNeg(_) | Marker::Null | Marker::True | Marker::False => (1, 0),
        Marker::U8 | Marker::I8 => (1, 1),
        Marker::U16 | Marker::I16 => (1, 2),
        Marker::U32 | Marker::I32 | Marker::F32 => (1, 4),
        Marker::U64 | Marker::I64 | Marker::F64 => (1, 8),
        Marker::FixStr(len) => (1, len.into()),
        Marker::Str8 | Marker::Bin8 => (2, length(1)?),
        Marker::Str16 | Marker::Bin16 => (3, length(2)?),
        Marker::Str32 | Marker::Bin32 => (5, length(4)?),
        Marker::FixExt1 => (2, 1),
        Marker::FixExt2 => (2, 2),
        Marker::FixExt4 => (2, 4),
        Marker::FixExt8 => (2, 8),
        Marker::FixExt16 => (2, 16),
        Marker::Ext8 => (3, length(1)?),
        Marker::Ext16 => (4, length(2)?),
        Marker::Ext32 => (6, length(4)?),
    };
    let (scalar, rest) = bytes.split_at_checked(usize::checked_add(header, payload)?)?;
    Some((Token::Scalar(scalar), rest))
}

/// Calls `visit` with each scalar in `bytes`, including the keys of maps. Returns `None` unless `bytes` is one value.
pub(super) fn for_each_scalar<'a>(mut bytes: &'a [u8], mut visit: impl FnMut(&'a [u8])) -> Option<()> {
    let mut missing: usize = 1;
    while missing > 0 {
        let (next, rest) = token(bytes)?;
        (bytes, missing) = (rest, missing - 1);
        match next {
            Token::Array(len) => missing = missing.checked_add(len)?,
            Token::Map(len) => missing = missing.checked_add(len.checked_mul(2)?)?,
            Token::Scalar(scalar) => visit(scalar),
        }
    }
    bytes.is_empty().then_some(())
}
