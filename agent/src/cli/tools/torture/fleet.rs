//! The agents under test: their identities, directories and processes. Each is reached through the fault-injecting UDP
//! proxy.
//! This module only executes commands and reports the results; the `nemesis` module decides which faults to inject.

use super::boots;
use super::proxy::Proxy;
use crate::cli::output::{CliError, Exit};
use crate::cli::tools::cluster::certs_error;
use crate::cli::tools::launcher::command::{ANY_PORT, Launch};
use crate::cli::tools::launcher::layout::{AgentPaths, Layout, LayoutError};
use crate::cli::tools::process::Process;
use quorate_certs::{Identity, Role};
use quorate_client::client::{Client, ClientError, ConnectOptions};
use quorate_server::descriptor;
use quorate_transport::BindError;
use rustix::process::Signal;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long an agent may take to stop after SIGTERM before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which a process is polled for exit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long an admin request is retried. A cluster cannot serve some of them immediately after its bootstrap.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Exit code of an agent whose port is already in use.
const EXIT_BAD_CONFIG: i32 = 78;

/// An agent under test.
pub(super) struct Agent {
    pub(super) name: String,
    pub(super) certs: PathBuf,
    pub(super) data: PathBuf,
    pub(super) log: PathBuf,
    process: Option<Process>,
    /// Whether the process was sent SIGSTOP and not yet SIGCONT.
    is_paused: bool,
    /// The fault that is currently being applied to this agent, if any, as an index into the fault schedule.
    pub(super) busy: Option<usize>,
    /// Whether the agent was asked to stop, so that its exit is expected.
    pub(super) exit_expected: bool,
    /// Whether the agent was asked to leave the cluster. The request may take effect late, even after the agent has
    /// restarted.
    pub(super) may_leave: bool,
}

/// Each agent's addresses and the number of times that it has been started. Shared with the tasks that act as clients.
pub(super) struct AgentDirectory {
    /// The proxy address of each agent.
    pub(super) public: Vec<SocketAddr>,
    real: Vec<Mutex<SocketAddr>>,
    start_counts: Vec<AtomicU64>,
    /// The directory in which the agents publish their descriptor files.
    runtime: PathBuf,
    app: Arc<Identity>,
    ops: Arc<Identity>,
}

impl AgentDirectory {
    /// Returns the address that the agent actually listens on, behind the proxy.
    fn real(&self, agent: usize) -> SocketAddr {
        *self.real[agent].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how many times the agent has been started.
    pub(super) fn start_count(&self, agent: usize) -> u64 {
        self.start_counts[agent].load(Ordering::SeqCst)
    }

    /// Returns a value that identifies the agent and changes whenever it restarts, even within its process.
    pub(super) fn boot(&self, agent: usize) -> Option<u64> {
        boots::fingerprint(&self.runtime, &agent_name(agent))
    }

    /// Returns a client that may append. It connects only to this agent, through the fault-injecting proxy.
    pub(super) fn pinned(&self, agent: usize, timeout: Duration) -> Result<Client, CliError> {
        let options = ConnectOptions::new([self.public[agent].to_string()], self.app.clone());
        connect(options.timeout(timeout).pinned())
    }

    /// Returns a client that may append. It starts at agent `first` and fails over to the others, always through the
    /// fault-injecting proxy.
    pub(super) fn failover_client(&self, first: usize, timeout: Duration) -> Result<Client, CliError> {
        let mut addrs: Vec<_> = self.public.iter().map(ToString::to_string).collect();
        let by = first % addrs.len().max(1);
        addrs.rotate_left(by);
        connect(ConnectOptions::new(addrs, self.app.clone()).timeout(timeout))
    }

    /// Returns an admin client that bypasses the proxy, so that it reaches a running agent despite network faults.
    pub(super) fn operator(&self, agent: usize, timeout: Duration) -> Result<Client, CliError> {
        let options = ConnectOptions::new([self.real(agent).to_string()], self.ops.clone());
        connect(options.timeout(timeout).pinned())
    }

    /// Sends an admin request to each agent in turn until one succeeds. `what` names it in the error.
    pub(super) async fn retry<T>(
        &self,
        what: &str,
        request: impl AsyncFn(&Client) -> Result<T, ClientError>,
    ) -> Result<T, CliError> {
        let (began, mut agent) = (Instant::now(), 0);
        loop {
            let client = self.operator(agent, ATTEMPT_TIMEOUT)?;
            let response = request(&client).await;
            client.close().await;
            match response {
                Ok(response) => return Ok(response),
                Err(error) if began.elapsed() > RETRY_TIMEOUT => {
                    let what = format!("no agent accepted {what} within {} s: {error}", RETRY_TIMEOUT.as_secs());
                    return Err(CliError::new(Exit::Error, what, ""));
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
            agent = (agent + 1) % self.public.len();
        }
    }
}

fn agent_name(agent: usize) -> String {
    format!("n{}", agent + 1)
}

fn connect(options: ConnectOptions) -> Result<Client, CliError> {
    Client::new(options).map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))
}

/// An agent process that exited on its own.
#[derive(Clone, Debug)]
pub(super) struct AgentExit {
    pub(super) agent: usize,
    pub(super) status: ExitStatus,
}

impl AgentExit {
    pub(super) fn describe(&self) -> String {
        match (self.status.code(), self.status.signal()) {
            (Some(code), _) => format!("exit code {code}"),
            (None, Some(signal)) => format!("signal {signal}"),
            (None, None) => "somehow".into(),
        }
    }
}

/// All agents under test.
pub(super) struct Fleet {
    pub(super) agents: Vec<Agent>,
    pub(super) directory: Arc<AgentDirectory>,
    proxy: Arc<Proxy>,
    scratch: PathBuf,
}

impl Fleet {
    /// Creates directories and certificates under `home`, without starting any agent.
    pub(super) fn prepare(home: &Path, nodes: usize, proxy: Arc<Proxy>) -> Result<Self, CliError> {
        let unmade =
            |dir: &Path, e: std::io::Error| CliError::system(&format!("cannot make {}", dir.display()), &e, "");
        let scratch = home.join("spare");
        std::fs::create_dir(&scratch).map_err(|e| unmade(&scratch, e))?;
        let layout = Layout::create(home).map_err(|e| certs_error(&e))?;
        let runtime = layout.runtime_dir();
        let (mut agents, mut real) = (Vec::with_capacity(nodes), Vec::with_capacity(nodes));
        for i in 0..nodes {
            let name = agent_name(i);
            let AgentPaths { certs, data, log } = layout.prepare_agent(&name).map_err(|error| match error {
                LayoutError::Certs(e) => certs_error(&e),
                LayoutError::Directory { path, source } => unmade(&path, source),
            })?;
            agents.push(Agent {
                name,
                certs,
                data,
                log,
                process: None,
                is_paused: false,
                busy: None,
                exit_expected: false,
                may_leave: false,
            });
            let port = free_port()?;
            proxy.set_real(i, port);
            real.push(Mutex::new(port));
        }
        let client = |role, name| -> Result<Arc<Identity>, CliError> {
            let dir = layout.issuer.client(name, role).map_err(|e| certs_error(&e))?;
            Identity::load(&dir).map(Arc::new).map_err(|e| certs_error(&e))
        };
        let (app, ops) = (client(Role::Append, "app")?, client(Role::Admin, "ops")?);
        descriptor::usable(&runtime, true).map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))?;
        let public = (0..nodes).map(|i| proxy.public(i)).collect();
        let start_counts = (0..nodes).map(|_| AtomicU64::new(0)).collect();
        let directory = Arc::new(AgentDirectory { public, real, start_counts, runtime, app, ops });
        Ok(Self { agents, directory, proxy, scratch })
    }

    pub(super) fn len(&self) -> usize {
        self.agents.len()
    }

    pub(super) fn name(&self, agent: usize) -> &str {
        &self.agents[agent].name
    }

    /// Returns a scratch path for a copy of a data directory.
    pub(super) fn scratch(&self, name: &str) -> PathBuf {
        self.scratch.join(name)
    }

    /// Returns whether the agent was started and has not been stopped or killed since.
    pub(super) fn is_running(&self, agent: usize) -> bool {
        self.agents[agent].process.is_some()
    }

    /// Returns whether the agent is running and not paused.
    pub(super) fn is_active(&self, agent: usize) -> bool {
        self.is_running(agent) && !self.agents[agent].is_paused
    }

    /// Starts the agent on its data directory. `bootstrap` creates a new cluster, so it may be set only on the very
    /// first start. If it were set on a later start, an agent that is cut off by a partition could create a second
    /// cluster.
    pub(super) fn start(&mut self, agent: usize, bootstrap: bool) -> Result<(), CliError> {
        let data = self.agents[agent].data.clone();
        let real = self.directory.real(agent);
        let process = self.launch(agent, &data, &real.to_string(), Some(self.directory.public[agent]), bootstrap)?;
        self.directory.start_counts[agent].fetch_add(1, Ordering::SeqCst);
        let state = &mut self.agents[agent];
        (state.process, state.is_paused, state.exit_expected) = (Some(process), false, false);
        Ok(())
    }

    /// Starts a second process of this agent, with another data directory and address.
    pub(super) fn start_on(&self, agent: usize, data: &Path) -> Result<Process, CliError> {
        self.launch(agent, data, ANY_PORT, None, false)
    }

    fn launch(
        &self,
        agent: usize,
        data: &Path,
        bind: &str,
        advertise: Option<SocketAddr>,
        bootstrap: bool,
    ) -> Result<Process, CliError> {
        let state = &self.agents[agent];
        let others = (0..self.len()).filter(|other| *other != agent);
        let join: Vec<_> = others.map(|other| self.directory.public[other].to_string()).collect();
        let advertise = advertise.map(|addr| addr.to_string());
        let launch = Launch {
            name: &state.name,
            certs: &state.certs,
            data,
            log: &state.log,
            runtime: &self.directory.runtime,
            bind,
            advertise: advertise.as_deref(),
            join: &join,
            bootstrap,
        };
        launch.spawn()
    }

    /// Returns whether the agent exited because its port was in use. Another program may have taken the port while the
    /// agent was down, so such an exit is not a bug in the agent.
    pub(super) fn is_port_taken(&self, exit: &AgentExit, log: &str) -> bool {
        let [taken, _] = BindError::InUse { addr: self.directory.real(exit.agent) }.what_and_next();
        exit.status.code() == Some(EXIT_BAD_CONFIG) && log.lines().rev().take(5).any(|line| line.contains(&taken))
    }

    /// Gives the agent a new port, because another program took the old one. Its proxy address stays the same.
    pub(super) fn move_port(&mut self, agent: usize) -> Result<(), CliError> {
        let port = free_port()?;
        *self.directory.real[agent].lock().unwrap_or_else(PoisonError::into_inner) = port;
        self.proxy.set_real(agent, port);
        Ok(())
    }

    fn failed(&self, agent: usize, what: &str, e: &dyn std::fmt::Display) -> CliError {
        CliError::system(&format!("cannot {what} {}", self.name(agent)), e, "")
    }

    /// Sends SIGKILL without waiting for the process to exit.
    pub(super) fn send_kill(&mut self, agent: usize) -> Result<(), CliError> {
        let result = self.agents[agent].process.as_mut().map_or(Ok(()), Process::kill);
        result.map_err(|e| self.failed(agent, "kill", &e))
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(super) async fn kill(&mut self, agent: usize) -> Result<(), CliError> {
        self.send_kill(agent)?;
        let Some(process) = self.agents[agent].process.take() else { return Ok(()) };
        self.agents[agent].is_paused = false;
        let gone = process.reap().await.map_err(|e| self.failed(agent, "wait for", &e))?;
        gone.map(|_| ()).ok_or_else(|| self.failed(agent, "end", &"kill -9 was sent"))
    }

    /// Sends SIGTERM and waits for the process to exit. Returns false if it had to be killed.
    pub(super) async fn stop(&mut self, agent: usize) -> Result<bool, CliError> {
        self.agents[agent].exit_expected = true;
        self.signal(agent, Signal::TERM)?;
        let deadline = Instant::now() + STOP_TIMEOUT;
        let mut has_ended = false;
        while !has_ended && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            has_ended = self.agents[agent].process.as_mut().is_none_or(|process| process.exit_status().is_some());
        }
        self.kill(agent).await?;
        Ok(has_ended)
    }

    pub(super) fn pause(&mut self, agent: usize) -> Result<(), CliError> {
        self.agents[agent].is_paused = true;
        self.signal(agent, Signal::STOP)
    }

    pub(super) fn resume(&mut self, agent: usize) -> Result<(), CliError> {
        self.agents[agent].is_paused = false;
        self.signal(agent, Signal::CONT)
    }

    fn signal(&mut self, agent: usize, signal: Signal) -> Result<(), CliError> {
        let sent = self.agents[agent].process.as_mut().map_or(Ok(()), |process| process.signal(signal));
        sent.map_err(|e| self.failed(agent, "signal", &e))
    }

    /// Returns the agents that exited on their own since the last call.
    pub(super) async fn exits(&mut self) -> Result<Vec<AgentExit>, CliError> {
        let mut exits = Vec::new();
        for agent in 0..self.len() {
            let ended = self.agents[agent].process.as_mut().and_then(Process::exit_status);
            let Some(status) = ended else { continue };
            self.kill(agent).await?;
            exits.push(AgentExit { agent, status });
        }
        Ok(exits)
    }

    /// Counts the occurrences of `pattern` in the logs of all agents.
    pub(super) fn count_in_logs(&self, pattern: &str) -> u64 {
        let logs = self.agents.iter().filter_map(|agent| std::fs::read(&agent.log).ok());
        logs.map(|log| String::from_utf8_lossy(&log).matches(pattern).count() as u64).sum()
    }
}

/// Returns a loopback address whose port was free a moment ago. If another program takes the port in the meantime, the
/// agent fails to start, which `is_port_taken` detects.
fn free_port() -> Result<SocketAddr, CliError> {
    let bound = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|socket| socket.local_addr());
    bound.map_err(|e| CliError::system("cannot bind a UDP port", &e, "check the limits of this process"))
}

/// Copies a directory recursively. Skips files that disappear meanwhile, because the agent may be running.
pub(super) fn copy_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    std::fs::set_permissions(to, std::fs::metadata(from)?.permissions())?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        let copied = if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &target)
        } else {
            std::fs::copy(entry.path(), target).map(|_| ())
        };
        match copied {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
            other => other?,
        }
    }
    Ok(())
}
