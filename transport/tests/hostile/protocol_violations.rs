//! Tests of authenticated peers that violate the protocol. Each violation gets the right close code and does not affect
//! other peers.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_certs::{Role, Tls, Verdict};
use quorate_transport::rpc::{self, RpcClient};
use quorate_transport::{Code, DialError, Event, Limits, NodeId, NodeKey, node_id};

use super::frames::send_rpc_hello;
use super::raw_peer::{PEER, RawPeer, close_code, framed, raw_connect, raw_connect_from};
use crate::common::{self, Agent, TestPki, loopback, with_timeout};

/// An independent implementation of the documented handshake is accepted as a peer.
#[tokio::test]
async fn independent_handshake_implementation_is_accepted_as_peer() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let evil = RawPeer::new(&pki, a.addr).await;
    let (mut send, mut recv) = evil.handshake().await;
    let info = a.wait_peer_up().await;
    assert_eq!(Some(info.node), node_id(&evil.hello.key));
    send.write_all(&framed(b"hi")).await.unwrap();
    assert_eq!(a.next_frame().await, (info.node, Bytes::from_static(b"hi")));
    a.endpoint.send(info.node, Bytes::from_static(b"yo")).unwrap();
    let mut received = [0; 6];
    with_timeout(recv.read_exact(&mut received)).await.unwrap();
    assert_eq!(received, *b"\0\0\0\x02yo");
}

#[tokio::test]
async fn invalid_peer_frame_closes_connection() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let over = u32::try_from(Limits::default().peer_frame_bytes_max + 1).unwrap();
    let cases: [(&[u8], Code); 3] = [
        (&[0; 4], Code::Malformed),
        (&over.to_be_bytes(), Code::FrameTooLarge),
        (&u32::MAX.to_be_bytes(), Code::FrameTooLarge),
    ];
    for (bytes, expected) in cases {
        let evil = RawPeer::new(&pki, a.addr).await;
        let (mut send, _recv) = evil.handshake().await;
        a.wait_peer_up().await;
        send.write_all(bytes).await.unwrap();
        assert_eq!(close_code(&evil.conn).await, expected);
        let reason = a.wait_peer_down().await;
        assert_matches!(&reason, quorate_transport::Reason::Local(why) if why.code == expected, "{reason}");
    }
    let evil = RawPeer::new(&pki, a.addr).await;
    let (mut send, _recv) = evil.handshake().await;
    a.wait_peer_up().await;
    send.write_all(&framed(b"cut off")[..8]).await.unwrap();
    send.finish().unwrap();
    assert_eq!(close_code(&evil.conn).await, Code::Malformed);
}

/// A frame of exactly the maximum size is delivered, and a larger one fails at the sender.
#[tokio::test]
async fn frame_at_size_limit_is_delivered() {
    let pki = TestPki::new();
    let limits = Limits { peer_frame_bytes_max: 300_000, ..Limits::default() };
    let mut a = Agent::with_limits(&pki, "a", limits.clone());
    let b = Agent::with_limits(&pki, "b", limits);
    b.endpoint.dial(a.addr, None).await.unwrap();
    b.endpoint.send(a.node, Bytes::from(vec![1; 300_000])).unwrap();
    assert_eq!(a.next_frame().await.1.len(), 300_000);
    assert!(b.endpoint.send(a.node, Bytes::from(vec![1; 300_001])).is_err());
}

/// A peer that completes TLS and then sends no Hello message times out, on every protocol.
#[tokio::test]
async fn incomplete_handshake_times_out() {
    let pki = TestPki::new();
    let limits = Limits { hello_deadline: Duration::from_millis(200), ..Limits::default() };
    let mut a = Agent::with_limits(&pki, "a", limits);
    for alpn in [PEER, b"quorate-bulk/1", rpc::ALPN] {
        let conn = raw_connect(&pki, a.addr, alpn).await;
        assert_eq!(close_code(&conn).await, Code::Deadline);
        assert_eq!(a.next_refusal().await.0.code, Code::Deadline);
        // A partial length prefix times out as well.
        let conn = raw_connect(&pki, a.addr, alpn).await;
        let (mut send, _recv) = conn.open_bi().await.unwrap();
        send.write_all(&[0, 0]).await.unwrap();
        assert_eq!(close_code(&conn).await, Code::Deadline);
    }
    // A peer that sends Hello but never the final Ready message times out, and is never reported as connected.
    let evil = RawPeer::new(&pki, a.addr).await;
    let _streams = evil.send_on_new_stream(&evil.hello_frame()).await;
    assert_eq!(close_code(&evil.conn).await, Code::Deadline);
    assert!(a.endpoint.peers().is_empty());
    while let Some(event) = a.events.try_recv() {
        assert!(!matches!(event, Event::PeerUp(_)));
    }
}

#[tokio::test]
async fn oversized_hello_is_rejected() {
    let pki = TestPki::new();
    let a = Agent::start(&pki, "a");
    for alpn in [PEER, rpc::ALPN] {
        let conn = raw_connect(&pki, a.addr, alpn).await;
        let (mut send, _recv) = conn.open_bi().await.unwrap();
        send.write_all(&framed(&vec![1; Limits::default().hello_bytes_max + 1])).await.unwrap();
        assert_eq!(close_code(&conn).await, Code::FrameTooLarge);
    }
}

/// A Hello message is rejected in three cases: the sender cannot sign with the key that the message names, the message
/// claims another agent's name, or the message is replayed from another connection.
#[tokio::test]
async fn forged_or_replayed_hello_message_is_rejected() {
    let pki = TestPki::new();
    let (mut a, mut b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    b.endpoint.dial(a.addr, None).await.unwrap();
    a.wait_peer_up().await;
    let evil_key = NodeKey::generate().unwrap().0;
    let mut evil = RawPeer::new(&pki, a.addr).await;
    evil.hello.key = serde_bytes::ByteArray::new(evil_key.public());
    let _streams = evil.send_on_new_stream(&evil.hello_frame()).await;
    assert_eq!(close_code(&evil.conn).await, Code::IdentityMismatch);
    // A Hello that claims another agent's name is rejected too.
    let mut evil = RawPeer::new(&pki, a.addr).await;
    evil.hello.name = "b".to_owned();
    let _streams = evil.send_on_new_stream(&evil.hello_frame()).await;
    assert_eq!(close_code(&evil.conn).await, Code::IdentityMismatch);
    // A Hello replayed from another connection is rejected too.
    let recorded = evil.hello_frame();
    let evil = RawPeer::new(&pki, a.addr).await;
    let _streams = evil.send_on_new_stream(&recorded).await;
    assert_eq!(close_code(&evil.conn).await, Code::IdentityMismatch);
    a.endpoint.send(b.node, Bytes::from_static(b"undisturbed")).unwrap();
    assert_eq!(b.next_frame().await.1, "undisturbed");
}

/// A dial fails if a node other than the expected one responds.
#[tokio::test]
async fn dial_fails_when_unexpected_node_responds() {
    let pki = TestPki::new();
    let (a, mut b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    let error = a.endpoint.dial(b.addr, Some(NodeId::MIN)).await.unwrap_err();
    assert_eq!(error, DialError::OtherNode { addr: b.addr, expected: NodeId::MIN, found: b.node });
    assert_eq!(b.next_refusal().await.0.code, Code::IdentityMismatch);
    assert!(a.endpoint.peers().is_empty() && b.endpoint.peers().is_empty());
}

#[tokio::test]
async fn version_mismatch_error_includes_both_version_ranges() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let mut evil = RawPeer::new(&pki, a.addr).await;
    (evil.hello.min, evil.hello.max) = (5, 6);
    let _streams = evil.send_on_new_stream(&evil.hello_frame()).await;
    let quinn::ConnectionError::ApplicationClosed(close) = with_timeout(evil.conn.closed()).await else {
        panic!("closed otherwise")
    };
    assert_eq!(close.error_code.into_inner(), u64::from(Code::Version.number()));
    let text = String::from_utf8(close.reason.to_vec()).unwrap();
    assert!(text.contains("1..2") && text.contains("5..6"), "{text}");
    assert_eq!(a.next_refusal().await.0.code, Code::Version);

    // The other direction: dial a server that supports only newer versions.
    let crypto = Tls::new(&pki.agent("later")).unwrap().server(&[PEER], &Verdict::new()).unwrap();
    let crypto = quinn::crypto::rustls::QuicServerConfig::try_from(crypto).unwrap();
    let later = quinn::Endpoint::server(quinn::ServerConfig::with_crypto(Arc::new(crypto)), loopback()).unwrap();
    let addr = later.local_addr().unwrap();
    let server_task = tokio::spawn(async move {
        let conn = later.accept().await.unwrap().await.unwrap();
        let _ = conn.accept_bi().await;
        // The terminal escape sequence in this reason must not appear in the error.
        conn.close(quinn::VarInt::from_u32(Code::Version.number()), b"this side speaks 5..6, the other 1..2\x1b[2J");
        conn.closed().await;
    });
    let error = a.endpoint.dial(addr, None).await.unwrap_err();
    assert_matches!(error, DialError::Version { .. });
    let text = error.to_string();
    assert!(text.contains("1..2") && text.contains("5..6") && !text.contains('\u{1b}'), "{text}");
    server_task.await.unwrap();
}

/// Such a client prints the reason, of which it keeps 200 characters.
#[tokio::test]
async fn client_of_version_0_1_4_is_refused_with_the_remedy() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let conn = raw_connect(&pki, a.addr, rpc::ALPN).await;
    let _welcome = send_rpc_hello(&conn, "0.1.4").await;
    let quinn::ConnectionError::ApplicationClosed(close) = with_timeout(conn.closed()).await else {
        panic!("closed otherwise")
    };
    assert_eq!(close.error_code.into_inner(), u64::from(Code::Version.number()));
    let text = String::from_utf8(close.reason.to_vec()).unwrap();
    assert!(text.contains("older than 0.1.5") && text.contains("upgrade") && text.len() <= 200, "{text}");
    assert_eq!(a.next_refusal().await.0.code, Code::Version);
}

/// While stalled handshakes occupy all the handshake slots that one source address may use, new connections from that
/// address are refused. Connections are accepted again once the stalled handshakes time out.
#[tokio::test]
async fn handshake_slots_are_limited_and_freed_on_timeout() {
    let pki = TestPki::new();
    // With eight handshake slots in total, one source address may occupy two.
    let limits = Limits { handshakes_max: 8, hello_deadline: Duration::from_millis(500), ..Limits::default() };
    let mut a = Agent::with_limits(&pki, "a", limits);
    let silent = [raw_connect(&pki, a.addr, PEER).await, raw_connect(&pki, a.addr, PEER).await];
    assert_eq!(a.endpoint.stats().handshakes, 2);
    let client = RpcClient::new(&pki.client(Role::Read, "c"), "test", 0, Limits::default()).unwrap();
    let error = client.connect(a.addr, Duration::from_secs(5)).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::Busy), "{error}");
    assert_eq!(a.next_refusal().await.0.code, Code::Busy);
    for conn in &silent {
        assert_eq!(close_code(conn).await, Code::Deadline);
    }
    client.connect(a.addr, common::TEST_TIMEOUT).await.unwrap();
}

/// The send queue to a peer that does not read is bounded, and `send` returns an error instead of blocking.
#[tokio::test]
async fn send_queue_to_non_reading_peer_is_bounded() {
    let pki = TestPki::new();
    let limits = Limits { peer_queue_bytes_max: 1 << 20, ..Limits::default() };
    let mut a = Agent::with_limits(&pki, "a", limits);
    let evil = RawPeer::new(&pki, a.addr).await;
    let _streams = evil.handshake().await;
    let node = a.wait_peer_up().await.node;
    let frame = Bytes::from(vec![0; 64 * 1024]);
    let mut sent = 0_usize;
    let full = with_timeout(async {
        loop {
            match a.endpoint.send(node, frame.clone()) {
                Ok(()) => sent += 1,
                Err(error) => return error,
            }
            assert!(sent < 10_000, "the queue has no bound");
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_matches!(full, quorate_transport::SendError::Full { max, .. } if max == 1 << 20, "{full}");
}

/// A slow event consumer causes backpressure: no frame is lost and the event queue does not grow.
#[tokio::test]
async fn slow_event_consumer_loses_no_frames() {
    let pki = TestPki::new();
    let limits = Limits { events_max: 8, ..Limits::default() };
    let mut a = Agent::with_limits(&pki, "a", limits);
    let b = Agent::start(&pki, "b");
    b.endpoint.dial(a.addr, None).await.unwrap();
    for number in 0..5_000_u32 {
        b.endpoint.send(a.node, Bytes::copy_from_slice(&number.to_be_bytes())).unwrap();
    }
    for number in 0..5_000_u32 {
        assert_eq!(a.next_frame().await.1, number.to_be_bytes().as_slice());
    }
}

/// An invalid frame on a client's stream ends only that stream; the connection and its other streams keep working.
#[tokio::test]
async fn client_stream_error_does_not_affect_other_streams() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let client = RpcClient::new(&pki.client(Role::Read, "c"), "test", 0, Limits::default()).unwrap();
    let connection = client.connect(a.addr, common::TEST_TIMEOUT).await.unwrap();
    let rpc = |event| match event {
        Event::Rpc(stream) => Some(stream),
        _ => None,
    };
    let mut aborted = connection.open().await.unwrap();
    aborted.send(vec![Bytes::from_static(b"first")]).await.unwrap();
    let mut served = a.wait_for_event(rpc).await;
    assert_eq!(served.recv().await.unwrap().unwrap(), "first");
    let (_recv, mut send) = aborted.split();
    send.queue(vec![Bytes::from_static(b"never flushed")]).unwrap();
    drop(send);
    // If the sender drops a stream that has unsent data, the receiver must see a reset, never a clean end.
    assert_matches!(served.recv().await, Err(rpc::RpcError::Reset(Code::GoingAway)));

    let mut healthy = connection.open().await.unwrap();
    let over = vec![Bytes::from(vec![0; Limits::default().rpc_frame_bytes_max + 1])];
    assert_matches!(healthy.send(over).await, Err(rpc::RpcError::Length { .. }));
    healthy.send(vec![Bytes::from_static(b"ok")]).await.unwrap();
    let mut served = a.wait_for_event(rpc).await;
    assert_eq!(served.recv().await.unwrap().unwrap(), "ok");
}

/// If several processes with the same node id connect from one address, only the most recently started one can be
/// alive. A connection with an older boot epoch (start counter) is therefore refused, and a connection with a newer
/// epoch replaces the current connection.
#[tokio::test]
async fn newest_peer_instance_wins_at_same_address() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let port = quinn::Endpoint::client(loopback()).unwrap();
    let (_, pkcs8) = NodeKey::generate().unwrap();
    let start = async |epoch| {
        let conn = raw_connect_from(&port, &pki, a.addr, PEER).await;
        let mut evil = RawPeer::from_connection(&pki, a.addr, conn, &pkcs8);
        (evil.hello.boot_epoch, evil.hello.boot_id) = (epoch, epoch);
        evil
    };
    let (current, older, newer) = (start(5).await, start(4).await, start(6).await);
    let _current = current.handshake().await;
    assert_eq!(a.wait_peer_up().await.boot_epoch, 5);
    let _older = older.send_on_new_stream(&older.hello_frame()).await;
    assert_eq!(close_code(&older.conn).await, Code::StaleInstance);
    let _newer = newer.handshake().await;
    assert_eq!(close_code(&current.conn).await, Code::Superseded);
    a.wait_peer_down().await;
    assert_eq!(a.wait_peer_up().await.boot_epoch, 6);
}

/// A peer's bulk connection (for large frames) closes while its main connection stays open. The endpoint reports
/// `FramesLost` and not `PeerDown`. The endpoint also reports `FramesLost` when the bulk connection cannot be dialled.
#[tokio::test]
async fn closed_bulk_connection_reports_frames_lost_not_peer_down() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let (_, pkcs8) = NodeKey::generate().unwrap();
    let node = NodeKey::load(&pkcs8).unwrap().node();
    let port = quinn::Endpoint::client(loopback()).unwrap();
    let connect = async |alpn| {
        let conn = raw_connect_from(&port, &pki, a.addr, alpn).await;
        let evil = RawPeer::from_connection(&pki, a.addr, conn, &pkcs8);
        let streams = evil.handshake().await;
        (evil, streams)
    };
    let _peer = connect(PEER).await;
    let mut bulk = connect(b"quorate-bulk/1").await;
    assert_eq!(a.wait_peer_up().await.node, node);
    let lost = |event| match event {
        Event::FramesLost { node, bulk } => Some((node, bulk)),
        Event::PeerDown { reason, .. } => panic!("the peer is not gone: {reason}"),
        _ => None,
    };
    // Receiving a frame proves that the bulk connection has been registered.
    bulk.1.0.write_all(&framed(b"here")).await.unwrap();
    a.wait_for_event(|event| matches!(event, Event::BulkFrame { .. }).then_some(())).await;
    bulk.0.conn.close(quinn::VarInt::from_u32(Code::GoingAway.number()), b"");
    assert_eq!(a.wait_for_event(lost).await, (node, true));
    // The test's handwritten peer accepts no connections. Dialling the separate connection for large frames therefore
    // fails, and the pending frame is lost.
    a.endpoint.send_bulk(node, &[Bytes::from_static(b"for nobody")]).unwrap();
    assert_eq!(a.wait_for_event(lost).await, (node, true));
    assert_eq!(a.endpoint.peers().len(), 1);
}
