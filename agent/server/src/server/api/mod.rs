//! The port of the HTTP API. The gateway runs on threads of its own, so that it never delays a heartbeat.

mod backend;
mod certificate_files;
mod issued_certificate;
mod token;

use super::data_dir::files::{open_files_hard_max, raise_open_files_max};
use super::error::Error;
use super::extras::Extras;
use super::rpc::context::Context;
use crate::config::{self, AgentOptions, ConfigError};
use crate::gateway::listener::{self, CONNECTIONS_MAX, Listener};
use backend::AgentBackend;
pub(super) use certificate_files::CertificateFiles;
use issued_certificate::IssuedCertificate;
use quorate_certs::Identity;
use quorate_protocol::log;
use quorate_transport::Endpoint;
use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::Duration;
use std::{io, thread};

/// The maximum number of threads that serve requests. One node answers them all, so more would not help.
const THREADS_MAX: usize = 4;
/// The open files that are set aside for the main log, the other ports and health checks, and for each replica of a
/// shard that is being read.
const OPEN_FILES_FOR_AGENT: u64 = 512;
const OPEN_FILES_PER_REPLICA: u64 = 25;
/// How long the stopping thread waits for a blocked disk operation.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(1);

/// Where the certificate of the port comes from.
#[derive(Debug)]
enum Security {
    /// Plain HTTP on loopback.
    Plain,
    Files(CertificateFiles),
    OwnAuthority,
}

/// The port of the API, bound early during startup.
#[derive(Debug)]
pub(super) struct ApiPort {
    listener: Listener,
    connections_max: usize,
    origins: Vec<String>,
    security: Security,
}

impl ApiPort {
    /// Validates the settings and binds the port, if the API is enabled. `files` keeps the certificate of
    /// `--api-certs` for the next boot.
    pub(super) fn bind(
        extras: &Extras,
        (options, identity): (&AgentOptions, &Identity),
        replicas_max: u32,
        files: &mut Option<CertificateFiles>,
    ) -> Result<Option<Self>, Error> {
        let Some(addr) = extras.api else {
            if extras.api_certs.is_some() || !extras.api_origins.is_empty() {
                log::warn!("--api-certs and --api-origin have no effect without --api");
            }
            return Ok(None);
        };
        let origins = extras.api_origins.iter().map(|text| config::api::origin(text)).collect::<Result<_, _>>();
        let origins = origins.map_err(|why| ConfigError::new("--api-origin", why, "correct it"))?;
        let is_loopback = addr.ip().to_canonical().is_loopback();
        if options.dev && !is_loopback {
            let (why, next) = ("--dev listens on loopback only", "give only a port, such as 7381");
            return Err(ConfigError::new(format!("--api {addr}"), why, next).into());
        }
        let security = match (&extras.api_certs, &*files) {
            (Some(_), Some(loaded)) => Security::Files(loaded.clone()),
            (Some(dir), None) => Security::Files(files.insert(CertificateFiles::load(dir)?).clone()),
            (None, _) if is_loopback => Security::Plain,
            (None, _) if identity.renews_at().is_some() => Security::OwnAuthority,
            (None, _) => return Err(needs_certificate(addr, &options.name).into()),
        };
        let connections_max = reserve_connections(replicas_max);
        let listener = Listener::bind(addr, connections_max);
        let listener = listener.map_err(|source| Error::Listen { flag: "--api", addr, source })?;
        Ok(Some(Self { listener, connections_max, origins, security }))
    }

    pub(super) fn addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }

    /// Returns the number of files that the port may have open.
    pub(super) fn open_files_max(&self) -> u64 {
        self.connections_max as u64
    }

    /// Spawns the thread that serves the API until the agent stops. When it has ended, no clone of `context` is left.
    pub(super) fn serve(
        self,
        context: Context,
        endpoint: &Endpoint,
        (options, identity): (&AgentOptions, &Identity),
        advertise: Option<SocketAddr>,
    ) -> io::Result<thread::JoinHandle<()>> {
        let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(threads).thread_name("api").enable_all().build()?;
        let (addr, stop) = (self.addr(), context.stop.clone());
        let scheme = if matches!(self.security, Security::Plain) { "http" } else { "https" };
        log::info!(%addr, "the HTTP API is served at {scheme}://{addr}");
        if options.dev {
            log::warn!("with --dev the HTTP API needs no token: all users of this machine can read and append");
        }
        if self.connections_max < CONNECTIONS_MAX {
            let count = self.connections_max;
            log::info!("the limit on open files allows the HTTP API {count} connections; raise it with `ulimit -n`");
        }
        let tls = match self.security {
            Security::Plain => None,
            Security::Files(files) => {
                runtime.spawn(files.clone().warn_of_expiry());
                Some(files.subscribe())
            }
            Security::OwnAuthority => {
                let issued = IssuedCertificate::load(&options.data, identity.cluster(), addr.ip(), advertise);
                let tls = issued.subscribe();
                runtime.spawn(issued.renew(context.clone()));
                Some(tls)
            }
        };
        let serving = {
            let _entered = runtime.enter();
            let backend = AgentBackend::new(context, endpoint, identity.cluster(), options.dev);
            let router = crate::gateway::router(Arc::new(backend), &self.origins, stop.clone());
            tokio::spawn(listener::serve(self.listener, tls, router, stop))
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

fn needs_certificate(addr: SocketAddr, name: &str) -> ConfigError {
    let ip = if addr.ip().is_unspecified() { "ADDRESS".to_owned() } else { addr.ip().to_string() };
    ConfigError::new(
        format!("--api {addr} needs a certificate"),
        "only loopback is served without TLS, and this cluster has no authority of its own",
        format!(
            "add --api-certs DIR with a cert.pem and key.pem from any authority, such as from \
             `quorate certs issue api {name}-api --ip {ip} --out PKI`; or use --api {} for loopback",
            addr.port()
        ),
    )
}

/// Returns how many connections the hard limit on open files allows, and raises the soft limit by as many, once.
///
/// The logs come first, but the API gets at least an eighth of the files. The agent then holds fewer replicas.
fn reserve_connections(replicas_max: u32) -> usize {
    static RAISED: Once = Once::new();
    let files = open_files_hard_max().unwrap_or(u64::MAX);
    let spare = files.saturating_sub(OPEN_FILES_FOR_AGENT + OPEN_FILES_PER_REPLICA * u64::from(replicas_max));
    let connections = usize::try_from(spare.max(files / 8)).unwrap_or(usize::MAX).clamp(2, CONNECTIONS_MAX);
    RAISED.call_once(|| {
        if let Err(error) = raise_open_files_max(connections as u64) {
            log::warn!("cannot raise the limit on open files for the HTTP API: {error}; raise it with `ulimit -n`");
        }
    });
    connections
}
