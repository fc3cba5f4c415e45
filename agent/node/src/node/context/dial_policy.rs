//! Restricts which addresses this agent dials when it knows them only from gossip.
//!
//! Gossip is unverified, so a malicious member could make this agent send packets to any address. The agent therefore
//! dials only addresses at which a cluster member could plausibly listen.

use super::Context;
use super::log_limiter::LOG_REPEAT_INTERVAL;
use crate::node::host::Host;
use crate::node::io::Level;
use quorate_raft::{NodeId, Now};
use std::net::{IpAddr, SocketAddr};

/// The first unprivileged port. Lower ports belong to system services.
const PRIVILEGED_PORTS: u16 = 1024;

impl Context {
    /// Returns whether this agent may dial `addr`. Loopback addresses, link-local addresses and ports below 1024 are
    /// allowed only if this agent's own configuration uses the same kind of address or port.
    pub(crate) fn may_dial(&mut self, host: &Host, now: Now, node: NodeId, addr: SocketAddr) -> bool {
        if addr.port() == 0 || addr.ip().is_unspecified() {
            return false;
        }
        let is_neighbour = host.peers.get(node).is_some_and(|peer| peer.addr == addr);
        let Some(why) = refusal(addr, host.options.advertise, &host.options.formation.seeds, is_neighbour) else {
            return true;
        };
        // Rate-limit the warning per reason instead of per node, so that warnings about many fake members cannot
        // displace other log messages.
        if self.notes.is_due(now.mono, None, why, LOG_REPEAT_INTERVAL) {
            let name = self.name_of(host, node);
            self.note(
                Level::Warn,
                format!("agent {name}: gossip gives the address {addr}, but this agent does not connect to it: {why}"),
            );
        }
        false
    }
}

/// Returns the reason not to dial `addr`, for an agent that advertises `own` and has the join addresses `seeds`.
/// `is_neighbour` means that the target node is already connected from `addr`.
fn refusal(addr: SocketAddr, own: SocketAddr, seeds: &[String], is_neighbour: bool) -> Option<&'static str> {
    let (ip, own_ip) = (addr.ip().to_canonical(), own.ip().to_canonical());
    let ports = seeds.iter().filter_map(|seed| seed.rsplit_once(':')?.1.parse().ok()).chain([own.port()]);
    let mut privileged = ports.filter(|port: &u16| (1..PRIVILEGED_PORTS).contains(port));
    if ip.is_multicast() || ip == IpAddr::V4(std::net::Ipv4Addr::BROADCAST) {
        return Some("it is not the address of a single machine");
    }
    if addr.port() < PRIVILEGED_PORTS && privileged.next().is_none() {
        return Some("ports below 1024 belong to other services, and this agent was not configured to use one");
    }
    if ip.is_loopback() && !is_neighbour && !own_ip.is_loopback() && !own_ip.is_unspecified() {
        return Some("a loopback address is this machine, and this agent advertises another address");
    }
    if is_link_local(ip) && !is_link_local(own_ip) {
        return Some("it is a link-local address, and this agent does not use one itself");
    }
    None
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dials(addr: &str, own: &str, seeds: &[&str], is_neighbour: bool) -> bool {
        let seeds: Vec<String> = seeds.iter().map(|s| (*s).to_owned()).collect();
        refusal(addr.parse().unwrap(), own.parse().unwrap(), &seeds, is_neighbour).is_none()
    }

    #[test]
    fn gossiped_special_addresses_and_low_ports_are_not_dialed() {
        let own = "10.0.0.1:7373";
        for good in ["10.0.0.2:7373", "192.168.7.9:1024", "8.8.8.8:65535", "[2001:db8::1]:7373", "[fd00::1]:7373"] {
            assert!(dials(good, own, &[], false), "{good}");
        }
        for bad in [
            "169.254.169.254:80",
            "169.254.169.254:7373",
            "[::ffff:169.254.169.254]:7373",
            "[fe80::1]:7373",
            "127.0.0.1:7373",
            "127.9.9.9:2379",
            "[::1]:7373",
            "[::ffff:127.0.0.1]:7373",
            "224.0.0.1:7373",
            "[ff02::1]:7373",
            "255.255.255.255:7373",
            "10.0.0.2:22",
            "10.0.0.2:53",
            "10.0.0.2:1023",
        ] {
            assert!(!dials(bad, own, &[], false), "{bad}");
        }
    }

    #[test]
    fn address_kinds_used_by_own_config_may_be_dialed() {
        assert!(dials("127.0.0.1:9", "127.0.0.1:5", &[], false));
        assert!(dials("127.0.0.1:7374", "[::1]:7373", &[], false));
        assert!(dials("127.0.0.1:7374", "[::]:7373", &[], false), "it does not know its address yet");
        assert!(!dials("127.0.0.1:80", "[::]:7373", &[], false));
        assert!(dials("127.0.0.1:7374", "10.0.0.1:7373", &[], true), "a neighbour that came from there");
        assert!(dials("169.254.3.4:7373", "169.254.1.2:7373", &[], false));
        assert!(dials("10.0.0.2:443", "10.0.0.1:443", &[], false));
        assert!(dials("10.0.0.2:443", "10.0.0.1:7373", &["db.example:443"], false));
        assert!(!dials("10.0.0.2:443", "10.0.0.1:7373", &["db.example:7373", "no port"], false));
    }
}
