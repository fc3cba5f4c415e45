//! Suggests a correction for a line of `config.toml` that the parser has rejected.
//!
//! The hints cover misplaced settings, values of the wrong type, Consul's keys, and the syntax of other formats. A line
//! is suggested only if it keeps the user's value, and the parser accepts it in the same kind of table.

use super::{Config, keys};
use quorate_protocol::duration;
use quorate_protocol::limits::printable;
use quorate_protocol::services::registration::{join_address, split_address};
use toml::{Table, Value};

const QUOTES: [char; 9] = ['"', '\'', '“', '”', '„', '‘', '’', '«', '»'];
/// Keys for which the parser accepts any string, although `"false"` would not turn the setting off.
const TEXT_KEYS: [&str; 8] = ["log", "certs", "api_certs", "data", "token_file", "ca_file", "dns_domain", "datacenter"];
/// A larger number without a unit is probably meant in a smaller unit, such as milliseconds, so none is suggested.
const UNITLESS_MAX: u64 = 400;
const MOVE_HINT: &str = "move the agent's settings above the first table";

/// Returns why the line at `index` was rejected and how to correct it. `message` is the parser's reason.
pub(super) fn hint(text: &str, index: usize, message: &str) -> Option<(String, String)> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let line = *lines.get(index)?;
    if let header @ ("[service]" | "[handler]" | "[service.check]") = strip_comment(line) {
        return Some(("this table needs double brackets".into(), format!("write [{header}]")));
    }
    let (key, value) = line.split_once(['=', ':'])?;
    let has_colon = line[key.len()..].starts_with(':');
    let (key, value) = (key.trim(), value.trim());

    let start = lines[..index].iter().rposition(|line| line.starts_with('['));
    let header = start.map_or("", |at| strip_comment(lines[at]));
    let table = header.trim_matches(['[', ']', ' ']);
    let value_of = |wanted: &str| {
        let section = lines[start.map_or(0, |at| at + 1)..].iter().take_while(|line| !line.starts_with('['));
        section.filter_map(|line| line.split_once('=')).find(|(key, _)| key.trim() == wanted).map(|it| it.1.trim())
    };
    if (table, key) == ("service", "port") {
        return Some(("the port is part of a service's address".into(), port_hint(value, value_of("address"))?));
    }
    let meant = synonym(table, key, value).filter(|other| value_of(other).is_none()).unwrap_or(key);
    let next = corrected(table, meant, value).map(|line| format!("write {line}"));

    // Moving one of these keys would rename or tag the agent, or open a port.
    let is_about_table = ["name", "tags"].contains(&key) || key == "http" && table.starts_with("service");
    if start.is_some() && !is_about_table && keys::find(key).is_some() && corrected("", key, value).is_some() {
        let why = format!("{key} is below {}, so it is part of that table", printable(header));
        return Some((
            why,
            next.map_or(MOVE_HINT.into(), |next| format!("{next} if it belongs there, or {MOVE_HINT}")),
        ));
    }
    // A line that is valid by itself, such as a duplicate, has no correction.
    let next = next.filter(|_| !is_accepted(table, key, line))?;
    let why = match parse_value(value) {
        _ if has_colon => "a = is missing between the key and its value",
        None if next.contains('"') => "a string must be in straight quotes",
        None => "the value is not valid TOML",
        Some(_) => message,
    };
    Some((why.into(), next))
}

/// Returns the key that has the meaning of Consul's or Serf's `key`.
fn synonym(table: &str, key: &str, value: &str) -> Option<&'static str> {
    match (table, key) {
        ("service", "tags") if value.starts_with('[') || !value.contains('=') => Some("labels"),
        ("service" | "service.check", "interval") => Some("every"),
        ("service" | "service.check" | "handler", "script") => Some("command"),
        _ => None,
    }
}

fn port_hint(port: &str, address: Option<&str>) -> Option<String> {
    let port: u16 = items(port)?.first()?.parse().ok()?;
    let old = address.and_then(items).unwrap_or_default().concat();
    let line = corrected("service", "address", &quoted(&join_address(split_address(&old).0, Some(port))))?;
    Some(if address.is_some() {
        format!("replace this line and the address with {line}")
    } else {
        format!("write {line}")
    })
}

/// Returns a line that gives `value` to `key`, in the first form that `table` accepts.
fn corrected(table: &str, key: &str, value: &str) -> Option<String> {
    let mut lines = forms(key, value)?.into_iter().map(|form| printable(&format!("{key} = {form}")));
    lines.find(|line| is_accepted(table, key, line))
}

/// Returns the ways to write `value` in TOML, the most literal first.
fn forms(key: &str, value: &str) -> Option<Vec<String>> {
    if key == "command" && value.starts_with("[ ") && !value.contains(',') {
        // This is the shell's test, and not a list.
        return parse_value(value).is_none().then(|| vec![quoted(strip_comment(value))]);
    }
    let mut items = items(value)?;
    if TEXT_KEYS.contains(&key) && matches!(parse_value(value), Some(Value::Boolean(_))) {
        return None;
    }
    let mut forms = Vec::new();
    if let [text] = items.as_slice() {
        forms.push(quoted(text));
        match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => forms.push("true".into()),
            "false" | "no" | "off" | "0" => forms.push("false".into()),
            _ => {}
        }
        if let Ok(number) = text.replace('_', "").parse::<u64>() {
            let unit = if key == "cert_ttl" { "d" } else { "s" };
            forms.extend([number.to_string(), format!("\":{number}\"")]);
            forms.extend((number <= UNITLESS_MAX).then(|| format!("\"{number}{unit}\"")));
        }
        forms.extend(duration::parse(text).ok().filter(|_| key.contains("_ms")).map(|it| it.as_millis().to_string()));
    } else if key == "on" {
        forms.push(quoted(&items.join(",")));
    }
    if !value.starts_with('[') {
        items = items.concat().split(',').map(|item| item.trim().to_owned()).collect();
    }
    let pairs =
        items.iter().map(|item| item.split_once('=').map(|(k, v)| (k.trim().to_owned(), Value::from(v.trim()))));
    // `a=b c=d` could be one pair or two.
    let is_ambiguous = items.iter().any(|item| item.contains(' ') && item.matches('=').count() > 1);
    forms.extend(
        pairs.collect::<Option<Table>>().filter(|_| !is_ambiguous).map(|table| Value::Table(table).to_string()),
    );
    forms.push(Value::from(items).to_string());
    Some(forms)
}

/// Returns the text of a value, or of each item of a list. Returns `None` if the value is incomplete or ambiguous.
fn items(value: &str) -> Option<Vec<String>> {
    match parse_value(value) {
        Some(Value::String(text)) => return Some(vec![text]),
        Some(Value::Array(all)) if all.iter().all(Value::is_str) => {
            return all.iter().map(|item| item.as_str().map(str::to_owned)).collect();
        }
        _ => {}
    }
    let unquoted = |item: &str| {
        let text = item.trim().trim_matches(QUOTES);
        let is_open = text.starts_with('{') || text.starts_with('[') && !text.contains("]:");
        (!text.is_empty() && !is_open && !text.contains(QUOTES)).then(|| text.to_owned())
    };
    let value = strip_comment(value);
    match value.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(list) => list.split_terminator(',').map(unquoted).collect(),
        None => Some(vec![unquoted(value)?]),
    }
}

/// Returns whether `line`, which sets `key`, is valid in a minimal `table`. The user's file may have further mistakes.
fn is_accepted(table: &str, key: &str, line: &str) -> bool {
    const SERVICE: &str = "[[service]]\nname = 'a'\naddress = ':1'";
    const CHECK_KINDS: [&str; 5] = ["tcp", "http", "https", "command", "ttl"];
    let (header, others) = match table {
        "" => (String::new(), ""),
        "handler" => ("[[handler]]".into(), "command = 'true'"),
        "service" => ("[[service]]".into(), "name = 'a'\naddress = ':1'\nhttps = '/'"),
        "service.check" | "service.checks" => (format!("{SERVICE}\n[[{table}]]"), "http = 'https://:1/'"),
        _ => (format!("{SERVICE}\nhttps = '/'\n[{table}]"), ""),
    };
    let is_replaced = |other: &str| other == key || CHECK_KINDS.contains(&other) && CHECK_KINDS.contains(&key);
    let others: Vec<&str> = others.lines().filter(|other| !other.split(' ').next().is_some_and(is_replaced)).collect();
    let Ok(config) = toml::from_str::<Config>(&format!("{header}\n{}\n{line}", others.join("\n"))) else {
        return false;
    };
    // The value may conflict with a default that the user's file overrides.
    config.validate_bounds().err().is_none_or(|bad| table.is_empty() && bad.key != key)
}

fn parse_value(value: &str) -> Option<Value> {
    format!("value = {value}").parse::<Table>().ok()?.remove("value")
}

fn strip_comment(text: &str) -> &str {
    let is_outside_quotes = |at: &usize| text[..*at].matches(QUOTES).count().is_multiple_of(2);
    let is_within_word =
        |at: usize| text[..at].ends_with(|c: char| !c.is_whitespace() && c != ']' && !QUOTES.contains(&c));
    let starts = text.match_indices('#').chain(text.match_indices("// ")).map(|(at, _)| at);
    let end = starts.filter(|at| is_outside_quotes(at) && !is_within_word(*at)).min();
    text[..end.unwrap_or(text.len())].trim()
}

fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}
