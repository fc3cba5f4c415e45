//! A cluster with one agent on each emulated machine, or with all on the loopback interface.
//! The agents are killed when it is dropped.

use crate::launcher::child::AgentProcess;
use crate::launcher::command::{ANY_PORT, Launch, isolated, set_runtime_dir};
use crate::launcher::layout::{AgentPaths, Layout, log_path};
use crate::launcher::logs::last_lines;
use crate::launcher::wait::poll_until;
use crate::network::{Network, SCRATCH};
use quorate::client::{Client, ConnectOptions};
use quorate::topics::{TopicInfo, TopicOptions, TopicState};
use quorate_certs::{Identity, Role};
use serde_json::Value;
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// How long to wait for the preferred leaders. A shard's leadership returns to its own at most once a minute.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(75);
/// Timeout for each step of the setup.
const TIMEOUT: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PORT: u16 = 7373;

pub(crate) struct Fleet {
    /// The process on each machine, or `None` while its agent is down.
    agents: Vec<Option<AgentProcess>>,
    layout: Layout,
    pub(crate) admin: PathBuf,
    pub(crate) runtime: Runtime,
    /// The address of each agent. On the loopback interface, its first start chooses the port.
    addrs: Vec<String>,
    network: Option<Network>,
    dir: TempDir,
}

impl Fleet {
    /// Starts `agents` agents, of which three vote in the main log. `rate` limits each agent's link.
    pub(crate) fn new(agents: usize, rate: Option<&str>) -> Self {
        let network = Network::try_new(agents, rate).unwrap();
        Self::start(agents, Some(network), tempfile::tempdir_in(SCRATCH).unwrap(), "voters_target = 3\n")
    }

    /// Starts three or four agents with default settings. It needs no namespaces.
    pub(crate) fn on_loopback(agents: usize) -> Self {
        Self::start(agents, None, tempfile::tempdir().unwrap(), "")
    }

    fn start(agents: usize, network: Option<Network>, dir: TempDir, config: &str) -> Self {
        fs::write(dir.path().join("config.toml"), config).unwrap();
        let layout = Layout::create(dir.path()).unwrap();
        let mut fleet = Self {
            agents: Vec::new(),
            admin: layout.issuer.client("bench", Role::Admin).unwrap(),
            layout,
            runtime: tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap(),
            addrs: Vec::new(),
            network,
            dir,
        };
        (0..agents).for_each(|_| fleet.add_agent());
        fleet.run(&format!("members --wait voters=3,alive={agents} --timeout {}s", TIMEOUT.as_secs()));
        fleet
    }

    pub(crate) fn name(machine: usize) -> String {
        format!("n{}", machine + 1)
    }

    /// Returns the machines whose agents run.
    pub(crate) fn running(&self) -> Vec<usize> {
        (0..self.agents.len()).filter(|machine| self.agents[*machine].is_some()).collect()
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.agents.iter().flatten().map(AgentProcess::pid).collect()
    }

    /// Starts an agent on the next machine.
    pub(crate) fn add_agent(&mut self) {
        let machine = self.agents.len();
        self.agents.push(None);
        self.addrs.push(self.network.as_ref().map_or(ANY_PORT.into(), |it| format!("{}:{PORT}", it.ip(machine))));
        self.launch(machine, machine == 0);
    }

    /// Starts an agent again, with its data directory.
    pub(crate) fn restart(&mut self, machine: usize) {
        self.launch(machine, false);
    }

    /// Ends an agent with SIGKILL.
    pub(crate) fn kill(&mut self, machine: usize) {
        self.agents[machine] = None;
    }

    fn launch(&mut self, machine: usize, bootstrap: bool) {
        let (name, runtime, bind) = (Self::name(machine), self.layout.runtime_dir(), self.addr(machine));
        let AgentPaths { certs, data, log } = self.layout.prepare_agent(&name).unwrap();
        let join = if machine == 0 { Vec::new() } else { vec![self.addr(0)] };
        let mut command = isolated(program());
        if let Some((ip, enter)) = self.network.as_ref().map(|network| network.enter(machine)) {
            command = isolated(ip);
            command.args(enter).arg(program());
        }
        let (name, certs, data, log, runtime, bind, join) = (&name, &certs, &data, &log, &runtime, &bind, &join);
        let launch = Launch { name, certs, data, log, runtime, bind, advertise: None, join, bootstrap };
        launch.configure(&mut command).unwrap();
        let mut agent = AgentProcess::spawn(command.arg("--config").arg(self.dir.path().join("config.toml"))).unwrap();
        self.addrs[machine] = agent.wait_listening(runtime, TIMEOUT, Duration::from_millis(20)).unwrap();
        self.agents[machine] = Some(agent);
    }

    fn addr(&self, machine: usize) -> String {
        self.addrs[machine].clone()
    }

    pub(crate) fn addrs(&self) -> Vec<String> {
        self.running().into_iter().map(|machine| self.addr(machine)).collect()
    }

    /// Returns a new client that knows the running agents.
    pub(crate) fn client(&self) -> Client {
        let _guard = self.runtime.enter();
        Client::new(ConnectOptions::new(self.addrs(), Identity::load(&self.admin).unwrap())).unwrap()
    }

    /// Like [`client`](Self::client), with a timeout for its requests.
    pub(crate) fn client_with_timeout(&self, timeout: Duration) -> Client {
        let _guard = self.runtime.enter();
        Client::new(ConnectOptions::new(self.addrs(), Identity::load(&self.admin).unwrap()).timeout(timeout)).unwrap()
    }

    /// Runs a `quorate` command that must succeed, and returns its JSON output.
    pub(crate) fn run(&self, line: &str) -> Value {
        let mut command = isolated(program());
        set_runtime_dir(&mut command, &self.layout.runtime_dir());
        command.args(line.split(' ')).args(["--format", "json", "--addr", &self.addrs().join(",")]);
        let output = command.arg("--certs").arg(&self.admin).output().unwrap();
        assert!(output.status.success(), "quorate {line}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Creates a topic that uses all agents, and waits until it has settled.
    pub(crate) fn create_topic(&self, name: &str, shards: u32) -> TopicInfo {
        let client = self.client();
        let wanted = self.agents.len().min(3 * shards as usize);
        // An agent gets replicas only once it has been stable for a while. A new topic is quicker than moves.
        self.wait_until("all agents can take replicas", || {
            let created = self.runtime.block_on(client.create_topic(name, TopicOptions::new(shards))).ok()?.info;
            let holds = |machine: &usize| created.shards.iter().any(|s| s.target.contains(&Self::name(*machine)));
            let is_spread = self.running().iter().filter(|machine| holds(machine)).count() == wanted;
            if !is_spread {
                self.runtime.block_on(client.delete_topic(name)).unwrap();
                std::thread::sleep(Duration::from_secs(2));
            }
            is_spread.then_some(())
        });
        self.settled(name)
    }

    /// Waits until each shard of the topic has all its replicas and, if that happens in time, its preferred leader.
    pub(crate) fn settled(&self, name: &str) -> TopicInfo {
        let (client, started) = (self.client(), Instant::now());
        let misplaced =
            |topic: &TopicInfo| topic.shards.iter().filter(|s| s.leader.as_ref() != s.target.first()).count();
        let topic = self.wait_until("each shard has a leader and all its replicas", || {
            let topic = self.runtime.block_on(async { client.topic(name).await?.describe().await }).ok()?;
            let is_final = misplaced(&topic) == 0 || started.elapsed() > BALANCE_TIMEOUT;
            (is_final && topic.state == TopicState::Ready).then_some(topic)
        });
        if let count @ 1.. = misplaced(&topic) {
            println!("  note: {count} shards lack their preferred leader; this machine may be overloaded");
        }
        topic
    }

    fn wait_until<T>(&self, what: &str, check: impl FnMut() -> Option<T>) -> T {
        poll_until(TIMEOUT, POLL_INTERVAL, check).unwrap_or_else(|| panic!("timed out waiting until {what}"))
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for name in (0..self.agents.len()).filter(|_| std::thread::panicking()).map(Self::name) {
            let log = fs::read_to_string(log_path(self.dir.path(), &name)).unwrap_or_default();
            eprintln!("---- log of {name} ----\n{}", last_lines(&log, 20).join("\n"));
        }
    }
}

/// Returns the binary under test: `QUORATE_BENCH_PROGRAM` if set, otherwise this build's.
fn program() -> OsString {
    std::env::var_os("QUORATE_BENCH_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_quorate").into())
}
