//! A cluster with one agent on each emulated machine, or with all on the loopback interface.

use super::network::Network;
use crate::fleet::{Fleet, RUNTIME, forward, name, wait_until};
use crate::settings::{is_brief, pause};
use quorate::client::{Client, ConnectOptions};
use quorate::topics::{TopicInfo, TopicOptions, TopicState};
use quorate_certs::{Identity, Role};
use serde_json::Value;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long to wait for the preferred leaders. A shard's leadership returns to its own at most once a minute.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(75);
const PORT: u16 = 7373;

pub(crate) struct Testbed {
    fleet: Fleet,
    machines: usize,
    pub(crate) admin: PathBuf,
    network: Option<Network>,
}

impl Testbed {
    /// Starts `agents` agents, of which three vote in the main log. `rate` limits each agent's link.
    pub(crate) fn new(agents: usize, rate: Option<&str>) -> Self {
        let network = Network::try_new(agents, rate).unwrap();
        Self::start(agents, Some(network), "voters_target = 3\n")
    }

    /// Starts three or four agents with default settings. It needs no namespaces.
    pub(crate) fn on_loopback(agents: usize) -> Self {
        Self::start(agents, None, "")
    }

    fn start(agents: usize, network: Option<Network>, config: &str) -> Self {
        let fleet = Fleet::new(config);
        let mut testbed = Self { admin: fleet.client_certs("bench", Role::Admin), fleet, machines: 0, network };
        (0..agents).for_each(|_| testbed.add_agent());
        testbed.run(&format!("members --wait voters=3,alive={agents} --timeout 150s"));
        if is_brief() {
            testbed.run("autopilot config --set stabilization=0s --timeout 150s");
        }
        testbed
    }

    /// Returns the machines whose agents run.
    pub(crate) fn running(&self) -> Vec<usize> {
        let names = self.fleet.running();
        (0..self.machines).filter(|machine| names.contains(&name(*machine))).collect()
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.fleet.running().iter().map(|name| self.fleet.pid(name)).collect()
    }

    /// Starts an agent on the next machine.
    pub(crate) fn add_agent(&mut self) {
        let machine = self.machines;
        self.machines += 1;
        self.fleet.addrs.extend(self.network.iter().map(|it| (name(machine), format!("{}:{PORT}", it.ip(machine)))));
        self.restart(machine);
    }

    /// Starts an agent again, with its data directory.
    pub(crate) fn restart(&mut self, machine: usize) {
        let mut command = self.fleet.agent(&name(machine));
        if let Some(network) = &self.network {
            command = forward(&command, network.enter(machine, command.get_program()));
        }
        self.fleet.launch_with(&name(machine), command);
    }

    /// Ends an agent with SIGKILL.
    pub(crate) fn kill(&mut self, machine: usize) {
        self.fleet.kill(&name(machine));
    }

    /// Ends an agent with SIGTERM.
    pub(crate) fn stop(&mut self, machine: usize) {
        self.fleet.end(&name(machine), "TERM");
    }

    /// Returns the disk space that an agent uses for its shards, except for the first `skipped`.
    pub(crate) fn idle_shard_bytes(&self, machine: usize, skipped: u32) -> u64 {
        let mut du = std::process::Command::new("du");
        du.args(["-s", "-k"]).args((1..=skipped).map(|number| format!("--exclude={number}-*")));
        let output = du.arg(self.fleet.data(&name(machine)).join("shards")).output().unwrap();
        String::from_utf8_lossy(&output.stdout).split_whitespace().next().unwrap().parse::<u64>().unwrap() << 10
    }

    pub(crate) fn addrs(&self) -> Vec<String> {
        self.running().into_iter().map(|machine| self.fleet.addrs[&name(machine)].clone()).collect()
    }

    /// Returns a new client that knows the running agents.
    pub(crate) fn client(&self) -> Client {
        let _guard = RUNTIME.enter();
        Client::new(ConnectOptions::new(self.addrs(), Identity::load(&self.admin).unwrap())).unwrap()
    }

    /// Like [`client`](Self::client), with a timeout for its requests.
    pub(crate) fn client_with_timeout(&self, timeout: Duration) -> Client {
        let _guard = RUNTIME.enter();
        Client::new(ConnectOptions::new(self.addrs(), Identity::load(&self.admin).unwrap()).timeout(timeout)).unwrap()
    }

    /// Runs a `quorate` command that must succeed, and returns its JSON output.
    pub(crate) fn run(&self, line: &str) -> Value {
        let mut command = self.fleet.command(&[]);
        command.args(line.split(' ')).args(["--format", "json", "--addr", &self.addrs().join(",")]);
        let output = command.arg("--certs").arg(&self.admin).output().unwrap();
        assert!(output.status.success(), "quorate {line}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Creates a topic that uses all agents, and waits until it has settled.
    pub(crate) fn create_topic(&self, topic: &str, shards: u32) -> TopicInfo {
        self.create_topic_with(topic, TopicOptions::new(shards))
    }

    pub(crate) fn create_topic_with(&self, topic: &str, options: TopicOptions) -> TopicInfo {
        let client = self.client();
        let wanted = self.machines.min(3 * options.shards as usize);
        // An agent gets replicas only once it has been stable for a while. A new topic is quicker than moves.
        wait_until("all agents can take replicas", || {
            let created = RUNTIME.block_on(client.create_topic(topic, options)).ok()?.info;
            let holds = |machine: &usize| created.shards.iter().any(|s| s.target.contains(&name(*machine)));
            let is_spread = self.running().iter().filter(|machine| holds(machine)).count() == wanted;
            if !is_spread {
                RUNTIME.block_on(client.delete_topic(topic)).unwrap();
                std::thread::sleep(pause(Duration::from_secs(2)));
            }
            is_spread.then_some(())
        });
        self.settled(topic)
    }

    /// Waits until each shard of the topic has all its replicas and, if that happens in time, its preferred leader.
    pub(crate) fn settled(&self, name: &str) -> TopicInfo {
        let (client, started) = (self.client(), Instant::now());
        let misplaced =
            |topic: &TopicInfo| topic.shards.iter().filter(|s| s.leader.as_ref() != s.target.first()).count();
        let topic = wait_until("each shard has a leader and all its replicas", || {
            let topic = RUNTIME.block_on(async { client.topic(name).await?.describe().await }).ok()?;
            let is_final = misplaced(&topic) == 0 || started.elapsed() > pause(BALANCE_TIMEOUT);
            (is_final && topic.state == TopicState::Ready).then_some(topic)
        });
        if let count @ 1.. = misplaced(&topic) {
            println!("  note: {count} shards lack their preferred leader; this machine may be overloaded");
        }
        topic
    }
}
