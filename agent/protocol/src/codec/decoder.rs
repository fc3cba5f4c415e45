//! A serde deserializer for MessagePack that compiles to little code.
//!
//! It accepts the same inputs as `rmp_serde`, which released versions use. That crate compiles its whole parser again
//! for each struct and enum. Here only [`Decoder::token`] parses, it is not generic, and errors carry no text.

use rmp::Marker;
use serde::de::{self, DeserializeSeed, IntoDeserializer, Visitor};

/// The maximum nesting depth of arrays and maps. No valid message is deeper.
const DEPTH_MAX: u8 = 23;

#[derive(Debug, thiserror::Error)]
#[error("invalid MessagePack")]
pub(super) struct Invalid;

impl de::Error for Invalid {
    fn custom<T>(_: T) -> Self {
        Self
    }
}

type Result<T> = std::result::Result<T, Invalid>;

/// A scalar, or the header of an array or a map.
enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(&'de [u8]),
    Binary(&'de [u8]),
    Extension,
    Array(usize),
    Map(usize),
}

pub(super) struct Decoder<'de> {
    rest: &'de [u8],
    /// The unread part of a binary value that is read as an array of bytes.
    binary: &'de [u8],
    depth: u8,
}

impl<'de> Decoder<'de> {
    pub(super) fn new(input: &'de [u8]) -> Self {
        Self { rest: input, binary: &[], depth: 0 }
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    fn take(&mut self, len: usize) -> Result<&'de [u8]> {
        self.rest.split_off(..len).ok_or(Invalid)
    }

    /// Reads a big-endian integer of `width` bytes.
    fn number(&mut self, width: usize) -> Result<u64> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn length(&mut self, width: usize) -> Result<usize> {
        self.number(width)?.try_into().map_err(|_| Invalid)
    }

    /// Reads a length of `width` bytes, and then that many bytes.
    fn prefixed(&mut self, width: usize) -> Result<&'de [u8]> {
        let len = self.length(width)?;
        self.take(len)
    }

    /// Returns the marker of the next value. Fails within a binary value, whose bytes have no markers.
    fn peek(&self) -> Result<Marker> {
        self.rest.first().filter(|_| self.binary.is_empty()).map(|byte| Marker::from_u8(*byte)).ok_or(Invalid)
    }

    #[inline(never)]
    fn token(&mut self) -> Result<Token<'de>> {
        if let Some(byte) = self.binary.split_off_first() {
            return Ok(Token::Unsigned((*byte).into()));
        }
        let byte = *self.rest.split_off_first().ok_or(Invalid)?;
        // The markers of one type are consecutive, and each has twice the width of the one before.
        let width = |first: Marker, first_width: usize| first_width << (byte - first.to_u8());
        Ok(match Marker::from_u8(byte) {
            Marker::Null => Token::Nil,
            Marker::False => Token::Bool(false),
            Marker::True => Token::Bool(true),
            Marker::FixPos(number) => Token::Unsigned(number.into()),
            Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => Token::Unsigned(self.number(width(Marker::U8, 1))?),
            Marker::FixNeg(number) => Token::Signed(number.into()),
            Marker::I8 => Token::Signed((self.number(1)? as i8).into()),
            Marker::I16 => Token::Signed((self.number(2)? as i16).into()),
            Marker::I32 => Token::Signed((self.number(4)? as i32).into()),
            Marker::I64 => Token::Signed(self.number(8)? as i64),
            Marker::F32 => Token::Float(f32::from_bits(self.number(4)? as u32).into()),
            Marker::F64 => Token::Float(f64::from_bits(self.number(8)?)),
            Marker::FixStr(len) => Token::Text(self.take(len.into())?),
            Marker::Str8 | Marker::Str16 | Marker::Str32 => Token::Text(self.prefixed(width(Marker::Str8, 1))?),
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => Token::Binary(self.prefixed(width(Marker::Bin8, 1))?),
            Marker::FixArray(len) => Token::Array(len.into()),
            Marker::Array16 | Marker::Array32 => Token::Array(self.length(width(Marker::Array16, 2))?),
            Marker::FixMap(len) => Token::Map(len.into()),
            Marker::Map16 | Marker::Map32 => Token::Map(self.length(width(Marker::Map16, 2))?),
            // An extension has one byte for its type in addition to its length.
            Marker::FixExt1 | Marker::FixExt2 | Marker::FixExt4 | Marker::FixExt8 | Marker::FixExt16 => {
                self.take(width(Marker::FixExt1, 1) + 1).map(|_| Token::Extension)?
            }
            Marker::Ext8 | Marker::Ext16 | Marker::Ext32 => {
                self.prefixed(width(Marker::Ext8, 1)).and(self.take(1)).map(|_| Token::Extension)?
            }
            Marker::Reserved => return Err(Invalid),
        })
    }

    /// Begins to read the items of the array, map or binary value `token`.
    #[inline(never)]
    fn open(&mut self, token: Token<'de>) -> Result<Items<'_, 'de>> {
        let (left, is_map, is_binary) = match token {
            Token::Array(len) if self.depth < DEPTH_MAX => (len, false, false),
            Token::Map(len) if self.depth < DEPTH_MAX => (len, true, false),
            Token::Binary(bytes) => {
                self.binary = bytes;
                (bytes.len(), false, true)
            }
            _ => return Err(Invalid),
        };
        self.depth += 1;
        Ok(Items { decoder: self, left, is_map, is_binary })
    }

    fn visit_items<V: Visitor<'de>>(&mut self, token: Token<'de>, visitor: V) -> Result<V::Value> {
        let mut items = self.open(token)?;
        let value = if items.is_map { visitor.visit_map(&mut items) } else { visitor.visit_seq(&mut items) };
        items.close().and(value)
    }

    /// Reads a 128-bit integer, which is written as 16 bytes.
    fn wide_number(&mut self) -> Result<i128> {
        let is_short = matches!(self.peek(), Ok(Marker::Bin8));
        match self.token()? {
            Token::Unsigned(number) => Ok(number.into()),
            Token::Signed(number) => Ok(number.into()),
            Token::Binary(bytes) if is_short => bytes.try_into().map(i128::from_be_bytes).map_err(|_| Invalid),
            _ => Err(Invalid),
        }
    }

    /// Begins to read an enum. It is either a map from its variant to the content, or only the variant.
    #[inline(never)]
    fn open_enum(&mut self) -> Result<Variant<'_, 'de>> {
        let has_content = matches!(self.peek()?, Marker::FixMap(_) | Marker::Map16 | Marker::Map32);
        if has_content && !matches!(self.token()?, Token::Map(1)) {
            return Err(Invalid);
        }
        Ok(Variant { decoder: self, has_content })
    }
}

impl<'de> de::Deserializer<'de> for &mut Decoder<'de> {
    type Error = Invalid;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.token()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(number) => visitor.visit_u64(number),
            Token::Signed(number) => visitor.visit_i64(number),
            Token::Float(number) => visitor.visit_f64(number),
            Token::Text(bytes) => match str::from_utf8(bytes) {
                Ok(text) => visitor.visit_str(text),
                Err(_) => visitor.visit_bytes(bytes),
            },
            Token::Binary(bytes) => visitor.visit_bytes(bytes),
            // No message has extensions, but an unknown field may.
            Token::Extension if self.depth < DEPTH_MAX => visitor.visit_newtype_struct(().into_deserializer()),
            token => self.visit_items(token, visitor),
        }
    }

    serde::forward_to_deserialize_any! {
        bool u8 u16 u32 u64 i8 i16 i32 i64 f32 f64 char str string bytes byte_buf unit ignored_any
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_i128(self.wide_number()?)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u128(self.wide_number()? as u128)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.peek()? == Marker::Null { self.take(1).and(visitor.visit_none()) } else { visitor.visit_some(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        match self.peek()? {
            Marker::Null | Marker::FixArray(0) => self.take(1).and(visitor.visit_unit()),
            _ => Err(Invalid),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        self.peek()?;
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let token = self.token()?;
        self.visit_items(token, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        visitor.visit_enum(self.open_enum()?)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.token()? {
            Token::Unsigned(index) => visitor.visit_u64(index),
            // Invalid UTF-8 is an unknown name, like the empty one.
            Token::Text(name) | Token::Binary(name) => visitor.visit_str(str::from_utf8(name).unwrap_or_default()),
            _ => Err(Invalid),
        }
    }
}

/// The elements of an array or a binary value, or the entries of a map.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
    is_map: bool,
    is_binary: bool,
}

impl Items<'_, '_> {
    /// Fails if items of an array or a map are unread. Unread bytes of a binary value are skipped.
    fn close(self) -> Result<()> {
        self.decoder.depth -= 1;
        self.decoder.binary = &[];
        if self.left == 0 || self.is_binary { Ok(()) } else { Err(Invalid) }
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = Invalid;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    /// The length is untrusted, and each item takes at least one byte.
    fn size_hint(&self) -> Option<usize> {
        Some(self.left.min(self.decoder.rest.len() + self.decoder.binary.len()))
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = Invalid;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(&mut *self.decoder)
    }
}

struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Result<&'a mut Decoder<'de>> {
        if self.has_content { Ok(self.decoder) } else { Err(Invalid) }
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Invalid;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Invalid;

    fn unit_variant(self) -> Result<()> {
        if self.has_content { de::Deserialize::deserialize(self.decoder) } else { Ok(()) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_seq(self.content()?, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_seq(self.content()?, visitor)
    }
}

#[cfg(test)]
mod tests;
