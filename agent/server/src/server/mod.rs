//! The I/O layer: sockets, threads, files and signals around one [`Node`](quorate_node::node::Node). All decisions are made by
//! the node.
//!
//! [`Agent::from_config`] embeds an agent in a program, and [`Agent::dev`] starts one without configuration. [`run`]
//! implements `quorate agent`.

mod access;
#[cfg(feature = "gateway")]
mod api;
mod checks;
mod data_dir;
pub mod dev;
mod disk;
mod endpoints;
mod error;
mod event_loop;
mod feed;
mod handlers;
mod init_probe;
pub mod lifecycle;
mod network;
#[doc(hidden)]
pub mod offline;
mod open_files;
mod overload;
mod packet_counts;
mod port_kind;
mod process_state;
mod reload_refusals;
mod reload_requests;
mod replica;
mod round_trips;
#[doc(hidden)]
pub mod rpc;
mod shards;
mod tail_frame;
pub(crate) mod wall_clock;

pub use data_dir::archive::FORMATION;
pub use disk::fatal::set_flush_hook;
pub use error::Error;
pub use error::needs_operator;
pub use lifecycle::preflight::check;
pub use lifecycle::process::run;
pub use offline::stopped_dir::{OfflineDataDir, is_in_use};
pub use process_state::{Changeable, CheckedServices, Handlers, ProcessState};
pub use rpc::services::ServiceLists;
pub use rpc::watch::Events;

use crate::config::token::TokenSource;
use crate::config::{AgentOptions, Config};
#[cfg(unix)]
use data_dir::ownership::blame_owner;
use lifecycle::instance::{AcrossBoots, AgentHandles, BootOutcome, RunningAgent};
use port_kind::PortKind;
use quorate_certs::Identity;
use quorate_client::client::{Client, ConnectOptions, StartError};
use std::net::SocketAddr;
#[cfg(not(unix))]
use std::path::Path;
use std::sync::Arc;
use std::thread;
use tokio::sync::{broadcast, oneshot, watch};

/// A handle to an agent running in this process. Dropping the handle stops the agent.
#[derive(Debug)]
pub struct Agent {
    handles: AgentHandles,
    name: String,
    stop: watch::Sender<bool>,
    identity: watch::Sender<Option<Arc<Identity>>>,
    ended: Option<oneshot::Receiver<Result<(), Error>>>,
    thread: Option<thread::JoinHandle<()>>,
    /// The data directory of [`dev`](Self::dev), which is deleted after the thread has ended.
    temporary_dir: Option<tempfile::TempDir>,
}

impl Agent {
    /// Starts an agent on its own thread and returns once it is listening. The agent then bootstraps or joins its
    /// cluster in the background.
    ///
    /// The `log` and `log_format` settings are ignored: logging applies to the whole process, so it is left to the
    /// program's `tracing` subscriber. The `data` setting is required even if `dev` is set, and so is `certs` unless
    /// the cluster has its own authority. With `token_file`, or a certificate that has expired, this call asks the
    /// cluster for a certificate for some seconds. Call it again if the error [is transient](Error::is_passing). With
    /// `init` and `join`, the first start searches for an existing cluster for 10 s.
    ///
    /// # Errors
    /// Fails if the configuration or the certificate is invalid, or the agent cannot listen; see [`Error`]. Nothing is
    /// left running.
    pub fn from_config(config: &Config) -> Result<Self, Error> {
        let token = Arc::new(TokenSource::new(config.token_file.clone(), None));
        let process = ProcessState::new(config, &token);
        let prepared = prepare(config.clone(), &token, &process)?;
        Self::start(AgentOptions::resolve::<Error>(&prepared.config)?, process)
    }

    fn start(mut options: AgentOptions, process: ProcessState) -> Result<Self, Error> {
        options.config.light |= process.has_light_token();
        let (stop, stopped) = watch::channel(false);
        let identity = watch::Sender::new(None);
        let identities = identity.clone();
        let (started, startup_result) = std::sync::mpsc::channel();
        let (exit_sender, ended) = oneshot::channel();
        let name = options.name.clone();
        let body = move || {
            let mut across_boots = AcrossBoots::new(stopped.clone(), identities);
            let first =
                run_one_boot(options.clone(), &process, &mut across_boots, |handles| drop(started.send(Ok(handles))));
            let (handles, mut outcome) = match first {
                Ok(first) => first,
                Err((error, true)) => return drop(exit_sender.send(Err(error))),
                Err((error, false)) => return drop(started.send(Err(error))),
            };
            // Restart on the same ports, so that peers and clients can still reach the agent.
            options.config.bind = handles.addr;
            options.config.keep_ports(&handles.ports);
            let ended = loop {
                let restarts = match (outcome, &process.token) {
                    (BootOutcome::RestartAfterReset, _) => Ok(true),
                    (BootOutcome::EnterAgain(survey), Some(tokens)) => {
                        let sources = (&**tokens, &process.init_responder);
                        access::entry::enter_again(&mut options, &survey, sources, &process.waiting, &stopped)
                    }
                    (BootOutcome::Exit | BootOutcome::EnterAgain(_), _) => Ok(false),
                };
                if !matches!(restarts, Ok(true)) {
                    break restarts.map(drop);
                }
                match run_one_boot(options.clone(), &process, &mut across_boots, |_| {}) {
                    Ok((_, next)) => outcome = next,
                    Err((error, _)) => break Err(error),
                }
            };
            drop(across_boots);
            let _ = exit_sender.send(ended);
        };
        let thread = thread::Builder::new().name("agent".into()).spawn(body);
        let thread = thread.map_err(|source| Error::System { what: "a thread", source })?;
        match startup_result.recv() {
            Ok(Ok(handles)) => Ok(Self {
                handles,
                name,
                stop,
                identity,
                ended: Some(ended),
                thread: Some(thread),
                temporary_dir: None,
            }),
            Ok(Err(error)) => {
                let _ = thread.join();
                Err(error)
            }
            Err(_) => Err(Error::Stopped("it exited before it started listening on its port".into())),
        }
    }

    /// Creates a client of this agent's cluster. Must be called inside a tokio runtime.
    ///
    /// The client connects to this agent on its first request. It then learns the addresses of the other members, and
    /// fails over to them. It authenticates with the agent's certificate, which has the role `admin`, and follows
    /// [`set_identity`](Self::set_identity). Each call opens a new socket; clone the client to share its connection.
    ///
    /// # Errors
    /// Fails if no socket can be opened.
    pub fn client(&self) -> Result<Client, StartError> {
        let mut identities = self.handles.identity.clone();
        identities.mark_unchanged();
        let client = Client::new(self.connect_options())?;
        client.follow_identity(identities);
        Ok(client)
    }

    fn connect_options(&self) -> ConnectOptions {
        let identity = Arc::clone(&self.handles.identity.borrow());
        ConnectOptions::new([lifecycle::descriptor::local_addr(self.addr()).to_string()], identity)
    }

    /// Returns the address the agent listens on.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.handles.addr
    }

    /// Returns the address of the HTTP metrics and health endpoint, if enabled.
    #[must_use]
    pub fn http(&self) -> Option<SocketAddr> {
        self.handles.ports.get(&PortKind::Http).copied()
    }

    /// Returns the address of the DNS endpoint for service discovery, if enabled.
    #[must_use]
    pub fn dns(&self) -> Option<SocketAddr> {
        self.handles.ports.get(&PortKind::Dns).copied()
    }

    /// Returns the address of the HTTP API, if enabled.
    #[must_use]
    pub fn api(&self) -> Option<SocketAddr> {
        self.handles.ports.get(&PortKind::Api).copied()
    }

    /// Returns the address of the Kafka port, if enabled.
    #[must_use]
    pub fn kafka(&self) -> Option<SocketAddr> {
        self.handles.ports.get(&PortKind::Kafka).copied()
    }

    /// Returns the address of the Consul port, if enabled.
    #[must_use]
    pub fn consul(&self) -> Option<SocketAddr> {
        self.handles.ports.get(&PortKind::Consul).copied()
    }

    /// Reads the files in `api_certs` again, and uses them for new connections to the HTTP API. Does nothing without that
    /// setting.
    ///
    /// # Errors
    /// Fails if the files are unusable, or the certificate is not valid now. The agent then keeps the old one.
    #[cfg(feature = "gateway")]
    pub fn reload_api_certs(&self) -> Result<(), Error> {
        Ok(self.handles.port_state.api_certs.as_ref().map_or(Ok(()), api::CertificateFiles::reload)?)
    }

    /// Subscribes to the cluster's services as this agent sees them: first the current list, then a new list after each
    /// change. If `name` is set, only services with that name are listed.
    #[must_use]
    pub fn services(&self, name: Option<&str>) -> ServiceLists {
        ServiceLists::new(self.handles.directory.clone(), self.handles.services.clone(), name)
    }

    /// Returns the agent's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Subscribes to the agent's future events, except for [changes of the gossiped key-value
    /// facts](quorate_protocol::events::Event::Fact).
    #[must_use]
    pub fn events(&self) -> Events {
        // If the agent has exited, return a closed channel.
        Events::new(self.handles.events.upgrade().map_or_else(|| broadcast::channel(1).1, |events| events.subscribe()))
    }

    /// Requests a graceful shutdown: the agent transfers leadership, finishes in-flight work and closes its
    /// connections. This takes at most one election timeout. Running handlers and checks get SIGTERM, and SIGKILL if
    /// they still run after 5 s.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Sets the TLS identity to use for new connections.
    pub fn set_identity(&self, identity: Arc<Identity>) {
        self.identity.send_replace(Some(identity));
    }

    /// Waits until the agent has exited, on its own or after [`stop`](Self::stop). The result is returned once; later
    /// calls return `Ok(())`.
    ///
    /// # Errors
    /// Returns the error that forced the agent to stop.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, the next call returns the result.
    pub async fn ended(&mut self) -> Result<(), Error> {
        let Some(ended) = &mut self.ended else { return Ok(()) };
        let result = ended.await.unwrap_or_else(|_| Err(Error::Stopped("its thread died".into())));
        self.ended = None;
        result
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Obtains the agent's certificate if its cluster has its own authority, and completes `config` with it. The agent must then
/// be started with `process`, which may hold its port.
pub fn prepare(
    config: Config,
    token: &TokenSource,
    process: &ProcessState,
) -> Result<access::identity::Prepared, Error> {
    config.check()?;
    let config = config.with_addresses().map_err(Error::NoAddress)?;
    let data = config.data.clone().unwrap_or_default();
    access::identity::prepare(config, token, &process.init_responder).map_err(|error| blame_owner(error, &data))
}

/// Returns `error` unchanged. On Unix this function checks whether file ownership caused the error, but this platform
/// has no Unix file ownership.
#[cfg(not(unix))]
fn blame_owner(error: Error, _data: &Path) -> Error {
    error
}

/// Starts the agent on its own runtime, and runs the agent until it stops or must restart. All resources are released
/// afterwards, so a restart can reuse the ports.
///
/// `started` is called once the agent is listening. An error comes with a `bool`, which is true if the agent had
/// started listening before it failed.
fn run_one_boot(
    options: AgentOptions,
    process: &ProcessState,
    across_boots: &mut AcrossBoots,
    started: impl FnOnce(AgentHandles),
) -> Result<(AgentHandles, BootOutcome), (Error, bool)> {
    let system = |what| move |source| (Error::System { what, source }, false);
    let runtime = quorate_transport::runtime().map_err(system("a runtime"))?;
    let data = options.data.clone();
    let ended = runtime.block_on(async {
        data_dir::files::ignore_sigxfsz().map_err(system("a signal handler"))?;
        let (running, handles) =
            RunningAgent::start(options, process, across_boots).map_err(|error| (blame_owner(error, &data), false))?;
        started(handles.clone());
        running.run().await.map(|ending| (handles, ending)).map_err(|error| (error, true))
    });
    // Don't wait for a DNS lookup that is blocked on an unresponsive name server. All other tasks have finished.
    runtime.shutdown_background();
    ended
}
