//! Tests of stream floods, clients that never read, and stream data with gaps that are never filled. (Threat table rows
//! 12 and 13.)

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};
use quorate_certs::Role;
use quorate_transport::Limits;
use quorate_transport::rpc::{self, RpcClient};

use super::frames::{raw_rpc_client, rpc_handshake};
use super::honest_pair::HonestPair;
use super::raw_peer::{PEER, RawPeer, raw_connect_with};
use crate::common::{TestPki, loopback, with_timeout};

/// A client that holds the maximum number of idle or unfinished streams cannot open more, and another client is still
/// served.
#[tokio::test]
async fn client_cannot_open_streams_beyond_limit() {
    let pki = TestPki::new();
    let mut pair = HonestPair::start(&pki, Limits::default()).await;
    let client = raw_rpc_client(&pki, pair.addr).await;
    let max = Limits::default().streams_max as usize;
    let mut held = Vec::new();
    loop {
        match tokio::time::timeout(Duration::from_millis(200), client.open_bi()).await {
            Ok(Ok((mut send, recv))) => {
                if held.len() % 2 == 0 {
                    send.write_all(&[0]).await.unwrap();
                }
                held.push((send, recv));
            }
            Ok(Err(error)) => panic!("{error}"),
            Err(_) => break,
        }
        assert!(held.len() <= max, "more than {max} streams");
    }
    // The handshake stream may still count against the limit.
    assert!(held.len() + 1 >= max, "{}", held.len());
    let other = RpcClient::new(&pki.client(Role::Read, "other"), "test", 0, Limits::default()).unwrap();
    let connection = other.connect(pair.addr, crate::common::TEST_TIMEOUT).await.unwrap();
    let mut request_stream = connection.open().await.unwrap();
    request_stream.send(vec![Bytes::from_static(b"hello")]).await.unwrap();
    let served = async {
        loop {
            let mut stream = pair.streams.recv().await.unwrap();
            if stream.who.name().as_str() == "other" {
                return stream.recv().await;
            }
        }
    };
    assert_eq!(with_timeout(served).await.unwrap().unwrap(), "hello");
    pair.assert_undisturbed().await;
}

/// Rapidly opening and resetting streams keeps the stream count bounded and does not affect the honest agents.
#[tokio::test]
async fn rapid_stream_open_and_reset_leaks_no_streams() {
    let pki = TestPki::new();
    let mut pair = HonestPair::start(&pki, Limits::default()).await;
    let client = raw_rpc_client(&pki, pair.addr).await;
    let flood = async {
        for _ in 0..3_000 {
            let (mut send, mut recv) = client.open_bi().await.unwrap();
            let _ = send.write(&[0, 0]).await;
            // Yield, so that the agent sees some streams before they are reset.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            let _ = send.reset(quinn::VarInt::from_u32(7));
            let _ = recv.stop(quinn::VarInt::from_u32(7));
        }
    };
    let mut peak = 0;
    let stats = || pair.endpoint.stats();
    let mut flood = std::pin::pin!(flood);
    loop {
        tokio::select! {
            () = &mut flood => break,
            Some(stream) = pair.streams.recv() => drop(stream),
            () = tokio::time::sleep(Duration::from_millis(5)) => peak = peak.max(stats().guest_streams),
        }
    }
    while pair.streams.try_recv().is_ok() {}
    println!("at most {peak} streams at one time");
    assert!(peak <= Limits::default().client_streams_max);
    pair.wait_for_heartbeats(10).await;
    while pair.streams.try_recv().is_ok() {}
    pair.wait_until("no stream is left", || pair.endpoint.stats().guest_streams <= 1).await;
    assert!(client.close_reason().is_none());
    pair.assert_undisturbed().await;
}

/// The stream limit of an identity applies across all its connections, and does not affect other identities.
#[tokio::test]
async fn streams_per_identity_are_limited_across_connections() {
    let pki = TestPki::new();
    let limits = Limits { client_streams_max: 20, guest_streams_max: 30, ..Limits::default() };
    let mut pair = HonestPair::start(&pki, limits).await;
    let mut held = Vec::new();
    for _ in 0..4 {
        let conn = raw_rpc_client(&pki, pair.addr).await;
        for _ in 0..10 {
            let (mut send, recv) = conn.open_bi().await.unwrap();
            send.write_all(&[0]).await.unwrap();
            held.push((send, recv));
        }
    }
    let mut served = Vec::new();
    while served.len() < 20 {
        served.push(with_timeout(pair.streams.recv()).await.unwrap());
    }
    pair.wait_for_heartbeats(10).await;
    assert!(pair.streams.try_recv().is_err(), "a stream beyond the bound");
    assert_eq!(pair.endpoint.stats().guest_streams, 20);
    let other = RpcClient::new(&pki.client(Role::Read, "other"), "test", 0, Limits::default()).unwrap();
    let connection = other.connect(pair.addr, crate::common::TEST_TIMEOUT).await.unwrap();
    let mut request_stream = connection.open().await.unwrap();
    request_stream.send(vec![Bytes::from_static(b"hello")]).await.unwrap();
    assert_eq!(with_timeout(pair.streams.recv()).await.unwrap().who.name().as_str(), "other");
    // When the agent drops one of the accepted streams, it accepts one of those that were waiting.
    served.truncate(19);
    with_timeout(pair.streams.recv()).await.unwrap();
    pair.assert_undisturbed().await;
}

/// A client advertises a huge receive window and then neither reads nor acknowledges anything. The server buffers no
/// more than the server's own send window; after that, its writes wait.
#[tokio::test]
async fn buffering_for_non_reading_client_is_bounded_by_send_window() {
    let pki = TestPki::new();
    let mut pair = HonestPair::start(&pki, Limits::default()).await;
    let (port, lossy) = lossy_endpoint(usize::MAX, 1);
    let mut transport = quinn::TransportConfig::default();
    let all = quinn::VarInt::from_u32(1 << 30);
    transport.stream_receive_window(all).receive_window(all);
    let client = raw_connect_with(&port, &pki, pair.addr, rpc::ALPN, transport).await;
    rpc_handshake(&client).await;
    let (mut send, _recv) = client.open_bi().await.unwrap();
    send.write_all(&[0, 0, 0, 1, 7]).await.unwrap();
    let mut stream = pair.streams.recv().await.unwrap();
    with_timeout(stream.recv()).await.unwrap();
    let granted = pair.endpoint.stats().guest_window_bytes;
    lossy.armed.store(true, Ordering::Relaxed);
    let mut written = 0;
    loop {
        let sending = stream.send(vec![Bytes::from(vec![0; 64 * 1024])]);
        match tokio::time::timeout(Duration::from_millis(500), sending).await {
            Ok(sent) => sent.unwrap(),
            Err(_) => break,
        }
        written += 64 * 1024;
        assert!(written < 64 << 20, "there is no bound");
    }
    println!("{written} bytes were taken for one who does not read; its window is {granted}");
    assert!(written as u64 <= granted + (64 << 10), "{written} bytes, {granted} granted");
    pair.assert_undisturbed().await;
}

/// A socket that, once armed, drops all packets longer than `max_len` and one in `drop_every` of the others.
#[derive(Debug)]
struct LossySocket {
    inner: Arc<dyn AsyncUdpSocket>,
    armed: AtomicBool,
    sent: AtomicUsize,
    max_len: usize,
    drop_every: usize,
}

fn lossy_endpoint(max_len: usize, drop_every: usize) -> (quinn::Endpoint, Arc<LossySocket>) {
    let udp = std::net::UdpSocket::bind(loopback()).unwrap();
    let inner = TokioRuntime.wrap_udp_socket(udp).unwrap();
    let lossy =
        Arc::new(LossySocket { inner, armed: AtomicBool::new(false), sent: AtomicUsize::new(0), max_len, drop_every });
    let config = quinn::EndpointConfig::default();
    let port = quinn::Endpoint::new_with_abstract_socket(config, None, lossy.clone(), Arc::new(TokioRuntime)).unwrap();
    (port, lossy)
}

impl AsyncUdpSocket for LossySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.inner.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit) -> io::Result<()> {
        let is_long = transmit.contents.len() > self.max_len;
        let lost = is_long || self.sent.fetch_add(1, Ordering::Relaxed).is_multiple_of(self.drop_every);
        if self.armed.load(Ordering::Relaxed) && lost {
            return Ok(());
        }
        self.inner.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.inner.poll_recv(cx, bufs, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

/// Sends thousands of one-byte stream fragments with gaps between them. The agent closes the connection before the
/// fragments cost it more than a few hundred bytes of memory each. Other peers are unaffected.
#[tokio::test]
async fn stream_fragmentation_attack_closes_connection() {
    let pki = TestPki::new();
    let pair = HonestPair::start(&pki, Limits::default()).await;
    // Drop all long packets, which carry the retransmissions, and every second short one.
    let (port, lossy) = lossy_endpoint(60, 2);
    let mut transport = quinn::TransportConfig::default();
    transport
        .congestion_controller_factory(Arc::new(FixedWindowFactory))
        .mtu_discovery_config(None)
        .packet_threshold(100_000);
    let conn = raw_connect_with(&port, &pki, pair.addr, PEER, transport).await;
    let (_, pkcs8) = quorate_transport::NodeKey::generate().unwrap();
    let evil = RawPeer::from_connection(&pki, pair.addr, conn, &pkcs8);
    let (mut send, _recv) = evil.handshake().await;
    // Announce a 4 MiB frame. To tolerate slow links, the agent waits a minute for a frame of this size, as long as
    // bytes keep arriving.
    send.write_all(&(4_u32 << 20).to_be_bytes()).await.unwrap();
    pair.wait_for_heartbeats(5).await;
    lossy.armed.store(true, Ordering::Relaxed);
    let mut written = 0;
    while evil.conn.close_reason().is_none() && written < 20_000 {
        if send.write(&[7]).await.is_err() {
            break;
        }
        written += 1;
        // Yield, so that each byte is sent in its own packet.
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
    }
    let error = with_timeout(evil.conn.closed()).await;
    println!("after {written} fragments: {error}");
    // The agent closed the connection: either quinn detected too many gaps, or the frame timed out.
    assert!(!matches!(error, quinn::ConnectionError::TimedOut | quinn::ConnectionError::LocallyClosed), "{error}");
    pair.wait_until("it is gone", || pair.endpoint.stats().frame_bytes == 0).await;
    pair.assert_undisturbed().await;
}

/// Builds congestion controllers that ignore packet loss.
#[derive(Debug)]
struct FixedWindowFactory;

impl quinn::congestion::ControllerFactory for FixedWindowFactory {
    fn build(self: Arc<Self>, _now: std::time::Instant, _mtu: u16) -> Box<dyn quinn::congestion::Controller> {
        Box::new(FixedWindow)
    }
}

#[derive(Debug, Clone)]
struct FixedWindow;

impl quinn::congestion::Controller for FixedWindow {
    fn on_congestion_event(
        &mut self,
        _now: std::time::Instant,
        _sent: std::time::Instant,
        _is_persistent_congestion: bool,
        _lost_bytes: u64,
    ) {
    }

    fn on_mtu_update(&mut self, _new_mtu: u16) {}

    fn window(&self) -> u64 {
        1 << 30
    }

    fn clone_box(&self) -> Box<dyn quinn::congestion::Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        1 << 30
    }

    fn into_any(self: Box<Self>) -> Box<dyn std::any::Any> {
        self
    }
}
