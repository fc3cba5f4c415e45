//! Decodes the parts that transactions and dumps of keys share: strict objects, bounded arrays, values and times to live.

use quorate_protocol::codec::from_base64;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

/// Parses the time to live of a key.
pub fn parse_ttl(text: &str) -> Result<Duration, String> {
    match quorate_protocol::duration::parse(text) {
        Ok(Duration::ZERO) => Err("a time to live cannot be zero; omit it for a key that does not expire".into()),
        other => other.map_err(|error| error.to_string()),
    }
}

/// Deserializes a field in which `null` is a value, and not the absence of one.
pub(crate) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

/// Returns the bytes that the fields `value` and `value_b64` represent, or `None` if both are absent. A string is
/// stored without its quotes, and any other JSON as written.
pub fn value(value: Option<&RawValue>, value_b64: Option<&str>) -> Result<Option<Vec<u8>>, String> {
    Ok(Some(match (value.map(RawValue::get), value_b64) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => return Err("it has both `value` and `value_b64`".into()),
        (Some(json), None) if json.starts_with('"') => {
            serde_json::from_str::<String>(json).map_err(|_| "its `value` is not valid Unicode")?.into_bytes()
        }
        (Some(json), None) => json.as_bytes().to_vec(),
        (None, Some(text)) => from_base64(text).ok_or("its `value_b64` is not Base64")?,
    }))
}

/// A struct that must be written as a JSON object. A derived `Deserialize` would also accept an array of its fields.
pub struct Object<T>(pub T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(ObjectVisitor(PhantomData))
    }
}

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = Object<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Object<T>, A::Error> {
        T::deserialize(MapAccessDeserializer::new(map)).map(Object)
    }
}

/// Describes a JSON error. Its text is shortened, because it may quote a string of any length.
pub fn json_error(error: &serde_json::Error) -> String {
    const CHARS_MAX: usize = 400;
    let (text, position) = (error.to_string(), format!(" at line {} column {}", error.line(), error.column()));
    let why: String = text.strip_suffix(&position).unwrap_or(&text).chars().take(CHARS_MAX).collect();
    format!("line {}, column {}: {why}", error.line(), error.column())
}

/// A JSON array of which only the first `N` elements are kept, so that a longer one takes no more memory.
pub(crate) struct Bounded<T, const N: usize> {
    pub(crate) kept: Vec<T>,
    /// The number of all elements.
    pub(crate) len: usize,
}

impl<T, const N: usize> Default for Bounded<T, N> {
    fn default() -> Self {
        Self { kept: Vec::new(), len: 0 }
    }
}

impl<'de, T: Deserialize<'de>, const N: usize> Deserialize<'de> for Bounded<T, N> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(Self::default())
    }
}

impl<'de, T: Deserialize<'de>, const N: usize> Visitor<'de> for Bounded<T, N> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<Self, A::Error> {
        while self.kept.len() < N
            && let Some(element) = elements.next_element()?
        {
            self.kept.push(element);
        }
        self.len = self.kept.len();
        while self.len >= N && elements.next_element::<IgnoredAny>()?.is_some() {
            self.len += 1;
        }
        Ok(self)
    }
}
