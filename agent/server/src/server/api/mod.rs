//! The ports of the HTTP API, and for the clients of Kafka and Consul. The gateway runs on threads of its own, so that it
//! never delays a heartbeat.

mod backend;
mod certificate_files;
mod consul;
mod issued_certificate;
#[cfg(feature = "kafka")]
mod kafka;
mod token;

use super::error::Error;
use super::open_files::reserve_connections;
use super::port_kind::{GatewayPort, PortAddrs, PortKind};
use super::rpc::context::Context;
use crate::config::{self, AgentOptions, Config, ConfigError};
use backend::AgentBackend;
pub(super) use certificate_files::CertificateFiles;
use issued_certificate::{Advertised, IssuedCertificate};
use quorate_certs::Identity;
use quorate_gateway::gateway::listener::{self, CONNECTIONS_MAX, Listener, Tls};
use quorate_protocol::log;
use quorate_transport::Endpoint;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The maximum number of threads that serve requests. One node answers them all, so more would not help.
const THREADS_MAX: usize = 4;
/// How long the stopping thread waits for a blocked disk operation.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(1);

/// A port, bound early during startup.
#[derive(Debug)]
struct Port {
    about: &'static GatewayPort,
    listener: Listener,
    uses_tls: bool,
}

/// The ports of the gateway. They share its threads, its certificate and the limits of each caller.
#[derive(Debug)]
pub(super) struct ApiPorts {
    ports: Vec<Port>,
    /// The maximum number of connections to each port.
    connections_max: usize,
    origins: Vec<String>,
    /// The certificate of `--api-certs`. Without it, ports that use TLS get one from the cluster's own authority.
    files: Option<CertificateFiles>,
    kafka_advertise: Option<String>,
    consul: consul::Options,
    #[cfg(feature = "kafka")]
    kafka_topics: Option<quorate_protocol::kafka_settings::KafkaTopics>,
}

/// The running agent that the ports serve.
pub(super) struct ServedAgent<'a> {
    pub(super) context: Context,
    pub(super) endpoint: &'a Endpoint,
    pub(super) options: &'a AgentOptions,
    pub(super) identity: &'a Identity,
    /// The address at which other agents reach it, if that is configured.
    pub(super) advertise: watch::Receiver<Option<SocketAddr>>,
    /// Becomes true when the node must stop. A port replaces it if it must do something first.
    #[cfg_attr(not(feature = "kafka"), expect(dead_code, reason = "only the Kafka port delays the stop"))]
    pub(super) stop_requested: &'a mut watch::Receiver<bool>,
}

impl ApiPorts {
    /// Validates the settings, and loads the certificate of `--api-certs` unless `files` has it. `identity` is `None` if
    /// the agent's certificate is yet to be issued.
    pub(super) fn validate(
        config: &Config,
        identity: Option<&Identity>,
        files: &mut Option<CertificateFiles>,
    ) -> Result<(), Error> {
        let enabled = config.gateway_ports();
        if config.api_certs.is_some() && enabled.is_empty()
            || !config.api_origin.is_empty() && config.api.or(config.consul).is_none()
        {
            log::warn!("--api-certs and --api-origin have no effect without --api");
        }
        if config.kafka_advertise.is_some() && config.kafka.is_none() {
            log::warn!("--kafka-advertise has no effect without --kafka");
        }
        match &config.consul_token_file {
            Some(file) if config.consul.is_some() => consul::check_token_file(file),
            Some(_) => log::warn!("--consul-token-file has no effect without --consul"),
            None => {}
        }
        if enabled.is_empty() {
            return Ok(());
        }
        let advertise = config.kafka_advertise.as_deref().map_or(Ok(()), config::api::check_advertised);
        advertise.map_err(|why| ConfigError::new("--kafka-advertise", why, "correct it"))?;
        if let (Some(dir), None) = (&config.api_certs, &*files) {
            *files = Some(CertificateFiles::load(dir)?);
        }
        let outside = identity.filter(|identity| identity.renews_at().is_none());
        for (about, addr) in enabled.into_iter().filter(|(_, addr)| !addr.ip().to_canonical().is_loopback()) {
            let flag = about.flag;
            if config.dev {
                let why = "--dev listens on loopback only";
                let next = format!("give only a port, such as {}", addr.port());
                return Err(ConfigError::new(format!("{flag} {addr}"), why, next).into());
            }
            if let Some(identity) = outside.filter(|_| files.is_none()) {
                return Err(needs_certificate(flag, addr, identity.subject().name().as_str()).into());
            }
        }
        Ok(())
    }

    /// Validates the settings and binds the enabled ports, if there are any. `files` keeps the certificate of
    /// `--api-certs` for the next boot.
    pub(super) fn bind(
        config: &Config,
        identity: &Identity,
        replicas_max: u32,
        files: &mut Option<CertificateFiles>,
    ) -> Result<Option<Self>, Error> {
        Self::validate(config, Some(identity), files)?;
        let enabled = config.gateway_ports();
        if enabled.is_empty() {
            return Ok(None);
        }
        let origins = config.api_origin.iter().map(|text| config::api::origin(text)).collect::<Result<_, _>>();
        let origins = origins.map_err(|why| ConfigError::new("--api-origin", why, "correct it"))?;
        let connections_max = reserve_connections(replicas_max, enabled.len(), CONNECTIONS_MAX);
        let bind = |(about, addr): (&'static GatewayPort, SocketAddr)| -> Result<Port, Error> {
            let flag = about.flag;
            let is_loopback = addr.ip().to_canonical().is_loopback();
            let listener =
                Listener::bind(addr, connections_max).map_err(|source| Error::Listen { flag, addr, source })?;
            Ok(Port { about, listener, uses_tls: files.is_some() || !is_loopback })
        };
        Ok(Some(Self {
            ports: enabled.into_iter().map(bind).collect::<Result<_, _>>()?,
            connections_max,
            origins,
            files: files.clone(),
            kafka_advertise: config.kafka_advertise.clone(),
            consul: consul::Options {
                token_file: config.consul_token_file.clone(),
                datacenter: config.datacenter_name()?,
            },
            #[cfg(feature = "kafka")]
            kafka_topics: config.kafka_topics,
        }))
    }

    pub(super) fn addrs(&self) -> PortAddrs {
        self.ports.iter().map(|port| (port.about.kind, port.listener.local_addr())).collect()
    }

    /// Returns the tags by which other agents find the ports.
    pub(super) fn tags(&self) -> Vec<(String, String)> {
        #[cfg(feature = "kafka")]
        if let Some(port) = self.port(PortKind::Kafka) {
            let addr = self.kafka_advertise.clone().unwrap_or_else(|| port.listener.local_addr().to_string());
            return vec![(quorate_gateway::gateway::kafka::TAG.into(), addr)];
        }
        Vec::new()
    }

    /// Returns the number of files that the ports may have open.
    pub(super) fn open_files_max(&self) -> u64 {
        (self.connections_max * self.ports.len()) as u64
    }

    fn port(&self, kind: PortKind) -> Option<&Port> {
        self.ports.iter().find(|port| port.about.kind == kind)
    }

    /// Starts the task that keeps the certificate current. Returns `None` if no port uses TLS.
    fn maintain_certificate(&self, agent: &ServedAgent<'_>) -> Option<Tls> {
        if let Some(files) = &self.files {
            tokio::spawn(files.clone().warn_of_expiry());
            return Some(files.subscribe());
        }
        let secured = self.ports.iter().filter(|port| port.uses_tls);
        let bound: Vec<IpAddr> = secured.map(|port| port.listener.local_addr().ip()).collect();
        if bound.is_empty() {
            return None;
        }
        let for_kafka = self.kafka_advertise.as_ref().map(|addr| addr.parse::<SocketAddr>());
        let is_kafka_secured = self.port(PortKind::Kafka).is_some_and(|port| port.uses_tls);
        let needs_name = is_kafka_secured && matches!(for_kafka, Some(Err(_)));
        let kafka_host = self.kafka_advertise.as_ref().and_then(|addr| Some(addr.rsplit_once(':')?.0.to_owned()));
        let advertised = Advertised { agent: agent.advertise.clone(), kafka: for_kafka.and_then(Result::ok) };
        let issued = IssuedCertificate::load(&agent.options.data, agent.identity.cluster(), bound, advertised);
        let tls = issued.subscribe();
        tokio::spawn(issued.renew(agent.context.clone(), kafka_host.filter(|_| needs_name)));
        Some(tls)
    }

    /// Starts a task for each port. Must be called inside the gateway's runtime.
    fn spawn(mut self, mut agent: ServedAgent<'_>) -> io::Result<Vec<JoinHandle<()>>> {
        let tls = self.maintain_certificate(&agent);
        let cluster = agent.identity.cluster();
        let backend =
            Arc::new(AgentBackend::new(agent.context.clone(), agent.endpoint, cluster, agent.options.config.dev));
        let mut tasks = Vec::new();
        for port in std::mem::take(&mut self.ports) {
            let GatewayPort { title, dev_rights, .. } = port.about;
            let tls = tls.clone().filter(|_| port.uses_tls);
            tasks.push(self.spawn_port(port, tls, Arc::clone(&backend), &mut agent)?);
            if agent.options.config.dev {
                log::warn!("with --dev the {title} needs no token: all users of this machine can {dev_rights}");
            }
            if let count @ ..CONNECTIONS_MAX = self.connections_max {
                log::info!("the limit on open files allows the {title} {count} connections; raise it with `ulimit -n`");
            }
        }
        Ok(tasks)
    }

    fn spawn_port(
        &self,
        port: Port,
        tls: Option<Tls>,
        backend: Arc<AgentBackend>,
        agent: &mut ServedAgent<'_>,
    ) -> io::Result<JoinHandle<()>> {
        let addr = port.listener.local_addr();
        let scheme = if port.uses_tls { "https" } else { "http" };
        match port.about.kind {
            PortKind::Consul => {
                log::info!(%addr, "the Consul port is served at {scheme}://{addr}");
                let is_loopback = addr.ip().to_canonical().is_loopback();
                let settings = consul::settings(backend, agent.identity, &self.origins, &self.consul, is_loopback)?;
                Ok(tokio::spawn(quorate_gateway::gateway::consul::serve(port.listener, tls, settings)))
            }
            PortKind::Api => {
                log::info!(%addr, "the HTTP API is served at {scheme}://{addr}");
                let stop = agent.context.stop.clone();
                let router = quorate_gateway::gateway::router(backend, &self.origins, stop.clone());
                Ok(tokio::spawn(listener::serve(port.listener, tls, router, stop)))
            }
            #[cfg(feature = "kafka")]
            PortKind::Kafka => {
                let security = if port.uses_tls { "with TLS" } else { "without TLS" };
                log::info!(%addr, "the Kafka port is served at {addr} {security}");
                kafka::spawn(port.listener, tls, backend, agent.identity, self.kafka_topics, agent.stop_requested)
            }
            #[cfg(not(feature = "kafka"))]
            PortKind::Kafka => unreachable!("the startup refuses a port that is not built"),
            PortKind::Http | PortKind::Dns => unreachable!("these ports are not the gateway's"),
        }
    }

    /// Spawns the thread that serves the ports until the agent stops. When it has ended, no clone of the agent's context
    /// is left.
    pub(super) fn serve(self, agent: ServedAgent<'_>) -> io::Result<thread::JoinHandle<()>> {
        let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(threads).thread_name("api").enable_all().build()?;
        let tasks = {
            let _entered = runtime.enter();
            self.spawn(agent)
        };
        let serving = match tasks {
            Ok(tasks) => futures_util::future::join_all(tasks),
            Err(error) => {
                runtime.shutdown_background();
                return Err(error);
            }
        };
        // The caller is inside a runtime, where dropping another one panics. That would happen if the thread owned it
        // and could not be spawned.
        let (hand_over, handed_over) = std::sync::mpsc::channel::<tokio::runtime::Runtime>();
        let thread = thread::Builder::new().name("api".into()).spawn(move || {
            if let Ok(runtime) = handed_over.recv() {
                let _ = runtime.block_on(serving);
                runtime.shutdown_timeout(BLOCKING_TIMEOUT);
            }
        });
        if let Err(unsent) = hand_over.send(runtime) {
            unsent.0.shutdown_background();
        }
        thread
    }
}

fn needs_certificate(flag: &str, addr: SocketAddr, name: &str) -> ConfigError {
    let ip = if addr.ip().is_unspecified() { "ADDRESS".to_owned() } else { addr.ip().to_string() };
    ConfigError::new(
        format!("{flag} {addr} needs a certificate"),
        "only loopback is served without TLS, and this cluster has no authority of its own",
        format!(
            "add --api-certs DIR with a cert.pem and key.pem from any authority, such as from \
             `quorate certs issue api {name}-api --ip {ip} --out PKI`; or use {flag} {} for loopback",
            addr.port()
        ),
    )
}
