//! Runs a cluster of agent processes in a temporary directory. The processes are killed when the benchmark ends.

#[path = "../../../src/cli/tools/launcher/mod.rs"]
mod launcher;

use launcher::child::AgentProcess;
use launcher::command::{ANY_PORT, Launch};
use launcher::layout::{AgentPaths, Layout, log_path};
use launcher::wait::{has_vote, poll_until};
use quorate::client::{Client, ConnectOptions, Member, Status};
use quorate::record::Record;
use quorate::retention::RetentionRequest;
use quorate_certs::{Identity, Role};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinSet;

/// Interval for polling a condition. Polling must cost almost nothing, or it would skew the comparison: it runs during
/// the measured operation, but not during the quiet periods.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(1800);
/// Size of the records used to fill the log.
const RECORD_BYTES: usize = 64 << 10;
const IN_FLIGHT_MAX: usize = 64;

struct Agent {
    /// The agent's process, or `None` while it is stopped.
    child: Option<AgentProcess>,
    addr: String,
    /// A client that connects only to this agent.
    client: Option<Client>,
}

pub(crate) struct Fleet {
    agents: BTreeMap<String, Agent>,
    layout: Layout,
    admin: Arc<Identity>,
    runtime: Runtime,
    dir: TempDir,
    /// Data directory for the recovering agents, if they should use a separate disk.
    other_dir: Option<TempDir>,
}

impl Fleet {
    /// Starts a cluster of three voters with `n1` as the leader.
    pub(crate) fn new() -> Self {
        let dir = match std::env::var("QUORATE_HEAL_DIR") {
            Ok(dir) => tempfile::tempdir_in(dir).unwrap(),
            Err(_) => tempfile::tempdir().unwrap(),
        };
        let other_dir = std::env::var("QUORATE_HEAL_OTHER_DIR").ok().map(|dir| tempfile::tempdir_in(dir).unwrap());
        let layout = Layout::create(dir.path()).unwrap();
        let admin = layout.issuer.client_in_memory("bench", Role::Admin).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let mut fleet = Self { agents: BTreeMap::new(), layout, admin: Arc::new(admin), runtime, dir, other_dir };
        for name in ["n1", "n2", "n3"] {
            fleet.start(name, false);
        }
        let votes = |member: &Member| has_vote(&member.raft);
        let three = |fleet: &Self| (fleet.members("n1").iter().filter(|m| votes(m)).count() == 3).then_some(());
        fleet.wait_until("three voters", three);
        fleet
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.runtime.handle()
    }

    /// Starts an agent, reusing its previous address and data if any, and waits until it listens.
    pub(crate) fn start(&mut self, name: &str, scrubs: bool) {
        let config = self.dir.path().join(format!("{name}.toml"));
        let configured_rate = std::env::var("QUORATE_HEAL_SCRUB_MIB_PER_SECOND").ok();
        let scrub = if scrubs { configured_rate } else { Some("0".into()) };
        let scrub = scrub.map_or(String::new(), |rate| format!("scrub_mib_per_second = {rate}\n"));
        fs::write(&config, format!("voters_target = 3\n{scrub}")).unwrap();
        let AgentPaths { certs, log, .. } = self.layout.prepare_agent(name).unwrap();
        let (data, runtime) = (self.data(name), self.layout.runtime_dir());
        let bind = self.agents.get(name).map_or(ANY_PORT, |agent| &agent.addr);
        let seed = self.agents.iter().find(|(other, _)| *other != name).map(|(_, agent)| agent.addr.clone());
        let (join, bootstrap) = (seed.as_slice(), seed.is_none());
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
        let mut command = program();
        launch.configure(&mut command).unwrap();
        let mut child = AgentProcess::spawn(command.arg("--config").arg(config)).unwrap();
        let addr = child.wait_listening(&runtime, TIMEOUT, POLL_INTERVAL).unwrap();
        let client = self.connect(&addr);
        self.agents.insert(name.into(), Agent { child: Some(child), addr, client: Some(client) });
    }

    /// Sends SIGTERM to an agent and waits for it to exit cleanly.
    pub(crate) fn stop(&mut self, name: &str) {
        let agent = self.agents.get_mut(name).unwrap();
        let mut child = agent.child.take().unwrap();
        assert!(child.stop("TERM").unwrap().success());
    }

    /// Removes an agent from the cluster permanently and deletes its data directory.
    pub(crate) fn leave(&mut self, name: &str) {
        let client = self.agents[name].client.clone().unwrap();
        let _ = self.runtime.block_on(client.leave());
        let mut agent = self.agents.remove(name).unwrap();
        agent.child.take().unwrap().wait().unwrap();
        fs::remove_dir_all(self.data(name)).unwrap();
    }

    /// Transfers leadership to the given agent and waits until it is the leader.
    pub(crate) fn make_leader(&self, name: &str) {
        let client = self.client(name);
        self.wait_until("it leads", |fleet| {
            let leads = fleet.try_status(name).is_some_and(|status| status.raft == "leader");
            let transfer_accepted = leads || fleet.runtime.block_on(client.transfer(Some(name))).is_ok();
            (leads && transfer_accepted).then_some(())
        });
    }

    /// Trims all records before offset `before`.
    pub(crate) fn trim(&self, before: u64) {
        let client = self.client("n1");
        self.runtime.block_on(client.keep(RetentionRequest::Trim { before })).unwrap();
    }

    /// Returns a CLI command that connects to the given agent with an admin certificate.
    pub(crate) fn command(&self, name: &str) -> Command {
        let certs = self.layout.issuer.client("operator", Role::Admin).unwrap();
        let mut command = program();
        command.args(["--addr", &self.agents[name].addr, "--certs"]).arg(certs);
        command
    }

    /// Runs `quorate backup` against the given agent and returns the path of the backup file.
    pub(crate) fn backup(&self, name: &str) -> PathBuf {
        let file = self.other_dir.as_ref().unwrap_or(&self.dir).path().join("log.backup");
        assert!(self.command(name).arg("backup").arg(&file).stdout(Stdio::null()).status().unwrap().success());
        file
    }

    /// Copies the agent's segments into one file on the same disk, with a final fsync. Returns the speed in bytes per
    /// second.
    pub(crate) fn copy(&self, name: &str) -> f64 {
        let file = self.dir.path().join("log.copy");
        let started = Instant::now();
        let mut copy = fs::File::create(&file).unwrap();
        let copied = |path: &PathBuf| std::io::copy(&mut fs::File::open(path).unwrap(), &mut copy).unwrap();
        let bytes: u64 = self.segments(name).iter().map(copied).sum();
        copy.sync_all().unwrap();
        let speed = bytes as f64 / started.elapsed().as_secs_f64();
        fs::remove_file(file).unwrap();
        speed
    }

    /// Appends `mib` MiB of records.
    pub(crate) fn fill(&self, mib: usize) {
        let started = Instant::now();
        let client = self.client("n1");
        self.runtime.block_on(async {
            let mut in_flight = JoinSet::new();
            for n in 0..mib * ((1 << 20) / RECORD_BYTES) {
                if in_flight.len() >= IN_FLIGHT_MAX {
                    in_flight.join_next().await.unwrap().unwrap();
                }
                let client = client.clone();
                in_flight.spawn(async move {
                    let value = vec![(n % 251) as u8; RECORD_BYTES];
                    client.append_within(&[Record::of(value)], TIMEOUT).await.unwrap();
                });
            }
            in_flight.join_all().await;
        });
        println!("{mib} MiB of log written on three disks in {:.1?}", started.elapsed());
    }

    /// Creates `streams` streams by appending one empty record to each.
    pub(crate) fn fill_streams(&self, streams: usize) {
        let client = self.client("n1");
        let record = |n| Record { stream: format!("customer-{n:07}"), ..Record::of("") };
        for first in (0..streams).step_by(1_000) {
            let batch: Vec<Record> = (first..streams.min(first + 1_000)).map(record).collect();
            self.runtime.block_on(client.append_within(&batch, TIMEOUT)).unwrap();
        }
    }

    /// Returns the size of the agent's largest checkpoint file.
    pub(crate) fn checkpoint_bytes(&self, name: &str) -> u64 {
        let files = fs::read_dir(self.data(name).join("checkpoints")).unwrap().flatten();
        files.filter_map(|file| Some(file.metadata().ok()?.len())).max().unwrap()
    }

    pub(crate) fn has_logged(&self, name: &str, text: &str) -> bool {
        fs::read_to_string(log_path(self.dir.path(), name)).unwrap().contains(text)
    }

    /// Polls `check` until it returns a value. Panics on timeout.
    pub(crate) fn wait_until<T>(&self, what: &str, mut check: impl FnMut(&Self) -> Option<T>) -> T {
        let found = poll_until(TIMEOUT, POLL_INTERVAL, || check(self));
        found.unwrap_or_else(|| panic!("waited {TIMEOUT:?} in vain until {what}"))
    }

    pub(crate) fn client(&self, name: &str) -> Client {
        self.connect(&self.agents[name].addr)
    }

    fn connect(&self, addr: &str) -> Client {
        let _guard = self.runtime.enter();
        let options = ConnectOptions::new([addr.to_owned()], Arc::clone(&self.admin)).pinned();
        Client::new(options.timeout(Duration::from_secs(10))).unwrap()
    }

    pub(crate) fn status(&self, name: &str) -> Status {
        self.try_status(name).unwrap()
    }

    pub(crate) fn try_status(&self, name: &str) -> Option<Status> {
        self.runtime.block_on(self.agents[name].client.as_ref()?.status()).ok()
    }

    /// Returns the member list as seen by the given agent.
    pub(crate) fn members(&self, name: &str) -> Vec<Member> {
        let client = self.agents[name].client.as_ref().unwrap();
        self.runtime.block_on(client.members()).unwrap_or_default()
    }

    /// Returns the agent's segment files, oldest first.
    pub(crate) fn segments(&self, name: &str) -> Vec<PathBuf> {
        let files = fs::read_dir(self.data(name).join("log")).unwrap().flatten().map(|file| file.path());
        let mut segments: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "wal")).collect();
        segments.sort();
        segments
    }

    fn data(&self, name: &str) -> PathBuf {
        let other = self.other_dir.as_ref().filter(|_| !["n1", "n2"].contains(&name));
        other.map_or_else(|| self.layout.data_dir(name), |dir| dir.path().join(format!("{name}.data")))
    }
}

/// Returns a command for the binary under test: `QUORATE_BENCH_PROGRAM` if set, otherwise this build's.
fn program() -> Command {
    Command::new(std::env::var_os("QUORATE_BENCH_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_quorate").into()))
}
