//! The default encoding of a state: MessagePack that distinguishes `Some(None)` and `Some(())` from `None`.
//!
//! MessagePack encodes all three as nil. Here a nil within `n` levels of `Some` becomes the extension `d4 51 n`, and a
//! state that has one begins with [`PREFIX`]. Any other state is plain MessagePack, which earlier releases can load.

use super::encoding;
use super::msgpack::{Token, token};
use rmp_serde::MSGPACK_EXT_STRUCT_NAME;
use rmp_serde::decode::Error;
use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeOwned, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserializer, Serialize, Serializer, ser};
use std::cell::Cell;

/// No MessagePack begins with this byte.
pub(super) const PREFIX: &[u8] = b"\xc1quorate";
const EXTENSION: u8 = 0x51;
/// The maximum nesting, as in the decoder of plain MessagePack.
const DEPTH_MAX: usize = 1024;

pub(super) fn encode<T: Serialize>(state: &T) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let (mut bytes, is_used) = (Vec::new(), Cell::new(false));
    encoding::encode(&mut bytes, &Marking::new(state, &is_used))?;
    if is_used.get() {
        bytes.splice(..0, PREFIX.iter().copied());
    }
    Ok(bytes)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    match bytes.strip_prefix(PREFIX) {
        Some(rest) => T::deserialize(&mut Reader { rest, somes: 0, depth: 0 }),
        None => encoding::decode(bytes),
    }
}

/// Wraps a value, a serializer or the serializer of a container, so that it writes the extension.
struct Marking<'a, T> {
    inner: T,
    /// The number of `Some` directly around the value.
    somes: u8,
    is_used: &'a Cell<bool>,
}

impl<'a, T> Marking<'a, T> {
    fn new(inner: T, is_used: &'a Cell<bool>) -> Self {
        Self { inner, somes: 0, is_used }
    }
}

impl<T: Serialize + ?Sized> Serialize for Marking<'_, &T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(Marking::new(serializer, self.is_used))
    }
}

macro_rules! forward_scalars {
    ($($method:ident($($argument:ident: $type:ty),*))*) => {$(
        fn $method(self, $($argument: $type),*) -> Result<S::Ok, S::Error> {
            self.inner.$method($($argument),*)
        }
    )*};
}

macro_rules! forward_containers {
    ($($method:ident($($argument:ident: $type:ty),*) -> $container:ident)*) => {$(
        type $container = Marking<'a, S::$container>;

        fn $method(self, $($argument: $type),*) -> Result<Self::$container, S::Error> {
            Ok(Marking::new(self.inner.$method($($argument),*)?, self.is_used))
        }
    )*};
}

type Name = &'static str;

impl<'a, S: Serializer> Serializer for Marking<'a, S> {
    type Ok = S::Ok;
    type Error = S::Error;

    forward_scalars! {
        serialize_i8(v: i8) serialize_i16(v: i16) serialize_i32(v: i32) serialize_i64(v: i64) serialize_i128(v: i128)
        serialize_u8(v: u8) serialize_u16(v: u16) serialize_u32(v: u32) serialize_u64(v: u64) serialize_u128(v: u128)
        serialize_bool(v: bool) serialize_f32(v: f32) serialize_f64(v: f64) serialize_char(v: char)
        serialize_str(v: &str) serialize_bytes(v: &[u8]) serialize_unit_struct(name: Name)
        serialize_unit_variant(name: Name, index: u32, variant: Name)
    }

    forward_containers! {
        serialize_seq(len: Option<usize>) -> SerializeSeq
        serialize_tuple(len: usize) -> SerializeTuple
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeTupleVariant
        serialize_map(len: Option<usize>) -> SerializeMap
        serialize_struct(name: Name, len: usize) -> SerializeStruct
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeStructVariant
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        value.serialize(Self { somes: self.somes.saturating_add(1), ..self })
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.serialize_unit()
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        if self.somes == 0 {
            return self.inner.serialize_unit();
        }
        self.is_used.set(true);
        let somes = [self.somes];
        let extension = (EXTENSION.cast_signed(), serde_bytes::Bytes::new(&somes));
        self.inner.serialize_newtype_struct(MSGPACK_EXT_STRUCT_NAME, &extension)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Name, value: &T) -> Result<S::Ok, S::Error> {
        match name {
            MSGPACK_EXT_STRUCT_NAME => self.inner.serialize_newtype_struct(name, value),
            _ => value.serialize(self),
        }
    }

    fn serialize_newtype_variant<T>(self, name: Name, index: u32, variant: Name, value: &T) -> Result<S::Ok, S::Error>
    where
        T: Serialize + ?Sized,
    {
        self.inner.serialize_newtype_variant(name, index, variant, &Marking::new(value, self.is_used))
    }
}

macro_rules! forward_members {
    ($($container:ident: $($method:ident($($name:ident)?))+;)*) => {$(
        impl<S: ser::$container> ser::$container for Marking<'_, S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: Name,)? value: &T) -> Result<(), S::Error> {
                self.inner.$method($($name,)? &Marking::new(value, self.is_used))
            })+

            fn end(self) -> Result<S::Ok, S::Error> {
                self.inner.end()
            }
        }
    )*};
}

forward_members! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key() serialize_value();
    SerializeStruct: serialize_field(name);
    SerializeStructVariant: serialize_field(name);
}

/// Decodes containers and the extension, and leaves all other scalars to the decoder of plain MessagePack.
struct Reader<'de> {
    rest: &'de [u8],
    /// The number of `Some` of the next token that were already visited.
    somes: u8,
    depth: usize,
}

impl<'de> Reader<'de> {
    fn take(&mut self) -> Result<Token<'de>, Error> {
        let (next, rest) = token(self.rest).ok_or_else(|| Error::Syntax("the MessagePack is invalid".into()))?;
        self.rest = rest;
        Ok(next)
    }

    /// Consumes one token, and returns a decoder for it.
    fn scalar(&mut self) -> Result<rmp_serde::Deserializer<rmp_serde::decode::ReadRefReader<'de, [u8]>>, Error> {
        let before = self.rest;
        self.take()?;
        #[expect(clippy::disallowed_methods, reason = "the input is a single token")]
        Ok(rmp_serde::Deserializer::from_read_ref(&before[..before.len() - self.rest.len()]))
    }

    /// Consumes the header of a container with `len` members, all of which `visit` must read.
    fn container<T>(
        &mut self,
        len: usize,
        visit: impl FnOnce(&mut Members<'_, 'de>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.take()?;
        self.depth = Some(self.depth + 1).filter(|depth| *depth < DEPTH_MAX).ok_or(Error::DepthLimitExceeded)?;
        let mut members = Members { reader: self, left: len };
        let value = visit(&mut members)?;
        members.reader.depth -= 1;
        if members.left == 0 { Ok(value) } else { Err(Error::LengthMismatch((len - members.left) as u32)) }
    }
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match token(self.rest) {
            Some((Token::Scalar(&[0xd4, EXTENSION, somes]), _)) if self.somes < somes => {
                self.somes += 1;
                visitor.visit_some(self)
            }
            Some((Token::Scalar([0xd4, EXTENSION, _]), rest)) => {
                (self.rest, self.somes) = (rest, 0);
                visitor.visit_unit()
            }
            Some((Token::Array(len), _)) => self.container(len, |members| visitor.visit_seq(members)),
            Some((Token::Map(len), _)) => self.container(len, |members| visitor.visit_map(members)),
            _ => self.scalar()?.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.rest {
            [0xc0, ..] | [0xd4, EXTENSION, ..] => self.deserialize_any(visitor),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_enum<V>(self, name: Name, variants: &'static [Name], visitor: V) -> Result<V::Value, Error>
    where
        V: Visitor<'de>,
    {
        match token(self.rest) {
            Some((Token::Map(1), _)) => {
                self.container(1, |entry| visitor.visit_enum(MapAccessDeserializer::new(entry)))
            }
            _ => self.scalar()?.deserialize_enum(name, variants, visitor),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: Name, visitor: V) -> Result<V::Value, Error> {
        if name == MSGPACK_EXT_STRUCT_NAME { self.deserialize_any(visitor) } else { visitor.visit_newtype_struct(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, name: Name, visitor: V) -> Result<V::Value, Error> {
        self.scalar()?.deserialize_unit_struct(name, visitor)
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.scalar()?.deserialize_i128(visitor)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.scalar()?.deserialize_u128(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit seq tuple tuple_struct map struct
        identifier ignored_any
    }
}

/// The remaining elements of an array, or entries of a map.
struct Members<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
}

impl<'de> SeqAccess<'de> for Members<'_, 'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.reader).map(Some)
    }
}

impl<'de> MapAccess<'de> for Members<'_, 'de> {
    type Error = Error;

    fn next_key_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(&mut *self.reader)
    }
}

#[cfg(test)]
mod tests;
