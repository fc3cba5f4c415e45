//! A private local cluster: manages the certificates, processes and addresses of its agents.
//!
//! It kills only processes that it started, and never leaves one running.

use super::launcher::command::{ANY_PORT, Launch};
use super::launcher::layout::{AgentPaths, Layout, LayoutError};
use super::launcher::logs;
use super::launcher::wait::{expected_voters, has_vote};
use super::process::Process;
use crate::cli::find::{self, Route};
use crate::cli::output::{CliError, Exit};
use quorate_certs::{CertsError, Identity, Role};
use quorate_client::client::{Client, ConnectOptions};
use quorate_protocol::api::{Member, Status};
use quorate_protocol::limits::printable;
use quorate_server::descriptor::{self, Descriptor};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval at which a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for a single request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

struct Agent {
    name: String,
    /// The agent's address, assigned by the OS on the first start and reused on restarts.
    addr: Option<String>,
    process: Option<Process>,
    /// Whether the agent was killed on purpose.
    killed: bool,
    certs: PathBuf,
    data: PathBuf,
    log: PathBuf,
}

impl Agent {
    fn prepare(layout: &Layout, number: usize) -> Result<Self, CliError> {
        let name = format!("n{number}");
        let AgentPaths { certs, data, log } = layout.prepare_agent(&name).map_err(|error| match error {
            LayoutError::Certs(e) => certs_error(&e),
            LayoutError::Directory { source, .. } => CliError::system("cannot make a directory", &source, ""),
        })?;
        Ok(Self { name, addr: None, process: None, killed: false, certs, data, log })
    }
}

/// The agents of a local cluster, and a client identity for connecting to them.
pub(crate) struct Cluster {
    layout: Layout,
    runtime: PathBuf,
    agents: Vec<Agent>,
    client: PathBuf,
    identity: Arc<Identity>,
}

pub(crate) fn certs_error(error: &CertsError) -> CliError {
    CliError::from_parts(Exit::Error, error.what_and_next())
}

impl Cluster {
    /// Creates directories and certificates under `home`, without starting any agent.
    pub(crate) fn prepare(home: &Path, nodes: usize) -> Result<Self, CliError> {
        let layout = Layout::create(home).map_err(|e| certs_error(&e))?;
        let runtime = layout.runtime_dir();
        let agents = (1..=nodes).map(|number| Agent::prepare(&layout, number)).collect::<Result<_, _>>()?;
        let client = layout.issuer.client("app", Role::Append).map_err(|e| certs_error(&e))?;
        let identity = Arc::new(Identity::load(&client).map_err(|e| certs_error(&e))?);
        descriptor::usable(&runtime, true).map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))?;
        Ok(Self { layout, runtime, agents, client, identity })
    }

    pub(crate) fn len(&self) -> usize {
        self.agents.len()
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.agents.iter().map(|agent| agent.name.clone()).collect()
    }

    fn index_of(&self, name: &str) -> Result<usize, CliError> {
        let index = self.agents.iter().position(|agent| agent.name == name);
        index.ok_or_else(|| {
            CliError::new(Exit::Error, format!("{} is not an agent of this cluster", printable(name)), "")
        })
    }

    /// Starts all agents. The first one bootstraps the cluster, and the others join once its address is known.
    pub(crate) async fn start_all(&mut self, timeout: Duration) -> Result<(), CliError> {
        self.spawn(0)?;
        self.wait_for_address(0, timeout).await?;
        for i in 1..self.len() {
            self.spawn(i)?;
        }
        for i in 1..self.len() {
            self.wait_for_address(i, timeout).await?;
        }
        Ok(())
    }

    /// Starts `count` further agents, which join the running ones. Returns their names.
    pub(crate) async fn add_agents(&mut self, count: usize, timeout: Duration) -> Result<Vec<String>, CliError> {
        let first = self.len();
        for i in first..first + count {
            self.agents.push(Agent::prepare(&self.layout, i + 1)?);
            self.spawn(i)?;
        }
        for i in first..self.len() {
            self.wait_for_address(i, timeout).await?;
        }
        Ok(self.names().split_off(first))
    }

    fn spawn(&mut self, i: usize) -> Result<(), CliError> {
        let others: Vec<_> =
            self.agents.iter().enumerate().filter(|(j, _)| *j != i).filter_map(|(_, a)| a.addr.clone()).collect();
        let agent = &mut self.agents[i];
        let launch = Launch {
            name: &agent.name,
            certs: &agent.certs,
            data: &agent.data,
            log: &agent.log,
            runtime: &self.runtime,
            bind: agent.addr.as_deref().unwrap_or(ANY_PORT),
            advertise: None,
            join: &others,
            bootstrap: i == 0,
        };
        agent.process = Some(launch.spawn()?);
        agent.killed = false;
        Ok(())
    }

    /// Waits for agent `i` to publish its address in the descriptor file by which local commands find it. The agent
    /// binds port 0, so the address is not known in advance.
    async fn wait_for_address(&mut self, i: usize, timeout: Duration) -> Result<(), CliError> {
        let deadline = Instant::now() + timeout;
        loop {
            self.ensure_running(i)?;
            let pid = self.agents[i].process.as_ref().map(Process::pid);
            let found = descriptor::alive_in(&self.runtime).into_iter().find(|found| Some(found.pid) == pid);
            if let Some(found) = found {
                self.agents[i].addr = Some(found.addr);
                return Ok(());
            }
            if Instant::now() > deadline {
                let what = format!("{} did not start within {} s", self.agents[i].name, timeout.as_secs());
                return Err(CliError::new(Exit::Error, what, ""));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if an agent has exited without being killed.
    pub(crate) fn ensure_all_running(&mut self) -> Result<(), CliError> {
        (0..self.len()).try_for_each(|i| self.ensure_running(i))
    }

    fn ensure_running(&mut self, i: usize) -> Result<(), CliError> {
        let agent = &mut self.agents[i];
        if agent.killed {
            return Ok(());
        }
        match agent.process.as_mut().and_then(Process::exit_status) {
            None => Ok(()),
            Some(status) => {
                Err(CliError::new(Exit::Error, format!("{} exited unexpectedly ({status})", agent.name), ""))
            }
        }
    }

    /// Kills an agent with SIGKILL. Returns the time just after the signal was sent. The agent cannot have done
    /// anything after that time.
    pub(crate) fn kill(&mut self, name: &str) -> Result<Instant, CliError> {
        let i = self.index_of(name)?;
        self.signal(i)?;
        Ok(Instant::now())
    }

    /// Kills all agents with SIGKILL, in immediate succession.
    pub(crate) fn kill_all(&mut self) -> Result<(), CliError> {
        (0..self.len()).try_for_each(|i| self.signal(i))
    }

    fn signal(&mut self, i: usize) -> Result<(), CliError> {
        let agent = &mut self.agents[i];
        agent.killed = true;
        let failed = |e: std::io::Error| CliError::system(&format!("cannot kill {}", agent.name), &e, "");
        agent.process.as_mut().map_or(Ok(()), Process::kill).map_err(failed)
    }

    /// Waits for a killed agent's process to exit.
    async fn reap(&mut self, i: usize) -> Result<(), CliError> {
        let agent = &mut self.agents[i];
        let Some(process) = agent.process.take() else { return Ok(()) };
        match process.reap().await {
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(CliError::new(Exit::Error, format!("{} did not exit after kill -9", agent.name), "")),
            Err(e) => Err(CliError::system(&format!("cannot wait for {}", agent.name), &e, "")),
        }
    }

    /// Restarts a killed agent with the same address and data directory.
    pub(crate) async fn restart(&mut self, name: &str) -> Result<(), CliError> {
        let i = self.index_of(name)?;
        self.reap(i).await?;
        self.spawn(i)
    }

    /// Restarts all killed agents.
    pub(crate) async fn restart_all(&mut self) -> Result<(), CliError> {
        for i in 0..self.len() {
            self.reap(i).await?;
        }
        (0..self.len()).try_for_each(|i| self.spawn(i))
    }

    /// Kills all agents and waits for them to exit.
    pub(crate) async fn shutdown(&mut self) {
        let _ = self.kill_all();
        for i in 0..self.len() {
            let _ = self.reap(i).await;
        }
    }

    /// Returns what a command needs to connect to the cluster: the agents' addresses, and a client identity that is
    /// authorised to append.
    pub(crate) fn route(&self) -> Result<Route, CliError> {
        let identity = Identity::load(&self.client).map_err(|e| certs_error(&e))?;
        let addrs = self.agents.iter().filter_map(|agent| agent.addr.clone()).collect();
        Ok(Route { addrs, certs: self.client.clone(), identity })
    }

    /// Returns the name, address and process id of each running agent, read from the descriptor file that it publishes.
    pub(crate) fn running(&self) -> Vec<Descriptor> {
        descriptor::alive_in(&self.runtime)
    }

    /// Returns a client that tries agent `first` (modulo the number of agents) first, and may fail over to the others.
    pub(crate) fn client(&self, first: usize) -> Result<Client, CliError> {
        let mut addrs: Vec<_> = self.agents.iter().filter_map(|agent| agent.addr.clone()).collect();
        let by = first % addrs.len().max(1);
        addrs.rotate_left(by);
        self.connect(addrs, false, Duration::from_secs(10))
    }

    /// Returns a client with the role `admin`.
    pub(crate) fn admin_client(&self, timeout: Duration) -> Result<Client, CliError> {
        let identity = self.layout.issuer.client_in_memory("admin", Role::Admin).map_err(|e| certs_error(&e))?;
        let options = ConnectOptions::new(self.agents.iter().filter_map(|agent| agent.addr.clone()), identity);
        Client::new(options.timeout(timeout)).map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))
    }

    /// Returns a client that connects only to the agent `name`.
    pub(crate) fn pinned(&self, name: &str) -> Result<Client, CliError> {
        let addrs = self.agents[self.index_of(name)?].addr.iter().cloned().collect();
        self.connect(addrs, true, Duration::from_secs(10))
    }

    fn connect(&self, addrs: Vec<String>, pinned: bool, timeout: Duration) -> Result<Client, CliError> {
        let options = ConnectOptions::new(addrs, self.identity.clone()).timeout(timeout);
        let options = if pinned { options.pinned() } else { options };
        Client::new(options).map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))
    }

    /// Requests the member list from each live agent in turn, until `test` returns `Some` for one. `what` describes the
    /// awaited condition in the timeout error.
    async fn poll_members_until<T>(
        &mut self,
        timeout: Duration,
        what: &str,
        mut test: impl FnMut(&[Member]) -> Option<T>,
    ) -> Result<T, CliError> {
        let deadline = Instant::now() + timeout;
        let mut last = "no agent answered".to_owned();
        for i in 0.. {
            self.ensure_all_running()?;
            let addrs: Vec<_> = self.live_addr(i).into_iter().collect();
            if !addrs.is_empty() {
                let client = self.connect(addrs, true, REQUEST_TIMEOUT)?;
                match client.members().await {
                    Ok(members) => match test(&members) {
                        Some(found) => return Ok(found),
                        None => last = summarize_members(&members),
                    },
                    Err(error) => last = error.to_string(),
                }
            }
            if Instant::now() > deadline {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(CliError::new(Exit::Error, format!("{what}: not reached within {} s ({last})", timeout.as_secs()), ""))
    }

    /// Returns the address of the `i`-th live agent, modulo the number of live agents.
    fn live_addr(&self, i: usize) -> Option<String> {
        let live_addr: Vec<_> = self.agents.iter().filter(|agent| !agent.killed).collect();
        live_addr.get(i % live_addr.len().max(1)).and_then(|agent| agent.addr.clone())
    }

    /// Waits until all agents are alive and the cluster has the expected number of voters for its size. The leader
    /// promotes voters automatically. Returns the number of voters.
    pub(crate) async fn wait_for_voters(&mut self, timeout: Duration) -> Result<usize, CliError> {
        let target = expected_voters(self.len());
        self.poll_members_until(timeout, &format!("{target} voters"), |members| {
            let voters = members.iter().filter(|m| has_vote(&m.raft)).count();
            let all_alive = members.iter().all(|m| m.state == "alive");
            (voters == target && all_alive).then_some(voters)
        })
        .await
    }

    /// Waits until an agent reports a leader that was not killed, and returns the leader's name.
    pub(crate) async fn leader(&mut self, timeout: Duration) -> Result<String, CliError> {
        let killed: Vec<_> = self.agents.iter().filter(|a| a.killed).map(|agent| agent.name.clone()).collect();
        self.poll_members_until(timeout, "a leader", |members| {
            let leader = members.iter().find(|m| m.raft == "leader" && !killed.contains(&m.name));
            leader.map(|m| m.name.clone())
        })
        .await
    }

    /// Waits until a restarted agent is a voter and has reached the commit index that the cluster had at the time of
    /// this call.
    pub(crate) async fn wait_until_caught_up(&mut self, name: &str, timeout: Duration) -> Result<(), CliError> {
        let deadline = Instant::now() + timeout;
        let goal =
            self.client(self.index_of(name)? + 1)?.status().await.map_err(|e| find::error(e, false))?.committed_index;
        let is_voter = |s: &Status| has_vote(&s.raft);
        let i = self.index_of(name)?;
        loop {
            self.ensure_running(i)?;
            let client = self.connect(self.agents[i].addr.iter().cloned().collect(), true, REQUEST_TIMEOUT)?;
            let last = match client.status().await {
                Ok(status) if is_voter(&status) && status.leader.is_some() && status.committed_index >= goal => {
                    return Ok(());
                }
                Ok(status) => format!("it is {}, committed {} of {goal}", status.raft, status.committed_index),
                Err(error) => error.to_string(),
            };
            if Instant::now() > deadline {
                let what = format!("{name} did not become a voter again in {} s ({last})", timeout.as_secs());
                return Err(CliError::new(Exit::Error, what, ""));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the last `lines` lines of every agent's log file.
    pub(crate) fn log_tails(&self, lines: usize) -> Vec<String> {
        self.agents.iter().flat_map(|agent| logs::excerpt(&agent.log, lines, printable)).collect()
    }
}

fn summarize_members(members: &[Member]) -> String {
    let each = members.iter().map(|m| format!("{} {} {}", m.name, m.state, m.raft));
    each.collect::<Vec<_>>().join(", ")
}
