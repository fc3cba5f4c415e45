//! Resolves host names and join addresses. Joining, enrolment, renewal and the search of `--init` all use [`resolve`].

mod srv;

use quorate_protocol::address::srv_name;
use std::io;
use std::net::{SocketAddr, SocketAddrV6, ToSocketAddrs};
use std::thread;
use tokio::sync::oneshot;

/// Maximum number of addresses of one name. The limit is higher than the number that fits into one DNS response.
const ADDRESSES_MAX: usize = 4096;

/// The result of a lookup.
#[derive(Debug, Default)]
pub struct Resolved {
    /// The addresses, without duplicates.
    pub addrs: Vec<SocketAddr>,
    /// Each target of an SRV record that has not resolved, with the reason.
    pub missing: Vec<String>,
}

/// Resolves `HOST:PORT` or `srv:NAME` to its current addresses, without duplicates.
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
    let address = address.to_owned();
    let look_up = move || match srv_name(&address) {
        Some(name) => srv::NameServers::of_system()?.look_up(name, |host| Ok(resolve_host(host)?.collect())),
        None => Ok((resolve_host(&address)?.collect(), Vec::new())),
    };
    // A runtime waits for its blocking tasks at shutdown, and a stopping agent must not wait for DNS.
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new().name("resolver".into()).spawn(move || drop(sender.send(look_up())))?;
    let (mut addrs, missing) = receiver.await.map_err(io::Error::other)??;
    addrs.truncate(ADDRESSES_MAX);
    Ok(Resolved { addrs, missing })
}

/// Resolves `HOST:PORT` to a deduplicated list of socket addresses. Blocks until the system resolver returns.
pub fn resolve_host(text: &str) -> io::Result<std::vec::IntoIter<SocketAddr>> {
    if let Ok(addr) = text.parse::<SocketAddr>() {
        return Ok(vec![addr].into_iter());
    }
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "it is not HOST:PORT");
    let (host, port) = text.rsplit_once(':').ok_or_else(invalid)?;
    let port: u16 = port.parse().map_err(|_| invalid())?;
    // A plain IPv6 address was parsed above, so a bracketed host here includes an interface name. The resolver
    // translates that name to its index.
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let mut resolved: Vec<SocketAddr> = Vec::new();
    for addr in (host, port).to_socket_addrs()? {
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
    Ok(resolved.into_iter())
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
