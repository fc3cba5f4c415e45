//! Lists the addresses at which other machines may reach this one.

use if_addrs::Interface;
use quorate_protocol::log;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Linux's flags of IPv6 addresses that will vanish: temporary and deprecated.
const TRANSIENT_FLAGS: u32 = 0x01 | 0x20;
/// The flags of those that do not work, because another machine has them or may have them: duplicate and tentative.
const UNUSABLE_FLAGS: u32 = 0x08 | 0x40;
/// The flag of a route that rejects packets. The loopback interface has such a default route for IPv6.
const REJECT_FLAG: u32 = 0x200;

/// The addresses of this machine, without loopback and link-local ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MachineAddresses {
    /// Those of an interface with a default route first. Then IPv4 counts, and then whether the interface is up.
    pub(crate) stable: Vec<IpAddr>,
    /// Empty if the machine has no better IPv6 address.
    pub(crate) transient: Vec<IpAddr>,
}

impl MachineAddresses {
    pub(crate) fn list(allows_ipv6: bool) -> io::Result<Self> {
        Self::matching(allows_ipv6, |interface| !interface.is_loopback())
    }

    /// Lists the addresses that `is_wanted` accepts, which may include loopback.
    pub(super) fn matching(allows_ipv6: bool, is_wanted: impl Fn(&Interface) -> bool) -> io::Result<Self> {
        let mut interfaces = if_addrs::get_if_addrs()?;
        // The later sort is stable, so this order decides among equally good addresses.
        interfaces.sort_by_key(|interface| !interface.is_oper_up());
        // getifaddrs(3) returns neither routes nor the flags of addresses.
        let [routes, ipv6_routes, flags] = ["route", "ipv6_route", "if_inet6"]
            .map(|table| std::fs::read_to_string(format!("/proc/net/{table}")).unwrap_or_default());
        let unusable = flagged_addresses(&flags, UNUSABLE_FLAGS);
        let wanted = interfaces.iter().filter(|interface| is_wanted(interface) && !unusable.contains(&interface.ip()));
        let defaults = [default_interface(&routes), default_ipv6_interface(&ipv6_routes)];
        let ranked = rank(wanted.map(|interface| (interface.name.as_str(), interface.ip())), defaults, allows_ipv6);
        let flagged = flagged_addresses(&flags, TRANSIENT_FLAGS);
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

/// Returns the usable addresses, the best first. `defaults` are the interfaces of the default routes for IPv4 and IPv6.
fn rank<'a>(
    addresses: impl Iterator<Item = (&'a str, IpAddr)>,
    defaults: [Option<&str>; 2],
    allows_ipv6: bool,
) -> Vec<IpAddr> {
    let is_usable = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_link_local(),
        IpAddr::V6(ip) => allows_ipv6 && !ip.is_unicast_link_local(),
    };
    let mut usable: Vec<_> = addresses.filter(|(_, ip)| is_usable(ip)).collect();
    usable.sort_by_key(|(name, ip)| {
        let is_default_of_family = defaults[usize::from(ip.is_ipv6())] == Some(*name);
        (ip.is_loopback(), !defaults.contains(&Some(*name)), ip.is_ipv6(), !is_default_of_family)
    });
    usable.into_iter().map(|(_, ip)| ip).collect()
}

/// Returns the addresses in Linux's table of IPv6 addresses that have one of the flags in `mask`.
fn flagged_addresses(table: &str, mask: u32) -> Vec<IpAddr> {
    let parse = |line: &str| {
        let [ip, _, _, _, flags, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        let ip = Ipv6Addr::from_bits(u128::from_str_radix(ip, 16).ok()?);
        (u32::from_str_radix(flags, 16).ok()? & mask != 0).then_some(IpAddr::V6(ip))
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

/// Like [`default_interface`], for the table of IPv6 routes.
fn default_ipv6_interface(routes: &str) -> Option<&str> {
    let routes = routes.lines().filter_map(|line| {
        let [_, "00", _, _, _, metric, _, _, flags, interface] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        let [metric, flags] = [metric, flags].map(|number| u32::from_str_radix(number, 16).ok());
        (flags? & REJECT_FLAG == 0).then_some((metric?, interface))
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
            let ranked =
                rank(all[..count].iter().map(|(name, ip)| (*name, ip.parse().unwrap())), [default, None], ipv6);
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

    #[test]
    fn bridge_does_not_displace_a_network_with_only_ipv6() {
        let zeros = "0".repeat(32);
        let route = |metric, flags, name| {
            format!(
                "{zeros} 00 {zeros} 00 {zeros} {metric} 00000001 00000000 {flags} {name}
"
            )
        };
        let routes = route("00000001", "00200200", "lo") + &route("00000400", "00000003", "e0");
        let all = [("br0", "172.17.0.1"), ("br0", "fd00:d0c::1"), ("e0", "fd00:73::1")];
        let addresses = all.into_iter().map(|(name, ip)| (name, ip.parse().unwrap()));
        assert_eq!(rank(addresses, [None, default_ipv6_interface(&routes)], true)[0].to_string(), "fd00:73::1");
    }

    #[test]
    fn duplicate_address_is_unusable() {
        let table = "fd000073000000000000000000000001 02 40 00 c8 e0
fd000073000000000000000000000002 02 40 00 21 e0";
        assert_eq!(flagged_addresses(table, UNUSABLE_FLAGS), ["fd00:73::1".parse::<IpAddr>().unwrap()]);
    }
}
