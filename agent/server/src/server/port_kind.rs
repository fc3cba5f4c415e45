//! The optional ports of an agent.

use crate::config::{Config, ConfigError};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// An optional port. A new port of the gateway needs a variant here, and an arm in `ApiPorts::spawn_port`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PortKind {
    /// Metrics and health.
    Http,
    Dns,
    Api,
    Kafka,
    Consul,
}

/// The address of each enabled port.
pub(super) type PortAddrs = BTreeMap<PortKind, SocketAddr>;

/// The constants of a port that the gateway serves.
#[derive(Debug)]
pub(super) struct GatewayPort {
    pub(super) kind: PortKind,
    pub(super) flag: &'static str,
    /// Its name in messages.
    pub(super) title: &'static str,
    /// What a caller without a token can do with `--dev`.
    #[cfg_attr(not(feature = "gateway"), expect(dead_code))]
    pub(super) dev_rights: &'static str,
    /// The cargo feature that it needs, and whether this program has it.
    feature: &'static str,
    is_built: bool,
}

const GATEWAY_PORTS: &[GatewayPort] = &[
    GatewayPort {
        kind: PortKind::Api,
        flag: "--api",
        title: "HTTP API",
        dev_rights: "read and append",
        feature: "gateway",
        is_built: cfg!(feature = "gateway"),
    },
    GatewayPort {
        kind: PortKind::Kafka,
        flag: "--kafka",
        title: "Kafka port",
        dev_rights: "read, append and create topics",
        feature: "kafka",
        is_built: cfg!(feature = "kafka"),
    },
    GatewayPort {
        kind: PortKind::Consul,
        flag: "--consul",
        title: "Consul port",
        dev_rights: "change keys and register services",
        feature: "gateway",
        is_built: cfg!(feature = "gateway"),
    },
];

impl Config {
    fn port_mut(&mut self, kind: PortKind) -> &mut Option<SocketAddr> {
        match kind {
            PortKind::Http => &mut self.http,
            PortKind::Dns => &mut self.dns,
            PortKind::Api => &mut self.api,
            PortKind::Kafka => &mut self.kafka,
            PortKind::Consul => &mut self.consul,
        }
    }

    /// Replaces the configured addresses by those that were bound, so that a port 0 is not chosen again.
    pub(super) fn keep_ports(&mut self, bound: &PortAddrs) {
        for (kind, addr) in bound {
            *self.port_mut(*kind) = Some(*addr);
        }
    }

    /// Returns the enabled ports of the gateway, with their configured addresses.
    pub(super) fn gateway_ports(&self) -> Vec<(&'static GatewayPort, SocketAddr)> {
        let mut settings = self.clone();
        GATEWAY_PORTS.iter().filter_map(|port| Some((port, (*settings.port_mut(port.kind))?))).collect()
    }

    /// Returns the name of the datacenter in lower case.
    pub(super) fn datacenter_name(&self) -> Result<String, ConfigError> {
        let name = crate::config::api::datacenter(self.datacenter.as_deref());
        name.map_err(|why| ConfigError::new("--datacenter", why, "correct it"))
    }

    /// Fails if a port is enabled that this program was built without.
    pub(super) fn refuse_missing_features(&self) -> Result<(), ConfigError> {
        let Some((port, _)) = self.gateway_ports().into_iter().find(|(port, _)| !port.is_built) else { return Ok(()) };
        Err(ConfigError::new(
            format!("`{}` cannot be used", port.flag.trim_start_matches('-')),
            format!("this program was built without the {}", port.title),
            format!("enable the cargo feature `{}` of quorate", port.feature),
        ))
    }
}
