//! Suggests a correction for a line of `config.toml` that is not valid TOML or whose value has the wrong type.
//!
//! A line is examined only after the parser has rejected it. The hints cover misplaced settings, and syntax from
//! other formats: unquoted strings, typographic quotes, `key: value` and `yes`.

use super::{Config, keys};
use quorate_protocol::limits::{printable, shown};
use toml::Value;

/// Returns the reason and the correction if the rejected line at `index` is an agent's setting below a table header.
pub(super) fn misplaced_hint(text: &str, index: usize) -> Option<(String, String)> {
    let key = keys::find(text.lines().nth(index)?.split_once('=')?.0.trim())?;
    let table = text.lines().take(index).map(strip_comment).filter(|line| line.starts_with('[')).last()?;
    let is_service_key = table.contains("service") && ["name", "http", "tags"].contains(&key);
    let why = format!("{key} is below {}, so it is part of that table", printable(table));
    (!is_service_key).then(|| (why, "move the agent's settings above the first table".into()))
}

/// Returns why `line` was rejected and how to correct it, or `None` if the parser's own message is clearer.
pub(super) fn syntax_hint(line: &str) -> Option<(String, String)> {
    let line = line.trim();
    let (key, value) = match line.split_once(['=', ':'])? {
        (key, value) if line[key.len()..].starts_with('=') => (key.trim(), strip_comment(value)),
        (key, value) if keys::find(key.trim()).is_some() && !value.is_empty() => {
            let next = format!("write {} = {}", key.trim(), quoted(strip_comment(value)));
            return Some(("a = is missing between the key and its value".into(), next));
        }
        _ => return None,
    };
    let is_key = !key.is_empty() && key.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b));
    if value.is_empty() || !is_key {
        return None;
    }
    let default = Value::try_from(Config::default()).ok();
    match default.as_ref().and_then(|default| default.get(key)) {
        Some(Value::Integer(default)) => (!is_number(value)).then(|| {
            (format!("{key} must be a whole number, not {}", shown(value)), format!("write it like {key} = {default}"))
        }),
        Some(Value::Boolean(_)) => (!["true", "false"].contains(&value)).then(|| {
            let why = format!("{key} must be true or false, not {}", shown(value));
            (why, format!("write {key} = true or {key} = false, without quotes"))
        }),
        Some(Value::Table(_)) => (!value.starts_with('{')).then(|| {
            let next = "write a line [tags], and below it one line for each tag, such as rack = \"r1\"";
            ("tags must be a table".into(), next.into())
        }),
        _ if value.starts_with(['"', '\'', '{']) || value.contains(['"', '\'']) => None,
        _ => {
            let inner = value.trim_start_matches('[').trim_end_matches(']').trim();
            let text = quoted(inner);
            let text = if value.starts_with('[') { format!("[{text}]") } else { text };
            (!inner.is_empty()).then(|| ("a string must be in straight quotes".into(), format!("write {key} = {text}")))
        }
    }
}

/// Strips a trailing comment from a value.
fn strip_comment(value: &str) -> &str {
    let has_quotes = value.contains(['"', '\'']);
    let end = value.find('#').filter(|_| !has_quotes).unwrap_or(value.len());
    value[..end].trim()
}

fn is_number(value: &str) -> bool {
    value.replace('_', "").parse::<u64>().is_ok()
}

/// Formats `text` as a TOML string. Any quotes around it, straight or typographic, are replaced by TOML's.
fn quoted(text: &str) -> String {
    let text = text.trim_matches(['"', '\'', '“', '”', '„', '‘', '’', '«', '»']);
    printable(&Value::String(text.to_owned()).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_for_non_toml_syntax_shows_corrected_line() {
        for (line, next) in [
            ("name = n1", "write name = \"n1\""),
            ("name = “n1”  # mine", "write name = \"n1\""),
            ("name: n1", "write name = \"n1\""),
            ("data = /var/lib/quorate", "write data = \"/var/lib/quorate\""),
            ("bind = 7373", "write bind = \"7373\""),
            ("join = [10.0.0.2:7373]", "write join = [\"10.0.0.2:7373\"]"),
            ("rack = 7", "write rack = \"7\""),
            ("expect = \"3\"", "write it like expect = 0"),
            ("heartbeat_ms = 50ms", "write it like heartbeat_ms = 50"),
            ("bootstrap = yes", "write bootstrap = true or"),
            ("dev = \"true\"", "write dev = true or"),
            ("tags = \"rack=a\"", "write a line [tags]"),
        ] {
            let hint = syntax_hint(line).unwrap_or_else(|| panic!("{line}")).1;
            assert!(hint.starts_with(next), "{line}: {hint}");
        }
    }

    #[test]
    fn other_syntax_errors_keep_parser_message() {
        for line in
            ["", "name = ", "name = \"n1", "[tags", "heartbeat_ms = 50", "data = \"a\"", "join = [\"a:1\", b:1]", "{"]
        {
            assert_eq!(syntax_hint(line), None, "{line}");
        }
    }
}
