//! The ports of the HTTP API and of Kafka's protocol. The gateway runs on threads of its own, so that it never delays a heartbeat.

mod backend;
mod certificate_files;
mod issued_certificate;
#[cfg(feature = "kafka")]
mod kafka;
mod token;

use super::data_dir::files::{open_files_hard_max, raise_open_files_max};
use super::error::Error;
use super::extras::Extras;
use super::rpc::context::Context;
use crate::config::{self, AgentOptions, ConfigError};
use crate::gateway::listener::{self, CONNECTIONS_MAX, Listener, Tls};
use backend::AgentBackend;
pub(super) use certificate_files::CertificateFiles;
use issued_certificate::IssuedCertificate;
use quorate_certs::Identity;
use quorate_protocol::log;
use quorate_transport::Endpoint;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Once};
use std::time::Duration;
use std::{io, thread};
use tokio::sync::watch;

/// The maximum number of threads that serve requests. One node answers them all, so more would not help.
const THREADS_MAX: usize = 4;
/// The open files that are set aside for the main log, the other ports and health checks, and for each replica of a
/// shard that is being read.
const OPEN_FILES_FOR_AGENT: u64 = 512;
const OPEN_FILES_PER_REPLICA: u64 = 25;
/// How long the stopping thread waits for a blocked disk operation.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(1);

/// A port, bound early during startup.
#[derive(Debug)]
struct Port {
    listener: Listener,
    uses_tls: bool,
}

/// The ports of the gateway. They share its threads, its certificate and the limits of each caller.
#[derive(Debug)]
pub(super) struct ApiPorts {
    http: Option<Port>,
    kafka: Option<Port>,
    /// The maximum number of connections to each port.
    connections_max: usize,
    origins: Vec<String>,
    /// The certificate of `--api-certs`. Without it, ports that use TLS get one from the cluster's own authority.
    files: Option<CertificateFiles>,
    kafka_advertise: Option<String>,
}

impl ApiPorts {
    /// Validates the settings and binds the enabled ports, if there are any. `files` keeps the certificate of
    /// `--api-certs` for the next boot.
    pub(super) fn bind(
        extras: &Extras,
        (options, identity): (&AgentOptions, &Identity),
        replicas_max: u32,
        files: &mut Option<CertificateFiles>,
    ) -> Result<Option<Self>, Error> {
        let count = extras.api.iter().chain(&extras.kafka).count();
        if extras.api_certs.is_some() && count == 0 || !extras.api_origins.is_empty() && extras.api.is_none() {
            log::warn!("--api-certs and --api-origin have no effect without --api");
        }
        if extras.kafka_advertise.is_some() && extras.kafka.is_none() {
            log::warn!("--kafka-advertise has no effect without --kafka");
        }
        if count == 0 {
            return Ok(None);
        }
        let origins = extras.api_origins.iter().map(|text| config::api::origin(text)).collect::<Result<_, _>>();
        let origins = origins.map_err(|why| ConfigError::new("--api-origin", why, "correct it"))?;
        let advertise = extras.kafka_advertise.as_deref().map_or(Ok(()), config::api::check_advertised);
        advertise.map_err(|why| ConfigError::new("--kafka-advertise", why, "correct it"))?;
        if let (Some(dir), None) = (&extras.api_certs, &*files) {
            *files = Some(CertificateFiles::load(dir)?);
        }
        let connections_max = reserve_connections(replicas_max, count);
        let bind = |flag: &'static str, addr: SocketAddr| -> Result<Port, Error> {
            let is_loopback = addr.ip().to_canonical().is_loopback();
            if options.dev && !is_loopback {
                let (why, next) =
                    ("--dev listens on loopback only", format!("give only a port, such as {}", addr.port()));
                return Err(ConfigError::new(format!("{flag} {addr}"), why, next).into());
            }
            if files.is_none() && !is_loopback && identity.renews_at().is_none() {
                return Err(needs_certificate(flag, addr, &options.name).into());
            }
            let listener =
                Listener::bind(addr, connections_max).map_err(|source| Error::Listen { flag, addr, source })?;
            Ok(Port { listener, uses_tls: files.is_some() || !is_loopback })
        };
        let http = extras.api.map(|addr| bind("--api", addr)).transpose()?;
        let kafka = extras.kafka.map(|addr| bind("--kafka", addr)).transpose()?;
        Ok(Some(Self {
            http,
            kafka,
            connections_max,
            origins,
            files: files.clone(),
            kafka_advertise: extras.kafka_advertise.clone(),
        }))
    }

    /// Returns the addresses of the HTTP API and of the Kafka port.
    pub(super) fn addrs(&self) -> [Option<SocketAddr>; 2] {
        [&self.http, &self.kafka].map(|port| port.as_ref().map(|port| port.listener.local_addr()))
    }

    /// Returns the tag by which other agents find the Kafka port, if that is enabled.
    #[cfg(feature = "kafka")]
    pub(super) fn kafka_tag(&self) -> Option<(String, String)> {
        let addr = self.kafka.as_ref()?.listener.local_addr();
        Some((crate::gateway::kafka::TAG.into(), self.kafka_advertise.clone().unwrap_or_else(|| addr.to_string())))
    }

    /// Returns the number of files that the ports may have open.
    pub(super) fn open_files_max(&self) -> u64 {
        (self.connections_max * self.addrs().iter().flatten().count()) as u64
    }

    /// Starts the task that keeps the certificate current. Returns `None` if no port uses TLS.
    fn maintain_certificate(
        &self,
        context: &Context,
        (options, identity): (&AgentOptions, &Identity),
        advertise: Option<SocketAddr>,
    ) -> Option<Tls> {
        if let Some(files) = &self.files {
            tokio::spawn(files.clone().warn_of_expiry());
            return Some(files.subscribe());
        }
        let secured = self.http.iter().chain(&self.kafka).filter(|port| port.uses_tls);
        let bound: Vec<IpAddr> = secured.map(|port| port.listener.local_addr().ip()).collect();
        let for_kafka = self.kafka_advertise.as_ref().map(|addr| addr.parse::<SocketAddr>());
        let needs_name = matches!(for_kafka, Some(Err(_))) && self.kafka.as_ref().is_some_and(|port| port.uses_tls);
        let kafka_host = self.kafka_advertise.as_ref().and_then(|addr| Some(addr.rsplit_once(':')?.0.to_owned()));
        let advertised = advertise.into_iter().chain(for_kafka.and_then(Result::ok)).map(|addr| addr.ip()).collect();
        (!bound.is_empty()).then(|| {
            let issued = IssuedCertificate::load(&options.data, identity.cluster(), bound, advertised);
            let tls = issued.subscribe();
            tokio::spawn(issued.renew(context.clone(), kafka_host.filter(|_| needs_name)));
            tls
        })
    }

    /// Starts a task for each port. Must be called inside the gateway's runtime.
    #[cfg_attr(not(feature = "kafka"), expect(unused_variables, reason = "only the Kafka port delays the stop"))]
    fn spawn(
        self,
        (context, endpoint): (Context, &Endpoint),
        (options, identity): (&AgentOptions, &Identity),
        advertise: Option<SocketAddr>,
        stop_requested: &mut watch::Receiver<bool>,
    ) -> io::Result<Vec<tokio::task::JoinHandle<()>>> {
        let (tls, stop) = (self.maintain_certificate(&context, (options, identity), advertise), context.stop.clone());
        let backend = Arc::new(AgentBackend::new(context, endpoint, identity.cluster(), options.dev));
        let secure = |name: &str, rights: &str, Port { listener, uses_tls }| {
            if options.dev {
                log::warn!("with --dev the {name} needs no token: all users of this machine can {rights}");
            }
            if let count @ ..CONNECTIONS_MAX = self.connections_max {
                log::info!("the limit on open files allows the {name} {count} connections; raise it with `ulimit -n`");
            }
            (listener, tls.clone().filter(|_| uses_tls))
        };
        let mut tasks = Vec::new();
        if let Some(port) = self.http {
            let (addr, scheme) = (port.listener.local_addr(), if port.uses_tls { "https" } else { "http" });
            log::info!(%addr, "the HTTP API is served at {scheme}://{addr}");
            let ((listener, tls), router) = (
                secure("HTTP API", "read and append", port),
                crate::gateway::router(backend.clone(), &self.origins, stop.clone()),
            );
            tasks.push(tokio::spawn(listener::serve(listener, tls, router, stop)));
        }
        #[cfg(feature = "kafka")]
        if let Some(port) = self.kafka {
            let (addr, security) = (port.listener.local_addr(), if port.uses_tls { "with TLS" } else { "without TLS" });
            log::info!(%addr, "the Kafka port is served at {addr} {security}");
            tasks.push(kafka::spawn(
                secure("Kafka port", "read, append and create topics", port),
                backend,
                identity,
                stop_requested,
            )?);
        }
        Ok(tasks)
    }

    /// Spawns the thread that serves the ports until the agent stops. When it has ended, no clone of `context` is left.
    /// `stop_requested` is replaced if the gateway must do something before the node stops.
    pub(super) fn serve(
        self,
        agent: (Context, &Endpoint),
        own: (&AgentOptions, &Identity),
        advertise: Option<SocketAddr>,
        stop_requested: &mut watch::Receiver<bool>,
    ) -> io::Result<thread::JoinHandle<()>> {
        let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(threads).thread_name("api").enable_all().build()?;
        let tasks = {
            let _entered = runtime.enter();
            self.spawn(agent, own, advertise, stop_requested)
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

/// Returns how many connections the hard limit on open files allows each of `ports`, and raises the soft limit, once.
///
/// The logs come first, but the API gets at least an eighth of the files. The agent then holds fewer replicas.
fn reserve_connections(replicas_max: u32, ports: usize) -> usize {
    static RAISED: Once = Once::new();
    let files = open_files_hard_max().unwrap_or(u64::MAX);
    let spare = files.saturating_sub(OPEN_FILES_FOR_AGENT + OPEN_FILES_PER_REPLICA * u64::from(replicas_max));
    let connections = (usize::try_from(spare.max(files / 8)).unwrap_or(usize::MAX) / ports).clamp(2, CONNECTIONS_MAX);
    RAISED.call_once(|| {
        if let Err(error) = raise_open_files_max((ports * connections) as u64) {
            log::warn!("cannot raise the limit on open files for the HTTP API: {error}; raise it with `ulimit -n`");
        }
    });
    connections
}
