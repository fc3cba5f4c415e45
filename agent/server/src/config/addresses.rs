//! Parsing of `HOST:PORT` addresses and address lists. The host is a name, an IPv4 address or a bracketed IPv6 address.
//!
//! Only join addresses have a default port.

use quorate_client::resolver::resolve_host;
use quorate_protocol::address::{host_and_port, join_address};
use quorate_protocol::limits::shown;
use serde::{Deserialize, Deserializer, de};
use std::net::{Ipv6Addr, SocketAddr};

/// A deduplicated list of addresses, separated by commas, semicolons, spaces or newlines. A trailing separator is
/// allowed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses(pub Vec<String>);

impl std::str::FromStr for Addresses {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse_with(text, |one| host_and_port(one).map(|()| one.to_owned()))
    }
}

impl Addresses {
    /// Parses a list of join addresses, which may also be `HOST` or `srv:NAME`.
    pub fn to_join(text: &str) -> Result<Self, String> {
        Self::parse_with(text, join_address)
    }

    fn parse_with(text: &str, parse: impl Fn(&str) -> Result<String, String>) -> Result<Self, String> {
        let mut all: Vec<String> = Vec::new();
        for one in text.split(|c: char| matches!(c, ',' | ';') || c.is_whitespace()).filter(|one| !one.is_empty()) {
            let address = parse(one)?;
            if !all.contains(&address) {
                all.push(address);
            }
        }
        if all.is_empty() { Err(format!("{} contains no address", shown(text))) } else { Ok(Self(all)) }
    }
}

impl IntoIterator for Addresses {
    type Item = String;
    type IntoIter = std::vec::IntoIter<String>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// Deserializes join addresses from a string or an array of strings. Each string may contain several addresses.
pub(super) fn deserialize_list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "addresses are a string or a list of strings, such as [\"10.0.0.1:7373\"]")]
    enum StringOrList {
        One(String),
        Several(Vec<String>),
    }
    let texts = match StringOrList::deserialize(deserializer)? {
        StringOrList::One(text) => vec![text],
        StringOrList::Several(texts) => texts,
    };
    let mut all = Vec::new();
    for text in texts.iter().filter(|text| !text.trim().is_empty()) {
        all.extend(Addresses::to_join(text).map_err(de::Error::custom)?);
    }
    Ok(all)
}

/// Parses a listen address. The interface of a link-local address may be given by name. As in other programs, `7373`,
/// `:7373` and `*:7373` mean that port on all addresses.
pub fn socket(text: &str) -> Result<SocketAddr, String> {
    let invalid = |why: String| format!("{why}; write it as ADDRESS:PORT, such as 10.0.0.1:7373");
    let text = text.trim();
    if let Ok(addr) = text.parse() {
        return Ok(addr);
    }
    let port = text.strip_prefix('*').unwrap_or(text);
    if let Ok(port) = port.strip_prefix(':').unwrap_or(port).parse() {
        return Ok((Ipv6Addr::UNSPECIFIED, port).into());
    }
    host_and_port(text).map_err(invalid)?;
    if !text.contains('%') {
        return Err(invalid(format!("{} is a name, but an agent listens on an address", shown(text))));
    }
    let mut resolved = resolve_host(text)
        .map_err(|_| format!("{} names an interface that this machine does not have", shown(text)))?;
    resolved.next().ok_or_else(|| invalid("it has no address".into()))
}

/// Returns whether `text` is a well-formed listen address whose network interface does not exist yet.
pub(crate) fn lacks_interface(text: &str) -> bool {
    text.contains('%') && host_and_port(text).is_ok() && resolve_host(text).is_err()
}

/// Deserializes a listen address from the configuration file.
pub(super) fn deserialize_socket<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    socket(&String::deserialize(deserializer)?).map_err(de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.parse::<Addresses>().unwrap().0
    }

    #[test]
    fn address_list_accepts_any_separator_and_deduplicates() {
        for text in [
            "a:1,b:2",
            "a:1, b:2",
            "a:1 b:2",
            " a:1 ,b:2, ",
            "a:1,b:2,",
            "a:1\nb:2\n",
            "a:1,\r\n\tb:2\r\n",
            ",a:1,,b:2",
            "a:1,b:2,a:1",
            "a:1;b:2;",
        ] {
            assert_eq!(list(text), ["a:1", "b:2"], "{text:?}");
        }
        for text in ["", " ", ",", "a:1|b:2", "a", "a:1,b", "a:1,b:x"] {
            assert!(text.parse::<Addresses>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn join_config_key_accepts_string_or_array() {
        #[derive(Deserialize)]
        struct File {
            #[serde(deserialize_with = "deserialize_list")]
            join: Vec<String>,
        }
        let read = |text: &str| toml::from_str::<File>(text).map(|file| file.join);
        for text in ["\"a:1, b:2,\"", "[\"a:1\", \"b:2\"]", "[\"a:1 b:2\", \"\"]", "\"\"\"\na:1\nb:2\n\"\"\""] {
            assert_eq!(read(&format!("join = {text}")).unwrap(), ["a:1", "b:2"], "{text}");
        }
        for text in ["[]", "\"\""] {
            assert!(read(&format!("join = {text}")).unwrap().is_empty(), "{text}");
        }
        assert!(read("join = 7").unwrap_err().to_string().contains("10.0.0.1:7373"));
        assert_eq!(read("join = 'a, a:7373, srv:b'").unwrap(), ["a:7373", "srv:b"]);
        assert!(read("join = 'a:b'").unwrap_err().to_string().contains("invalid port"));
    }

    #[test]
    fn error_names_the_invalid_part_of_an_address() {
        for (bad, why) in [(":7373", "no host"), ("a", "no port"), ("a:99999", "65535"), ("a:x", "invalid port")] {
            assert!(host_and_port(bad).unwrap_err().contains(why), "{bad}");
        }
    }

    #[test]
    fn only_link_local_addresses_accept_interface_suffix() {
        for good in ["[fe80::1%eth0]:7373", "[fe80::1%2]:7373", "[fe80::1]:7373", "[fe80::1%br-0a1.7]:1", "[::1]:7373"]
        {
            assert_eq!(host_and_port(good), Ok(()), "{good}");
        }
        for bad in
            ["[fe80::1%]:7373", "[fe80::1%e h]:7373", "[2001:db8::1%eth0]:7373", "[::1%lo]:1", "fe80::1%eth0:7373"]
        {
            assert!(host_and_port(bad).is_err(), "{bad}");
        }
        for (bad, why) in [("fe80::1%eth0:7373", "brackets"), ("http://a:7373", "URL"), ("a:1|b:2", "character")] {
            assert!(host_and_port(bad).unwrap_err().contains(why), "{bad}");
        }
        assert_eq!(socket("[fe80::1%3]:7373").unwrap().to_string(), "[fe80::1%3]:7373");
    }

    #[test]
    fn bind_address_accepts_port_only_shorthands() {
        for text in ["7373", ":7373", "*:7373", "[::]:7373", " [::]:7373 "] {
            assert_eq!(socket(text).unwrap().to_string(), "[::]:7373", "{text}");
        }
        for (text, why) in
            [("0.0.0.0", "has no port"), ("70000", "has no port"), ("::1:7373", "brackets"), ("n1:7373", "a name")]
        {
            let message = socket(text).unwrap_err();
            assert!(message.contains(why) && message.contains("ADDRESS:PORT"), "{text}: {message}");
        }
        #[derive(Debug, Deserialize)]
        struct File {
            #[serde(deserialize_with = "deserialize_socket")]
            bind: SocketAddr,
        }
        assert_eq!(toml::from_str::<File>("bind = \":1\"").unwrap().bind.port(), 1);
        assert!(toml::from_str::<File>("bind = \"n1:1\"").unwrap_err().to_string().contains("a name"));
    }
}
