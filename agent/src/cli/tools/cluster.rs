//! A private local cluster: manages the certificates, processes and addresses of its agents.
//!
//! It kills only processes that it started, and never leaves one running.

use super::agent::{Agent, certs_error, client_identity, create_layout};
use super::interrupt::{AGENTS_STOPPED, unless_interrupted};
use super::launcher::command::{ANY_PORT, Launch};
use super::launcher::layout::Layout;
use super::launcher::wait::{expected_voters, has_vote};
use super::process::{Process, kill_agents_on_panic};
use crate::cli::find::{self, Route};
use crate::cli::output::{CliError, Exit};
use quorate_certs::{Identity, Role};
use quorate_cli::connect;
use quorate_cli::runtime::block_on;
use quorate_client::client::Client;
use quorate_protocol::api::Member;
use quorate_protocol::limits::printable;
use quorate_server::descriptor::{self, Descriptor};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// Number of lines shown from each agent's log when a command fails.
pub(crate) const LOG_LINES: usize = 12;
/// Interval at which a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of the clients that append and read.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The name of the client that is authorised to append.
const CLIENT_NAME: &str = "app";

/// The agents of a local cluster, and a client identity for connecting to them.
pub(crate) struct Cluster {
    layout: Layout,
    agents: Vec<Agent>,
    /// The address of each agent that has started. The OS assigns it on the first start, and restarts reuse it.
    addrs: Vec<String>,
    identity: Arc<Identity>,
}

impl Cluster {
    /// Runs `steps` on a new cluster under `home`, whose `nodes` agents have not started yet. Kills all agents
    /// afterwards, also if the steps fail or are interrupted.
    pub(crate) fn run<T>(
        runtime: &Runtime,
        home: &Path,
        nodes: usize,
        steps: impl AsyncFnOnce(&mut Self) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        // A panic aborts without unwinding, so no destructor would stop the agents.
        kill_agents_on_panic(home);
        let mut cluster = Self::prepare(home, nodes)?;
        block_on(runtime, async {
            let result = unless_interrupted(Box::pin(steps(&mut cluster)), AGENTS_STOPPED).await;
            cluster.shutdown().await;
            result
        })
    }

    fn prepare(home: &Path, nodes: usize) -> Result<Self, CliError> {
        let layout = create_layout(home)?;
        let agents = (0..nodes).map(|i| Agent::prepare(&layout, i)).collect::<Result<_, _>>()?;
        let (_, identity) = client_identity(&layout, CLIENT_NAME, Role::Append)?;
        Ok(Self { layout, agents, addrs: Vec::new(), identity: Arc::new(identity) })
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
        self.start(0..1, timeout).await?;
        self.start(1..self.len(), timeout).await
    }

    /// Starts `count` further agents, which join the running ones. Returns their names.
    pub(crate) async fn add_agents(&mut self, count: usize, timeout: Duration) -> Result<Vec<String>, CliError> {
        let first = self.len();
        for i in first..first + count {
            self.agents.push(Agent::prepare(&self.layout, i)?);
        }
        self.start(first..self.len(), timeout).await?;
        Ok(self.names().split_off(first))
    }

    /// Starts `agents` for the first time, and waits for each to publish its address in the descriptor file by which
    /// local commands find it. An agent binds port 0, so its address is not known in advance.
    async fn start(&mut self, agents: Range<usize>, timeout: Duration) -> Result<(), CliError> {
        assert_eq!(agents.start, self.addrs.len(), "agents start in the order of their indexes");
        agents.clone().try_for_each(|i| self.spawn(i))?;
        for i in agents {
            let (deadline, pid) = (Instant::now() + timeout, self.agents[i].process.as_ref().map(Process::pid));
            loop {
                self.ensure_running(i)?;
                if let Some(found) = self.running().into_iter().find(|found| Some(found.pid) == pid) {
                    break self.addrs.push(found.addr);
                }
                if Instant::now() > deadline {
                    let what = format!("{} did not start within {} s", self.agents[i].name, timeout.as_secs());
                    return Err(CliError::new(Exit::Error, what, ""));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn spawn(&mut self, i: usize) -> Result<(), CliError> {
        let bind = self.addrs.get(i).map_or(ANY_PORT, String::as_str);
        let others: Vec<_> = self.addrs.iter().filter(|addr| *addr != bind).cloned().collect();
        let process = Launch { bind, bootstrap: i == 0, ..self.agents[i].launch(&others) }.spawn()?;
        self.agents[i].process = Some(process);
        Ok(())
    }

    /// Fails if an agent has exited without being killed.
    pub(crate) fn ensure_all_running(&mut self) -> Result<(), CliError> {
        (0..self.len()).try_for_each(|i| self.ensure_running(i))
    }

    fn ensure_running(&mut self, i: usize) -> Result<(), CliError> {
        let agent = &mut self.agents[i];
        let status = if agent.is_killed() { None } else { agent.exit_status() };
        let Some(status) = status else { return Ok(()) };
        Err(CliError::new(Exit::Error, format!("{} exited unexpectedly ({status})", agent.name), ""))
    }

    /// Kills an agent with SIGKILL. Returns the time just after the signal was sent. The agent cannot have done
    /// anything after that time.
    pub(crate) fn kill(&mut self, name: &str) -> Result<Instant, CliError> {
        let i = self.index_of(name)?;
        self.agents[i].send_kill()?;
        Ok(Instant::now())
    }

    /// Kills all agents with SIGKILL, in immediate succession.
    pub(crate) fn kill_all(&mut self) -> Result<(), CliError> {
        self.agents.iter_mut().try_for_each(Agent::send_kill)
    }

    /// Restarts the killed agents with the same addresses and data directories, after all of them have exited.
    pub(crate) async fn restart_killed(&mut self) -> Result<(), CliError> {
        let killed: Vec<_> = (0..self.len()).filter(|i| self.agents[*i].is_killed()).collect();
        for i in &killed {
            self.agents[*i].kill().await?;
        }
        killed.into_iter().try_for_each(|i| self.spawn(i))
    }

    /// Kills all agents and waits for them to exit.
    async fn shutdown(&mut self) {
        let _ = self.kill_all();
        for agent in &mut self.agents {
            let _ = agent.kill().await;
        }
    }

    /// Returns what a command needs to connect to the cluster: the agents' addresses, and a client identity that is
    /// authorised to append.
    pub(crate) fn route(&self) -> Result<Route, CliError> {
        let (certs, identity) = client_identity(&self.layout, CLIENT_NAME, Role::Append)?;
        Ok(Route { addrs: self.addrs.clone(), certs, identity })
    }

    /// Returns the name, address and process id of each running agent, read from the descriptor file that it publishes.
    pub(crate) fn running(&self) -> Vec<Descriptor> {
        descriptor::alive_in(&self.layout.runtime_dir())
    }

    /// Returns a client that tries agent `first` (modulo the number of agents) first, and may fail over to the others.
    pub(crate) fn client(&self, first: usize) -> Result<Client, CliError> {
        connect::failover(&self.addrs, first, &self.identity, CLIENT_TIMEOUT)
    }

    pub(crate) fn admin_client(&self, timeout: Duration) -> Result<Client, CliError> {
        let identity = self.layout.issuer.client_in_memory("admin", Role::Admin).map_err(certs_error)?;
        connect::failover(&self.addrs, 0, &Arc::new(identity), timeout)
    }

    /// Returns a client that connects only to the agent `name`.
    pub(crate) fn pinned(&self, name: &str) -> Result<Client, CliError> {
        self.pinned_at(self.index_of(name)?, CLIENT_TIMEOUT)
    }

    fn pinned_at(&self, i: usize, timeout: Duration) -> Result<Client, CliError> {
        connect::pinned(self.addrs.get(i..=i).unwrap_or_default(), &self.identity, timeout)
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
        let live: Vec<_> = (0..self.addrs.len()).filter(|i| !self.agents[*i].is_killed()).collect();
        for i in live.into_iter().cycle() {
            self.ensure_all_running()?;
            let client = self.pinned_at(i, REQUEST_TIMEOUT)?;
            match client.members().await {
                Ok(members) => match test(&members) {
                    Some(found) => return Ok(found),
                    None => last = summarize_members(&members),
                },
                Err(error) => last = error.to_string(),
            }
            if Instant::now() > deadline {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(CliError::new(Exit::Error, format!("{what}: not reached within {} s ({last})", timeout.as_secs()), ""))
    }

    /// Waits until all agents are alive and the cluster has the expected number of voters for its size. The leader
    /// promotes voters automatically. Returns the number of voters.
    pub(crate) async fn wait_for_voters(&mut self, timeout: Duration) -> Result<usize, CliError> {
        let (agents, target) = (self.len(), expected_voters(self.len()));
        // The caller may ask any agent next, so each of them in turn must report the voters.
        let mut agreeing = 0;
        self.poll_members_until(timeout, &format!("{target} voters"), |members| {
            let voters = members.iter().filter(|m| has_vote(&m.raft)).count();
            let all_alive = members.iter().all(|m| m.state == "alive");
            agreeing = if voters == target { agreeing + 1 } else { 0 };
            (agreeing >= agents && all_alive).then_some(voters)
        })
        .await
    }

    /// Waits until an agent reports a leader that was not killed, and returns the leader's name.
    pub(crate) async fn leader(&mut self, timeout: Duration) -> Result<String, CliError> {
        let killed: Vec<_> = self.agents.iter().filter(|a| a.is_killed()).map(|agent| agent.name.clone()).collect();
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
        let i = self.index_of(name)?;
        let goal = self.client(i + 1)?.status().await.map_err(|e| find::error(e, false))?.committed_index;
        loop {
            self.ensure_running(i)?;
            let client = self.pinned_at(i, REQUEST_TIMEOUT)?;
            let last = match client.status().await {
                Ok(status) if has_vote(&status.raft) && status.leader.is_some() && status.committed_index >= goal => {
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
}

fn summarize_members(members: &[Member]) -> String {
    let each = members.iter().map(|m| format!("{} {} {}", m.name, m.state, m.raft));
    each.collect::<Vec<_>>().join(", ")
}
