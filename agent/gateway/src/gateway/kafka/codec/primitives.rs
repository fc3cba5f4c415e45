//! Reads and writes the primitive types of the Kafka protocol. Integers are big-endian.

use bytes::{Buf, BufMut, Bytes};

/// The maximum number of elements in all arrays of one request.
const ELEMENTS_MAX: usize = 8192;

/// The reason why bytes could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("a length or count does not match the data")]
    Length,
    #[error("a string is not UTF-8")]
    Text,
    #[error("its lists have more than {ELEMENTS_MAX} elements")]
    TooManyElements,
}

/// Reads values from the front of a buffer. Byte strings share that buffer.
pub(crate) struct Decoder {
    rest: Bytes,
    elements_left: usize,
    is_flexible: bool,
}

impl Decoder {
    pub(crate) fn new(bytes: Bytes) -> Self {
        Self { rest: bytes, elements_left: ELEMENTS_MAX, is_flexible: false }
    }

    /// Reads the rest of a request's header. In a flexible version, the length of a string or an array is a varint that
    /// is one too large, and each structure ends with tagged fields.
    pub(crate) fn end_header(&mut self, is_flexible: bool) -> Result<(), Malformed> {
        self.is_flexible = is_flexible;
        self.skip_tags()
    }

    pub(crate) fn is_flexible(&self) -> bool {
        self.is_flexible
    }

    pub(crate) fn skip_tags(&mut self) -> Result<(), Malformed> {
        for _ in 0..if self.is_flexible { self.unsigned_varint()? } else { 0 } {
            let (_tag, size) = (self.unsigned_varint()?, self.unsigned_varint()?);
            self.take(size.try_into().map_err(|_| Malformed::Length)?)?;
        }
        Ok(())
    }

    pub(crate) fn rest(&self) -> &Bytes {
        &self.rest
    }

    /// Returns the number of elements in the arrays that were read.
    pub(crate) fn elements(&self) -> usize {
        ELEMENTS_MAX - self.elements_left
    }

    pub(crate) fn i8(&mut self) -> Result<i8, Malformed> {
        self.rest.try_get_i8().map_err(|_| Malformed::Length)
    }

    pub(crate) fn i16(&mut self) -> Result<i16, Malformed> {
        self.rest.try_get_i16().map_err(|_| Malformed::Length)
    }

    pub(crate) fn i32(&mut self) -> Result<i32, Malformed> {
        self.rest.try_get_i32().map_err(|_| Malformed::Length)
    }

    pub(crate) fn i64(&mut self) -> Result<i64, Malformed> {
        self.rest.try_get_i64().map_err(|_| Malformed::Length)
    }

    /// Reads a signed integer in the zigzag encoding of Protocol Buffers.
    pub(crate) fn varint(&mut self) -> Result<i64, Malformed> {
        self.unsigned_varint().map(|value| (value >> 1) as i64 ^ -((value & 1) as i64))
    }

    fn flexible_length<T: TryFrom<i128>>(&mut self) -> Result<T, Malformed> {
        T::try_from(i128::from(self.unsigned_varint()?) - 1).map_err(|_| Malformed::Length)
    }

    fn unsigned_varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0_u64;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.i8()?;
            value |= ((byte & 0x7f) as u64) << shift;
            if byte >= 0 {
                return Ok(value);
            }
        }
        Err(Malformed::Length)
    }

    /// Takes `length` bytes. The length -1 means null.
    pub(crate) fn take(&mut self, length: i64) -> Result<Option<Bytes>, Malformed> {
        match usize::try_from(length) {
            Ok(length) if length <= self.rest.len() => Ok(Some(self.rest.split_to(length))),
            _ if length == -1 => Ok(None),
            _ => Err(Malformed::Length),
        }
    }

    /// Skips `length` bytes if the request's version has the fields that they hold.
    pub(crate) fn skip_if(&mut self, is_present: bool, length: i64) -> Result<(), Malformed> {
        self.take(if is_present { length } else { -1 }).map(drop)
    }

    /// Reads bytes that follow their length as a [`varint`](Self::varint).
    pub(crate) fn varint_bytes(&mut self) -> Result<Option<Bytes>, Malformed> {
        let length = self.varint()?;
        self.take(length)
    }

    /// Reads bytes that follow their length as an `i32`. Null counts as empty.
    pub(crate) fn bytes(&mut self) -> Result<Bytes, Malformed> {
        let length = self.i32()?;
        Ok(self.take(length.into())?.unwrap_or_default())
    }

    pub(crate) fn nullable_string(&mut self) -> Result<Option<String>, Malformed> {
        let length = if self.is_flexible { self.flexible_length()? } else { self.i16()? };
        self.take(length.into())?.map(|bytes| String::from_utf8(bytes.into()).map_err(|_| Malformed::Text)).transpose()
    }

    /// Reads a string. Null counts as empty.
    pub(crate) fn string(&mut self) -> Result<String, Malformed> {
        Ok(self.nullable_string()?.unwrap_or_default())
    }

    pub(crate) fn nullable_array<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Option<Vec<T>>, Malformed> {
        self.count()?.map(|count| (0..count).map(|_| element(self)).collect()).transpose()
    }

    /// Reads the length of an array, unless that is null.
    pub(crate) fn count(&mut self) -> Result<Option<usize>, Malformed> {
        let count = if self.is_flexible { self.flexible_length()? } else { self.i32()? };
        let Ok(count) = usize::try_from(count) else { return Ok(None) };
        self.elements_left = self.elements_left.checked_sub(count).ok_or(Malformed::TooManyElements)?;
        Ok(Some(count))
    }

    /// Reads an array of structures, each of which ends with tagged fields in a flexible version.
    pub(crate) fn structures<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        self.array(|from| element(from).and_then(|value| from.skip_tags().map(|()| value)))
    }

    /// Reads an array. Null counts as empty.
    pub(crate) fn array<T>(
        &mut self,
        element: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        Ok(self.nullable_array(element)?.unwrap_or_default())
    }
}

/// Appends the values that [`BufMut`] has no methods for.
pub(crate) trait Encoder: BufMut + Sized {
    fn put_varint(&mut self, value: i64) {
        self.put_unsigned_varint(((value << 1) ^ (value >> 63)) as u64);
    }

    fn put_unsigned_varint(&mut self, mut rest: u64) {
        while rest >= 0x80 {
            self.put_u8(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.put_u8(rest as u8);
    }

    fn put_varint_bytes(&mut self, bytes: Option<&[u8]>) {
        self.put_varint(bytes.map_or(-1, |bytes| bytes.len() as i64));
        self.put_slice(bytes.unwrap_or_default());
    }

    fn put_sized(&mut self, bytes: &[u8]) {
        self.put_i32(bytes.len() as i32);
        self.put_slice(bytes);
    }

    fn put_nullable_string(&mut self, text: Option<&str>) {
        self.put_i16(text.map_or(-1, |text| i16::try_from(text.len()).expect("strings are short, or were decoded")));
        self.put_slice(text.unwrap_or_default().as_bytes());
    }

    fn put_string(&mut self, text: &str) {
        self.put_nullable_string(Some(text));
    }

    fn put_string_as(&mut self, is_flexible: bool, text: Option<&str>) {
        if !is_flexible {
            return self.put_nullable_string(text);
        }
        self.put_unsigned_varint(text.map_or(0, |text| text.len() as u64 + 1));
        self.put_slice(text.unwrap_or_default().as_bytes());
    }

    fn put_count(&mut self, is_flexible: bool, count: usize) {
        if is_flexible { self.put_unsigned_varint(count as u64 + 1) } else { self.put_i32(count as i32) }
    }

    /// Ends a structure of a flexible version, with no tagged fields.
    fn put_tags(&mut self, is_flexible: bool) {
        self.put_bytes(0, is_flexible.into());
    }

    fn put_structures<T>(&mut self, is_flexible: bool, elements: &[T], mut put: impl FnMut(&mut Self, &T)) {
        self.put_count(is_flexible, elements.len());
        for element in elements {
            put(self, element);
            self.put_tags(is_flexible);
        }
    }

    fn put_array<T>(&mut self, elements: &[T], mut put: impl FnMut(&mut Self, &T)) {
        self.put_i32(elements.len() as i32);
        elements.iter().for_each(|element| put(self, element));
    }
}

impl Encoder for Vec<u8> {}
