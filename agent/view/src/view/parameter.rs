//! The parameters of mapped statements, and their values for a record.

use super::database::Failure;
use super::json;
use quorate_client::client::Item;
use quorate_protocol::limits::shown;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::LowerExp;
use std::str::FromStr;
use time::OffsetDateTime;

/// A part of a record that a statement can use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Parameter {
    Shard,
    Offset,
    Number,
    Time,
    Stream,
    Key,
    Type,
    Correlation,
    Causation,
    Headers,
    Header(String),
    Value,
    /// The value if a database can store it as JSON.
    Json,
    /// The value if a database cannot store it as JSON.
    Bytes,
    /// A field of a JSON value, by its path of keys and array indexes.
    Field(Vec<String>),
}

impl Parameter {
    /// Parses a name that was split at its dots. The error lists the valid names.
    pub(super) fn parse(path: &[String]) -> Result<Self, String> {
        Ok(match path.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["shard"] => Self::Shard,
            ["offset"] => Self::Offset,
            ["number"] => Self::Number,
            ["time"] => Self::Time,
            ["stream"] => Self::Stream,
            ["key"] => Self::Key,
            ["type"] => Self::Type,
            ["correlation"] => Self::Correlation,
            ["causation"] => Self::Causation,
            ["headers"] => Self::Headers,
            ["header", name] => Self::Header(name.into()),
            ["value"] => Self::Value,
            ["json"] => Self::Json,
            ["bytes"] => Self::Bytes,
            ["value", ..] => Self::Field(path[1..].to_vec()),
            _ => {
                return Err(format!(
                    "{} is not a parameter; use :shard, :offset, :number, :time, :stream, :key, :type, :correlation, \
                     :causation, :headers, :header.NAME, :value, :value.FIELD, :json or :bytes",
                    shown(&format!(":{}", path.join(".")))
                ));
            }
        })
    }
}

/// The value of a parameter.
#[derive(Debug)]
pub(super) enum Value<'a> {
    Null,
    Integer(i64),
    Text(Cow<'a, str>),
    Bytes(Cow<'a, [u8]>),
    /// A JSON value other than `null`, as it was written.
    Json(&'a str),
}

impl<'a> Value<'a> {
    /// Returns a stream, a type or an id. An empty one means that the record has none.
    pub(super) fn label(text: &'a str) -> Self {
        if text.is_empty() { Self::Null } else { Self::Text(text.into()) }
    }
}

/// Returns the content of the JSON string `json`. A lone surrogate makes it invalid UTF-8.
pub(super) fn unquote(json: &str) -> Option<Vec<u8>> {
    let decode = || serde_json::from_str::<serde_bytes::ByteBuf>(json).ok();
    json.starts_with('"').then(decode)?.map(serde_bytes::ByteBuf::into_vec)
}

/// Returns whether `text` is a number whose digits change if it is parsed as the float `F` and printed in the shortest
/// form. That is not so for 19.99.
pub(super) fn is_rounded<F: FromStr + LowerExp>(text: &str) -> bool {
    let digits = |number: &str| {
        let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
        mantissa.replace(['+', '-', '.'], "").trim_matches('0').to_owned()
    };
    let float = text.parse::<F>().ok().filter(|_| text.ends_with(|last: char| last.is_ascii_digit()));
    float.is_some_and(|float| digits(&format!("{float:e}")) != digits(text))
}

/// Formats microseconds since the Unix epoch in RFC 3339. The width is fixed, so the texts sort by time.
pub(super) fn timestamp(micros: i64) -> String {
    let time =
        OffsetDateTime::from_unix_timestamp_nanos(i128::from(micros) * 1000).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let ((year, month, day), (hour, minute, second, micro)) = (time.to_calendar_date(), time.to_hms_micro());
    format!("{year:04}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{micro:06}Z", u8::from(month))
}

/// Supplies the values of parameters for one record.
pub(super) struct Arguments<'a> {
    item: &'a Item,
    /// The top level of the record's value, once a field was requested.
    top: Option<Container<'a>>,
}

impl<'a> Arguments<'a> {
    pub(super) fn of(item: &'a Item) -> Self {
        Self { item, top: None }
    }

    pub(super) fn get(&mut self, parameter: &Parameter) -> Result<Value<'a>, Failure> {
        let (item, record) = (self.item, &self.item.stored.record);
        let bytes = Value::Bytes(record.value[..].into());
        Ok(match parameter {
            Parameter::Shard => Value::Integer(item.shard.into()),
            Parameter::Offset => Value::Integer(item.offset.cast_signed()),
            Parameter::Number => Value::Integer(item.stored.seq.cast_signed()),
            Parameter::Time => Value::Text(timestamp(item.time).into()),
            Parameter::Stream => Value::label(&record.stream),
            Parameter::Key => match record.effective_key().zip(record.key_text()) {
                Some((key, text)) if *key == *text.as_bytes() => Value::Text(text),
                binary => binary.map_or(Value::Null, |(key, _)| Value::Bytes(key)),
            },
            Parameter::Type => Value::label(&record.kind),
            Parameter::Correlation => Value::label(&record.correlation),
            Parameter::Causation => Value::label(&record.causation),
            Parameter::Headers => Value::Text(json::headers(&record.headers)),
            Parameter::Header(wanted) => {
                let header = record.headers.iter().rfind(|(name, _)| name == wanted);
                header.map_or(Value::Null, |(_, value)| Value::Text(value.into()))
            }
            Parameter::Value | Parameter::Bytes if record.effective_value().is_none() => Value::Null,
            Parameter::Value => str::from_utf8(&record.value).map_or(bytes, |text| Value::Text(text.into())),
            Parameter::Json => json::storable(&record.value).map_or(Value::Null, |text| Value::Text(text.into())),
            Parameter::Bytes => json::storable(&record.value).map_or(bytes, |_| Value::Null),
            Parameter::Field(path) => self.field(path).map_err(|error| {
                Failure::permanent(format!("a statement uses a field, but the value is not JSON: {error}"))
            })?,
        })
    }

    fn field(&mut self, path: &[String]) -> Result<Value<'a>, serde_json::Error> {
        let top = match &mut self.top {
            Some(top) => top,
            empty => empty.insert(Container::parse(&self.item.stored.record.value)?),
        };
        let mut found = path.first().and_then(|key| top.get(key));
        for key in path.iter().skip(1) {
            let Some(parent) = found else { break };
            found = Container::parse(parent.as_bytes())?.get(key);
        }
        Ok(found.filter(|json| *json != "null").map_or(Value::Null, Value::Json))
    }
}

/// One level of a JSON value. The members stay unparsed, so numbers keep all their digits.
enum Container<'a> {
    Object(BTreeMap<serde_bytes::ByteBuf, &'a RawValue>),
    Array(Vec<&'a RawValue>),
    Scalar,
}

impl<'a> Container<'a> {
    fn parse(json: &'a [u8]) -> Result<Self, serde_json::Error> {
        match json.trim_ascii_start().first() {
            // A record that deletes its key often has no value.
            None if json.is_empty() => Ok(Self::Scalar),
            Some(b'{') => serde_json::from_slice(json).map(Self::Object),
            Some(b'[') => serde_json::from_slice(json).map(Self::Array),
            _ => serde_json::from_slice::<&RawValue>(json).map(|_| Self::Scalar),
        }
    }

    fn get(&self, key: &str) -> Option<&'a str> {
        let member: &'a RawValue = match self {
            Self::Object(members) => members.get(serde_bytes::Bytes::new(key.as_bytes()))?,
            Self::Array(members) => members.get(key.parse::<usize>().ok()?)?,
            Self::Scalar => return None,
        };
        Some(member.get())
    }
}
