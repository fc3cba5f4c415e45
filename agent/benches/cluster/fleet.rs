//! The tests' cluster, with the timeouts, the timed starts and the clients that measurements need.

use crate::harness::cluster::launcher::command::{ANY_PORT, add_agent_args};
use crate::harness::cluster::launcher::wait::poll_until;
use crate::harness::cluster::{Cluster, WAIT_TIMEOUT};
use crate::harness::environment;
use crate::settings::pick;
use quorate::client::{Client, ConnectOptions};
use quorate::record::Record;
use quorate_certs::{Identity, Principal, Role, Validity};
use std::collections::BTreeMap;
use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

/// Runs the clients that are measured. The harness's runtime has one thread, and ends a future after five minutes.
/// Futures on this one must not call the harness's methods that send requests, nor drop a cluster.
pub(crate) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

/// Short, because it is part of the measured time of a start.
const START_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Long, because polling during an operation must not slow down the appends that are measured meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A brief run shares the processor with other work, and an election would fail its appends.
const BRIEF_CONFIG: &str = "election_timeout_ms_min = 2000\nelection_timeout_ms_max = 3000\n";

/// Returns the timeout of requests and of waits, some of which cover the transfer of a whole log.
pub(crate) fn timeout() -> Duration {
    pick(Duration::from_mins(30), 3 * WAIT_TIMEOUT)
}

/// Polls `check` until it returns a value. Panics on timeout.
#[track_caller]
pub(crate) fn wait_until<T>(what: &str, check: impl FnMut() -> Option<T>) -> T {
    let Some(value) = poll_until(timeout(), POLL_INTERVAL, check) else { panic!("timed out waiting until {what}") };
    value
}

/// Like [`wait_until`], for a future, and with an interval that is short enough to time a start.
pub(crate) async fn retry_until<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(started.elapsed() < WAIT_TIMEOUT * 2, "timed out waiting until {what}");
        tokio::time::sleep(START_POLL_INTERVAL).await;
    }
}

/// Returns the name of an agent, counted from zero.
pub(crate) fn name(agent: usize) -> String {
    format!("n{}", agent + 1)
}

/// Adds the arguments and the environment of `from` to `to`, which runs another binary or a wrapper.
pub(crate) fn forward(from: &Command, mut to: Command) -> Command {
    environment::copy(from, to.args(from.get_args()));
    to
}

/// A [`Cluster`] that `n1` bootstraps, and whose agents share one configuration file.
pub(crate) struct Fleet {
    cluster: Cluster,
    /// The addresses that agents bind. The first start chooses the port of an agent that has none here.
    pub(crate) addrs: BTreeMap<String, String>,
}

impl Deref for Fleet {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Fleet {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Fleet {
    /// Creates a cluster without agents.
    pub(crate) fn new(config: &str) -> Self {
        let fleet = Self { cluster: Cluster::new(), addrs: BTreeMap::new() };
        fs::create_dir(fleet.path("data")).unwrap();
        fleet.configure(config);
        fleet
    }

    /// Starts three agents, and waits until they vote and accept keys.
    pub(crate) fn of_three() -> Self {
        let mut fleet = Self::new("");
        (0..3).for_each(|agent| fleet.launch(&name(agent)));
        fleet.wait_group(3, 0);
        let client = fleet.pinned("n1");
        wait_until("keys are accepted", || fleet.block_on(async { client.kv("ready").put("ready", "").await.ok() }));
        fleet
    }

    /// Replaces the configuration file, for the agents that start afterwards.
    pub(crate) fn configure(&self, config: &str) {
        fs::write(self.path("config.toml"), [pick("", BRIEF_CONFIG), config].concat()).unwrap();
    }

    /// Builds the command that starts or restarts an agent with the data directory `data`.
    pub(crate) fn agent_in(&self, name: &str, data: &Path) -> Command {
        let mut command = self.command(&[]);
        add_agent_args(&mut command, self.addrs.get(name).map_or(ANY_PORT, String::as_str), &self.certs(name), data);
        command.arg("--config").arg(self.path("config.toml"));
        match name {
            "n1" => command.arg("--bootstrap"),
            _ => command.args(["--join", &self.addrs["n1"]]),
        };
        command
    }

    /// Builds the command that starts or restarts an agent.
    pub(crate) fn agent(&self, name: &str) -> Command {
        self.agent_in(name, &self.data(name))
    }

    /// Starts or restarts an agent, and waits until it listens.
    pub(crate) fn launch(&mut self, name: &str) {
        self.launch_with(name, self.agent(name));
    }

    /// Starts `command` as the agent `name`, and waits until it listens.
    pub(crate) fn launch_with(&mut self, name: &str, command: Command) {
        self.spawn_without_waiting(name, command);
        self.wait_listening(name);
    }

    /// Waits until an agent from [`Cluster::spawn_without_waiting`] listens.
    pub(crate) fn wait_listening(&mut self, name: &str) {
        let Some(addr) = poll_until(timeout(), START_POLL_INTERVAL, || self.cluster.poll_listening(name)) else {
            panic!("timed out waiting until {name} listens");
        };
        self.addrs.insert(name.into(), addr.to_string());
    }

    /// Sends `signal` to an agent, and waits until it has exited.
    pub(crate) fn end(&mut self, name: &str, signal: &str) {
        self.signal(name, signal);
        self.wait_exit(name);
    }

    /// Returns an admin's client that connects only to `agent`.
    pub(crate) fn connect(&self, agent: &str) -> Client {
        self.connect_as("bench", Role::Admin, agent)
    }

    /// Like [`connect`](Self::connect), with a certificate for `NAME` or `TEAM/NAME` that has `role`.
    pub(crate) fn connect_as(&self, name: &str, role: Role, agent: &str) -> Client {
        let principal = Principal::client(self.id(), role, name).unwrap();
        let issued = self.authority().issue_for(&principal, Validity::default()).unwrap();
        let options = ConnectOptions::new([&self.addrs[agent]], Identity::from_issued(&issued).unwrap());
        let _guard = RUNTIME.enter();
        Client::new(options.pinned().timeout(2 * WAIT_TIMEOUT)).unwrap()
    }

    /// Builds a command that connects to `agent` as an admin.
    pub(crate) fn command_at(&self, agent: &str, args: &[&str]) -> Command {
        self.command_via(agent, &self.client_certs("admin", Role::Admin), args)
    }

    /// Appends `mib` MiB through `n1`, in records of `record_bytes`.
    pub(crate) fn fill(&self, mib: usize, record_bytes: usize, in_flight_max: usize) {
        let client = self.connect("n1");
        RUNTIME.block_on(async {
            let mut in_flight = JoinSet::new();
            for n in 0..(mib << 20) / record_bytes {
                if in_flight.len() >= in_flight_max {
                    in_flight.join_next().await.unwrap().unwrap();
                }
                let (client, records) = (client.clone(), [Record::of(vec![(n % 251) as u8; record_bytes])]);
                in_flight.spawn(async move { client.append_within(&records, timeout()).await.unwrap() });
            }
            in_flight.join_all().await;
            client.close().await;
        });
    }
}

/// Returns a field of `/proc/PID/status`, such as `VmRSS`, in KiB. It is zero on other systems.
pub(crate) fn memory_kib(pid: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().nth(1)?.parse().ok()).unwrap_or(0)
}

/// Returns the time for which the threads of a process have run.
pub(crate) fn cpu_ns(pid: u32) -> u64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("schedstat")).ok());
    stats.map(|stat| stat.split(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}
