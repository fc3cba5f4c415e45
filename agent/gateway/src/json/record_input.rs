//! Decodes JSON objects in the format of `quorate export` into records.

use super::key_input::Bounded;
use super::partition::Partition;
use quorate_protocol::codec::from_base64;
use quorate_protocol::limits::{HEADERS_MAX, RECORD_BYTES_MAX_CEILING, STREAM_DEFAULT, is_reserved_stream};
use quorate_protocol::record::Record;
use serde::Deserialize;
use serde::de::{self, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;

/// The fields that `quorate export` writes but an import drops, because the log assigns them new values. If a line has
/// all of these fields, it came from an export, and they are dropped silently. If it has only some, dropping them
/// causes a warning, because `time` or `offset` is real data in another program's JSON.
const REASSIGNED: [&str; 7] = ["offset", "shard", "term", "time", "lamport", "seq", "producer"];

/// The number of unknown fields whose names are kept, and of headers that are decoded. Repeated headers count.
const NAMES_MAX: usize = 1024;

/// A decoded line.
#[derive(Debug, PartialEq)]
pub struct Decoded {
    /// The record to append.
    pub record: Record,
    /// The partition from which the record was exported, if the line names it.
    pub partition: Option<Partition>,
    /// The names of the JSON fields that were not carried over into the record.
    pub dropped: Vec<String>,
}

/// Decodes and validates `line`. The error describes why it is invalid.
pub fn decode(line: &[u8]) -> Result<Decoded, String> {
    let fields: Fields<'_> = serde_json::from_slice(line).map_err(|error| {
        // serde sees only this line, so its "line 1" would be misleading.
        error.to_string().replace(" at line 1 column ", " at column ")
    })?;
    to_record(fields, STREAM_DEFAULT, RECORD_BYTES_MAX_CEILING)
}

/// Decodes and validates the objects in `text`, with or without line breaks between them. Each result comes with the
/// position at which its object starts. Records without a stream get `stream`. The size of values is not checked.
pub(crate) fn decode_all<'a>(
    text: &'a [u8],
    stream: &'a str,
) -> impl Iterator<Item = (usize, Result<Decoded, String>)> + 'a {
    let mut objects = serde_json::Deserializer::from_slice(text).into_iter::<Fields<'a>>();
    std::iter::from_fn(move || {
        let start = text.len() - text[objects.byte_offset()..].trim_ascii_start().len();
        let fields = objects.next()?.map_err(|error| error.to_string());
        Some((start, fields.and_then(|fields| to_record(fields, stream, usize::MAX))))
    })
}

fn to_record(fields: Fields<'_>, stream: &str, value_max: usize) -> Result<Decoded, String> {
    let value = match (fields.value, fields.value_b64.flatten()) {
        (Some(value), None) if value.get().starts_with('"') => {
            serde_json::from_str::<String>(value.get()).map_err(|error| error.to_string())?.into_bytes()
        }
        (Some(value), None) => value.get().as_bytes().to_vec(),
        (None, Some(text)) => from_base64(&text).ok_or("its value_b64 is no Base64")?,
        (None, None) => return Err("it has no value".into()),
        (Some(_), Some(_)) => return Err("it has two values".into()),
    };
    let mut dropped = fields.unknown;
    let is_exported = !fields.reassigned.contains(&false);
    let [index, count] = [fields.partition, fields.partitions].map(|raw| raw?.get().parse().ok());
    let partition = index.zip(count).map(|(index, count)| Partition { index, count }).filter(|it| it.index < it.count);
    if is_exported && fields.partition.is_some() && fields.partitions.is_some() {
        partition.ok_or("its partition must be a number from 0 to below its partitions")?;
        dropped.retain(|name| name != "partition" && name != "partitions");
    }
    if !is_exported {
        let present = REASSIGNED.iter().zip(fields.reassigned).filter(|(_, is_present)| *is_present);
        dropped.extend(present.map(|(name, _)| (*name).to_owned()));
    }
    let mut by_name = fields.headers.flatten().unwrap_or_default().0;
    // For a repeated header name the last value wins, as in other JSON parsers.
    let header_count = by_name.len();
    by_name.reverse();
    by_name.sort_by(|a, b| a.0.cmp(&b.0));
    by_name.dedup_by(|a, b| a.0 == b.0);
    let mut record = Record {
        stream: fields.stream.flatten().unwrap_or_else(|| stream.into()),
        kind: fields.kind.flatten().unwrap_or_default(),
        headers: fields.headers_all.flatten().map_or_else(|| by_name.clone(), |all| all.kept),
        correlation: fields.correlation.flatten().unwrap_or_default(),
        causation: fields.causation.flatten().unwrap_or_default(),
        ..Record::default()
    };
    // The input of `consume --exec` repeats what Kafka's headers hold, even a key that cannot be a native one.
    let is_native = |key: &str| !key.starts_with("\\x") && quorate_protocol::limits::check_key(key).is_ok();
    let is_repeated = |key: &str| record.key_text().as_deref() == Some(key);
    record.key = fields.key.flatten().filter(|key| is_native(key) || !is_repeated(key)).unwrap_or_default();
    record.value = if value == b"null" && record.effective_value().is_none() { Vec::new() } else { value }.into();
    // The record of a `$` stream cannot be appended, so it is only identified in order to be skipped.
    if is_reserved_stream(&record.stream) {
        return Ok(Decoded { record, partition, dropped });
    }
    record.check(value_max).map_err(|illegal| illegal.to_string())?;
    if record.headers.len() >= HEADERS_MAX {
        return Err(format!("it has {HEADERS_MAX} headers, and an import needs one for itself"));
    }
    if by_name.len() < header_count || by_name.iter().any(|header| !record.headers.contains(header)) {
        dropped.push("headers (in part)".into());
    }
    Ok(Decoded { record, partition, dropped })
}

/// The fields of a JSON line, each `None` if absent. Deserialized by hand, because a derived implementation cannot
/// collect unknown fields while keeping `value` raw.
#[derive(Default)]
struct Fields<'a> {
    stream: Option<Option<String>>,
    key: Option<Option<String>>,
    kind: Option<Option<String>>,
    headers: Option<Option<Pairs>>,
    /// All headers in their original order. An export writes this field if a header name repeats or the headers are not
    /// in alphabetical order.
    headers_all: Option<Option<Bounded<(String, String), NAMES_MAX>>>,
    correlation: Option<Option<String>>,
    causation: Option<Option<String>>,
    /// The raw JSON value. A JSON `null` counts as a value.
    value: Option<&'a RawValue>,
    value_b64: Option<Option<String>>,
    /// These two are also listed in `unknown`, because another program's JSON may use their names for anything.
    partition: Option<&'a RawValue>,
    partitions: Option<&'a RawValue>,
    reassigned: [bool; REASSIGNED.len()],
    unknown: Vec<String>,
}

/// The name of a field, borrowed unless it has escapes.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Fields<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("one JSON object on each line")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(Name(name)) = map.next_key()? {
            let is_repeated = match &*name {
                "stream" => self.stream.replace(map.next_value()?).is_some(),
                "key" => self.key.replace(map.next_value()?).is_some(),
                "type" => self.kind.replace(map.next_value()?).is_some(),
                "headers" => self.headers.replace(map.next_value()?).is_some(),
                "headers_all" => self.headers_all.replace(map.next_value()?).is_some(),
                "correlation_id" => self.correlation.replace(map.next_value()?).is_some(),
                "causation_id" => self.causation.replace(map.next_value()?).is_some(),
                "value" => self.value.replace(map.next_value()?).is_some(),
                "value_b64" => self.value_b64.replace(map.next_value()?).is_some(),
                other => {
                    match other {
                        "partition" => self.partition = Some(map.next_value()?),
                        "partitions" => self.partitions = Some(map.next_value()?),
                        _ => _ = map.next_value::<IgnoredAny>()?,
                    }
                    match REASSIGNED.iter().position(|known| *known == other) {
                        Some(at) => self.reassigned[at] = true,
                        None if self.unknown.len() < NAMES_MAX => self.unknown.push(other.to_owned()),
                        None => {}
                    }
                    false
                }
            };
            if is_repeated {
                return Err(de::Error::custom(format_args!("duplicate field `{name}`")));
            }
        }
        Ok(self)
    }
}

/// The entries of a JSON object of strings, in their original order and including duplicates.
#[derive(Default)]
struct Pairs(Vec<(String, String)>);

impl<'de> Deserialize<'de> for Pairs {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Pairs {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of strings")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(entry) = map.next_entry()? {
            if self.0.len() == NAMES_MAX {
                return Err(de::Error::custom(format_args!("it has more than {HEADERS_MAX} headers")));
            }
            self.0.push(entry);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::record::RecordObject;
    use quorate_client::client::Item;
    use quorate_protocol::record::Stored;

    fn exported(record: &Record) -> Vec<u8> {
        let stored = Stored { seq: 7, record: record.clone() };
        let item = Item { offset: 42, term: 3, time: 0, lamport: 97, shard: 0, producer: None, stored };
        serde_json::to_vec(&RecordObject::exact(&item)).unwrap()
    }

    #[test]
    fn exported_record_round_trips_through_import_decoder() {
        let values: [&[u8]; 12] = [
            b"",
            b"text",
            b"1.50",
            b"42",
            b"null",
            b"{\"a\": [1.0, -0]}",
            b" {\"a\":\n 1}\r\n",
            b"\"quoted\"",
            b"\xff\xfe\x00",
            b"\xff",
            "\u{feff}\u{2028}\0".as_bytes(),
            b"true ",
        ];
        for (n, value) in values.into_iter().enumerate() {
            let headers = [("b", "1"), ("a", "2"), ("b", "3")].map(|(n, v)| (n.to_owned(), v.to_owned()));
            let record = Record {
                stream: "orders".into(),
                key: "k".into(),
                headers: headers[..n % 4].to_vec(),
                causation: "c".into(),
                value: value.to_vec().into(),
                ..Record::default()
            };
            assert_eq!(decode(&exported(&record)), Ok(Decoded { record, partition: None, dropped: Vec::new() }));
        }
    }

    #[test]
    fn decoder_reports_names_of_dropped_fields() {
        for (line, dropped) in [
            (r#"{"sensor":"roof","value":1,"\u0061t":[{}]}"#, &["sensor", "at"][..]),
            (r#"{"time":"noon","value":1}"#, &["time"]),
            (r#"{"headers":{"a":"1","a":"2"},"value":1}"#, &["headers (in part)"]),
            (r#"{"headers":{"a":"1"},"headers_all":[["b","2"]],"value":1}"#, &["headers (in part)"]),
        ] {
            assert_eq!(decode(line.as_bytes()).unwrap().dropped, dropped);
        }
        let repeated = decode(br#"{"headers":{"b":"0","a":"1","a":"2"},"value":1}"#).unwrap();
        assert_eq!(repeated.record.headers, [("a".into(), "2".into()), ("b".into(), "0".into())]);
    }

    #[test]
    fn partition_needs_its_count_and_is_dropped_silently_only_from_an_export() {
        let export = String::from_utf8(exported(&Record::of("v"))).unwrap();
        let (export, other) = (export.strip_suffix('}').unwrap(), r#"{"value":1"#);
        let second = Partition { index: 1, count: 2 };
        for (start, end, partition, dropped) in [
            (export, second.line_end().as_str(), Some(second), &[][..]),
            (other, second.line_end().as_str(), Some(second), &["partition", "partitions"]),
            (export, r#","partition":1}"#, None, &["partition"]),
            (other, r#","partition":"a","partitions":[2]}"#, None, &["partition", "partitions"]),
        ] {
            let decoded = decode([start, end].concat().as_bytes()).unwrap();
            assert_eq!(decoded.partition, partition, "{end}");
            assert_eq!(decoded.dropped, dropped, "{end}");
        }
        for index in ["2", "-1", "null"] {
            let line = format!(r#"{export},"partition":{index},"partitions":2}}"#);
            assert!(decode(line.as_bytes()).unwrap_err().contains("below its partitions"), "{index}");
        }
    }

    #[test]
    fn invalid_json_line_is_rejected_with_reason() {
        for (line, why) in [
            ("hello", "at column 1"),
            ("[1]", "one JSON object on each line"),
            (r#"{"stream":"a"}"#, "it has no value"),
            (r#"{"value":1,"value":2}"#, "duplicate field `value`"),
            (r#"{"value_b64":"a"}"#, "no Base64"),
            (r#"{"value":1,"stream":"no spaces"}"#, "stream"),
        ] {
            let error = decode(line.as_bytes()).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }

    /// Fuzzes the line decoder, which is private and so cannot have an external fuzz target. `QUORATE_FUZZ_SECONDS`
    /// sets the duration.
    #[test]
    fn fuzzed_line_is_rejected_or_round_trips_through_export() {
        let seconds = std::env::var("QUORATE_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
        let time = seconds.map_or(std::time::Duration::from_millis(500), std::time::Duration::from_secs);
        let headers = vec![("b".into(), "1".into()), ("a".into(), "2".into())];
        let examples = [&b"{\"a\":[1,\"x\"]}"[..], b"text", b"\xff"]
            .map(|value| exported(&Record { headers: headers.clone(), ..Record::of(value) }));
        bolero::check!().with_test_time(time).with_type::<(u8, Vec<(u16, u8)>)>().for_each(|(which, edits)| {
            let mut line = examples[usize::from(*which) % examples.len()].clone();
            for (at, byte) in edits.iter().take(3) {
                let at = usize::from(*at) % line.len();
                line[at] = *byte;
            }
            if let Ok(Decoded { record, .. }) = decode(&line) {
                assert_eq!(decode(&exported(&record)).map(|again| again.record), Ok(record));
            }
        });
    }
}
