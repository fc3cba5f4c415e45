//! Attacks by peers that have no certificate or never present one: half-open handshakes, spoofed addresses and floods.
//! (Threat table rows 12, 14 and 15; rows 1 to 6 are in `tests/trust.rs`.)

use std::assert_matches;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_certs::{Role, Tls, Verdict};
use quorate_transport::rpc::RpcClient;
use quorate_transport::{Code, Endpoint, Limits};

use super::honest_pair::HonestPair;
use super::raw::{InitialGenerator, RawSocket};
use super::raw_peer::{PEER, close_code};
use crate::common::{Agent, PersistentState, TestPki, options, with_timeout};

/// Returns `127.0.0.host`. These tests use IPv4 because its loopback range has many addresses.
fn v4(host: u8) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::new(127, 0, 0, host), 0))
}

pub fn agent_at(pki: &TestPki, name: &str, host: u8, limits: Limits) -> Agent {
    let mut disk = PersistentState::new(name);
    let mut options = options(pki.agent(name), &mut disk, v4(host));
    options.limits = Limits { refusals_quiet: Duration::ZERO, ..limits };
    Agent::from_options(options)
}

/// Returns a TLS client configuration that trusts the cluster and presents no certificate.
pub fn anonymous_client_config(pki: &TestPki, alpn: &[u8]) -> rustls::ClientConfig {
    let mut tls = rustls::ClientConfig::builder_with_provider(quorate_certs::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(pki.agent("x").roots())
        .with_no_client_auth();
    tls.alpn_protocols = vec![alpn.to_vec()];
    tls
}

fn client_endpoint_at(host: u8) -> quinn::Endpoint {
    quinn::Endpoint::client(v4(host)).unwrap()
}

fn quic_client_config(tls: rustls::ClientConfig) -> quinn::ClientConfig {
    quinn::ClientConfig::new(Arc::new(quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap()))
}

/// Starts a thousand handshakes that never complete, and keeps them alive with PINGs in Initial packets. These
/// handshakes occupy at most a quarter of the handshake slots. Further attempts get a QUIC Retry (address validation),
/// which the attacker never answers. Agents and clients can still connect, and each half-open handshake times out and
/// leaves no state.
#[tokio::test]
async fn half_open_handshakes_occupy_at_most_a_quarter_of_slots_until_they_time_out() {
    let pki = TestPki::new();
    let limits = Limits { handshakes_max: 16, handshake_deadline: Duration::from_millis(600), ..Limits::default() };
    let share = limits.handshakes_max / 4;
    let attacked = agent_at(&pki, "attacked", 1, limits);
    let pair = HonestPair::from_agents(attacked, agent_at(&pki, "honest", 10, Limits::default())).await;
    let mut initials = InitialGenerator::new(anonymous_client_config(&pki, PEER));
    let mut forger = RawSocket::bind(2);
    let mut held = 0;
    for _ in 0..50 {
        for _ in 0..20 {
            let initial = initials.initial(pair.addr, &pki.cluster.agent_dns());
            forger.send(pair.addr, &initial);
        }
        for ping in &initials.pings(40) {
            forger.send(pair.addr, ping);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
        held = held.max(pair.endpoint.stats().handshakes);
        forger.drain();
    }
    assert!((1..=share).contains(&held), "{held} slots were held");
    assert!(pair.endpoint.stats().retries > 100, "{:?}", pair.endpoint.stats());
    // While the slots are held, another agent and a client connect immediately.
    let late = agent_at(&pki, "late", 11, Limits::default());
    late.endpoint.dial(pair.addr, None).await.unwrap();
    let client = RpcClient::new(&pki.client(Role::Read, "c"), "test", 0, Limits::default()).unwrap();
    client.connect(pair.addr, Duration::from_secs(5)).await.unwrap();
    pair.wait_until("the slots come back", || pair.endpoint.stats().handshakes == 0).await;
    forger.drain();
    println!(
        "sent {} bytes, heard {} in {} packets; {:?}",
        forger.sent,
        forger.received,
        forger.replies,
        pair.refused()
    );
    assert!(forger.received <= 3 * forger.sent);
    assert!(pair.refused().contains_key(&Code::Deadline));
    pair.wait_until("the connections are gone", || pair.endpoint.stats().connections <= 4).await;
    pair.assert_undisturbed().await;
}

/// An attacker sends Initial packets from spoofed addresses, including a real peer's. The agent answers with QUIC Retry
/// packets (address validation), without amplifying the traffic. The real peer at that address still connects
/// immediately.
#[tokio::test]
async fn spoofed_source_address_does_not_lock_out_real_peer() {
    let pki = TestPki::new();
    let limits = Limits { handshakes_max: 16, ..Limits::default() };
    let pair =
        HonestPair::from_agents(agent_at(&pki, "attacked", 1, limits), agent_at(&pki, "honest", 10, Limits::default()))
            .await;
    let victim = agent_at(&pki, "victim", 3, Limits::default());
    let mut initials = InitialGenerator::new(anonymous_client_config(&pki, PEER));
    let mut forgers: Vec<RawSocket> = (2..=9).map(RawSocket::bind).collect();
    for round in 0..40 {
        for forger in &mut forgers {
            for _ in 0..4 {
                forger.send(pair.addr, &initials.initial(pair.addr, &pki.cluster.agent_dns()));
            }
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
        if round == 30 {
            let started = Instant::now();
            victim.endpoint.dial(pair.addr, None).await.unwrap();
            println!("the owner of a forged address got in after {:?}", started.elapsed());
        }
    }
    pair.wait_until("unauthenticated peers are sent retry packets", || pair.endpoint.stats().retries > 500).await;
    for forger in &mut forgers {
        forger.drain();
        assert!(forger.received <= 3 * forger.sent, "{}: {} for {}", forger.ip(), forger.received, forger.sent);
    }
    let (sent, received) = forgers.iter().fold((0, 0), |(s, r), forger| (s + forger.sent, r + forger.received));
    println!("{sent} bytes sent under eight addresses, {received} came back");
    // Spoofed packets must not cause any address to be refused.
    assert!(!pair.refused().contains_key(&Code::Busy), "{:?}", pair.refused());
    pair.assert_undisturbed().await;
}

/// An attacker whose source address has passed QUIC address validation opens as many connections as it can. It gets
/// only that address's share of the handshake slots, and another address can still connect.
#[tokio::test]
async fn validated_address_is_limited_to_its_share_of_handshakes() {
    let pki = TestPki::new();
    let limits = Limits { handshakes_max: 16, hello_deadline: Duration::from_secs(3), ..Limits::default() };
    let pair =
        HonestPair::from_agents(agent_at(&pki, "attacked", 1, limits), agent_at(&pki, "honest", 10, Limits::default()))
            .await;
    let port = client_endpoint_at(2);
    let evil = Tls::new(&pki.agent("evil")).unwrap();
    // Use a valid certificate and send no Hello message, so that each connection occupies its handshake slot until the
    // Hello timeout.
    let silent: Vec<_> = (0..60)
        .map(|_| {
            let config = quic_client_config(evil.client(PEER, &Verdict::new()).unwrap());
            port.connect_with(config, pair.addr, &pki.cluster.agent_dns()).unwrap()
        })
        .map(|connecting| tokio::spawn(async move { with_timeout(connecting).await }))
        .collect();
    let mut connected = Vec::new();
    let mut refused_count = 0;
    for task in silent {
        match task.await.unwrap() {
            Ok(conn) if conn.close_reason().is_none() => connected.push(conn),
            _ => refused_count += 1,
        }
    }
    // Of the 16 handshake slots, the attacker can take four before address validation is required, plus the four that
    // one validated address may use.
    assert!(pair.endpoint.stats().handshakes <= 8, "{:?}", pair.endpoint.stats());
    assert!(refused_count >= 52, "{refused_count} of 60 were turned away");
    let started = Instant::now();
    let late = agent_at(&pki, "late", 3, Limits::default());
    late.endpoint.dial(pair.addr, None).await.unwrap();
    println!("{refused_count} of 60 turned away; another address got in after {:?}", started.elapsed());
    for conn in &connected {
        assert_matches!(close_code(conn).await, Code::Deadline | Code::Busy);
    }
    pair.wait_until("the slots come back", || pair.endpoint.stats().handshakes == 0).await;
    pair.assert_undisturbed().await;
}

/// Handshakes that fail quickly are rate-limited too, and other peers can still connect.
#[tokio::test]
async fn flood_of_failing_handshakes_is_rate_limited() {
    let pki = TestPki::new();
    let limits = Limits { handshakes_per_address_per_second: 4, ..Limits::default() };
    let burst = 16;
    let pair =
        HonestPair::from_agents(agent_at(&pki, "attacked", 1, limits), agent_at(&pki, "honest", 10, Limits::default()))
            .await;
    let (port, config, started) =
        (client_endpoint_at(2), quic_client_config(anonymous_client_config(&pki, PEER)), Instant::now());
    let (mut processed, mut busy) = (0_u64, 0);
    while busy < 20 && started.elapsed() < crate::common::TEST_TIMEOUT {
        let name = pki.cluster.agent_dns();
        let batch: Vec<_> = (0..12)
            .map(|_| port.connect_with(config.clone(), pair.addr, &name).unwrap())
            .map(|connecting| {
                tokio::spawn(async move {
                    match with_timeout(connecting).await {
                        Ok(conn) => with_timeout(conn.closed()).await,
                        Err(error) => error,
                    }
                })
            })
            .collect();
        for one in batch {
            match one.await.unwrap() {
                quinn::ConnectionError::ConnectionClosed(close) if u64::from(close.error_code) == 0x02 => busy += 1,
                _ => processed += 1,
            }
        }
    }
    // Two rate limits bound the number of handshakes processed. Unvalidated addresses are allowed a burst of 64 and
    // then 16 per second. In addition, one validated address is allowed its own burst and then 4 per second.
    let seconds = started.elapsed().as_secs() + 1;
    println!("{processed} were judged and {busy} turned away within {seconds} s; {:?}", pair.refused());
    assert!(processed <= 64 + 16 * seconds + burst + 4 * seconds, "{processed} handshakes were made");
    assert!(busy > 0);
    let late = agent_at(&pki, "late", 3, Limits::default());
    late.endpoint.dial(pair.addr, None).await.unwrap();
    pair.assert_undisturbed().await;
}

/// Refused connections produce one log line per kind of refusal and source every ten seconds. Further refusals are only
/// counted.
#[tokio::test]
async fn repeated_refused_connections_produce_one_log_line() {
    let pki = TestPki::new();
    let mut disk = PersistentState::new("attacked");
    let attacked = Agent::from_options(options_with_default_limits(&pki, &mut disk));
    let pair = HonestPair::from_agents(attacked, agent_at(&pki, "honest", 10, Limits::default())).await;
    let (port, config) = (client_endpoint_at(2), quic_client_config(anonymous_client_config(&pki, PEER)));
    for _ in 0..50 {
        let connecting = port.connect_with(config.clone(), pair.addr, &pki.cluster.agent_dns()).unwrap();
        if let Ok(conn) = with_timeout(connecting).await {
            with_timeout(conn.closed()).await;
        }
    }
    pair.wait_until("all were refused", || pair.endpoint.stats().refused >= 50).await;
    assert_eq!(pair.refused()[&Code::AuthRequired].0, 1, "{:?}", pair.log_lines());
    assert_eq!(pair.endpoint.stats().refused_by_code[&Code::AuthRequired], 50);
    pair.assert_undisturbed().await;
}

fn options_with_default_limits(pki: &TestPki, disk: &mut PersistentState) -> quorate_transport::Options {
    let mut options = options(pki.agent("attacked"), disk, v4(1));
    options.limits = Limits::default();
    options
}

/// A connection gets only a small flow control window and few streams until it completes the application handshake.
#[tokio::test]
async fn flow_control_window_is_small_before_handshake() {
    let pki = TestPki::new();
    let pair = HonestPair::start(&pki, Limits::default()).await;
    let conn = super::raw_peer::raw_connect(&pki, pair.addr, PEER).await;
    let (mut send, _recv) = conn.open_bi().await.unwrap();
    // Write as much data as flow control allows, without completing the handshake.
    let written = async {
        let mut written = 0;
        while let Ok(bytes) = send.write(&[0; 16 * 1024]).await {
            written += bytes;
        }
        written
    };
    let written = tokio::select! {
        written = written => written,
        _ = async { conn.closed().await } => 0,
    };
    println!("{written} bytes went in; {}", close_code(&conn).await);
    assert!(written <= 128 * 1024, "{written} bytes went in");
    let streams = count_openable_streams(&conn).await;
    assert!(streams <= 2, "{streams} streams");
    pair.assert_undisturbed().await;
}

/// Returns the number of streams that can be opened concurrently.
async fn count_openable_streams(conn: &quinn::Connection) -> usize {
    let mut streams = Vec::new();
    loop {
        match tokio::time::timeout(Duration::from_millis(50), conn.open_bi()).await {
            Ok(Ok(stream)) => streams.push(stream),
            _ => return streams.len(),
        }
    }
}

/// Pins the initial values of `Stats`, so that a change in their meaning is noticed.
#[tokio::test]
async fn endpoint_stats_start_at_zero() {
    let pki = TestPki::new();
    let agent = Agent::start(&pki, "a");
    let endpoint: &Endpoint = &agent.endpoint;
    let stats = endpoint.stats();
    assert_eq!((stats.handshakes, stats.places, stats.retries, stats.refused), (0, 0, 0, 0));
    assert_eq!((stats.guests, stats.guest_window_bytes, stats.guest_streams), (0, 0, 0));
    assert_eq!((stats.agents, stats.frame_bytes, stats.guest_frame_bytes), (0, 0, 0));
}
