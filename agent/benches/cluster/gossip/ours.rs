//! Runs a cluster of Quorate agents and times membership changes by polling their member lists.

#[path = "../../../src/cli/tools/launcher/mod.rs"]
mod launcher;

use super::{Fleet, collect_receive_times};
use launcher::child::AgentProcess;
use launcher::command::{ANY_PORT, Launch, set_runtime_dir};
use launcher::layout::{AgentPaths, Layout};
use quorate::client::{Client, ConnectOptions, Member};
use quorate::events::Event;
use quorate_certs::{Identity, Role};
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(120);
/// Base polling interval. It is multiplied by the cluster size, so that polling does not overload a large cluster.
const POLL_INTERVAL_PER_AGENT: Duration = Duration::from_millis(2);

struct Agent {
    child: AgentProcess,
    addr: String,
    client: Client,
}

pub(crate) struct Quorate {
    agents: Vec<Agent>,
    profile: String,
    admin: Arc<Identity>,
    runtime: Runtime,
    convergence_time: Duration,
    events: usize,
    layout: Layout,
    /// The agents' temporary directory. It is declared after `agents`, so that dropping the struct kills the agents
    /// before it removes their files.
    _dir: TempDir,
}

fn name(agent: usize) -> String {
    format!("n{agent}")
}

impl Quorate {
    pub(crate) fn start(n: usize, profile: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::create(dir.path()).unwrap();
        let admin = layout.issuer.client_in_memory("bench", Role::Admin).unwrap();
        // Issue the certificates in advance, so that this does not count towards the time that the cluster takes to
        // form.
        for agent in 0..n {
            layout.prepare_agent(&name(agent)).unwrap();
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let admin = Arc::new(admin);
        let mut fleet = Self {
            agents: Vec::new(),
            profile: profile.into(),
            admin,
            runtime,
            convergence_time: Duration::ZERO,
            events: 0,
            layout,
            _dir: dir,
        };
        let first = fleet.spawn(0, None);
        let first = fleet.wait_listening(first);
        let started = Instant::now();
        fleet.agents.push(first);
        let children: Vec<AgentProcess> = (1..n).map(|agent| fleet.spawn(agent, None)).collect();
        for child in children {
            let agent = fleet.wait_listening(child);
            fleet.agents.push(agent);
        }
        let all: Vec<usize> = (0..n).collect();
        let seen = fleet.wait_until(&all, move |members| members.iter().filter(|m| m.state == "alive").count() == n);
        fleet.convergence_time = seen.into_iter().max().unwrap().duration_since(started);
        fleet
    }

    fn spawn(&self, agent: usize, addr: Option<&str>) -> AgentProcess {
        let (name, runtime) = (&name(agent), self.layout.runtime_dir());
        let AgentPaths { certs, data, log } = self.layout.prepare_agent(name).unwrap();
        let seed = self.agents.get(usize::from(agent == 0)).or(self.agents.first()).map(|other| other.addr.clone());
        let (bind, join, bootstrap) = (addr.unwrap_or(ANY_PORT), seed.as_slice(), seed.is_none());
        let launch = Launch {
            name,
            certs: &certs,
            data: &data,
            log: &log,
            runtime: &runtime,
            bind,
            advertise: None,
            join,
            bootstrap,
        };
        let mut command = quorate_command();
        launch.configure(&mut command).unwrap();
        if self.profile != "lan" {
            command.args(["--profile", &self.profile]);
        }
        AgentProcess::spawn(command.args(["--event-handler", "query:who=echo it-is-me"])).unwrap()
    }

    fn wait_listening(&self, mut child: AgentProcess) -> Agent {
        let addr = child.wait_listening(&self.layout.runtime_dir(), TIMEOUT, Duration::from_millis(5)).unwrap();
        let _guard = self.runtime.enter();
        let options = ConnectOptions::new([addr.clone()], Arc::clone(&self.admin)).pinned();
        let client = Client::new(options.timeout(Duration::from_secs(10))).unwrap();
        Agent { child, addr, client }
    }

    /// Polls `agents` until each one's member list satisfies `condition`. Returns the time at which each did.
    fn wait_until(
        &self,
        agents: &[usize],
        condition: impl Fn(&[Member]) -> bool + Clone + Send + 'static,
    ) -> Vec<Instant> {
        let pause = POLL_INTERVAL_PER_AGENT * u32::try_from(self.agents.len()).unwrap();
        self.runtime.block_on(async {
            let mut pollers = JoinSet::new();
            for agent in agents {
                let (client, condition) = (self.agents[*agent].client.clone(), condition.clone());
                pollers.spawn(async move {
                    let started = Instant::now();
                    loop {
                        match client.members().await {
                            Ok(members) if condition(&members) => return Instant::now(),
                            last => assert!(started.elapsed() < TIMEOUT, "it never says so: {last:?}"),
                        }
                        tokio::time::sleep(pause).await;
                    }
                });
            }
            pollers.join_all().await
        })
    }

    fn others(&self, agent: usize) -> Vec<usize> {
        (0..self.agents.len()).filter(|other| *other != agent).collect()
    }
}

impl Fleet for Quorate {
    fn convergence_time(&self) -> Duration {
        self.convergence_time
    }

    fn pids(&self) -> Vec<u32> {
        self.agents.iter().map(|agent| agent.child.pid()).collect()
    }

    fn kill(&mut self, agent: usize) -> (Duration, Duration) {
        let started = Instant::now();
        self.agents[agent].child.kill().unwrap();
        let victim = name(agent);
        let seen = self.wait_until(&self.others(agent), move |members| {
            members.iter().any(|member| member.name == victim && member.state == "failed")
        });
        let (first, last) = (seen.iter().min().unwrap(), seen.iter().max().unwrap());
        (first.duration_since(started), last.duration_since(started))
    }

    fn restart(&mut self, agent: usize) {
        let addr = self.agents[agent].addr.clone();
        let child = self.spawn(agent, Some(&addr));
        self.agents[agent] = self.wait_listening(child);
        let restarted = name(agent);
        self.wait_until(&self.others(agent), move |members| {
            members.iter().any(|member| member.name == restarted && member.state == "alive")
        });
    }

    fn events(&mut self, count: usize, pause: Duration) -> Vec<Vec<Instant>> {
        let (event_tx, event_rx) = channel();
        let first = self.events;
        self.events += count;
        self.runtime.block_on(async {
            let mut watching = JoinSet::new();
            for (agent, Agent { client, .. }) in self.agents.iter().enumerate() {
                let mut watch = client.watch(&["user"]).await.unwrap();
                let event_tx = event_tx.clone();
                watching.spawn(async move {
                    for _ in 0..count {
                        let Ok(Some(Ok(Event::User(event)))) = timeout(Duration::from_secs(10), watch.next()).await
                        else {
                            return;
                        };
                        let _ = event_tx.send((agent, event.name[1..].parse().unwrap(), Instant::now()));
                    }
                });
            }
            let mut sending = JoinSet::new();
            for event in first..self.events {
                let next = tokio::time::Instant::now() + pause;
                let client = self.agents[0].client.clone();
                sending.spawn(async move { client.event(&format!("e{event}"), b"", false).await.unwrap() });
                tokio::time::sleep_until(next).await;
            }
            sending.join_all().await;
            watching.join_all().await;
        });
        drop(event_tx);
        collect_receive_times(&event_rx, first, count, self.agents.len())
    }

    fn query(&self) -> Command {
        let mut command = quorate_command();
        set_runtime_dir(&mut command, &self.layout.runtime_dir());
        command.args(["--agent", "n0", "query", "who"]);
        command
    }
}

/// Returns a command for the binary under test: `QUORATE_BENCH_PROGRAM` if set, otherwise this build's.
fn quorate_command() -> Command {
    Command::new(std::env::var_os("QUORATE_BENCH_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_quorate").into()))
}
