//! The syntax of `HOST:PORT` addresses.

use crate::limits::{printable, shown};
use std::net::Ipv6Addr;

/// The default UDP port of an agent.
pub const PORT_DEFAULT: u16 = 7373;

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
    if !host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b)) {
        return Err(format!("{} contains a character that is not allowed in host names", shown(text)));
    }
    Ok(())
}

fn is_interface_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._@".contains(&byte)
}
