//! `--print FORMAT`: prints selected fields of each record with custom separators, for scripts.
//!
//! Nothing is added to the output, not even a newline. Control characters in fields are escaped when stdout is a
//! terminal.

use crate::output;
use crate::record::printable_value;
use quorate_client::client::Item;
use quorate_protocol::codec::base64;
use quorate_protocol::limits::is_printable;
use std::fmt::Write as _;

/// The field names that a format can contain.
const FIELDS: &str =
    "offset, time, stream, seq, key, type, value, correlation_id, causation_id, term, lamport, shard, headers.NAME";

/// A parsed `--print` format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Template(Vec<Part>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Bytes(Vec<u8>),
    Field(Field, FieldEncoding),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Field {
    Offset,
    Time,
    Stream,
    Seq,
    Key,
    Type,
    Value,
    Correlation,
    Causation,
    Term,
    Lamport,
    Shard,
    /// The values of all headers with this name, separated by commas.
    Header(String),
}

/// The output encoding of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FieldEncoding {
    /// The bytes, unchanged.
    Raw,
    /// Escaped to one line without tabs, in a form that `printf %b` decodes.
    Escaped,
    Base64,
}

/// Parses a format: `%offset`, `%{value}`, `%{value:escaped}`, `%{headers.trace}`, `%%`, and `\t`, `\n`, `\r`, `\0`,
/// `\\`, `\x1f`.
pub(super) fn parse(format: &str) -> Result<Template, String> {
    let mut parts = Vec::new();
    let mut bytes = Vec::new();
    let mut rest = format;
    while let Some(at) = rest.find(['%', '\\']) {
        let (plain, special) = rest.split_at(at);
        bytes.extend_from_slice(plain.as_bytes());
        if let Some(after) = special.strip_prefix("%%") {
            bytes.push(b'%');
            rest = after;
        } else if let Some(after) = special.strip_prefix('%') {
            let (part, after) = field(after)?;
            if !bytes.is_empty() {
                parts.push(Part::Bytes(std::mem::take(&mut bytes)));
            }
            parts.push(part);
            rest = after;
        } else {
            let (byte, after) = escape(&special[1..])?;
            bytes.push(byte);
            rest = after;
        }
    }
    bytes.extend_from_slice(rest.as_bytes());
    if !bytes.is_empty() {
        parts.push(Part::Bytes(bytes));
    }
    Ok(Template(parts))
}

fn field(text: &str) -> Result<(Part, &str), String> {
    let (name, after) = if let Some(braced) = text.strip_prefix('{') {
        braced.split_once('}').ok_or("a %{ has no }")?
    } else {
        text.split_at(text.find(|c: char| !c.is_ascii_lowercase() && c != '_').unwrap_or(text.len()))
    };
    let (name, form) = match name.rsplit_once(':') {
        Some((name, "escaped")) => (name, FieldEncoding::Escaped),
        Some((name, "base64")) => (name, FieldEncoding::Base64),
        Some((_, form)) if !name.starts_with("headers.") => {
            return Err(format!("{} is neither escaped nor base64", quorate_protocol::limits::shown(form)));
        }
        _ => (name, FieldEncoding::Raw),
    };
    let field = match name {
        "offset" => Field::Offset,
        "time" => Field::Time,
        "stream" => Field::Stream,
        "seq" => Field::Seq,
        "key" => Field::Key,
        "type" => Field::Type,
        "value" => Field::Value,
        "correlation_id" => Field::Correlation,
        "causation_id" => Field::Causation,
        "term" => Field::Term,
        "lamport" => Field::Lamport,
        "shard" => Field::Shard,
        _ => match name.strip_prefix("headers.") {
            Some(header) if !header.is_empty() => Field::Header(header.to_owned()),
            _ => return Err(unknown_field_error(name)),
        },
    };
    Ok((Part::Field(field, form), after))
}

/// Returns the error for an unknown field name. Suggests braces if the name is a valid field followed by other text, as
/// in `%key_%value`.
fn unknown_field_error(name: &str) -> String {
    let is_field = |end: &usize| FIELDS.split(", ").any(|field| name.get(..*end) == Some(field));
    let what = match (1..name.len()).rev().find(is_field) {
        Some(end) => {
            format!(
                "{} is not a field; write %{{{}}}{}",
                quorate_protocol::limits::shown(name),
                &name[..end],
                &name[end..]
            )
        }
        None if name.is_empty() => "a % has no field after it".to_owned(),
        None => format!("{} is not a field", quorate_protocol::limits::shown(name)),
    };
    format!("{what}; the fields are {FIELDS}; write %% for a percent sign")
}

fn escape(text: &str) -> Result<(u8, &str), String> {
    let bad = || "after a backslash write t, n, r, 0, \\ or x and two hexadecimal digits".to_owned();
    if let Some(hex) = text.strip_prefix('x') {
        let digits = hex.get(..2).filter(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit())).ok_or_else(bad)?;
        return Ok((u8::from_str_radix(digits, 16).map_err(|_| bad())?, &hex[2..]));
    }
    let byte = match text.bytes().next() {
        Some(b't') => b'\t',
        Some(b'n') => b'\n',
        Some(b'r') => b'\r',
        Some(b'0') => 0,
        Some(b'\\') => b'\\',
        _ => return Err(bad()),
    };
    Ok((byte, &text[1..]))
}

impl Template {
    /// Appends one formatted record to `out`. If `terminal` is set, control characters in fields are escaped.
    pub(super) fn fill(&self, item: &Item, terminal: bool, out: &mut Vec<u8>) {
        let (record, key) = (&item.stored.record, item.stored.record.effective_key());
        for part in &self.0 {
            let (field, form) = match part {
                Part::Bytes(bytes) => {
                    out.extend_from_slice(bytes);
                    continue;
                }
                Part::Field(field, form) => (field, *form),
            };
            let owned;
            let bytes: &[u8] = match field {
                Field::Stream => record.stream.as_bytes(),
                Field::Key => key.as_deref().unwrap_or_default(),
                Field::Type => record.kind.as_bytes(),
                Field::Value => &record.value,
                Field::Correlation => record.correlation.as_bytes(),
                Field::Causation => record.causation.as_bytes(),
                Field::Header(name) => {
                    let values = record.headers.iter().filter(|(header, _)| header == name);
                    owned = values.map(|(_, value)| value.as_str()).collect::<Vec<_>>().join(",");
                    owned.as_bytes()
                }
                Field::Time => {
                    owned = output::time(item.time, 6);
                    owned.as_bytes()
                }
                Field::Offset | Field::Seq | Field::Term | Field::Lamport | Field::Shard => {
                    owned = match field {
                        Field::Offset => item.offset,
                        Field::Seq => item.stored.seq,
                        Field::Term => item.term,
                        Field::Lamport => item.lamport,
                        _ => item.shard.into(),
                    }
                    .to_string();
                    owned.as_bytes()
                }
            };
            match form {
                FieldEncoding::Raw if terminal => out.extend_from_slice(printable_value(bytes).as_bytes()),
                FieldEncoding::Raw => out.extend_from_slice(bytes),
                FieldEncoding::Escaped => out.extend_from_slice(escaped(bytes).as_bytes()),
                FieldEncoding::Base64 => out.extend_from_slice(base64(bytes).as_bytes()),
            }
        }
    }
}

fn escaped(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => out.push_str("\\\\"),
                '\t' => out.push_str("\\t"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                c if is_printable(c) => out.push(c),
                // Escape all other non-printable characters, including the non-ASCII ones that editors and terminals
                // interpret.
                c => push_octal(&mut out, c.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        push_octal(&mut out, chunk.invalid());
    }
    out
}

/// Appends `bytes` as octal escapes, which `printf %b` decodes in every shell. Hex escapes such as `\x1b` would not
/// work in the dash shell.
fn push_octal(out: &mut String, bytes: &[u8]) {
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(out, "\\0{byte:03o}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::record::{Record, Stored};

    fn item() -> Item {
        let record = Record {
            key: "alice".into(),
            headers: vec![("a".into(), "1".into()), ("b:c".into(), "2".into()), ("a".into(), "3".into())],
            ..Record::of(&b"x\ty\n\\\xff\x1b[2J"[..])
        };
        let stored = Stored { seq: 7, record };
        Item { offset: 42, term: 3, time: 1_764_000_000_123_456, lamport: 97, shard: 0, producer: None, stored }
    }

    fn filled(format: &str, terminal: bool) -> Vec<u8> {
        let mut out = Vec::new();
        parse(format).unwrap().fill(&item(), terminal, &mut out);
        out
    }

    #[test]
    fn print_format_expands_fields_and_backslash_escapes() {
        assert_eq!(filled("%offset\\t%key\\0", false), b"42\talice\0");
        assert_eq!(filled("%{seq}%term %%%stream\\x1f\\\\", false), b"73 %default\x1f\\");
        assert_eq!(filled("%{headers.a} %{headers.b:c} %{headers.none}|", false), b"1,3 2 |");
        assert_eq!(filled("%time", false), b"2025-11-24T16:00:00.123456Z");
    }

    #[test]
    fn print_format_writes_value_raw_escaped_or_base64() {
        assert_eq!(filled("%value", false), b"x\ty\n\\\xff\x1b[2J");
        assert_eq!(filled("%{value:escaped}\\n", false), b"x\\ty\\n\\\\\\0377\\0033[2J\n");
        assert_eq!(filled("%{value:base64}", false), b"eAl5Clz/G1sySg==");
        assert!(!filled("%value", true).contains(&0x1b), "no terminal obeys a record");
    }

    #[test]
    fn shell_printf_decodes_escaped_value() {
        let all: Vec<u8> = (0..=255).chain(*b"7 \xe2\x80\xaee\\n").collect();
        let text = escaped(&all);
        assert!(!text.contains(['\t', '\n', '\r', '\0']));
        for shell in ["sh", "bash", "dash"] {
            let out = std::process::Command::new(shell).args(["-c", "printf %b \"$1\"", shell, &text]).output();
            let Ok(out) = out else { continue };
            assert_eq!(out.stdout, all, "{shell}");
        }
    }

    #[test]
    fn invalid_print_format_error_explains_valid_syntax() {
        for (format, why) in [
            ("%values", "write %{value}s; the fields are offset"),
            ("%key_%value", "\"key_\" is not a field; write %{key}_;"),
            ("%{header.a}", "headers.NAME"),
            ("%Value", "a % has no field after it;"),
            ("100%", "%% for a percent sign"),
            ("%{value", "has no }"),
            ("%{value:json}", "neither escaped nor base64"),
            ("%{headers.}", "not a field"),
            ("\\q", "after a backslash"),
            ("\\", "after a backslash"),
            ("\\xf", "after a backslash"),
            ("\\xé", "after a backslash"),
        ] {
            let error = parse(format).unwrap_err();
            assert!(error.contains(why), "{format}: {error}");
        }
    }
}
