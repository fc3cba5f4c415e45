//! Resolves host names and join addresses, for agents, clients and health checks alike.

mod lookups;
mod srv;

use lookups::Lookups;
use quorate_protocol::address::srv_name;
use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6, ToSocketAddrs};

/// The lookups of this process, by host name or by `srv:NAME`.
static LOOKUPS: Lookups<Resolved> = Lookups::new();

/// Maximum number of addresses of one name. The limit is higher than the number that fits into one DNS response.
const ADDRESSES_MAX: usize = 4096;

/// The result of a lookup.
#[derive(Clone, Debug, Default)]
pub struct Resolved {
    /// The addresses, without duplicates.
    pub addrs: Vec<SocketAddr>,
    /// Each target of an SRV record that has not resolved, with the reason.
    pub missing: Vec<String>,
}

/// Resolves `HOST:PORT` or `srv:NAME` to its current addresses, without duplicates.
///
/// A lookup continues if the future is dropped. While the name servers are slow, the previous result is returned, so a
/// caller that retries succeeds however short its attempts are.
///
/// # Cancel safety
/// This function is cancel safe.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(look_up(address).await?.addrs)
}

/// Like [`resolve`], but also reports the SRV targets that were skipped.
///
/// # Cancel safety
/// This function is cancel safe.
pub async fn look_up(address: &str) -> io::Result<Resolved> {
    if let Ok(addr) = address.parse() {
        return Ok(Resolved { addrs: vec![addr], missing: Vec::new() });
    }
    let Some(name) = srv_name(address).map(str::to_owned) else {
        let (host, port) = split(address)?;
        return Ok(Resolved { addrs: resolve_parts(host, port).await?, missing: Vec::new() });
    };
    let look_up = move || {
        let (mut addrs, missing) =
            srv::NameServers::of_system()?.look_up(&name, |host| Ok(resolve_host(host)?.collect()))?;
        addrs.truncate(ADDRESSES_MAX);
        Ok(Resolved { addrs, missing })
    };
    LOOKUPS.get(address, look_up).await
}

/// Like [`resolve`], for a host name or an IP address, and a port.
///
/// # Cancel safety
/// This function is cancel safe.
pub async fn resolve_parts(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let name = host.to_owned();
    let look_up = move || Ok(Resolved { addrs: ask_system(&name, 0)?, missing: Vec::new() });
    let mut addrs = LOOKUPS.get(host, look_up).await?.addrs;
    addrs.iter_mut().for_each(|addr| addr.set_port(port));
    Ok(addrs)
}

/// Resolves `HOST:PORT` to a deduplicated list of socket addresses. Blocks until the system resolver returns.
pub fn resolve_host(text: &str) -> io::Result<std::vec::IntoIter<SocketAddr>> {
    if let Ok(addr) = text.parse::<SocketAddr>() {
        return Ok(vec![addr].into_iter());
    }
    let (host, port) = split(text)?;
    Ok(ask_system(host, port)?.into_iter())
}

fn split(text: &str) -> io::Result<(&str, u16)> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "it is not HOST:PORT");
    let (host, port) = text.rsplit_once(':').ok_or_else(invalid)?;
    // A bracketed host may include the name of an interface, which the system translates to its index.
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    Ok((host, port.parse().map_err(|_| invalid())?))
}

fn ask_system(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut resolved: Vec<SocketAddr> = Vec::new();
    for addr in (host, port).to_socket_addrs()?.take(ADDRESSES_MAX) {
        let addr = match addr {
            SocketAddr::V6(addr) if addr.ip().to_ipv4_mapped().is_none() => {
                SocketAddrV6::new(*addr.ip(), addr.port(), 0, addr.scope_id()).into()
            }
            addr => SocketAddr::new(addr.ip().to_canonical(), addr.port()),
        };
        if !resolved.contains(&addr) {
            resolved.push(addr);
        }
    }
    Ok(resolved)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_resolves_to_unique_addresses() {
        let found: Vec<_> = resolve_host("localhost:7373").unwrap().collect();
        assert!(!found.is_empty() && found.iter().all(|addr| addr.ip().is_loopback() && addr.port() == 7373));
        let unique: std::collections::BTreeSet<_> = found.iter().collect();
        assert_eq!(unique.len(), found.len());
        assert_eq!(resolve_host("127.0.0.1:1").unwrap().collect::<Vec<_>>(), ["127.0.0.1:1".parse().unwrap()]);
    }
}
