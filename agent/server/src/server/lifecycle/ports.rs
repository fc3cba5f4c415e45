//! Binds the optional ports of an agent early in its startup, and serves them once it runs.

use crate::config::{AgentOptions, Config};
#[cfg(feature = "gateway")]
use crate::server::api::{ApiPorts, CertificateFiles, ServedAgent};
use crate::server::endpoints::EndpointSockets;
use crate::server::error::Error;
use crate::server::event_loop::EventLoop;
use crate::server::port_kind::{PortAddrs, PortKind};
use quorate_certs::Identity;
use std::thread::JoinHandle;
use tokio::sync::watch;

/// What the ports keep from one boot of the agent to the next.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct PortState {
    /// The certificate of `--api-certs`. Only the first boot reads the files, because they may be replaced at any time.
    #[cfg(feature = "gateway")]
    pub(in crate::server) api_certs: Option<CertificateFiles>,
}

/// The bound ports, and what the rest of the startup needs to know of them.
pub(super) struct Ports {
    endpoints: EndpointSockets,
    #[cfg(feature = "gateway")]
    gateway: Option<ApiPorts>,
    pub(super) addrs: PortAddrs,
    /// The tags by which other agents find the ports.
    pub(super) tags: Vec<(String, String)>,
    /// The number of files that the gateway may have open.
    pub(super) gateway_files: u64,
}

/// The threads that serve the ports until the agent stops.
pub(super) struct PortThreads {
    pub(super) endpoints: JoinHandle<()>,
    pub(super) gateway: Option<JoinHandle<()>>,
}

#[cfg_attr(not(feature = "gateway"), expect(unused_variables, unused_mut, reason = "only the gateway needs them"))]
impl Ports {
    /// Binds the enabled ports. The gateway leaves enough open files for `replicas_max` replicas of shards.
    pub(super) fn bind(
        config: &Config,
        identity: &Identity,
        replicas_max: u32,
        state: &mut PortState,
    ) -> Result<Self, Error> {
        let endpoints = EndpointSockets::bind(config)?;
        let addrs = [(PortKind::Http, endpoints.http()), (PortKind::Dns, endpoints.dns())];
        let mut ports = Self {
            addrs: addrs.into_iter().filter_map(|(kind, addr)| Some((kind, addr?))).collect(),
            endpoints,
            #[cfg(feature = "gateway")]
            gateway: None,
            tags: Vec::new(),
            gateway_files: 0,
        };
        config.refuse_missing_features()?;
        #[cfg(feature = "gateway")]
        if let Some(gateway) = ApiPorts::bind(config, identity, replicas_max, &mut state.api_certs)? {
            ports.addrs.extend(gateway.addrs());
            ports.tags = gateway.tags();
            ports.gateway_files = gateway.open_files_max();
            ports.gateway = Some(gateway);
        }
        Ok(ports)
    }

    /// Starts the threads. A port replaces `stop_requested` if it must do something before the node stops.
    pub(super) fn serve(
        self,
        event_loop: &EventLoop,
        options: &AgentOptions,
        identity: &Identity,
        stop_requested: &mut watch::Receiver<bool>,
    ) -> std::io::Result<PortThreads> {
        let mut threads = PortThreads { endpoints: self.endpoints.serve(event_loop.context.clone())?, gateway: None };
        #[cfg(feature = "gateway")]
        if let Some(gateway) = self.gateway {
            let context = event_loop.context.clone();
            let endpoint = &event_loop.endpoint;
            let advertise = event_loop.advertised.subscribe();
            let agent = ServedAgent { context, endpoint, options, identity, advertise, stop_requested };
            threads.gateway = Some(gateway.serve(agent)?);
        }
        Ok(threads)
    }
}
