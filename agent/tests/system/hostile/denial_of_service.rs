//! Runs the strongest denial-of-service attacks simultaneously against a serving cluster. Checks the cost in memory and
//! file descriptors, and that neither the log nor the Raft group is affected.
//!
//! The limits of the transport and the server bound what one client identity can cost an agent: 32 MiB of requests and
//! responses, 64 MiB of partially received frames, 2 x 80 MiB of flow-control windows (1,024 connections), and 256
//! tails of 256 KiB. Unauthenticated peers can cost 16 MiB of initial packets and 64 handshakes. These attacks stay
//! below those limits, so the test uses the tighter bound [`GROWTH_MAX`].

#[path = "../../../../transport/tests/hostile/raw.rs"]
#[allow(dead_code, unreachable_pub)]
mod raw;

use crate::harness::cluster::{Cluster, wait_until};
use crate::support::history::{self, Load};
use quorate_certs::{Identity, Role, Tls, Verdict, provider};
use quorate_protocol::api::{RequestKind, TailFrom};
use quorate_protocol::wire::rpc::Request;
use raw::{InitialGenerator, RawSocket, garbage_initial};
use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Duration of the attacks. It exceeds the timeouts of the TLS and application handshakes.
const ATTACK_DURATION: Duration = Duration::from_secs(7);
/// Maximum growth of an agent's resident memory during the attacks, in KiB, apart from what the appends add to its
/// caches.
const GROWTH_MAX: u64 = 96 * 1024;
/// Number of additional file descriptors that an agent may have open after the test, for its current and next log
/// segments.
const EXTRA_DESCRIPTORS_MAX: usize = 4;
/// Agent configuration with long election timeouts. The attacks share CPUs with the agents, and a follower that gets no
/// CPU time for half a second must not start an election.
const LONG_TIMEOUTS_CONFIG: &str =
    "heartbeat_ms = 50\nelection_timeout_ms_min = 3000\nelection_timeout_ms_max = 5000\n";
/// Number of concurrent connections per kind of attack.
const CONCURRENCY: usize = 8;

/// Returns a process's resident memory in KiB and its number of open file descriptors.
fn resource_usage(pid: u32) -> (u64, usize) {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let resident = line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0);
    (resident, fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count))
}

/// All attacks running against one agent.
struct Attack {
    stop: Arc<AtomicBool>,
    stats: Arc<AttackStats>,
    threads: Vec<thread::JoinHandle<()>>,
}

/// Counts of the attack traffic sent, so that the test notices an attack that did not run.
#[derive(Debug, Default)]
struct AttackStats {
    handshakes: AtomicU64,
    packets: AtomicU64,
    connected: AtomicU64,
    streams: AtomicU64,
    requests: AtomicU64,
    dripped: AtomicU64,
}

/// The attackers' credentials: TLS configurations with a read-only cluster certificate and with no certificate, and the
/// agents' DNS name.
#[derive(Clone)]
struct Credentials {
    tls: Tls,
    anonymous: rustls::ClientConfig,
    name: String,
}

impl Credentials {
    fn of(cluster: &Cluster) -> Self {
        let identity = Identity::load(&cluster.client_certs("evil", Role::Read)).unwrap();
        let mut anonymous = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(identity.roots())
            .with_no_client_auth();
        anonymous.alpn_protocols = vec![b"quorate-peer/1".to_vec()];
        Self { tls: Tls::new(&identity).unwrap(), anonymous, name: cluster.id().agent_dns() }
    }

    /// Creates a client endpoint bound to 127.0.0.`host`.
    fn client_endpoint(host: u8) -> quinn::Endpoint {
        quinn::Endpoint::client(SocketAddr::from((Ipv4Addr::new(127, 0, 0, host), 0))).unwrap()
    }

    fn config(tls: rustls::ClientConfig, window: u32) -> quinn::ClientConfig {
        let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        let mut transport = quinn::TransportConfig::default();
        let window = quinn::VarInt::from_u32(window);
        transport.receive_window(window).stream_receive_window(window);
        transport.keep_alive_interval(Some(Duration::from_secs(1)));
        config.transport_config(Arc::new(transport));
        config
    }

    /// Opens a client connection and completes the application handshake.
    async fn client(&self, endpoint: &quinn::Endpoint, to: SocketAddr, window: u32) -> Option<quinn::Connection> {
        let tls = self.tls.client(b"quorate-rpc/1", &Verdict::new()).unwrap();
        let conn = endpoint.connect_with(Self::config(tls, window), to, &self.name).ok()?.await.ok()?;
        let (mut send, mut recv) = conn.open_bi().await.ok()?;
        // The client's handshake message: a type byte, then the MessagePack map
        // `{min: 1, max: 1, version: "", features: 0}`.
        let hello = b"\x04\x84\xa3min\x01\xa3max\x01\xa7version\xa0\xa8features\x00";
        send.write_all(&framed(hello)).await.ok()?;
        send.finish().ok()?;
        recv.read_to_end(4096).await.ok()?;
        Some(conn)
    }
}

fn framed(body: &[u8]) -> Vec<u8> {
    [&u32::try_from(body.len()).unwrap().to_be_bytes(), body].concat()
}

/// Encodes a request as a frame.
fn request_frame(id: u64, request: Request) -> Vec<u8> {
    framed(&request.encode(id).concat())
}

impl Attack {
    fn on(credentials: &Credentials, to: SocketAddr) -> Self {
        let (stop, stats) = (Arc::new(AtomicBool::new(false)), Arc::new(AttackStats::default()));
        let (a, b, c) = (credentials.clone(), stop.clone(), stats.clone());
        let quic = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let until = async {
                    while !b.load(Ordering::Relaxed) {
                        tokio::time::sleep(Duration::from_millis(20)).await;
                    }
                };
                let all = async {
                    tokio::join!(
                        handshakes(&a, to, &c),
                        slowloris(&a, to, &c),
                        never_read_responses(&a, to, &c),
                        streams(&a, to, &c)
                    );
                };
                tokio::select! {
                    () = until => {}
                    () = all => {}
                }
            });
        };
        let (a, b, c) = (credentials.clone(), stop.clone(), stats.clone());
        let raw = move || packets(&a, to, &b, &c);
        Self { stop, stats, threads: vec![thread::spawn(quic), thread::spawn(raw)] }
    }

    fn end(self) -> Arc<AttackStats> {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
        self.stats
    }
}

/// Attack: repeats TLS handshakes without a client certificate, as fast as the agent rejects them.
async fn handshakes(credentials: &Credentials, to: SocketAddr, stats: &AttackStats) {
    let (endpoint, config) =
        (Credentials::client_endpoint(2), Credentials::config(credentials.anonymous.clone(), 1 << 16));
    let one = || async {
        loop {
            if let Ok(connecting) = endpoint.connect_with(config.clone(), to, &credentials.name)
                && let Ok(conn) = connecting.await
            {
                conn.closed().await;
            }
            stats.handshakes.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::join!(one(), one(), one(), one(), one(), one(), one(), one());
}

/// Attack (Slowloris): announces a maximum-size frame on every available stream, then sends one byte at a time.
async fn slowloris(credentials: &Credentials, to: SocketAddr, stats: &AttackStats) {
    let endpoint = Credentials::client_endpoint(3);
    let mut open = Vec::new();
    loop {
        if open.is_empty() {
            let Some(conn) = credentials.client(&endpoint, to, 1 << 16).await else { continue };
            stats.connected.fetch_add(1, Ordering::Relaxed);
            for _ in 0..60 {
                let Ok((mut send, recv)) = conn.open_bi().await else { break };
                let _ = send.write_all(&(8_u32 << 20).to_be_bytes()).await;
                open.push((send, recv, conn.clone()));
            }
        }
        for (send, ..) in &mut open {
            if send.write_all(b"x").await.is_ok() {
                stats.dripped.fetch_add(1, Ordering::Relaxed);
            }
        }
        open.retain(|(send, ..)| send.set_priority(0).is_ok());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Attack: sends requests with large responses and tails of the whole log, but never reads, so the flow-control window
/// stays closed.
async fn never_read_responses(credentials: &Credentials, to: SocketAddr, stats: &AttackStats) {
    let endpoint = Credentials::client_endpoint(4);
    let mut open_streams = Vec::new();
    for _ in 0..CONCURRENCY {
        let Some(conn) = credentials.client(&endpoint, to, 1 << 12).await else { continue };
        stats.connected.fetch_add(1, Ordering::Relaxed);
        for stream in 0..30 {
            let Ok((mut send, recv)) = conn.open_bi().await else { break };
            let send_requests = async {
                let count = if stream % 3 == 0 { 1 } else { 2_000 };
                for id in 0..count {
                    let tail = TailFrom { follow: true, ..TailFrom::default() };
                    let request = if count == 1 { Request::Tail(tail) } else { Request::Ask(RequestKind::Members) };
                    if send.write_all(&request_frame(id, request)).await.is_err() {
                        return;
                    }
                    stats.requests.fetch_add(1, Ordering::Relaxed);
                }
            };
            // When the agent stops accepting requests on this stream, move on to the next.
            let _ = tokio::time::timeout(Duration::from_millis(100), send_requests).await;
            open_streams.push((conn.clone(), send, recv));
        }
    }
    std::future::pending().await
}

/// Attack: repeatedly opens a stream, starts a frame and resets the stream.
async fn streams(credentials: &Credentials, to: SocketAddr, stats: &AttackStats) {
    let endpoint = Credentials::client_endpoint(5);
    loop {
        let Some(conn) = credentials.client(&endpoint, to, 1 << 16).await else { continue };
        stats.connected.fetch_add(1, Ordering::Relaxed);
        while let Ok((mut send, mut recv)) = conn.open_bi().await {
            let _ = send.write(&[0, 0, 1]).await;
            tokio::task::yield_now().await;
            let _ = (send.reset(7_u32.into()), recv.stop(7_u32.into()));
            if stats.streams.fetch_add(1, Ordering::Relaxed).is_multiple_of(64) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
    }
}

/// Attack: sends abandoned handshakes kept alive with PINGs, random Initial packets, and junk, from forged addresses.
fn packets(credentials: &Credentials, to: SocketAddr, stop: &AtomicBool, stats: &AttackStats) {
    let mut generator = InitialGenerator::new(credentials.anonymous.clone());
    let mut forgers: Vec<RawSocket> = (20..28).map(RawSocket::bind).collect();
    let mut round = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        for (forger, number) in forgers.iter_mut().zip(0..) {
            round += 1;
            forger.send(to, &generator.initial(to, &credentials.name));
            forger.send(to, &garbage_initial(round * 64 + number));
            let junk: Vec<u8> = (0..(round % 1400)).map(|at| (at.wrapping_mul(round) >> 3) as u8).collect();
            forger.send(to, &junk);
            forger.drain();
            stats.packets.fetch_add(3, Ordering::Relaxed);
        }
        for (ping, number) in generator.pings(64).iter().zip(0..) {
            let which: usize = number % forgers.len();
            forgers[which].send(to, ping);
        }
        thread::sleep(Duration::from_millis(10));
    }
}

/// Runs several attacks of `transport/tests/hostile` against all three agents while five clients append. Every append
/// is acknowledged, the term does not change, memory stays bounded, all file descriptors are released, and the cluster
/// keeps serving.
#[test]
fn dos_attacks_cost_bounded_memory_and_do_not_disrupt_appends() {
    let mut cluster = Cluster::new();
    let config = cluster.path("patient.toml");
    fs::write(&config, LONG_TIMEOUTS_CONFIG).unwrap();
    let config = config.to_str().unwrap();
    cluster.start("n1", &["--bootstrap", "--config", config]);
    let seed = cluster.addr("n1").to_string();
    for name in ["n2", "n3"] {
        cluster.start(name, &["--join", &seed, "--config", config]);
    }
    cluster.wait_group(3, 0);
    let credentials = Credentials::of(&cluster);
    let load = Load::on(&cluster, 5);
    load.wait_ack_after(Instant::now());
    let term = cluster.status("n1").unwrap().term;
    let names = cluster.running();
    let usages = || -> BTreeMap<String, (u64, usize)> {
        names.iter().map(|name| (name.clone(), resource_usage(cluster.pid(name)))).collect()
    };
    let before = usages();
    let attacks: Vec<_> = names.iter().map(|name| Attack::on(&credentials, cluster.addr(name))).collect();
    let (started, mut peak) = (Instant::now(), before.clone());
    let mut slowest = Duration::ZERO;
    while started.elapsed() < ATTACK_DURATION {
        let sent_at = Instant::now();
        load.wait_ack_after(sent_at);
        slowest = slowest.max(sent_at.elapsed());
        for (name, (resident, open)) in usages() {
            let so_far = peak.get_mut(&name).unwrap();
            *so_far = (so_far.0.max(resident), so_far.1.max(open));
        }
        thread::sleep(Duration::from_millis(50));
    }
    let stats: Vec<_> = attacks.into_iter().map(Attack::end).collect();
    let history = load.stop(&cluster);
    wait_until("the descriptors are back", || {
        let now = usages();
        names.iter().all(|name| now[name].1 <= before[name].1 + EXTRA_DESCRIPTORS_MAX).then_some(())
    });
    let after = usages();
    for (name, stats) in names.iter().zip(&stats) {
        println!(
            "figure: {name}: resident KiB / descriptors before {:?}, at most {:?}, after {:?}; {stats:?}",
            before[name], peak[name], after[name]
        );
    }
    let summary = history::verify(&cluster, &names, &history);
    println!("figure: {summary:?}, the slowest wait for an ack {slowest:?}");
    assert_eq!((summary.unknown, summary.not_applied), (0, 0), "every append was acked");
    for name in &names {
        assert_eq!(cluster.status(name).unwrap().term, term, "{name} saw another term");
        let grown = peak[name].0.saturating_sub(before[name].0);
        assert!(grown <= GROWTH_MAX, "{name} grew by {grown} KiB");
        // Any kind of flood produces only a few log lines.
        let lines = cluster.log(name).lines().filter(|line| line.contains("refused")).count();
        assert!(lines <= 150, "{lines} lines about refusals in the log of {name}");
    }
    for stats in &stats {
        let counts =
            [&stats.handshakes, &stats.packets, &stats.connected, &stats.streams, &stats.requests, &stats.dripped];
        assert!(
            counts.iter().all(|count| count.load(Ordering::Relaxed) > 0),
            "a part of the storm did not happen: {stats:?}"
        );
    }
}
