//! The syntax of `HOST:PORT` addresses, and of join addresses.

use crate::limits::{printable, shown};
use crate::redaction::resembles_token;
use std::net::{Ipv4Addr, Ipv6Addr};

/// The default UDP port of an agent.
pub const PORT_DEFAULT: u16 = 7373;
/// The longest label of a DNS name, in bytes (RFC 1035).
const LABEL_BYTES_MAX: usize = 63;

/// Validates that `text` has the form `HOST:PORT`. IPv6 addresses must be in brackets, and link-local ones can name
/// their interface: `[fe80::1%eth0]:7373`.
pub fn host_and_port(text: &str) -> Result<(), String> {
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(format!("{} is a URL; write the address without {}://", shown(text), printable(scheme)));
    }
    let (host, port) = text.rsplit_once(':').ok_or_else(|| {
        format!("{} has no port (an agent listens on {PORT_DEFAULT} by default); write HOST:PORT", shown(text))
    })?;
    if host.is_empty() {
        return Err(format!("{} has no host before its port", shown(text)));
    }
    if port.parse::<u16>().is_err() {
        return Err(format!("{} has an invalid port (it must be a number of at most 65535)", shown(text)));
    }
    if let Some(inner) = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        let (ip, scope) = inner.split_once('%').map_or((inner, None), |(ip, scope)| (ip, Some(scope)));
        let Ok(ip) = ip.parse::<Ipv6Addr>() else {
            return Err(format!("{} contains no IPv6 address", shown(text)));
        };
        return match scope {
            Some(scope) if scope.is_empty() || !scope.bytes().all(is_interface_name_byte) => {
                Err(format!("{} has no interface after the %", shown(text)))
            }
            Some(_) if !ip.is_unicast_link_local() => {
                Err(format!("{} has an interface, which only link-local addresses (fe80::) need", shown(text)))
            }
            _ => Ok(()),
        };
    }
    let is_number = |host: &str| host.bytes().all(|b| b.is_ascii_hexdigit() || b == b':');
    if host.contains(':') && host.split('%').next().is_some_and(is_number) {
        return Err(format!("{} is ambiguous: write an IPv6 address in brackets", shown(text)));
    }
    if !host.bytes().all(is_host_name_byte) {
        return Err(format!("{} contains a character that is not allowed in host names", shown(text)));
    }
    Ok(())
}

/// Returns the name in a join address of the form `srv:NAME`. `srv:7373` is the host `srv` with a port.
pub fn srv_name(address: &str) -> Option<&str> {
    address.strip_prefix("srv:").filter(|name| name.parse::<u64>().is_err())
}

/// Validates a join address, which is `HOST`, `HOST:PORT` or `srv:NAME`. Returns it with the default port if it needs one.
pub fn join_address(text: &str) -> Result<String, String> {
    if let Some(name) = srv_name(text) {
        let is_label =
            |label: &str| (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(is_host_name_byte);
        if !name.strip_suffix('.').unwrap_or(name).split('.').all(is_label) {
            return Err(format!(
                "{} needs a DNS name without a port, as in srv:_quorate._udp.example.com",
                shown(text)
            ));
        }
        return Ok(text.to_owned());
    }
    if text.parse::<Ipv6Addr>().is_ok() {
        return Err(format!("{} is ambiguous: write an IPv6 address in brackets", shown(text)));
    }
    if text.contains(':') && !text.ends_with(']') {
        return host_and_port(text).map(|()| text.to_owned());
    }
    // The resolver would read a number as an IPv4 address, and send a token to the name server.
    let is_number = text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    if is_number && text.parse::<Ipv4Addr>().is_err() || resembles_token(text) {
        return Err(format!("{} is neither a host name nor an IP address", shown(text)));
    }
    let address = format!("{text}:{PORT_DEFAULT}");
    host_and_port(&address).map(|()| address)
}

fn is_host_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._".contains(&byte)
}

/// Returns whether `byte` may occur in the name of a network interface.
pub fn is_interface_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._@".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_address_gets_the_default_port_unless_it_has_one_or_names_srv_records() {
        for host in ["db", "db.example.", "10.0.0.1", "[fd00::1]", "[fe80::1%eth0]", "srv"] {
            assert_eq!(join_address(host), Ok(format!("{host}:7373")));
        }
        for complete in ["db:1", "[::1]:1", "srv:7373", "srv:_quorate._udp.example.com.", "srv:seeds"] {
            assert_eq!(join_address(complete).as_deref(), Ok(complete));
        }
        assert_eq!((srv_name("srv:7373"), srv_name("srv:seeds")), (None, Some("seeds")));
    }

    #[test]
    fn invalid_join_address_is_rejected_with_reason() {
        for (text, why) in [
            ("", "neither"),
            ("7373", "neither"),
            ("10.0.0", "neither"),
            ("qj1_0123456789abcdef", "neither"),
            ("fd00::a", "brackets"),
            ("db:", "invalid port"),
            ("srv:99999", "invalid port"),
            ("srv:", "DNS name"),
            ("srv:a..b", "DNS name"),
            ("srv:seeds:7373", "without a port"),
            ("provider=aws", "character"),
        ] {
            assert!(join_address(text).unwrap_err().contains(why), "{text}");
        }
    }
}
