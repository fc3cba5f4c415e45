//! Creates the UDP socket, dual-stack and with large buffers. If the user chose an address that cannot be bound, this
//! module never silently binds a different one.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use socket2::{Domain, Protocol, Socket, Type};

use crate::{BindError, scope};

/// Requested size of the send and receive buffers. The OS may grant less, which causes packet loss during bursts.
const BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// Binds a UDP socket to `addr`. `[::]` also accepts IPv4, and falls back to `0.0.0.0` on a machine without IPv6.
pub(crate) fn bind(addr: SocketAddr) -> Result<UdpSocket, BindError> {
    let bound = match open(scope::with_local_scope_id(addr)) {
        Err(_) if addr.ip() == Ipv6Addr::UNSPECIFIED && !has_ipv6() => {
            open(SocketAddr::from((Ipv4Addr::UNSPECIFIED, addr.port())))
        }
        other => other,
    };
    bound.map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => BindError::InUse { addr },
        io::ErrorKind::AddrNotAvailable => BindError::NotOurs { addr },
        io::ErrorKind::PermissionDenied => BindError::Forbidden { addr },
        _ => BindError::Io { addr, source },
    })
}

fn open(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // Ignore a failure to enlarge the buffers. Smaller buffers still work, and `Endpoint::stats` shows any resulting
    // packet loss.
    let _ = socket.set_recv_buffer_size(BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(BUFFER_BYTES);
    socket.bind(&addr.into())?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

fn has_ipv6() -> bool {
    Socket::new(Domain::IPV6, Type::DGRAM, Some(Protocol::UDP)).is_ok()
        && open(SocketAddr::from((Ipv6Addr::LOCALHOST, 0))).is_ok()
}

/// Converts an IPv4-mapped IPv6 address to plain IPv4, and drops any scope id.
pub(crate) fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn bind_error_names_port_already_in_use() {
        let first = bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
        let addr = first.local_addr().unwrap();
        let error = bind(addr).unwrap_err().to_string();
        assert!(error.contains("in use") && error.contains(&addr.port().to_string()), "{error}");
    }

    #[test]
    fn binding_non_local_address_fails() {
        let addr = "192.0.2.1:0".parse().unwrap();
        assert_matches!(bind(addr), Err(BindError::NotOurs { .. }));
    }
}
