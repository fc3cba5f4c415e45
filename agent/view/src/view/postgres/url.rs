//! Parses libpq's two forms of connection string into settings. No error quotes the input, which may hold a password.

use std::collections::BTreeMap;

/// Settings by libpq's keywords.
pub(super) type Settings = BTreeMap<String, String>;

const FORMS: &str = "write postgres://USER@HOST:PORT/DATABASE, or host=HOST user=USER dbname=DATABASE";
const ENCODING: &str = "percent-encode the characters @ / ? % in the user, the password and the parameters";

/// Parses `text`. An empty value is the same as none.
pub(super) fn parse(text: &str) -> Result<Settings, &'static str> {
    let text = text.trim();
    let mut settings = match text.strip_prefix("postgres://").or_else(|| text.strip_prefix("postgresql://")) {
        Some(url) => parse_url(url)?,
        None => parse_pairs(text).ok_or(FORMS)?,
    };
    settings.retain(|_, value| !value.is_empty());
    Ok(settings)
}

fn parse_url(url: &str) -> Result<Settings, &'static str> {
    let (login, rest) = url.split_once('@').unwrap_or(("", url));
    // Otherwise a part of the password would be taken for a host or a database, and appear in errors.
    if login.contains(['/', '?']) || rest.contains('@') {
        return Err(ENCODING);
    }
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (addresses, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (hosts, ports): (Vec<&str>, Vec<&str>) = addresses
        .split(',')
        .map(|address| address.rsplit_once(':').filter(|(_, port)| !port.contains(']')).unwrap_or((address, "")))
        .map(|(host, port)| (host.trim_matches(['[', ']']), port))
        .unzip();
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let mut pairs =
        vec![("user", user), ("password", password), ("dbname", database), ("host", &hosts), ("port", &ports)];
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        pairs.push(pair.split_once('=').ok_or("each parameter after the ? needs a value")?);
    }
    pairs.into_iter().map(|(key, value)| Ok((key.to_owned(), percent_decode(value).ok_or(ENCODING)?))).collect()
}

fn percent_decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.extend(hex::decode(digits).ok()?);
        bytes.extend(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

/// Parses `key=value key='a value'`. A backslash escapes the next character.
fn parse_pairs(mut text: &str) -> Option<Settings> {
    let mut settings = Settings::new();
    while !text.is_empty() {
        let (key, rest) = text.split_once('=')?;
        let (key, rest) = (key.trim_end(), rest.trim_start());
        let is_quoted = rest.starts_with('\'');
        let (mut chars, mut value) = (rest[usize::from(is_quoted)..].chars(), String::new());
        loop {
            match chars.next() {
                None if is_quoted => return None,
                None => break,
                Some('\\') => value.push(chars.next()?),
                Some('\'') if is_quoted => break,
                Some(c) if !is_quoted && c.is_whitespace() => break,
                Some(c) => value.push(c),
            }
        }
        if !key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_') {
            return None;
        }
        settings.insert(key.into(), value);
        text = chars.as_str().trim_start();
    }
    (!settings.is_empty()).then_some(settings)
}
