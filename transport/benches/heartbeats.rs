//! Measures heartbeat latency between two agents when idle, during a bulk transfer to the same peer, and during a
//! handshake flood from unauthenticated peers. One run alternates between the three phases and prints the ratios.
//!
//! ```text
//! cargo bench --profile dist -p quorate-transport --bench heartbeats [-- --seconds 16]
//! ```
//!
//! Each agent has its own thread and runtime, as it would in its own process. The flood comes from a separate
//! low-priority (`nice`) process, because real attackers would use their own machines. No thread is pinned to a core. A
//! heartbeat is a 64-byte frame, sent every 5 ms on the peer connection and echoed back. With `cargo test` in place of
//! `cargo bench`, one short round shows that the benchmark works.
#![allow(clippy::unwrap_used, dead_code, unreachable_pub)]

#[path = "../tests/common/mod.rs"]
mod common;
#[path = "../tests/hostile/raw.rs"]
mod raw;

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use common::{Agent, PersistentState, TestPki, options};
use quorate_transport::{Endpoint, Event, Limits, NodeId, Options, runtime};
use raw::{InitialGenerator, RawSocket, garbage_initial};
use rustls_pki_types::pem::PemObject;

/// First argument that makes this program run as the flooding child process.
const FLOODER_ARG: &str = "strangers";
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(5);
/// Number of times to cycle through the three measurement phases: no load, a bulk transfer, and a flood of handshakes.
const ROUNDS: u32 = 8;
/// Unmeasured delay between two phases.
const SETTLE: Duration = Duration::from_millis(500);
const HEARTBEAT_BYTES: usize = 64;
const BULK_BYTES: usize = 256 * 1024;
/// Number of handshakes that the flooding process keeps open concurrently.
const CONCURRENT_HANDSHAKES: usize = 16;
/// Number of random QUIC Initial packets that the flooding process sends per second. The process also starts and
/// abandons this many handshakes per second.
const PACKETS_PER_SECOND: u32 = 2_000;

fn v4(host: u8) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::new(127, 0, 0, host), 0))
}

/// Returns options for an agent bound to the loopback address `127.0.0.host`.
fn agent(pki: &TestPki, name: &str, host: u8) -> Options {
    let mut disk = PersistentState::new(name);
    Options { limits: Limits::default(), ..options(pki.agent(name), &mut disk, v4(host)) }
}

/// Runs `body` on a new thread with its own runtime.
fn spawn_runtime_thread<F: Future<Output = ()>>(
    name: &str,
    body: impl FnOnce() -> F + Send + 'static,
) -> JoinHandle<()> {
    let run = move || runtime().unwrap().block_on(body());
    std::thread::Builder::new().name(name.to_owned()).spawn(run).unwrap()
}

/// Starts the target agent. The agent echoes frames received on the main peer connection. It counts and discards frames
/// received on the bulk connection, which carries large transfers.
fn start_target(options: Options) -> (SocketAddr, NodeId, Arc<AtomicU64>, Endpoint) {
    let (sender, ready) = std::sync::mpsc::channel();
    let bulk_bytes_received = Arc::new(AtomicU64::new(0));
    let count = bulk_bytes_received.clone();
    spawn_runtime_thread("attacked", move || async move {
        let Agent { endpoint, mut events, addr, node } = Agent::from_options(options);
        sender.send((addr, node, endpoint.clone())).unwrap();
        while let Some(event) = events.recv().await {
            match event {
                Event::PeerFrame { node, bytes } => drop(endpoint.send(node, bytes)),
                Event::BulkFrame { bytes, .. } => drop(count.fetch_add(bytes.len() as u64, Ordering::Relaxed)),
                _ => {}
            }
        }
    });
    let (addr, node, endpoint) = ready.recv().unwrap();
    (addr, node, bulk_bytes_received, endpoint)
}

/// Sends heartbeats for `duration` and returns their round-trip times, sorted.
async fn measure_heartbeats(
    endpoint: &Endpoint,
    events: &mut quorate_transport::Events,
    node: NodeId,
    duration: Duration,
) -> Vec<Duration> {
    let (started, mut times) = (Instant::now(), Vec::new());
    let mut ticks = tokio::time::interval(HEARTBEAT_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while started.elapsed() < duration {
        ticks.tick().await;
        let sent = Instant::now();
        endpoint.send(node, Bytes::from(vec![1; HEARTBEAT_BYTES])).unwrap();
        loop {
            match events.recv().await.unwrap() {
                Event::PeerFrame { .. } => break,
                Event::PeerDown { reason, .. } => panic!("the pair lost each other: {reason}"),
                _ => {}
            }
        }
        times.push(sent.elapsed());
    }
    times.sort();
    times
}

/// Returns a TLS client configuration that trusts `authority` and presents no certificate.
fn anonymous_client_config(authority: &str) -> rustls::ClientConfig {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(rustls_pki_types::CertificateDer::from_pem_slice(authority.as_bytes()).unwrap()).unwrap();
    let mut tls = rustls::ClientConfig::builder_with_provider(quorate_certs::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    tls.alpn_protocols = vec![b"quorate-peer/1".to_vec()];
    tls
}

/// A low-priority child process that floods the target with handshakes until it is stopped.
struct Flooder(Child);

impl Flooder {
    fn spawn(pki: &TestPki, host: u8, target: SocketAddr) -> Self {
        let program = std::env::current_exe().unwrap();
        let (host, target) = (host.to_string(), target.to_string());
        let arguments = [FLOODER_ARG, &host, &target, &pki.cluster.agent_dns(), pki.authority.ca_pem()];
        let mut command = Command::new("nice");
        command.args(["-n", "19"]).arg(program).args(arguments).stdin(Stdio::piped());
        Self(command.spawn().unwrap())
    }

    fn stop(mut self) {
        drop(self.0.stdin.take());
        self.0.wait().unwrap();
    }
}

/// Entry point of the flooding process, which runs until stdin closes. The process runs full handshakes without a
/// certificate as fast as the target responds. It also starts handshakes that it abandons, and sends random Initial
/// packets.
fn run_flooder(host: u8, target: SocketAddr, name: &str, authority: &str) {
    let stop = Arc::new(AtomicBool::new(false));
    let (stopped, tls, server_name) = (stop.clone(), anonymous_client_config(authority), name.to_owned());
    let failing = spawn_runtime_thread("failing", move || async move {
        let port = quinn::Endpoint::client(v4(host)).unwrap();
        let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
        let config = quinn::ClientConfig::new(Arc::new(crypto));
        let mut open = tokio::task::JoinSet::new();
        while !stopped.load(Ordering::Relaxed) {
            while open.len() < CONCURRENT_HANDSHAKES {
                let connecting = port.connect_with(config.clone(), target, &server_name).unwrap();
                open.spawn(async move {
                    if let Ok(conn) = connecting.await {
                        conn.closed().await;
                    }
                });
            }
            let _ = tokio::time::timeout(Duration::from_millis(100), open.join_next()).await;
        }
    });
    let (stopped, tls, server_name) = (stop.clone(), anonymous_client_config(authority), name.to_owned());
    let raw = std::thread::spawn(move || {
        let (mut initials, mut forger, mut seed) =
            (InitialGenerator::new(tls), RawSocket::bind(host), u64::from(host) << 32);
        while !stopped.load(Ordering::Relaxed) {
            for _ in 0..PACKETS_PER_SECOND / 100 {
                seed += 1;
                forger.send(target, &garbage_initial(seed));
                forger.send(target, &initials.initial(target, &server_name));
            }
            forger.drain();
            std::thread::sleep(Duration::from_millis(10));
        }
    });
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    stop.store(true, Ordering::Relaxed);
    failing.join().unwrap();
    raw.join().unwrap();
}

fn percentile(times: &[Duration], share: f64) -> Duration {
    times[((times.len() - 1) as f64 * share) as usize]
}

fn show(what: &str, times: &[Duration], idle: &[Duration], note: &str) {
    let (p50, p99) = (percentile(times, 0.5), percentile(times, 0.99));
    let ratio = |share| percentile(times, share).as_secs_f64() / percentile(idle, share).as_secs_f64();
    println!(
        "{what:<22} {:>7} beats  p50 {:>7.0} us  p99 {:>7.0} us  to idle: p50 {:>5.2}  p99 {:>5.2}  {note}",
        times.len(),
        p50.as_secs_f64() * 1e6,
        p99.as_secs_f64() * 1e6,
        ratio(0.5),
        ratio(0.99),
    );
}

fn main() {
    let all: Vec<String> = std::env::args().collect();
    if let [_, what, host, target, name, authority] = &all[..]
        && what == FLOODER_ARG
    {
        return run_flooder(host.parse().unwrap(), target.parse().unwrap(), name, authority);
    }
    let mut arguments = std::env::args().skip_while(|argument| argument != "--seconds").skip(1);
    // Only `cargo bench` passes this flag.
    let (rounds, seconds) = if all.iter().any(|argument| argument == "--bench") { (ROUNDS, 16) } else { (1, 1) };
    let seconds = arguments.next().map_or(seconds, |seconds| seconds.parse().expect("--seconds takes a number"));
    let phase_duration = Duration::from_secs(seconds) / rounds;
    let pki = TestPki::new();
    let (addr, node, bulk_bytes_received, victim) = start_target(agent(&pki, "attacked", 1));
    runtime().unwrap().block_on(async {
        let Agent { endpoint, mut events, .. } = Agent::from_options(agent(&pki, "honest", 10));
        endpoint.dial(addr, Some(node)).await.unwrap();
        measure_heartbeats(&endpoint, &mut events, node, Duration::from_secs(1)).await;
        let (mut idle, mut bulk, mut flood) = (Vec::new(), Vec::new(), Vec::new());
        let (mut bytes, mut retries, mut refused) = (0, 0, 0);
        // Interleave the phases so that background load on the machine affects all of them equally.
        for _ in 0..rounds {
            idle.extend(measure_heartbeats(&endpoint, &mut events, node, phase_duration).await);

            let stop = Arc::new(AtomicBool::new(false));
            let sending = tokio::spawn(send_bulk(endpoint.clone(), node, stop.clone()));
            let before = bulk_bytes_received.load(Ordering::Relaxed);
            bulk.extend(measure_heartbeats(&endpoint, &mut events, node, phase_duration).await);
            bytes += bulk_bytes_received.load(Ordering::Relaxed) - before;
            stop.store(true, Ordering::Relaxed);
            sending.await.unwrap();
            measure_heartbeats(&endpoint, &mut events, node, SETTLE).await;

            let flooder = Flooder::spawn(&pki, 2, addr);
            measure_heartbeats(&endpoint, &mut events, node, SETTLE).await;
            let before = victim.stats();
            flood.extend(measure_heartbeats(&endpoint, &mut events, node, phase_duration).await);
            let now = victim.stats();
            (retries, refused) = (retries + now.retries - before.retries, refused + now.refused - before.refused);
            flooder.stop();
            measure_heartbeats(&endpoint, &mut events, node, SETTLE).await;
        }
        for times in [&mut idle, &mut bulk, &mut flood] {
            times.sort();
        }
        show("idle", &idle, &idle, "");
        show("bulk to the same peer", &bulk, &idle, &format!("{} MB/s", bytes / seconds / 1_000_000));
        let note = format!("{}/s asked to validate their address, {}/s refused", retries / seconds, refused / seconds);
        show("flood of handshakes", &flood, &idle, &note);
    });
}

/// Sends bulk frames as fast as possible until `stop` is set.
async fn send_bulk(endpoint: Endpoint, node: NodeId, stop: Arc<AtomicBool>) {
    let frame = Bytes::from(vec![7; BULK_BYTES]);
    while !stop.load(Ordering::Relaxed) {
        common::send_bulk(&endpoint, node, frame.clone()).await;
    }
}
