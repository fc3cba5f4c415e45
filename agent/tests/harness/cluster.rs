//! Test harness: a cluster of agent processes in a temporary directory, with its own certificate authority (CA).
//!
//! The harness signals only processes that it started, waits for conditions rather than for fixed times, and prints the
//! agents' logs when a test fails.

#[path = "../../src/cli/tools/launcher/mod.rs"]
pub(crate) mod launcher;

use super::child::{kill_and_wait, listening_addr, send_signal};
use super::output::CommandOutput;
use super::ports::ReservedPort;
use super::program::{MAX_LIFETIME, spawn_in_own_group};
use super::tested;
use launcher::certificates::Issuer;
use launcher::command::{ANY_PORT, add_agent_args, isolated, redirect_output, set_runtime_dir};
use launcher::logs::last_lines;
use launcher::wait::{expected_voters, poll_until};
use quorate::client::{Client, ClientError, ConnectOptions, Member, Status};
use quorate_certs::{AgentName, Authority, ClusterId, Identity, Role, Subject, Validity};
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// Timeout for waiting on a condition. It is far longer than anything should take, even on a loaded machine.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
/// Shortest interval at which a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longest interval at which a condition is polled.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// Timeout for one request from the harness to an agent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest time that an agent's log lines are expected to lag.
const LOG_DELAY_MAX: Duration = Duration::from_secs(5);
/// Number of lines of each agent's log that are printed when a test fails.
const LOG_LINES: usize = 80;

/// Polls `poll` until it returns `Some`, and returns that value. Panics after [`WAIT_TIMEOUT`].
#[track_caller]
pub(crate) fn wait_until<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    wait_within(WAIT_TIMEOUT, what, poll)
}

/// Like [`wait_until`], with another timeout.
#[track_caller]
pub(crate) fn wait_within<T>(timeout: Duration, what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(started.elapsed() < timeout, "timed out after {timeout:?} waiting for: {what}");
        back_off(started);
    }
}

/// Like [`wait_until`], for a `step` that itself makes the progress, such as an append. It does not back off.
#[track_caller]
pub(crate) fn repeat_until<T>(what: &str, step: impl FnMut() -> Option<T>) -> T {
    let Some(value) = poll_until(WAIT_TIMEOUT, POLL_INTERVAL, step) else {
        panic!("timed out after {WAIT_TIMEOUT:?} waiting for: {what}");
    };
    value
}

/// Sleeps between two polls of a wait that began at `started`. Many polls start a process, so long waits poll less often.
fn back_off(started: Instant) {
    thread::sleep((started.elapsed() / 8).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX));
}

struct Agent {
    child: Child,
    addr: SocketAddr,
    running: bool,
}

/// A set of agent processes whose certificates come from one CA.
pub(crate) struct Cluster {
    dir: TempDir,
    issuer: Issuer,
    admin: Arc<Identity>,
    runtime: Runtime,
    agents: BTreeMap<String, Agent>,
    /// Cached clients, one per agent address. Each connects only to that agent and never fails over.
    clients: Mutex<BTreeMap<SocketAddr, Client>>,
    ports: Mutex<Vec<ReservedPort>>,
}

impl Cluster {
    /// Creates a cluster with a new CA and no agents.
    pub(crate) fn new() -> Self {
        Self::with_id(ClusterId::random().unwrap())
    }

    /// Creates a cluster with the given cluster id, a new CA and no agents.
    pub(crate) fn with_id(id: ClusterId) -> Self {
        Self::with_authority(Authority::create(id).unwrap(), id)
    }

    /// Creates a cluster with the given CA and cluster id, and no agents.
    pub(crate) fn with_authority(authority: Authority, id: ClusterId) -> Self {
        let dir = tempfile::Builder::new().prefix("quorate-process-").tempdir().unwrap();
        let issuer = Issuer { authority, cluster: id, dir: dir.path().join("pki") };
        let admin = Arc::new(issuer.client_in_memory("harness", Role::Admin).unwrap());
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        Self {
            dir,
            issuer,
            admin,
            runtime,
            agents: BTreeMap::new(),
            clients: Mutex::default(),
            ports: Mutex::default(),
        }
    }

    /// Starts `n` agents, bootstrapped by `n1`, and waits until the Raft group has the expected voters and all members
    /// are alive.
    #[track_caller]
    pub(crate) fn of(n: usize) -> Self {
        Self::of_with(n, &[])
    }

    /// Like [`Self::of`], with further arguments for each agent.
    #[track_caller]
    pub(crate) fn of_with(n: usize, args: &[&str]) -> Self {
        let mut cluster = Self::new();
        cluster.start("n1", &[&["--bootstrap"], args].concat());
        let seed = cluster.addr("n1").to_string();
        for i in 2..=n {
            cluster.start(&format!("n{i}"), &[&["--join", &seed], args].concat());
        }
        let voters = expected_voters(n);
        cluster.wait_group(voters, n.min(7) - voters);
        for name in cluster.running() {
            let all_alive = |all: &[Member]| all.len() == n && all.iter().all(|m| m.state == "alive");
            cluster.wait_member(&name, "everybody as alive", all_alive);
        }
        cluster
    }

    /// Replaces the identity of the harness's clients, for agents whose certificates come from another CA.
    #[allow(dead_code, reason = "only clusters with their own authority need it")]
    pub(crate) fn set_admin(&mut self, admin: Identity) {
        self.admin = Arc::new(admin);
        self.clients.lock().unwrap().clear();
    }

    pub(crate) fn id(&self) -> ClusterId {
        self.issuer.cluster
    }

    pub(crate) fn authority(&self) -> &Authority {
        &self.issuer.authority
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.path("data").join(name)
    }

    // ---- identities ----

    /// Returns the directory of an agent's certificate and key, issuing them on first use.
    pub(crate) fn certs(&self, name: &str) -> PathBuf {
        self.issuer.agent(name).unwrap()
    }

    /// Returns the directory of a client's certificate and key, issuing them on first use.
    pub(crate) fn client_certs(&self, name: &str, role: Role) -> PathBuf {
        self.issuer.client(name, role).unwrap()
    }

    pub(crate) fn issue(&self, subject: &Subject, validity: Validity) -> PathBuf {
        self.issuer.issue(subject, validity).unwrap()
    }

    // ---- addresses ----

    /// Returns a loopback address that no other test uses while this cluster exists.
    pub(crate) fn reserve_addr(&self) -> SocketAddr {
        self.ports.lock().unwrap().push_mut(ReservedPort::new()).addr
    }

    pub(crate) fn reserve_addrs(&self, count: usize) -> Vec<SocketAddr> {
        (0..count).map(|_| self.reserve_addr()).collect()
    }

    /// Replaces [`ANY_PORT`] with a reserved address, so that the agent can restart there.
    fn bind_addr(&self, bind: &str) -> String {
        if bind == ANY_PORT { self.reserve_addr().to_string() } else { bind.to_owned() }
    }

    // ---- processes ----

    /// Builds a `quorate` command that inherits no `QUORATE_*` setting and shares no directory with other tests.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = isolated(tested::program());
        // Pass on `QUORATE_MUTANT`, which selects a deliberately injected bug for mutation testing, so that the agents
        // have the bug too.
        command.envs(std::env::var_os("QUORATE_MUTANT").map(|mutant| ("QUORATE_MUTANT", mutant)));
        set_runtime_dir(&mut command, &self.path("run"));
        command.env("XDG_DATA_HOME", self.path("share")).env("TMPDIR", self.dir.path());
        command.args(args).stdin(Stdio::null());
        command
    }

    /// Runs a command to completion and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, args: &[&str]) -> CommandOutput {
        CommandOutput::run(&mut self.command(args))
    }

    /// Runs a command against the agent `name` with the admin role.
    #[track_caller]
    pub(crate) fn run_via(&self, name: &str, args: &[&str]) -> CommandOutput {
        self.run_via_as(name, &self.client_certs("admin", Role::Admin), args)
    }

    /// Runs a command against the agent `name` with the identity in `certs`.
    #[track_caller]
    pub(crate) fn run_via_as(&self, name: &str, certs: &Path, args: &[&str]) -> CommandOutput {
        CommandOutput::run(&mut self.command_via(name, certs, args))
    }

    pub(crate) fn command_via(&self, name: &str, certs: &Path, args: &[&str]) -> Command {
        // These flags come first, because `args` may contain `--`, after which nothing is parsed as a flag.
        let mut command = self.command(&["--addr", &self.addr(name).to_string(), "--certs"]);
        command.arg(certs).args(args);
        command
    }

    /// Builds the `quorate agent` command for `name`, with its certificates, its data directory and `args`.
    pub(crate) fn agent_command(&self, name: &str, bind: &str, args: &[&str]) -> Command {
        let mut command = self.command(&[]);
        add_agent_args(&mut command, &self.bind_addr(bind), &self.certs(name), &self.data(name));
        command.args(args);
        command
    }

    /// Starts an agent on a reserved port.
    #[track_caller]
    pub(crate) fn start(&mut self, name: &str, args: &[&str]) {
        let command = self.agent_command(name, ANY_PORT, args);
        self.spawn(name, command).unwrap_or_else(|code| panic!("agent {name} ended with {code}"));
    }

    /// Starts an agent with the certificate of `name` and the data directory `data`, and registers it in the harness as
    /// `alias`.
    #[track_caller]
    pub(crate) fn start_as(&mut self, alias: &str, name: &str, data: &Path, bind: &str, args: &[&str]) {
        wait_until("the port is free", || {
            let mut command = self.command(&[]);
            add_agent_args(&mut command, &self.bind_addr(bind), &self.certs(name), data);
            command.args(args);
            match self.spawn(alias, command) {
                Ok(()) => Some(()),
                Err(78) if self.log(alias).contains("is in use") => None,
                Err(code) => panic!("agent {alias} ended with {code}"),
            }
        });
    }

    /// Restarts an agent with its previous address and data directory.
    #[track_caller]
    pub(crate) fn restart(&mut self, name: &str, args: &[&str]) {
        let bind = self.addr(name).to_string();
        wait_until("the former port is free again", || {
            let command = self.agent_command(name, &bind, args);
            match self.spawn(name, command) {
                Ok(()) => Some(()),
                // If the system chose the port, it may have assigned it to a client of another test meanwhile.
                Err(78) if self.log(name).contains("is in use") => None,
                Err(code) => panic!("agent {name} ended with {code}"),
            }
        });
    }

    /// Starts `command` as the agent `name` and waits until it listens. Returns the exit code as the error if it exits
    /// first.
    #[track_caller]
    pub(crate) fn spawn(&mut self, name: &str, command: Command) -> Result<(), i32> {
        self.spawn_in(&self.path("run"), name, command)
    }

    /// Like [`Self::spawn`], for an agent whose runtime directory is `run`.
    #[track_caller]
    pub(crate) fn spawn_in(&mut self, run: &Path, name: &str, mut command: Command) -> Result<(), i32> {
        fs::create_dir_all(self.path("data")).unwrap();
        redirect_output(&mut command, &self.log_path(name)).unwrap();
        let runs_logged = || self.log(name).matches(") listens on ").count();
        let earlier_runs = runs_logged();
        let mut child = spawn_in_own_group(&mut command);
        let started = wait_until("the agent listens", || match child.try_wait().unwrap() {
            Some(status) => Some(Err(status.code().unwrap_or(-1))),
            None => listening_addr(run, child.id()).map(|addr| Ok(addr.parse().unwrap())),
        });
        if started.is_ok() && earlier_runs > 0 {
            // The agent writes its log asynchronously. Until the new run appears there, tests would read the ports of
            // the previous one. With a higher log level it never appears.
            poll_until(LOG_DELAY_MAX, POLL_INTERVAL, || (runs_logged() > earlier_runs).then_some(()));
        }
        let (addr, running) = match started {
            Ok(addr) => (addr, true),
            Err(_) => (self.agents.get(name).map_or(SocketAddr::from(([127, 0, 0, 1], 9)), |a| a.addr), false),
        };
        self.agents.insert(name.to_owned(), Agent { child, addr, running });
        started.map(|_| ())
    }

    /// Starts `command` as the agent `name` without waiting until it listens. The harness records a placeholder
    /// address.
    #[track_caller]
    pub(crate) fn spawn_without_waiting(&mut self, name: &str, mut command: Command) {
        redirect_output(&mut command, &self.log_path(name)).unwrap();
        let child = spawn_in_own_group(&mut command);
        self.agents
            .insert(name.to_owned(), Agent { child, addr: SocketAddr::from(([127, 0, 0, 1], 9)), running: true });
    }

    /// Records and returns the address of an agent from [`Self::spawn_without_waiting`], once it listens. Panics if the
    /// agent has exited.
    #[allow(dead_code, reason = "only the benchmarks need it")]
    pub(crate) fn poll_listening(&mut self, name: &str) -> Option<SocketAddr> {
        let run = self.path("run");
        let agent = self.agent(name);
        assert_eq!(agent.child.try_wait().unwrap(), None, "agent {name} ended");
        agent.addr = listening_addr(&run, agent.child.id())?.parse().unwrap();
        Some(agent.addr)
    }

    fn agent(&mut self, name: &str) -> &mut Agent {
        self.agents.get_mut(name).unwrap()
    }

    /// Kills the agent with SIGKILL and waits for it to exit.
    pub(crate) fn kill(&mut self, name: &str) {
        let agent = self.agent(name);
        kill_and_wait(&mut agent.child).unwrap();
        agent.running = false;
    }

    /// Sends a signal to the agent. `signal` is a name that `kill` accepts, such as `TERM`.
    pub(crate) fn signal(&self, name: &str, signal: &str) {
        send_signal(&self.agents[name].child, signal).unwrap();
    }

    /// Sends SIGSTOP and waits until all threads of the agent have stopped.
    #[track_caller]
    pub(crate) fn pause(&self, name: &str) {
        self.signal(name, "STOP");
        let tasks = format!("/proc/{}/task", self.pid(name));
        // Without `/proc` the threads cannot be observed, so do not wait.
        wait_until("every thread has stopped", || {
            let Ok(tasks) = fs::read_dir(&tasks) else { return Some(()) };
            let stopped = |stat: String| stat.rsplit(')').next().is_some_and(|rest| rest.trim_start().starts_with('T'));
            tasks.flatten().all(|task| fs::read_to_string(task.path().join("stat")).is_ok_and(stopped)).then_some(())
        });
    }

    /// Waits for the agent to exit and returns its exit code.
    #[track_caller]
    pub(crate) fn wait_exit(&mut self, name: &str) -> i32 {
        let agent = self.agents.get_mut(name).unwrap();
        let status = wait_until("the agent has ended", || agent.child.try_wait().unwrap());
        agent.running = false;
        status.code().unwrap_or(-1)
    }

    /// Sends SIGTERM and asserts that the agent exits with code 0.
    #[track_caller]
    pub(crate) fn stop(&mut self, name: &str) {
        self.signal(name, "TERM");
        assert_eq!(self.wait_exit(name), 0, "SIGTERM ends an agent cleanly");
    }

    pub(crate) fn addr(&self, name: &str) -> SocketAddr {
        self.agents[name].addr
    }

    pub(crate) fn pid(&self, name: &str) -> u32 {
        self.agents[name].child.id()
    }

    /// Returns the names of the running agents.
    pub(crate) fn running(&self) -> Vec<String> {
        self.agents.iter().filter(|(_, agent)| agent.running).map(|(name, _)| name.clone()).collect()
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.log"))
    }

    /// Returns everything that this agent wrote to stderr, across restarts.
    pub(crate) fn log(&self, name: &str) -> String {
        fs::read_to_string(self.log_path(name)).unwrap_or_default()
    }

    /// Waits for a line in the agent's log that contains all of `parts`, and returns it.
    #[track_caller]
    pub(crate) fn wait_log(&self, name: &str, parts: &[&str]) -> String {
        wait_until(&format!("the log of {name} holds {parts:?}"), || {
            let log = self.log(name);
            log.lines().find(|line| parts.iter().all(|part| line.contains(part))).map(str::to_owned)
        })
    }

    // ---- client requests ----

    /// Runs a client future to completion. Panics on timeout.
    #[track_caller]
    pub(crate) fn block_on<F: Future>(&self, future: F) -> F::Output {
        let result = self.runtime.block_on(async { tokio::time::timeout(MAX_LIFETIME, future).await });
        result.unwrap_or_else(|_| panic!("the client has not answered within {MAX_LIFETIME:?}"))
    }

    /// Spawns a client future as a background task.
    pub(crate) fn spawn_task<F>(&self, future: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.runtime.spawn(future)
    }

    /// Returns a client that tries the agent `name` first and can fail over to the other running agents.
    pub(crate) fn client(&self, name: &str) -> Client {
        let _guard = self.runtime.enter();
        let others = self.running().into_iter().filter(|other| other != name);
        let addrs = std::iter::once(name.to_owned()).chain(others).map(|name| self.addr(&name).to_string());
        Client::new(ConnectOptions::new(addrs, self.admin.clone())).unwrap()
    }

    /// Returns a client with the given identity, configured with this agent's address only.
    pub(crate) fn client_as(&self, name: &str, identity: Identity) -> Client {
        let _guard = self.runtime.enter();
        Client::new(ConnectOptions::new([self.addr(name).to_string()], identity)).unwrap()
    }

    /// Returns a client that connects to this agent only.
    pub(crate) fn pinned(&self, name: &str) -> Client {
        let addr = self.addr(name);
        self.clients
            .lock()
            .unwrap()
            .entry(addr)
            .or_insert_with(|| self.pinned_with_timeout(name, REQUEST_TIMEOUT))
            .clone()
    }

    /// Returns a new client that connects to this agent only and uses the given request timeout.
    pub(crate) fn pinned_with_timeout(&self, name: &str, timeout: Duration) -> Client {
        let _guard = self.runtime.enter();
        let options = ConnectOptions::new([self.addr(name).to_string()], self.admin.clone());
        Client::new(options.timeout(timeout).pinned()).unwrap()
    }

    pub(crate) fn status(&self, name: &str) -> Result<Status, ClientError> {
        let client = self.pinned(name);
        self.block_on(client.status())
    }

    pub(crate) fn members(&self, name: &str) -> Result<Vec<Member>, ClientError> {
        let client = self.pinned(name);
        self.block_on(client.members())
    }

    /// Waits until the agent's status satisfies `predicate`, and returns that status.
    #[track_caller]
    pub(crate) fn wait_status(&self, name: &str, what: &str, predicate: impl Fn(&Status) -> bool) -> Status {
        let mut last = None;
        let started = Instant::now();
        while started.elapsed() < WAIT_TIMEOUT {
            let status = self.status(name);
            match status {
                Ok(status) if predicate(&status) => return status,
                other => last = Some(other),
            }
            back_off(started);
        }
        panic!("timed out after {WAIT_TIMEOUT:?} waiting for {name} to report: {what}; last status: {last:#?}");
    }

    /// Waits until the member list reported by the agent `at` satisfies `predicate`, and returns the list.
    #[track_caller]
    pub(crate) fn wait_member(&self, at: &str, what: &str, predicate: impl Fn(&[Member]) -> bool) -> Vec<Member> {
        wait_until(&format!("{at} lists {what}"), || self.members(at).ok().filter(|members| predicate(members)))
    }

    /// Waits until every running agent reports the given number of voters and learners, and a running leader. Returns
    /// the leader's name.
    #[track_caller]
    pub(crate) fn wait_group(&self, voters: usize, learners: usize) -> String {
        self.wait_group_of(&self.running(), voters, learners)
    }

    /// Like [`Self::wait_group`], but checks only the agents in `running`.
    #[track_caller]
    pub(crate) fn wait_group_of(&self, running: &[String], voters: usize, learners: usize) -> String {
        let mut leaders = BTreeMap::new();
        for name in running {
            let what = format!("{voters} voters, {learners} learners and a leader");
            let status = self.wait_status(name, &what, |status| {
                let leads = status.leader.as_ref().is_some_and(|leader| running.contains(leader));
                leads && status.voters.len() == voters && status.learners.len() == learners
            });
            leaders.insert(status.term, status.leader.unwrap());
        }
        leaders.pop_last().unwrap().1
    }

    /// Waits until all running agents that respond agree on the term and on a running leader. Returns the leader's
    /// name.
    #[track_caller]
    pub(crate) fn leader(&self) -> String {
        let running = self.running();
        wait_until("the running agents agree on a leader", || {
            let mut views = running.iter().filter_map(|name| self.status(name).ok()).map(|s| (s.term, s.leader));
            let first = views.next()?;
            let leader = first.1.clone().filter(|leader| running.contains(leader))?;
            views.all(|other| other == first).then_some(leader)
        })
    }

    /// Waits until an agent other than `name` is the leader, and returns its name.
    #[track_caller]
    pub(crate) fn leader_other_than(&self, name: &str) -> String {
        wait_until("another agent is leader", || Some(self.leader()).filter(|leader| leader != name))
    }

    /// Returns the name of a running agent other than `name`.
    pub(crate) fn other_than(&self, name: &str) -> String {
        self.running().into_iter().find(|other| other != name).unwrap()
    }
}

pub(crate) fn name_of(name: &str) -> AgentName {
    AgentName::new(name).unwrap()
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for agent in self.agents.values_mut() {
            let _ = kill_and_wait(&mut agent.child);
        }
        if thread::panicking() {
            for name in self.agents.keys() {
                let log = self.log(name);
                eprintln!("---- log of {name} ----");
                last_lines(&log, LOG_LINES).iter().for_each(|line| eprintln!("{line}"));
            }
        }
    }
}
