//! Formats a record as a line of text.

use super::output;
use quorate_client::client::Item;
pub(crate) use quorate_gateway::json::record::RecordObject;
use quorate_protocol::limits::{printable, push_printable};

/// Formats a record as one human-readable line: offset, time, stream, key and value.
pub fn line(item: &Item) -> String {
    let record = &item.stored.record;
    let key = record.key_text();
    let (offset, time) = (item.offset.to_string(), output::time(item.time, 3));
    let texts = [&offset, &time, &record.stream, key.as_deref().unwrap_or("-")];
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
pub fn printable_value(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), printable)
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

    #[test]
    fn record_text_line_escapes_terminal_control_characters() {
        assert_eq!(line(&item(b"a\x1b[2J\nb")), "42  2025-11-24T16:00:00.123Z  orders  alice  a\\u{1b}[2J\\nb");
        assert!(line(&item(b"\xff\x1b")).ends_with("\\xff\\x1b"));
    }
}
