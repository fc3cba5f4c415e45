//! Runs three agent processes in a temporary directory. The processes are killed when the fleet is dropped.

#[path = "../../../src/cli/tools/launcher/mod.rs"]
mod launcher;

use launcher::child::AgentProcess;
use launcher::command::{ANY_PORT, Launch, isolated};
use launcher::layout::{AgentPaths, Layout};
use quorate::client::{Client, ConnectOptions, Status};
use quorate_certs::{Identity, Principal, Role, Validity};
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub(crate) const AGENTS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(120);
/// Short, because it is part of the measured time of a restart.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub(crate) struct Fleet {
    /// `None` while an agent is stopped.
    processes: [Option<AgentProcess>; AGENTS],
    addrs: Vec<String>,
    program: OsString,
    layout: Layout,
    _dir: TempDir,
}

pub(crate) fn name(agent: usize) -> String {
    format!("n{}", agent + 1)
}

/// Polls `check` until it returns a value. Panics on timeout.
pub(crate) async fn wait_until<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Fleet {
    /// Starts a cluster, and waits until it has three voters and accepts keys.
    pub(crate) async fn new() -> Self {
        let program = std::env::var_os("QUORATE_BENCH_PROGRAM");
        let fleet = Self::running(program.unwrap_or_else(|| env!("CARGO_BIN_EXE_quorate").into())).await;
        let client = fleet.client(0);
        wait_until("keys are accepted", async || client.kv("ready").put("ready", "").await.ok()).await;
        client.close().await;
        fleet
    }

    /// Starts a cluster whose agents run `program`, and waits until it has three voters.
    pub(crate) async fn running(program: OsString) -> Self {
        let dir = std::env::var_os("QUORATE_KEYS_DIR").map_or_else(tempfile::tempdir, tempfile::tempdir_in).unwrap();
        let layout = Layout::create(dir.path()).unwrap();
        let mut fleet = Self { processes: Default::default(), addrs: Vec::new(), program, layout, _dir: dir };
        for agent in 0..AGENTS {
            fleet.spawn(agent);
            let addr = fleet.wait_listening(agent);
            fleet.addrs.push(addr);
        }
        let client = fleet.client(0);
        wait_until("three agents vote", async || client.status().await.ok().filter(|s| s.voters.len() == AGENTS)).await;
        client.close().await;
        fleet
    }

    /// Starts the process of an agent, with its previous address and data if it has any.
    pub(crate) fn spawn(&mut self, agent: usize) {
        let name = name(agent);
        let AgentPaths { certs, data, log } = self.layout.prepare_agent(&name).unwrap();
        let launch = Launch {
            name: &name,
            certs: &certs,
            data: &data,
            log: &log,
            runtime: &self.layout.runtime_dir(),
            bind: self.addrs.get(agent).map_or(ANY_PORT, String::as_str),
            advertise: None,
            join: &self.addrs[..agent.min(1)],
            bootstrap: self.addrs.is_empty(),
        };
        let mut command = isolated(&self.program);
        launch.configure(&mut command).unwrap();
        self.processes[agent] = Some(AgentProcess::spawn(&mut command).unwrap());
    }

    /// Blocks until the agent listens, and returns its address.
    pub(crate) fn wait_listening(&mut self, agent: usize) -> String {
        let process = self.processes[agent].as_mut().unwrap();
        process.wait_listening(&self.layout.runtime_dir(), TIMEOUT, POLL_INTERVAL).unwrap()
    }

    /// Sends `signal` to the agent, and blocks until it has exited.
    pub(crate) fn stop(&mut self, agent: usize, signal: &str) {
        self.processes[agent].take().unwrap().stop(signal).unwrap();
    }

    /// Returns a client that connects only to `agent`.
    pub(crate) fn client(&self, agent: usize) -> Client {
        self.client_as("bench", agent)
    }

    /// Like [`client`](Self::client), with a certificate for the name `identity`.
    pub(crate) fn client_as(&self, identity: &str, agent: usize) -> Client {
        self.connect(self.layout.issuer.client_in_memory(identity, Role::Admin).unwrap(), agent)
    }

    /// Like [`client`](Self::client), with a certificate for `NAME` or `TEAM/NAME` that has `role`.
    #[allow(dead_code, reason = "only the benchmark of access control has teams")]
    pub(crate) fn client_with(&self, name: &str, role: Role, agent: usize) -> Client {
        let issuer = &self.layout.issuer;
        let principal = Principal::client(issuer.cluster, role, name).unwrap();
        let issued = issuer.authority.issue_for(&principal, Validity::default()).unwrap();
        self.connect(Identity::from_issued(&issued).unwrap(), agent)
    }

    fn connect(&self, identity: Identity, agent: usize) -> Client {
        Client::new(ConnectOptions::new([&self.addrs[agent]], identity).pinned().timeout(TIMEOUT)).unwrap()
    }

    pub(crate) async fn status(&self, agent: usize) -> Status {
        let client = self.client(agent);
        client.barrier().await.unwrap();
        let status = client.status().await.unwrap();
        client.close().await;
        status
    }

    pub(crate) async fn leader(&self) -> usize {
        let leader = wait_until("there is a leader", async || self.status(0).await.leader).await;
        (0..AGENTS).find(|agent| name(*agent) == leader).unwrap()
    }

    /// Returns a field of each agent's `/proc/PID/status`, such as `VmRSS`, in MB. It is zero on other systems.
    pub(crate) fn memory_mb(&self, field: &str) -> [f64; AGENTS] {
        let read = |process: &AgentProcess| {
            let status = fs::read_to_string(format!("/proc/{}/status", process.pid())).ok()?;
            let kib = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().nth(1))?;
            Some(kib.parse::<f64>().ok()? * 1024.0 / 1e6)
        };
        self.processes.each_ref().map(|process| process.as_ref().and_then(read).unwrap_or(0.0))
    }

    /// Returns the paths and sizes of the checkpoints that the agents have now.
    pub(crate) fn checkpoints(&self) -> Vec<(PathBuf, u64)> {
        let dirs = (0..AGENTS).filter_map(|n| fs::read_dir(self.layout.data_dir(&name(n)).join("checkpoints")).ok());
        let files = dirs.flatten().flatten().filter(|file| file.path().extension().is_some_and(|end| end == "ckpt"));
        files.filter_map(|file| Some((file.path(), file.metadata().ok()?.len()))).collect()
    }
}
