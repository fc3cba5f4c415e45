//! Tests of streams that share a connection or an endpoint: responses during a bulk transfer, frames that wait for the
//! receive budget, and flushing on close.

use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use crate::common::relay::Relay;
use crate::common::{Agent, PersistentState, TestPki, options, with_timeout};
use bytes::Bytes;
use quorate_certs::Role;
use quorate_transport::rpc::{RpcClient, RpcConnection, RpcStream};
use quorate_transport::{Code, Event, Limits, Refused};

const KIB: usize = 1024;

fn v4() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

fn agent(pki: &TestPki, name: &str, limits: Limits) -> Agent {
    let mut disk = PersistentState::new(name);
    let options = options(pki.agent(name), &mut disk, v4());
    Agent::from_options(quorate_transport::Options { limits, ..options })
}

async fn connect(pki: &TestPki, addr: SocketAddr) -> RpcConnection {
    let client = RpcClient::new(&pki.client(Role::Append, "ci"), "test", 0, Limits::default()).unwrap();
    client.connect(addr, Duration::from_secs(10)).await.unwrap()
}

/// Opens a stream by sending one frame, and returns its client and agent ends.
async fn open(connection: &RpcConnection, agent: &mut Agent) -> (RpcStream, RpcStream) {
    let mut client_end = connection.open().await.unwrap();
    client_end.send(vec![Bytes::from_static(b"hello")]).await.unwrap();
    let mut agent_end = agent
        .wait_for_event(|event| match event {
            Event::Rpc(stream) => Some(*stream),
            _ => None,
        })
        .await;
    with_timeout(agent_end.recv()).await.unwrap().unwrap();
    (client_end, agent_end)
}

/// A response is sent without waiting, even though a background stream has filled the connection's send window.
#[tokio::test]
async fn response_is_not_blocked_when_bulk_stream_fills_send_window() {
    let pki = TestPki::new();
    let mut agent = agent(&pki, "a1", Limits::default());
    let relay = Relay::start(agent.addr).await;
    let connection = connect(&pki, relay.addr).await;
    let (mut reading, background) = open(&connection, &mut agent).await;
    let (mut requester, mut responder) = open(&connection, &mut agent).await;
    let (_, mut background) = background.split();
    background.in_background();
    relay.paused.send_replace(true);
    let chunk = Bytes::from(vec![7; 256 * KIB]);
    let mut sending = pin!(async { while background.send(vec![chunk.clone()]).await.is_ok() {} });
    // One poll writes until the send window is full.
    assert!(sending.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    with_timeout(responder.send(vec![Bytes::from_static(b"answer")])).await.unwrap();

    relay.paused.send_replace(false);
    let await_response = async {
        // Keep the background stream sending and being read while waiting for the response.
        tokio::select! {
            response = requester.recv() => response,
            () = sending => panic!("the tail ended"),
            () = async { while reading.recv().await.is_ok() {} } => panic!("the tail broke"),
        }
    };
    assert_eq!(&with_timeout(await_response).await.unwrap().unwrap()[..], b"answer");
}

/// A response on a finished stream reaches the client even if the agent closes its endpoint right afterwards.
#[tokio::test]
async fn finished_response_is_delivered_before_endpoint_closes() {
    let pki = TestPki::new();
    for bytes in [100, 64 * KIB, 1024 * KIB] {
        let mut agent = agent(&pki, "a1", Limits::default());
        let connection = connect(&pki, agent.addr).await;
        let (mut requester, responder) = open(&connection, &mut agent).await;
        let closing = tokio::spawn(async move {
            let (_, mut send) = responder.split();
            send.send(vec![Bytes::from(vec![7; bytes])]).await.unwrap();
            send.finish().await.unwrap();
            agent.endpoint.close(&Refused::new(Code::GoingAway, "the agent stops")).await;
        });
        let response = with_timeout(requester.recv()).await;
        assert_eq!(response.unwrap().unwrap().len(), bytes);
        closing.await.unwrap();
    }
}

/// Closing an endpoint first delivers the frames queued for peers, although frames have no application-level
/// acknowledgement.
#[tokio::test]
async fn queued_peer_frames_are_delivered_before_endpoint_closes() {
    let pki = TestPki::new();
    let (sender, mut receiver) = (agent(&pki, "a1", Limits::default()), agent(&pki, "b2", Limits::default()));
    with_timeout(sender.endpoint.dial(receiver.addr, Some(receiver.node))).await.unwrap();
    receiver.wait_peer_up().await;
    for _ in 0..8 {
        sender.endpoint.send(receiver.node, Bytes::from(vec![7; 256 * KIB])).unwrap();
    }
    let closing = tokio::spawn(async move { sender.endpoint.close(&Refused::new(Code::GoingAway, "it stops")).await });
    for _ in 0..8 {
        assert_eq!(receiver.next_frame().await.1.len(), 256 * KIB);
    }
    assert!(receiver.wait_peer_down().await.to_string().contains("it stops"));
    closing.await.unwrap();
}

/// A large frame does not time out while it waits for receive budget (memory for incoming frames) that an earlier frame
/// still occupies.
#[tokio::test]
async fn frame_waiting_for_receive_budget_does_not_time_out() {
    let pki = TestPki::new();
    let max = 128 * KIB;
    let limits = Limits {
        rpc_frame_bytes_max: max,
        peer_frame_bytes_max: max,
        bulk_frame_bytes_max: max,
        exchange_bytes_max: max,
        client_frames_bytes_max: max + KIB,
        ..Limits::default()
    };
    let mut agent = agent(&pki, "a1", limits);
    let connection = connect(&pki, agent.addr).await;
    let (mut one, mut held) = open(&connection, &mut agent).await;
    let (mut two, mut waits) = open(&connection, &mut agent).await;
    let frame = Bytes::from(vec![7; 100 * KIB]);
    one.send(vec![frame.clone()]).await.unwrap();
    with_timeout(held.recv()).await.unwrap().unwrap();
    two.send(vec![frame.clone()]).await.unwrap();
    two.finish().await.unwrap();
    {
        let mut reading = pin!(waits.recv());
        // Poll a few times, until the start of the second frame has arrived.
        for _ in 0..3 {
            assert!(tokio::time::timeout(Duration::from_millis(20), reading.as_mut()).await.is_err());
        }
        // Advance past the timeout for a frame of this size, but not past QUIC's idle timeout.
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(10)).await;
        tokio::time::resume();
        assert!(tokio::time::timeout(Duration::from_millis(20), reading.as_mut()).await.is_err());
    }
    drop(held);
    assert_eq!(with_timeout(waits.recv()).await.unwrap().unwrap(), frame);
}

#[tokio::test]
async fn dial_error_explains_invalid_address() {
    let pki = TestPki::new();
    let addrs = [
        ("127.0.0.1:0", "port 0"),
        ("[::1]:0", "port 0"),
        ("[::]:7373", "all addresses of a machine"),
        ("0.0.0.0:7373", "all addresses of a machine"),
    ];
    // Test a dual-stack socket too, since it treats IPv4 addresses as IPv4-mapped IPv6.
    for bind in ["[::]:0", "127.0.0.1:0"] {
        let agent = Agent::boot(&pki, &mut PersistentState::new("a1"), bind.parse().unwrap());
        for (addr, why) in addrs {
            let error = agent.endpoint.dial(addr.parse().unwrap(), None).await.unwrap_err().to_string();
            assert!(error.contains(why), "{addr} from {bind}: {error}");
        }
    }
}

/// A dual-stack agent reports a refused IPv4 peer with a plain IPv4 address, not an IPv4-mapped one.
#[tokio::test]
async fn refused_ipv4_peer_is_reported_with_plain_ipv4_address() {
    let pki = TestPki::new();
    let mut disk = PersistentState::new("a1");
    let options = options(pki.agent("a1"), &mut disk, "[::]:0".parse().unwrap());
    let limits = Limits { connections_max: 1, connections_reserved: 0, ..options.limits.clone() };
    let mut agent = Agent::from_options(quorate_transport::Options { limits, ..options });
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, agent.addr.port()));
    let _held = connect(&pki, addr).await;
    let client = RpcClient::new(&pki.client(Role::Read, "late"), "test", 0, Limits::default()).unwrap();
    client.connect(addr, Duration::from_secs(10)).await.unwrap_err();
    let from = agent
        .wait_for_event(|event| match event {
            Event::Refused { from, .. } => Some(from),
            _ => None,
        })
        .await;
    assert!(from.is_ipv4(), "{from}");
}

#[tokio::test]
async fn idle_timeout_of_a_bulk_connection_is_a_loss_only_with_unacknowledged_frames() {
    let pki = TestPki::new();
    let never = Duration::from_mins(10);
    let limits = Limits { rpc_idle: Duration::from_secs(3), peer_unanswered: never, ..Limits::default() };
    let mut a = agent(&pki, "a", limits);
    let mut b = agent(&pki, "b", Limits::default());
    let relay = Relay::start(b.addr).await;
    a.endpoint.dial(relay.addr, None).await.unwrap();
    let frame = [Bytes::from_static(b"frame")];
    let is_bulk_frame = |event| matches!(event, Event::BulkFrame { .. }).then_some(());

    a.endpoint.send_bulk(b.node, &frame).unwrap();
    b.wait_for_event(is_bulk_frame).await;
    with_timeout(async {
        while a.endpoint.stats().links.iter().any(|link| link.bulk) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    b.endpoint.send_parts(a.node, &frame).unwrap();
    a.wait_for_event(|event| {
        assert!(!matches!(event, Event::FramesLost { .. }), "the frame had arrived");
        matches!(event, Event::PeerFrame { .. }).then_some(())
    })
    .await;

    a.endpoint.send_bulk(b.node, &frame).unwrap();
    b.wait_for_event(is_bulk_frame).await;
    relay.paused.send_replace(true);
    a.endpoint.send_bulk(b.node, &frame).unwrap();
    a.wait_for_event(|event| matches!(event, Event::FramesLost { bulk: true, .. }).then_some(())).await;
}

/// Only the sender learns that its dial has failed. If it dropped a response, the peer would wait for it in vain.
#[tokio::test]
async fn bulk_frames_use_the_peers_connection_if_the_dial_fails() {
    let pki = TestPki::new();
    let limits = Limits { peer_unanswered: Duration::from_mins(10), ..Limits::default() };
    let (mut a, mut b) = (agent(&pki, "a", limits.clone()), agent(&pki, "b", limits));
    let relay = Relay::start(b.addr).await;
    a.endpoint.dial(relay.addr, None).await.unwrap();
    b.wait_peer_up().await;
    let bulk_frame = |event| match event {
        Event::BulkFrame { bytes, .. } => Some(bytes),
        _ => None,
    };

    // The dial of `a` goes through the paused relay, and times out. The dial of `b` bypasses the relay.
    relay.paused.send_replace(true);
    a.endpoint.send_bulk(b.node, &[Bytes::from_static(b"entries")]).unwrap();
    b.endpoint.keep(a.node, a.addr);
    b.endpoint.send_bulk(a.node, &[Bytes::from_static(b"request")]).unwrap();
    assert_eq!(a.wait_for_event(bulk_frame).await, "request");
    a.endpoint.send_bulk(b.node, &[Bytes::from_static(b"response")]).unwrap();

    assert_eq!(b.wait_for_event(bulk_frame).await, "entries");
    assert_eq!(b.wait_for_event(bulk_frame).await, "response");
}
