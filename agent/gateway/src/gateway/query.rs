//! Decodes a query string into structs of parameters.
//!
//! The usual decoders replace invalid UTF-8, or treat an empty value as absent. The first would change a name, and the
//! second would drop the condition of a script whose variable is unset.

use super::problem::Problem;
use quorate_client::client::ReadLevel;
use quorate_protocol::duration;
use quorate_protocol::limits::shown;
use quorate_protocol::offsets;
use serde::de::value::{Error, SeqDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IntoDeserializer, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};
use std::collections::BTreeMap;
use std::time::Duration;

/// A duration: a number of seconds, or a number with a unit, such as `500ms`, `10s` or `1h30m`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Duration, value_type = String, pattern = "^[0-9]+(ms|s|m|h|d)?([0-9]+(ms|s|m|h))*$"))]
pub(super) struct DurationParam(pub(super) Duration);

impl TryFrom<String> for DurationParam {
    type Error = duration::DurationError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let unit = if text.bytes().all(|byte| byte.is_ascii_digit()) { "s" } else { "" };
        duration::parse(&(text + unit)).map(Self)
    }
}

impl DurationParam {
    /// Returns the value of the parameter `wait`, which is zero by default and at most `max`.
    pub(super) fn wait(wait: Option<Self>, max: Duration) -> Result<Duration, Problem> {
        let too_long =
            || Problem::usage(format!("wait is at most {} s", max.as_secs_f64()), "repeat the request instead");
        Some(wait.unwrap_or_default().0).filter(|wait| *wait <= max).ok_or_else(too_long)
    }
}

/// How current a read is: `linear` sees every acknowledged write, `committed` what this agent has, and `after=OFFSET` at
/// least that record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = ReadLevel, value_type = String, pattern = "^(linear|committed|after=[0-9]+)$"))]
pub(super) struct ReadParam(pub(super) ReadLevel);

impl Default for ReadParam {
    fn default() -> Self {
        Self(ReadLevel::Linear)
    }
}

impl TryFrom<String> for ReadParam {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        offsets::parse_read_level(&text).map(Self)
    }
}

/// The parameters that have not been taken yet.
pub(super) struct Query {
    values: BTreeMap<String, Vec<String>>,
    /// The names that were looked for.
    known: Vec<&'static str>,
}

impl Query {
    pub(super) fn parse(query: &str) -> Result<Self, Problem> {
        let decode = |text: &str| {
            let bytes = percent_encoding::percent_decode_str(&text.replace('+', " ")).collect();
            String::from_utf8(bytes).map_err(|_| Problem::usage("a parameter is not UTF-8", "encode it as UTF-8"))
        };
        let mut values = BTreeMap::<_, Vec<_>>::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            values.entry(decode(name)?).or_default().push(decode(value)?);
        }
        Ok(Self { values, known: Vec::new() })
    }

    pub(super) fn into_values(self) -> BTreeMap<String, Vec<String>> {
        self.values
    }

    /// Takes the parameters of a struct, or of a tuple of structs.
    pub(super) fn take<P: DeserializeOwned>(&mut self) -> Result<P, Problem> {
        P::deserialize(self).map_err(|error| {
            let what = error.to_string().replace("missing field", "missing parameter");
            Problem::usage(what, "/v1/openapi.json describes the parameters")
        })
    }

    /// Fails if a parameter was not taken.
    pub(super) fn finish(self) -> Result<(), Problem> {
        let Some(name) = self.values.keys().next() else { return Ok(()) };
        let hint = format!("this route takes {}", self.known.join(", "));
        Err(Problem::usage(format!("unknown parameter {}", shown(name)), hint))
    }
}

impl<'de> Deserializer<'de> for &mut Query {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.known.extend(fields);
        visitor.visit_map(Fields { query: self, names: fields.iter(), current: ("", Vec::new()) })
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct
        seq tuple_struct map enum identifier ignored_any
    }
}

impl<'de> de::SeqAccess<'de> for Query {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        seed.deserialize(self).map(Some)
    }
}

/// The fields of one struct that the query has.
struct Fields<'a> {
    query: &'a mut Query,
    names: std::slice::Iter<'static, &'static str>,
    current: (&'static str, Vec<String>),
}

impl<'de> de::MapAccess<'de> for Fields<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let values = &mut self.query.values;
        let Some(next) = self.names.find_map(|name| Some((*name, values.remove(*name)?))) else { return Ok(None) };
        self.current = next;
        seed.deserialize(self.current.0.into_deserializer()).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let (name, values) = std::mem::take(&mut self.current);
        seed.deserialize(Parameter(values)).map_err(|why| Error::custom(format!("invalid parameter {name}: {why}")))
    }
}

/// All values of one parameter.
struct Parameter(Vec<String>);

impl Parameter {
    fn single(self) -> Result<String, Error> {
        <[String; 1]>::try_from(self.0).map(|[value]| value).map_err(|_| Error::custom("it is repeated"))
    }
}

impl<'de> Deserializer<'de> for Parameter {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(self.single()?)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // Python writes `True`. An empty value is a flag, as in `?take_over`.
        match self.single()?.to_ascii_lowercase().as_str() {
            "true" | "1" | "" => visitor.visit_bool(true),
            "false" | "0" => visitor.visit_bool(false),
            _ => Err(Error::custom("use true or false")),
        }
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let text = self.single()?;
        let invalid = |_| Error::custom(format!("{} is not a non-negative integer", shown(&text)));
        visitor.visit_u64(text.parse().map_err(invalid)?)
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _name: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(SeqDeserializer::new(self.0.into_iter()))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self.single()?.into_deserializer())
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 f32 f64 char str string bytes byte_buf unit unit_struct tuple tuple_struct map struct
        identifier ignored_any
    }
}

/// Splits the values of the parameter `header`.
pub(super) fn header_pairs(values: &[String]) -> Result<Vec<(String, String)>, Problem> {
    let split = |text: &String| match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(Problem::usage(format!("invalid header {}", shown(text)), "write it as header=NAME=VALUE")),
    };
    values.iter().map(split).collect()
}
