//! Parsing of the settings of the gateway: its addresses, and the origins that may call the HTTP API.

use super::addresses::socket;
use quorate_protocol::address::host_and_port;
use quorate_protocol::limits::shown;
use quorate_protocol::services::consul_names::DATACENTER_DEFAULT;
use serde::{Deserialize, Deserializer, de};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

/// Parses the address of a port for clients. Unlike in `--bind`, `7381` and `localhost:7381` mean loopback.
pub fn address(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    match text.strip_prefix("localhost:").unwrap_or(text).parse::<u16>() {
        Ok(port) => Ok((Ipv4Addr::LOCALHOST, port).into()),
        Err(_) => socket(text),
    }
}

/// Validates the `HOST:PORT` that is given to Kafka clients.
pub fn check_advertised(text: &str) -> Result<(), String> {
    match text.rsplit_once(':') {
        Some((host, port)) if port != "0" && host.len() <= 253 => host_and_port(text),
        _ => Err(format!("{} is not a host and a port, such as kafka.example.com:9092", shown(text))),
    }
}

/// Validates an origin, and returns it as browsers write it in the header `Origin` (RFC 6454, section 6.2).
pub fn origin(text: &str) -> Result<String, String> {
    let invalid = |why: &str| format!("{} {why}; write an origin such as https://app.example.com:8443", shown(text));
    let lowercase = text.trim().to_ascii_lowercase();
    if lowercase.contains('*') {
        return Err(invalid("has a wildcard, but each origin must be listed"));
    }
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    };
    let (scheme, rest) =
        lowercase.split_once("://").filter(|(scheme, _)| is_scheme(scheme)).ok_or_else(|| invalid("has no scheme"))?;
    if scheme == "file" {
        return Err(invalid("is a file, which has no origin"));
    }
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    if authority.contains(['/', '?', '#', '@']) {
        return Err(invalid("has more than a scheme, a host and a port"));
    }
    let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        Some((host, port)) => (host, Some(port.parse::<u16>().map_err(|_| invalid("has no valid port"))?)),
        None => (authority, None),
    };
    let is_name = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')?.parse::<Ipv6Addr>().ok()) {
        Some(ip) => format!("[{ip}]"),
        None if is_name => host.to_owned(),
        None if !host.is_ascii() => return Err(invalid("has a host name that is not in Punycode (xn--)")),
        None => return Err(invalid("has no valid host")),
    };
    Ok(match (scheme, port) {
        (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}"),
        (_, Some(port)) => format!("{scheme}://{host}:{port}"),
    })
}

/// Deserializes the address of a port for clients from a port or a string. An empty string yields `None`.
pub(super) fn deserialize_address<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "the address is a port or a string, such as 7381 or \"10.0.0.1:7381\"")]
    enum PortOrText {
        Port(u16),
        Text(String),
    }
    match Option::deserialize(from)? {
        Some(PortOrText::Port(port)) => Ok(Some((Ipv4Addr::LOCALHOST, port).into())),
        Some(PortOrText::Text(text)) if !text.trim().is_empty() => address(&text).map(Some).map_err(de::Error::custom),
        _ => Ok(None),
    }
}

/// Deserializes the origins from a string or an array of strings.
pub(super) fn deserialize_origins<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "origins are a string or a list of strings, such as [\"https://app.example.com\"]")]
    enum StringOrList {
        One(String),
        Several(Vec<String>),
    }
    let texts = match StringOrList::deserialize(from)? {
        StringOrList::One(text) => vec![text],
        StringOrList::Several(texts) => texts,
    };
    let origins = texts.iter().flat_map(|text| text.split(',')).filter(|text| !text.trim().is_empty());
    origins.map(|text| origin(text).map_err(de::Error::custom)).collect()
}

/// Validates the name of the datacenter, and returns it in lower case, or the default.
pub(crate) fn datacenter(text: Option<&str>) -> Result<String, String> {
    let name = text.unwrap_or(DATACENTER_DEFAULT).to_ascii_lowercase();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if !(1..=63).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err("a datacenter's name has 1 to 63 of the characters a-z 0-9 _ -".into());
    }
    if ["service", "node", "addr", "host", "ns", "_tcp"].contains(&name.as_str()) {
        return Err(format!("{name} has another meaning in DNS"));
    }
    Ok(name)
}

/// Validates a DNS domain, and returns it in lower case, without dots at its ends.
pub(crate) fn dns_domain(text: &str) -> Result<String, String> {
    /// Leaves space for the names below it.
    const BYTES_MAX: usize = 128;
    let domain = text.trim_matches('.').to_ascii_lowercase();
    if domain.len() > BYTES_MAX {
        return Err(format!("a domain has at most {BYTES_MAX} bytes"));
    }
    let checked = domain.split('.').try_for_each(|label| quorate_protocol::limits::check_dns_label("label", label));
    checked.map(|()| domain).map_err(|why| why.to_string())
}
