//! Makes a socket send from a stable IPv6 address (RFC 5014).
//!
//! With privacy extensions, Linux sends from a temporary address by default, and replaces that every day. Peers would
//! list the agent there, and each replacement would break the connections that it has dialled.

use std::net::UdpSocket;

use nix::sys::socket::setsockopt;
use nix::{libc, setsockopt_impl, sockopt_impl};

// nix has no type for this option, and exports the macro with which it defines its own.
sockopt_impl!(AddressPreferences, SetOnly, libc::IPPROTO_IPV6, libc::IPV6_ADDR_PREFERENCES, libc::c_int);

/// Prefers stable source addresses. An IPv4 socket refuses the option, and needs none.
pub(crate) fn prefer_stable_source(socket: &UdpSocket) {
    let _ = setsockopt(socket, AddressPreferences, &libc::IPV6_PREFER_SRC_PUBLIC);
}
