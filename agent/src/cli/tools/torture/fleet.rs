//! The agents under test: their identities, directories and processes. Each is reached through the fault-injecting UDP
//! proxy.
//! This module only executes commands and reports the results; the `nemesis` module decides which faults to inject.

use super::boots;
use super::proxy::Proxy;
use crate::cli::output::{CliError, Exit};
use crate::cli::tools::agent::{Agent, agent_name, client_identity, create_layout};
use crate::cli::tools::launcher::command::Launch;
use crate::cli::tools::process::Process;
use quorate_certs::{Identity, Role};
use quorate_cli::connect;
use quorate_client::client::{Client, ClientError};
use quorate_client::mutex::lock;
use quorate_transport::BindError;
use rustix::process::Signal;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long an agent may take to stop after SIGTERM before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which a process is polled for exit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long an admin request is retried. A cluster cannot serve some of them immediately after its bootstrap.
const RETRY_TIMEOUT: Duration = Duration::from_mins(1);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Exit code of an agent whose port is already in use.
const EXIT_BAD_CONFIG: i32 = 78;

/// The effects of the faults on one agent.
#[derive(Clone, Default)]
pub(super) struct AgentState {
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

/// A process on a copy of an agent's data directory.
pub(super) struct RunningClone {
    pub(super) original: usize,
    pub(super) data: PathBuf,
    pub(super) addr: String,
    pub(super) process: Process,
}

/// Each agent's addresses and the number of times that it has been started. Shared with the tasks that act as clients.
pub(super) struct AgentDirectory {
    /// The proxy address of each agent.
    pub(super) public: Vec<String>,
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
        *lock(&self.real[agent])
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
        connect::pinned(&self.public[agent..=agent], &self.app, timeout)
    }

    /// Returns a client that may append. It starts at agent `first` and fails over to the others, always through the
    /// fault-injecting proxy.
    pub(super) fn failover_client(&self, first: usize, timeout: Duration) -> Result<Client, CliError> {
        connect::failover(&self.public, first, &self.app, timeout)
    }

    /// Returns an admin client that bypasses the proxy, so that it reaches a running agent despite network faults.
    pub(super) fn operator(&self, agent: usize, timeout: Duration) -> Result<Client, CliError> {
        self.operator_at(&self.real(agent).to_string(), timeout)
    }

    /// Returns an admin client of the process that listens at `addr`.
    pub(super) fn operator_at(&self, addr: &str, timeout: Duration) -> Result<Client, CliError> {
        connect::pinned(&[addr.to_owned()], &self.ops, timeout)
    }

    /// Changes settings of the autopilot.
    pub(super) async fn configure(&self, settings: &[(&str, &str)]) -> Result<(), CliError> {
        let settings: Vec<_> = settings.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
        let request = async |client: &Client| client.autopilot_config(settings.clone()).await;
        self.retry("the autopilot settings", request).await.map(drop)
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
    pub(super) states: Vec<AgentState>,
    /// The agent that joins after the last fault.
    pub(super) newcomer: Agent,
    pub(super) directory: Arc<AgentDirectory>,
    proxy: Arc<Proxy>,
    scratch: PathBuf,
}

impl Fleet {
    /// Creates directories and certificates under `home`, without starting any agent.
    pub(super) fn prepare(home: &Path, nodes: usize, proxy: Arc<Proxy>) -> Result<Self, CliError> {
        let scratch = home.join("spare");
        std::fs::create_dir(&scratch)
            .map_err(|e| CliError::system(&format!("cannot make {}", scratch.display()), &e, ""))?;
        let layout = create_layout(home)?;
        let (mut agents, mut real) = (Vec::with_capacity(nodes), Vec::with_capacity(nodes));
        for i in 0..nodes {
            agents.push(Agent::prepare(&layout, i)?);
            let port = free_port()?;
            proxy.set_real(i, port);
            real.push(Mutex::new(port));
        }
        let directory = Arc::new(AgentDirectory {
            public: (0..nodes).map(|i| proxy.public(i).to_string()).collect(),
            real,
            start_counts: (0..nodes).map(|_| AtomicU64::new(0)).collect(),
            runtime: layout.runtime_dir(),
            app: Arc::new(client_identity(&layout, "app", Role::Append)?.1),
            ops: Arc::new(client_identity(&layout, "ops", Role::Admin)?.1),
        });
        let newcomer = Agent::prepare(&layout, nodes)?;
        Ok(Self { agents, states: vec![AgentState::default(); nodes], newcomer, directory, proxy, scratch })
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
        self.is_running(agent) && !self.states[agent].is_paused
    }

    /// Starts the agent on its data directory. `bootstrap` creates a new cluster, so it may be set only on the very
    /// first start. If it were set on a later start, an agent that is cut off by a partition could create a second
    /// cluster.
    pub(super) fn start(&mut self, agent: usize, bootstrap: bool) -> Result<(), CliError> {
        let (bind, join) = (self.directory.real(agent).to_string(), self.others(agent));
        let advertise = Some(self.directory.public[agent].as_str());
        let process = Launch { bind: &bind, advertise, bootstrap, ..self.agents[agent].launch(&join) }.spawn()?;
        self.directory.start_counts[agent].fetch_add(1, Ordering::SeqCst);
        self.agents[agent].process = Some(process);
        (self.states[agent].is_paused, self.states[agent].exit_expected) = (false, false);
        Ok(())
    }

    /// Starts the new agent, and returns its address. It advertises that, because the proxy hides its source address.
    pub(super) fn start_newcomer(&mut self) -> Result<String, CliError> {
        let addr = free_port()?.to_string();
        let launch = Launch { bind: &addr, advertise: Some(&addr), ..self.newcomer.launch(&self.directory.public) };
        self.newcomer.process = Some(launch.spawn()?);
        Ok(addr)
    }

    /// Starts a second process of the agent `original`, with another data directory and address.
    pub(super) fn start_clone(&self, original: usize, data: PathBuf) -> Result<RunningClone, CliError> {
        let addr = free_port()?.to_string();
        let others = self.others(original);
        let process = Launch { data: &data, bind: &addr, ..self.agents[original].launch(&others) }.spawn()?;
        Ok(RunningClone { original, data, addr, process })
    }

    /// Returns the proxy addresses of all agents except `agent`.
    pub(super) fn others(&self, agent: usize) -> Vec<String> {
        let mut others = self.directory.public.clone();
        others.remove(agent);
        others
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
        *lock(&self.directory.real[agent]) = port;
        self.proxy.set_real(agent, port);
        Ok(())
    }

    /// Sends SIGTERM and waits for the process to exit. Kills it after [`STOP_TIMEOUT`].
    pub(super) async fn stop(&mut self, agent: usize) -> Result<(), CliError> {
        self.states[agent].exit_expected = true;
        let agent = &mut self.agents[agent];
        agent.signal(Signal::TERM)?;
        let deadline = Instant::now() + STOP_TIMEOUT;
        while agent.process.is_some() && agent.exit_status().is_none() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        agent.kill().await
    }

    pub(super) fn pause(&mut self, agent: usize) -> Result<(), CliError> {
        self.states[agent].is_paused = true;
        self.agents[agent].signal(Signal::STOP)
    }

    pub(super) fn resume(&mut self, agent: usize) -> Result<(), CliError> {
        self.states[agent].is_paused = false;
        self.agents[agent].signal(Signal::CONT)
    }

    /// Returns the agents that exited on their own since the last call.
    pub(super) async fn exits(&mut self) -> Result<Vec<AgentExit>, CliError> {
        let mut exits = Vec::new();
        for (agent, process) in self.agents.iter_mut().enumerate() {
            let Some(status) = process.exit_status() else { continue };
            process.kill().await?;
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
