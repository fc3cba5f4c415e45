//! Formats a record as a line of text.

use super::output;
use crate::client::Item;
pub(crate) use crate::json::record::RecordObject;
use crate::limits::{printable, push_printable};

/// Formats a record as one human-readable line: offset, time, stream, key and value.
pub(crate) fn line(item: &Item) -> String {
    let record = &item.stored.record;
    let key = if record.key.is_empty() { "-" } else { &record.key };
    let (offset, time) = (item.offset.to_string(), output::time(item.time, 3));
    let texts = [&offset, &time, &record.stream, key];
    // Reserve one extra byte for the newline.
    let mut line =
        String::with_capacity(texts.iter().map(|text| text.len() + 2).sum::<usize>() + record.value.len() + 1);
    for text in texts {
        push_printable(&mut line, text);
        line.push_str("  ");
    }
    match std::str::from_utf8(&record.value) {
        Ok(text) => push_printable(&mut line, text),
        Err(_) => line.extend(record.value.escape_ascii().map(char::from)),
    }
    line
}

/// Escapes a value so that it fits on one line of a terminal.
pub(super) fn printable_value(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), printable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Record, Stored};
    use bytes::Bytes;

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
    fn repeated_header_names_are_listed_in_headers_all() {
        let mut item = item(b"");
        assert!(!serde_json::to_string(&RecordObject::of(&item)).unwrap().contains("headers_all"));
        item.stored.record.headers.push(("b".into(), "3".into()));
        let output = serde_json::to_string(&RecordObject::of(&item)).unwrap();
        let all = r#""headers":{"a":"1","b":"3"},"headers_all":[["b","2"],["a","1"],["b","3"]]"#;
        assert!(output.contains(all), "{output}");
    }

    #[test]
    fn record_text_line_escapes_terminal_control_characters() {
        assert_eq!(line(&item(b"a\x1b[2J\nb")), "42  2025-11-24T16:00:00.123Z  orders  alice  a\\u{1b}[2J\\nb");
        assert!(line(&item(b"\xff\x1b")).ends_with("\\xff\\x1b"));
    }
}
