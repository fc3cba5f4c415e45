//! Selects an address of this machine by its network interface or its subnet, for `bind` and `advertise`.

use super::local_address::MachineAddresses;
use if_addrs::Interface;
use ipnet::IpNet;
use quorate_protocol::address::is_interface_name_byte;
use quorate_protocol::limits::shown;
use std::net::SocketAddr;

/// The longest name of an interface on Linux and BSD, in bytes.
const NAME_BYTES_MAX: usize = 15;

/// An interface or a subnet, with an optional port: `eth0`, `eth0:7373`, `10.0.0.0/8` or `[fd00::/8]:7373`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selector {
    network: Network,
    port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Network {
    Interface(String),
    Subnet(IpNet),
}

/// Returns whether the value `text` of `bind` is meant as an interface or a subnet. Fails for an invalid subnet.
pub fn is_selected_by_bind(text: &str) -> Result<bool, String> {
    match Selector::parse(text) {
        _ if text.contains("{{") => {
            Err("templates are not supported; name an interface, such as eth0, or a subnet, such as 10.0.0.0/8".into())
        }
        Err(why) if text.contains('/') && !text.contains("://") => Err(why),
        parsed => Ok(parsed.is_ok()),
    }
}

/// Like [`is_selected_by_bind`], for `advertise`. There, a name with a port is a host.
pub fn is_selected_by_advertise(text: &str) -> Result<bool, String> {
    Ok(is_selected_by_bind(text)? && (text.contains('/') || !text.contains(':') || is_alias(text.trim())))
}

impl Selector {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if is_alias(text) {
            return Ok(Self { network: Network::Interface(text.into()), port: None });
        }
        let with_port = text.rsplit_once(':').and_then(|(network, port)| Some((network, Some(port.parse().ok()?))));
        let (network, port) = with_port.unwrap_or((text, None));
        let unbracketed = network.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(network);
        match unbracketed.parse() {
            Ok(subnet) => Ok(Self { network: Network::Subnet(subnet), port }),
            Err(_) if is_interface_name(network) => Ok(Self { network: Network::Interface(network.into()), port }),
            Err(_) => {
                Err(format!("{} is neither an interface, such as eth0, nor a subnet, such as 10.0.0.0/8", shown(text)))
            }
        }
    }

    /// Returns the port, or else that of `bind`.
    pub(crate) fn port(&self, bind: SocketAddr) -> u16 {
        self.port.unwrap_or(bind.port())
    }

    /// Returns the current addresses for an agent that listens on `bind`, the best first. Fails if there is none.
    pub(crate) fn addresses(&self, bind: SocketAddr) -> Result<Vec<SocketAddr>, String> {
        let is_wanted = |interface: &Interface| match &self.network {
            Network::Interface(name) => *name == interface.name,
            // An idle bridge of containers must not be chosen while the real network is still coming up.
            Network::Subnet(subnet) => subnet.contains(&interface.ip()) && interface.is_oper_up(),
        };
        let listed = MachineAddresses::matching(bind.is_ipv6(), is_wanted);
        let ips = listed.map_err(|error| format!("the addresses of this machine cannot be listed: {error}"))?.stable;
        match &self.network {
            _ if !ips.is_empty() => Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, self.port(bind))).collect()),
            Network::Interface(name) => Err(format!("no interface called {name} has a usable address")),
            Network::Subnet(subnet) => Err(format!("no interface has a usable address in {subnet}")),
        }
    }
}

/// Returns whether `text` is the label of an address of this machine, such as `eth0:1`, which only seems to have a port.
fn is_alias(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(name, _)| is_interface_name(name))
        && if_addrs::get_if_addrs().is_ok_and(|all| all.iter().any(|interface| interface.name == text))
}

/// Distinguishes an interface from an address or a host name. In the name of an interface, only a VLAN's number follows a dot.
fn is_interface_name(text: &str) -> bool {
    let has_only_vlans = text.split('.').skip(1).all(|part| part.parse::<u16>().is_ok());
    let is_well_formed =
        text.starts_with(|c: char| c.is_ascii_alphabetic()) && text.bytes().all(is_interface_name_byte);
    is_well_formed && has_only_vlans && text.len() <= NAME_BYTES_MAX && !text.eq_ignore_ascii_case("localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_host_names_keep_their_meaning() {
        for text in ["7373", ":7373", "*:7373", "10.0.0.1", "[::1]:1", "localhost:1", "db.example", "http://db:1"] {
            assert_eq!((is_selected_by_bind(text), is_selected_by_advertise(text)), (Ok(false), Ok(false)), "{text}");
        }
        for text in ["eth0", "bond0.100", "br-lan", "10.0.0.0/8", "10.0.0.0/8:1", "fd00::/8", "[fd00::/8]:1"] {
            assert_eq!((is_selected_by_bind(text), is_selected_by_advertise(text)), (Ok(true), Ok(true)), "{text}");
        }
        assert_eq!((is_selected_by_bind("eth0:1"), is_selected_by_advertise("eth0:1")), (Ok(true), Ok(false)));
        for text in ["{{GetPrivateIP}}", "10.0.0.0/33", "10.0/8", "10.0.0.0/8:70000"] {
            assert!(is_selected_by_advertise(text).unwrap_err().contains("subnet"), "{text}");
        }
    }

    #[test]
    fn address_is_selected_by_subnet_or_interface() {
        let first = |text: &str| {
            let found = Selector::parse(text).unwrap().addresses("0.0.0.0:7373".parse().unwrap());
            found.map(|addrs| addrs[0].to_string())
        };
        let interfaces = if_addrs::get_if_addrs().unwrap();
        let loopback = interfaces.iter().find(|interface| interface.is_loopback()).unwrap();
        assert_eq!(first(&loopback.name).as_deref(), Ok("127.0.0.1:7373"));
        assert_eq!(first("127.0.0.0/24:9").as_deref(), Ok("127.0.0.1:9"));
        assert!(first("::1/128").unwrap_err().contains("in ::1/128"), "an IPv4 socket has no IPv6 address");
        assert!(first("absent0").unwrap_err().contains("no interface called absent0"));
    }
}
