//! Chooses the address that an agent reports for itself when it listens on all addresses and no peer has seen it yet.

use quorate_protocol::log;
use std::net::{IpAddr, Ipv4Addr};

/// Returns the address at which other machines most likely reach this one; loopback if it has no other.
pub(super) fn primary_address(allows_ipv6: bool) -> IpAddr {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_else(|error| {
        log::warn!(
            "cannot list the addresses of this machine ({error}), so this agent reports loopback for itself until a peer connects; give --advertise, or allow AF_NETLINK in its unit"
        );
        Vec::new()
    });
    let addresses = interfaces.iter().map(|interface| (interface.name.as_str(), interface.ip()));
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    choose(addresses, default_interface(&routes), allows_ipv6)
}

/// Picks an address to advertise. Prefers IPv4, then the default route's interface, then the order reported by the OS.
fn choose<'a>(addresses: impl Iterator<Item = (&'a str, IpAddr)>, default: Option<&str>, allows_ipv6: bool) -> IpAddr {
    let is_usable = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => allows_ipv6 && !ip.is_loopback() && !ip.is_unicast_link_local(),
    };
    let best =
        addresses.filter(|(_, ip)| is_usable(ip)).min_by_key(|(name, ip)| (ip.is_ipv6(), Some(*name) != default));
    best.map_or(Ipv4Addr::LOCALHOST.into(), |(_, ip)| ip)
}

/// Returns the interface of the default route with the lowest metric in Linux's routing table.
fn default_interface(routes: &str) -> Option<&str> {
    let routes = routes.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [interface, "00000000", _, _, _, _, metric, "00000000", ..] => Some((metric.parse::<u32>().ok()?, interface)),
        _ => None,
    });
    routes.min().map(|(_, interface)| interface)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_of_the_default_route_is_preferred() {
        let all =
            [("lo", "127.0.0.1"), ("e0", "fe80::1"), ("e0", "fd00::2"), ("br0", "172.17.0.1"), ("e0", "10.0.0.2")];
        let chosen = |count: usize, default, ipv6| {
            choose(all[..count].iter().map(|(name, ip)| (*name, ip.parse().unwrap())), default, ipv6).to_string()
        };
        let routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask\n\
            br0 000011AC 00000000 0001 0 0 0 0000FFFF 0\n\
            w0 00000000 0100000A 0003 0 0 600 00000000 0\n\
            e0 00000000 0100000A 0003 0 0 100 00000000 0\n";
        assert_eq!(chosen(5, default_interface(routes), true), "10.0.0.2");
        assert_eq!(chosen(5, None, true), "172.17.0.1");
        assert_eq!((chosen(3, None, true).as_str(), chosen(3, None, false).as_str()), ("fd00::2", "127.0.0.1"));
    }
}
