//! Measures the time from process start to the first acknowledged append for an agent with a large log on disk.
//!
//! Run with `QUORATE_STARTUP_GIB=10 cargo bench -p quorate --bench startup`; the default is 1 GiB. The log is written
//! by appending to a real agent, in `QUORATE_STARTUP_DIR` or a temporary directory, and is removed at the end. Startup
//! is measured after a clean shutdown, after `kill -9`, without checkpoints, and with a cold page cache (if the OS
//! allows dropping it).

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

#[path = "../../src/cli/tools/launcher/mod.rs"]
mod launcher;

use launcher::child::AgentProcess;
use launcher::command::{ANY_PORT, Launch};
use launcher::layout::{AgentPaths, Layout};
use quorate::client::{Client, ConnectOptions};
use quorate::record::Record;
use quorate_certs::{Identity, Role};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Size of each record used to fill the log.
const RECORD_BYTES: usize = 1 << 20;
const IN_FLIGHT_MAX: usize = 24;
/// Interval for polling whether the agent is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Number of measured starts per scenario.
const ROUNDS: usize = 3;

struct Bench {
    layout: Layout,
    admin: Arc<Identity>,
    runtime: tokio::runtime::Runtime,
    bind: String,
}

struct Started {
    child: AgentProcess,
    addr: SocketAddr,
    time_to_listen: Duration,
    time_to_first_ack: Duration,
}

fn main() {
    let gib: f64 = std::env::var("QUORATE_STARTUP_GIB").ok().and_then(|text| text.parse().ok()).unwrap_or(1.0);
    let temporary = match std::env::var("QUORATE_STARTUP_DIR") {
        Ok(dir) => tempfile::tempdir_in(dir).unwrap(),
        Err(_) => tempfile::tempdir().unwrap(),
    };
    let mut bench = Bench::new(temporary.path());
    let mut agent = bench.start();
    bench.bind = agent.addr.to_string();
    let started_at = Instant::now();
    bench.fill(agent.addr, (gib * 1024.0) as usize);
    println!("{gib} GiB of log written in {:.1?}", started_at.elapsed());
    for round in 0..ROUNDS {
        stop(agent, "TERM");
        agent = bench.measure_start("after a clean stop", round);
    }
    for round in 0..ROUNDS {
        bench.fill(agent.addr, 20);
        stop(agent, "KILL");
        agent = bench.measure_start("after kill -9", round);
    }
    for round in 0..ROUNDS {
        stop(agent, "KILL");
        if fs::write("/proc/sys/vm/drop_caches", "3").is_err() {
            println!("cold: this system does not permit to drop its caches");
            agent = bench.start();
            break;
        }
        agent = bench.measure_start("after kill -9, cold", round);
    }
    stop(agent, "KILL");
    let _ = fs::remove_dir_all(bench.layout.data_dir("n1").join("checkpoints"));
    let agent = bench.measure_start("without any checkpoint", 0);
    stop(agent, "KILL");
}

impl Bench {
    fn new(dir: &Path) -> Self {
        let layout = Layout::create(dir).unwrap();
        let admin = layout.issuer.client_in_memory("bench", Role::Admin).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        Self { layout, admin: Arc::new(admin), runtime, bind: ANY_PORT.into() }
    }

    fn client(&self, addr: SocketAddr) -> Client {
        let _guard = self.runtime.enter();
        Client::new(ConnectOptions::new([addr.to_string()], Arc::clone(&self.admin)).pinned()).unwrap()
    }

    /// Appends `mib` MiB of records.
    fn fill(&self, addr: SocketAddr, mib: usize) {
        let client = self.client(addr);
        self.runtime.block_on(async {
            let mut in_flight = JoinSet::new();
            for n in 0..mib {
                if in_flight.len() >= IN_FLIGHT_MAX {
                    in_flight.join_next().await.unwrap().unwrap();
                }
                let client = client.clone();
                in_flight.spawn(async move {
                    let value = vec![(n % 251) as u8; RECORD_BYTES];
                    client.append_within(&[Record::of(value)], Duration::from_secs(120)).await.unwrap();
                });
            }
            in_flight.join_all().await;
            client.close().await;
        });
    }

    /// Starts the agent and waits until an append is acknowledged.
    fn start(&self) -> Started {
        let AgentPaths { certs, data, log } = self.layout.prepare_agent("n1").unwrap();
        let runtime = self.layout.runtime_dir();
        let launch = Launch {
            name: "n1",
            certs: &certs,
            data: &data,
            log: &log,
            runtime: &runtime,
            bind: &self.bind,
            advertise: None,
            join: &[],
            bootstrap: true,
        };
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        launch.configure(&mut command).unwrap();
        let started_at = Instant::now();
        let mut child = AgentProcess::spawn(&mut command).unwrap();
        let addr = child.wait_listening(&runtime, Duration::MAX, POLL_INTERVAL).unwrap().parse().unwrap();
        let time_to_listen = started_at.elapsed();
        let client = self.client(addr);
        self.runtime.block_on(async {
            while client.append_within(&[Record::of("first")], Duration::from_secs(120)).await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            client.close().await;
        });
        Started { child, addr, time_to_listen, time_to_first_ack: started_at.elapsed() }
    }

    fn measure_start(&self, what: &str, round: usize) -> Started {
        let started = self.start();
        println!(
            "{what}, {round}: listens after {:.1?}, first ack after {:.1?}",
            started.time_to_listen, started.time_to_first_ack
        );
        started
    }
}

fn stop(mut agent: Started, signal: &str) {
    agent.child.stop(signal).unwrap();
}
