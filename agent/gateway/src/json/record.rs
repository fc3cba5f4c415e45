//! A record and its value as JSON.
//!
//! Values are never altered: bytes that JSON cannot represent are encoded as Base64.

use super::time::time;
use quorate_client::client::Item;
use quorate_protocol::codec::base64;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// How values are represented. `json` embeds a value that is JSON, and gives other text as a string. `text` always gives
/// a string. Both add `value_b64` for a value that is not UTF-8, and `b64` gives only that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[doc(hidden)]
pub enum Values {
    #[default]
    Json,
    Text,
    B64,
}

/// A record in the documented JSON format.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RecordObject<'a> {
    offset: u64,
    shard: u32,
    term: u64,
    time: String,
    lamport: u64,
    stream: &'a str,
    seq: u64,
    key: std::borrow::Cow<'a, str>,
    r#type: &'a str,
    headers: BTreeMap<&'a str, &'a str>,
    /// All headers in their original order. Present only if a name is repeated, or in an export if `headers` would change
    /// the order.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(value_type = Option<Vec<Vec<String>>>))]
    headers_all: Option<Vec<(&'a str, &'a str)>>,
    correlation_id: Option<&'a str>,
    causation_id: Option<&'a str>,
    producer: Option<ProducerObject>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(value_type = serde_json::Value, required = false))]
    value: Option<Value<'a>>,
    /// The value in Base64, if it is not UTF-8 or that was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
}

/// The field `value` or `value_b64` of an object other than a record, to be flattened into it.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ValueField<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(value_type = serde_json::Value, required = false))]
    value: Option<Value<'a>>,
    /// The value in Base64, if it is not UTF-8 or that was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
}

impl<'a> ValueField<'a> {
    pub(crate) fn new(bytes: &'a [u8], values: Values) -> Self {
        match values {
            Values::Json => Self::of(bytes),
            Values::Text => {
                let Self { value, value_b64 } = Self::with(bytes, Value::Text);
                Self { value: value.or_else(|| Some(Value::Lossy(String::from_utf8_lossy(bytes).into()))), value_b64 }
            }
            Values::B64 => Self { value: None, value_b64: Some(base64(bytes)) },
        }
    }

    /// Represents `bytes` as [`RecordObject::of`] does.
    pub fn of(bytes: &'a [u8]) -> Self {
        Self::with(bytes, Value::of)
    }

    /// Represents `bytes` losslessly, as [`RecordObject::exact`] does.
    pub fn exact(bytes: &'a [u8]) -> Self {
        Self::with(bytes, Value::exact)
    }

    /// Returns `"value":null`, for a key that does not exist.
    pub(crate) fn null() -> Self {
        Self::of(b"null")
    }

    fn with(bytes: &'a [u8], value_of: impl Fn(&'a str) -> Value<'a>) -> Self {
        let value = std::str::from_utf8(bytes).ok().map(value_of);
        Self { value_b64: value.is_none().then(|| base64(bytes)), value }
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ProducerObject {
    session: String,
    seq: u64,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Value<'a> {
    Json(&'a RawValue),
    /// A multi-line JSON value, joined into one line.
    Joined(Box<RawValue>),
    Text(&'a str),
    /// Text in which invalid UTF-8 was replaced.
    Lossy(String),
}

impl<'a> Value<'a> {
    fn of(text: &'a str) -> Self {
        json(text).and_then(in_one_line).unwrap_or(Self::Text(text))
    }

    fn exact(text: &'a str) -> Self {
        let is_one_line = |raw: &&RawValue| !raw.get().contains(['\n', '\r']);
        match json(text).filter(is_one_line) {
            Some(raw) if raw.get().len() == text.len() => Self::Json(raw),
            _ => Self::Text(text),
        }
    }
}

impl<'a> RecordObject<'a> {
    /// Represents `item` with the default encoding of values, [`Values::Json`].
    pub fn of(item: &'a Item) -> Self {
        Self::new(item, Values::Json)
    }

    /// Represents `item` with its effective key and value.
    pub fn decoded(item: &'a Item) -> Self {
        let value = item.stored.record.effective_value().map_or_else(ValueField::null, ValueField::of);
        Self { key: item.stored.record.key_text().unwrap_or_default(), ..Self::with(item, false, value) }
    }

    pub(crate) fn new(item: &'a Item, values: Values) -> Self {
        Self::with(item, false, ValueField::new(&item.stored.record.value, values))
    }

    /// Returns a lossless representation of `item`. A value that is multi-line JSON is emitted as a string, and the
    /// order of the headers is preserved.
    pub fn exact(item: &'a Item) -> Self {
        Self::with(item, true, ValueField::exact(&item.stored.record.value))
    }

    fn with(item: &'a Item, keeps_order: bool, ValueField { value, value_b64 }: ValueField<'a>) -> Self {
        let record = &item.stored.record;
        let some = |text: &'a str| (!text.is_empty()).then_some(text);
        let all = || record.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let headers: BTreeMap<_, _> = all().collect();
        Self {
            offset: item.offset,
            shard: item.shard,
            term: item.term,
            time: time(item.time, 6),
            lamport: item.lamport,
            stream: &record.stream,
            seq: item.stored.seq,
            key: record.key.as_str().into(),
            r#type: &record.kind,
            headers_all: (headers.len() < record.headers.len() || keeps_order && !all().is_sorted())
                .then(|| all().collect()),
            headers,
            correlation_id: some(&record.correlation),
            causation_id: some(&record.causation),
            producer: item.producer.map(|(session, seq)| ProducerObject { session: format!("{session:016x}"), seq }),
            value_b64,
            value,
        }
    }
}

/// Returns the value as raw JSON if every JSON parser would decode it without loss. That holds for `true`,
/// `false`, `null`, numbers that print back unchanged, and objects and arrays within the limits of [`is_portable`].
///
/// Any other value is treated as text. For example, `1234e56` may be a hash, and the quotes in `"quoted"` are part of
/// the value.
fn json(text: &str) -> Option<&RawValue> {
    let is_json = match text.trim_ascii_start().as_bytes().first()? {
        b'{' | b'[' => is_portable(text),
        b't' | b'f' | b'n' => matches!(text, "true" | "false" | "null"),
        b'-' | b'0'..=b'9' => round_trips(text),
        _ => false,
    };
    if is_json { serde_json::from_str(text).ok() } else { None }
}

/// Returns whether common parsers accept `json`, if it is valid, as a part of a page. Some fail on deep nesting, on a
/// number that overflows a 64-bit float, or on half of a surrogate pair.
fn is_portable(json: &str) -> bool {
    /// jq has room for 128 nested objects, and serde_json for 128 of any kind.
    const DEPTH_MAX: usize = 120;
    let (bytes, mut at, mut depth) = (json.as_bytes(), 0, 0_usize);
    let run = |from: usize, is_part: fn(&u8) -> bool| from + bytes[from..].iter().take_while(|it| is_part(it)).count();
    let unit = |at: usize| u16::from_str_radix(json.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok();
    while let Some(byte) = bytes.get(at) {
        at += 1;
        match byte {
            b'{' | b'[' if depth == DEPTH_MAX => return false,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            b'"' => loop {
                at = run(at, |byte| !matches!(byte, b'"' | b'\\'));
                match (bytes.get(at), unit(at)) {
                    (Some(b'"'), _) => break at += 1,
                    (_, Some(0xd800..=0xdbff)) if matches!(unit(at + 6), Some(0xdc00..=0xdfff)) => at += 12,
                    (_, Some(0xd800..=0xdfff)) | (None, _) => return false,
                    _ => at = (at + 2).min(bytes.len()),
                }
            },
            b'0'..=b'9' => {
                let (start, end) =
                    (at - 1, run(at, |byte| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-')));
                let may_overflow = end - start > f64::MAX_10_EXP as usize || json[start..end].contains(['e', 'E']);
                if may_overflow && !json[start..end].parse().is_ok_and(f64::is_finite) {
                    return false;
                }
                at = end;
            }
            _ => {}
        }
    }
    true
}

/// Joins JSON into one line. Raw line breaks can only occur outside strings, where they are insignificant.
fn in_one_line(raw: &RawValue) -> Option<Value<'_>> {
    if !raw.get().contains(['\n', '\r']) {
        return Some(Value::Json(raw));
    }
    RawValue::from_string(raw.get().replace(['\n', '\r'], " ")).ok().map(Value::Joined)
}

/// Returns whether `text` is a number that fits a 64-bit float and that all programming languages print back unchanged.
/// Some languages switch to exponent notation below `PLAIN_MIN` and from `PLAIN_MAX` upwards.
fn round_trips(text: &str) -> bool {
    const PLAIN_MIN: f64 = 1e-4;
    const PLAIN_MAX: f64 = 1e21;
    let Ok(number) = text.parse::<f64>() else { return false };
    let plain = number == 0.0 && text == "0" || (PLAIN_MIN..PLAIN_MAX).contains(&number.abs());
    // A large integer can print back unchanged even though the float only approximates it, so also compare the float
    // with the exact integer.
    let exact = || text.parse::<i128>().map_or(true, |integer| integer == number as i128);
    plain && number.to_string() == text && exact()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use quorate_protocol::record::{Record, Stored};

    fn item(value: &'static [u8]) -> Item {
        let record = Record {
            stream: "orders".into(),
            key: "alice".into(),
            kind: "order.created".into(),
            headers: vec![("b".into(), "2".into()), ("a".into(), "1".into())],
            correlation: String::new(),
            causation: "41".into(),
            value: Bytes::from_static(value),
        };
        let (time, stored) = (1_764_000_000_123_456, Stored { seq: 7, record });
        Item { offset: 42, term: 3, time, lamport: 97, shard: 0, producer: None, stored }
    }

    fn object(value: &'static [u8]) -> String {
        serde_json::to_string(&RecordObject::of(&item(value))).unwrap()
    }

    #[test]
    fn record_json_matches_documented_format() {
        assert_eq!(
            object(b"{\"total\": 42.0}"),
            r#"{"offset":42,"shard":0,"term":3,"time":"2025-11-24T16:00:00.123456Z","lamport":97,"stream":"orders","seq":7,"key":"alice","type":"order.created","headers":{"a":"1","b":"2"},"correlation_id":null,"causation_id":"41","producer":null,"value":{"total": 42.0}}"#
        );
    }

    #[test]
    fn record_value_falls_back_from_json_to_text_to_base64() {
        for (value, end) in [
            (&b"[123456789012345678901234567890]"[..], r#""value":[123456789012345678901234567890]}"#),
            (b"null", r#""value":null}"#),
            (b"", r#""value":""}"#),
            (b"hello \"you\"", r#""value":"hello \"you\""}"#),
            (b"{\"a\":1} x", r#""value":"{\"a\":1} x"}"#),
            (b"\xff\xfe\x00", r#""value_b64":"//4A"}"#),
            (b"\xff", r#""value_b64":"/w=="}"#),
            (b"\xff\xff", r#""value_b64":"//8="}"#),
        ] {
            let output = object(value);
            assert!(output.ends_with(end), "{output}");
        }
    }

    /// The output has one object per line, even if a value spans several lines.
    #[test]
    fn multiline_json_value_is_printed_on_one_line() {
        let pretty = item(b"{\n  \"a\": \"1\\n\"\r\n}\n");
        let output = serde_json::to_string(&RecordObject::of(&pretty)).unwrap();
        assert!(output.ends_with(r#""value":{   "a": "1\n"  }}"#), "{output}");
        let output = serde_json::to_string(&RecordObject::exact(&pretty)).unwrap();
        assert!(output.ends_with(r#""value":"{\n  \"a\": \"1\\n\"\r\n}\n"}"#), "{output}");
    }

    #[test]
    fn numeric_value_is_json_number_only_if_it_round_trips() {
        for text in
            ["0", "42", "-7", "0.1", "-3.25", "1234.5678", "0.0001", "9007199254740992", "100000000000000000000"]
        {
            assert!(json(text).is_some_and(|raw| raw.get() == text), "{text} is a number");
        }
        for text in [
            "1234e56",
            "12345678901234567890",
            "9007199254740993",
            "123456789012345680000",
            "1e400",
            "1e5",
            "1E5",
            "-0",
            "0.0",
            "1.0",
            "1.50",
            "0.00001",
            "0.10000000000000000001",
            "1000000000000000000000",
            "007",
            "+1",
            "1.",
            "-",
            "-inf",
            "0x10",
            " 42",
            "42\r",
            "true ",
            " null",
            "nan",
            "\"quoted\"",
            "\"\"",
        ] {
            assert!(json(text).is_none(), "{text} is text");
        }
        for text in ["true", "false", "null", "{\"a\":1,\"a\":2}", "[1.0, -0]", "{}\r"] {
            assert!(json(text).is_some_and(|raw| raw.get() == text.trim_end()), "{text} is JSON");
        }
    }

    #[test]
    fn json_that_some_parser_refuses_is_text() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        let number = |digits| format!("[{}]", "9".repeat(digits));
        for text in
            [&nested(121), &number(309), "[1e999]", "{\"a\":-2E+400}", r#"["\ud800"]"#, r#"{"\\\udc00\ud800":1}"#]
        {
            assert!(json(text).is_none(), "{text} is text");
        }
        let brackets = format!("[\"\\\"{}\",[],[]]", "[".repeat(200));
        for text in
            [&nested(120), &number(308), &brackets, "[1e308,1e-999,true]", r#"["\ud83d\ude00\\ud800","é1e999"]"#]
        {
            assert!(json(text).is_some(), "{text} is JSON");
        }
        bolero::check!().with_type::<String>().for_each(|text| _ = json(&format!("[\"{text}")));
    }

    #[test]
    fn repeated_header_names_are_listed_in_headers_all() {
        let mut item = item(b"");
        assert!(!serde_json::to_string(&RecordObject::of(&item)).unwrap().contains("headers_all"));
        item.stored.record.headers.push(("b".into(), "3".into()));
        let output = serde_json::to_string(&RecordObject::of(&item)).unwrap();
        let all = r#""headers":{"a":"1","b":"3"},"headers_all":[["b","2"],["a","1"],["b","3"]]"#;
        assert!(output.contains(all), "{output}");
    }
}
