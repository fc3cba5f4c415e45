//! Lists the addresses at which other machines may reach this one.

use quorate_protocol::log;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Linux's flags of IPv6 addresses that will vanish or do not work: temporary, duplicate, deprecated and tentative.
const TRANSIENT_FLAGS: u32 = 0x01 | 0x08 | 0x20 | 0x40;

/// The addresses of this machine, without loopback and link-local ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MachineAddresses {
    /// IPv4 first, then those of the default route's interface, then those of interfaces that are up.
    pub(crate) stable: Vec<IpAddr>,
    /// Empty if the machine has no better IPv6 address.
    pub(crate) transient: Vec<IpAddr>,
}

impl MachineAddresses {
    pub(crate) fn list(allows_ipv6: bool) -> io::Result<Self> {
        Self::matching(allows_ipv6, |_, ip| !ip.is_loopback())
    }

    /// Lists the addresses that `is_wanted` accepts along with the name of their interface, which may include loopback.
    pub(super) fn matching(allows_ipv6: bool, is_wanted: impl Fn(&str, IpAddr) -> bool) -> io::Result<Self> {
        let mut interfaces = if_addrs::get_if_addrs()?;
        // The later sort is stable, so this order decides among equally good addresses.
        interfaces.sort_by_key(|interface| !interface.is_oper_up());
        let addresses = interfaces.iter().map(|interface| (interface.name.as_str(), interface.ip()));
        let addresses = addresses.filter(|(name, ip)| is_wanted(name, *ip));
        let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
        // getifaddrs(3) does not return the flags of addresses.
        let flags = std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default();
        let ranked = rank(addresses, default_interface(&routes), allows_ipv6);
        let flagged = transient_addresses(&flags);
        let has_stable_ipv6 = ranked.iter().any(|ip| ip.is_ipv6() && !flagged.contains(ip));
        let (transient, stable) = ranked.into_iter().partition(|ip| has_stable_ipv6 && flagged.contains(ip));
        Ok(Self { stable, transient })
    }
}

/// Returns the address at which other machines most likely reach this one; loopback if it has no other.
pub(crate) fn primary_address(allows_ipv6: bool) -> IpAddr {
    let addresses = MachineAddresses::list(allows_ipv6).unwrap_or_else(|error| {
        log::warn!(
            "cannot list the addresses of this machine ({error}), so this agent reports loopback for itself until a peer connects; give --advertise, or allow AF_NETLINK in its unit"
        );
        MachineAddresses::default()
    });
    addresses.stable.first().copied().unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// Returns the usable addresses, the best first.
fn rank<'a>(
    addresses: impl Iterator<Item = (&'a str, IpAddr)>,
    default: Option<&str>,
    allows_ipv6: bool,
) -> Vec<IpAddr> {
    let is_usable = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_link_local(),
        IpAddr::V6(ip) => allows_ipv6 && !ip.is_unicast_link_local(),
    };
    let mut usable: Vec<_> = addresses.filter(|(_, ip)| is_usable(ip)).collect();
    usable.sort_by_key(|(name, ip)| (ip.is_loopback(), ip.is_ipv6(), Some(*name) != default));
    usable.into_iter().map(|(_, ip)| ip).collect()
}

/// Returns the addresses in Linux's table of IPv6 addresses that have one of the [`TRANSIENT_FLAGS`].
fn transient_addresses(table: &str) -> Vec<IpAddr> {
    let parse = |line: &str| {
        let [ip, _, _, _, flags, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        let ip = Ipv6Addr::from_bits(u128::from_str_radix(ip, 16).ok()?);
        (u32::from_str_radix(flags, 16).ok()? & TRANSIENT_FLAGS != 0).then_some(IpAddr::V6(ip))
    };
    table.lines().filter_map(parse).collect()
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
            let ranked = rank(all[..count].iter().map(|(name, ip)| (*name, ip.parse().unwrap())), default, ipv6);
            ranked.first().map_or("none".to_owned(), IpAddr::to_string)
        };
        let routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask\n\
            br0 000011AC 00000000 0001 0 0 0 0000FFFF 0\n\
            w0 00000000 0100000A 0003 0 0 600 00000000 0\n\
            e0 00000000 0100000A 0003 0 0 100 00000000 0\n";
        assert_eq!(chosen(5, default_interface(routes), true), "10.0.0.2");
        assert_eq!(chosen(5, None, true), "172.17.0.1");
        assert_eq!((chosen(3, None, true).as_str(), chosen(3, None, false).as_str()), ("fd00::2", "127.0.0.1"));
        assert!(MachineAddresses::list(true).unwrap().stable.iter().all(|ip| !ip.is_loopback()));
    }
}
