//! Tests of invalid lengths, incomplete frames and unknown message types on each protocol, before and after the
//! handshake. (Threat table rows 11 and 12; see also `protocol_violations.rs`.)

use std::assert_matches;
use std::time::Duration;

use quorate_certs::Role;
use quorate_transport::rpc::{self, RpcClient, RpcError};
use quorate_transport::{Code, Event, Limits};

use super::honest_pair::HonestPair;
use super::raw_peer::{PEER, RawPeer, close_code, framed, raw_connect};
use crate::common::{Agent, TestPki, with_timeout};

const BULK: &[u8] = b"quorate-bulk/1";

/// An invalid first frame (empty, oversized, truncated, of unknown kind or malformed) closes the connection with the
/// matching code, on each protocol. The agent sends no data before it closes the connection. Garbage after a valid
/// Hello message also closes the connection.
#[tokio::test]
async fn invalid_first_frame_closes_connection_on_every_protocol() {
    let pki = TestPki::new();
    let pair = HonestPair::start(&pki, Limits::default()).await;
    let max = Limits::default().hello_bytes_max;
    let length = |bytes: usize| u32::try_from(bytes).unwrap().to_be_bytes().to_vec();
    let cases: [(&str, Vec<u8>, bool, Code); 8] = [
        ("a length of zero", length(0), false, Code::Malformed),
        ("the limit and one", length(max + 1), false, Code::FrameTooLarge),
        ("4 GiB", length(u32::MAX as usize), false, Code::FrameTooLarge),
        ("the limit, of noise", framed(&vec![0xd1; max]), false, Code::Malformed),
        ("cut off in the length", vec![0, 0], true, Code::Malformed),
        ("cut off in the body", framed(&[1; 64])[..20].to_vec(), true, Code::Malformed),
        ("an unknown kind", framed(&[9, 0x80]), false, Code::Malformed),
        ("an array of 4 billion", framed(&[1, 0xdd, 0xff, 0xff, 0xff, 0xff]), false, Code::Malformed),
    ];
    for alpn in [PEER, BULK, rpc::ALPN] {
        for (what, bytes, ends, expected) in &cases {
            let conn = raw_connect(&pki, pair.addr, alpn).await;
            let (mut send, mut recv) = conn.open_bi().await.unwrap();
            send.write_all(bytes).await.unwrap();
            if *ends {
                send.finish().unwrap();
            }
            let received = with_timeout(recv.read_to_end(1 << 20)).await;
            assert!(received.is_err(), "{what}: heard {received:?}");
            let closed = close_code(&conn).await;
            println!("{} {what}: {closed}", String::from_utf8_lossy(alpn));
            assert_eq!(closed, *expected, "{what}");
        }
        // Unidirectional streams cannot be opened at all.
        let conn = raw_connect(&pki, pair.addr, alpn).await;
        assert!(tokio::time::timeout(Duration::from_millis(50), conn.open_uni()).await.is_err());
    }
    // The frame after a valid Hello message must be a Ready message. Anything else closes the connection.
    let evil = RawPeer::new(&pki, pair.addr).await;
    let _streams = evil.send_on_new_stream(&[evil.hello_frame(), framed(b"trailing")].concat()).await;
    assert_eq!(close_code(&evil.conn).await, Code::Malformed);
    assert_eq!(pair.other_peers(), 0);
    assert_eq!(pair.endpoint.stats().frame_bytes, 0);
    pair.assert_undisturbed().await;
}

/// After the handshake, an invalid frame from a client stops its stream with the matching code, and leaves no memory
/// reserved in the receive budget.
#[tokio::test]
async fn invalid_client_frame_stops_its_stream() {
    let pki = TestPki::new();
    let mut pair = HonestPair::start(&pki, Limits::default()).await;
    let conn = raw_rpc_client(&pki, pair.addr).await;
    let cap = Limits::default().rpc_frame_bytes_max;
    let length = |bytes: usize| u32::try_from(bytes).unwrap().to_be_bytes().to_vec();
    for (bytes, ends, expected) in [
        (length(0), false, Code::Malformed),
        (length(cap + 1), false, Code::FrameTooLarge),
        (length(u32::MAX as usize), false, Code::FrameTooLarge),
        (framed(b"cut off")[..6].to_vec(), true, Code::Malformed),
    ] {
        let (mut send, _recv) = conn.open_bi().await.unwrap();
        send.write_all(&bytes).await.unwrap();
        if ends {
            send.finish().unwrap();
        }
        let mut stream = pair.streams.recv().await.unwrap();
        let Err(RpcError::Frame(why)) = with_timeout(stream.recv()).await else { panic!("a frame of {bytes:?}") };
        assert_eq!(why.code, expected);
        if !ends {
            let stopped = with_timeout(send.stopped()).await.unwrap().unwrap();
            assert_eq!(Code::from_number(stopped.into_inner()), expected);
        }
    }
    // A frame of exactly the maximum size is accepted.
    let (mut send, _recv) = conn.open_bi().await.unwrap();
    let max_frame = framed(&vec![7; cap]);
    let writing = tokio::spawn(async move { send.write_all(&max_frame).await });
    let mut stream = pair.streams.recv().await.unwrap();
    assert_eq!(with_timeout(stream.recv()).await.unwrap().unwrap().len(), cap);
    writing.await.unwrap().unwrap();
    drop(stream);
    pair.wait_until("nothing is held", || pair.endpoint.stats().guest_frame_bytes == 0).await;
    pair.assert_undisturbed().await;
}

/// Slowloris: a sender announces a maximum-size frame and then trickles bytes until the frame times out. If the sender
/// is an agent, the timeout closes the connection. If the sender is a client, the timeout closes only the stream. The
/// memory reserved for the frame is released.
#[tokio::test]
async fn slowloris_frame_times_out() {
    let pki = TestPki::new();
    let limits = Limits { peer_frame_bytes_max: 128 << 10, rpc_frame_bytes_max: 128 << 10, ..Limits::default() };
    let mut pair = HonestPair::start(&pki, limits).await;
    let length_prefix = (128_u32 << 10).to_be_bytes();
    let evil = RawPeer::new(&pki, pair.addr).await;
    let (mut peer_send, _recv) = evil.handshake().await;
    let client = raw_rpc_client(&pki, pair.addr).await;
    let (mut client_send, _recv) = client.open_bi().await.unwrap();
    peer_send.write_all(&length_prefix).await.unwrap();
    client_send.write_all(&length_prefix).await.unwrap();
    let mut stream = pair.streams.recv().await.unwrap();
    let reading = tokio::spawn(async move { stream.recv().await });
    let drip = async {
        loop {
            let _ = (peer_send.write_all(b"x").await, client_send.write_all(b"x").await);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let ended = async {
        let (peer, stream) = (close_code(&evil.conn).await, with_timeout(reading).await.unwrap());
        assert_eq!(peer, Code::Deadline);
        assert_matches!(&stream, Err(RpcError::Frame(why)) if why.code == Code::Deadline);
    };
    tokio::select! {
        () = ended => {}
        () = drip => {}
    }
    pair.wait_until("nothing is held", || {
        let stats = pair.endpoint.stats();
        stats.frame_bytes == 0 && stats.guest_frame_bytes == 0
    })
    .await;
    assert!(client.close_reason().is_none(), "the client's connection stays open");
    pair.assert_undisturbed().await;
}

/// A short outage, or lost packets at an overloaded agent, can delay the second half of an honest client's frame. Ending
/// the stream would make the outcome of every append on it unknown.
#[tokio::test]
async fn frame_that_is_interrupted_for_some_seconds_still_arrives() {
    let pki = TestPki::new();
    let mut pair = HonestPair::start(&pki, Limits::default()).await;
    let client = raw_rpc_client(&pki, pair.addr).await;
    let mut interrupted = Vec::new();
    // The receive budget counts only the larger frame.
    for bytes in [600, 32 << 10] {
        let (frame, (mut send, recv)) = (framed(&vec![7; bytes]), client.open_bi().await.unwrap());
        send.write_all(&frame[..100]).await.unwrap();
        let mut stream = pair.streams.recv().await.unwrap();
        interrupted.push((bytes, frame, send, recv, tokio::spawn(async move { stream.recv().await })));
    }
    tokio::time::sleep(Duration::from_secs(4)).await;
    for (bytes, frame, mut send, _recv, reading) in interrupted {
        send.write_all(&frame[100..]).await.unwrap();
        assert_eq!(with_timeout(reading).await.unwrap().unwrap().unwrap().len(), bytes);
    }
}

/// One client announces enough frames to fill its share of the receive budget (memory for incoming frames). Another
/// client's large frame still arrives.
#[tokio::test]
async fn one_client_cannot_exhaust_shared_receive_budget() {
    let pki = TestPki::new();
    let limits = Limits {
        rpc_frame_bytes_max: 256 << 10,
        client_frames_bytes_max: 16 << 20,
        received_bytes_max: 24 << 20,
        peer_frame_bytes_max: 1 << 20,
        bulk_frame_bytes_max: 1 << 20,
        ..Limits::default()
    };
    let mut pair = HonestPair::start(&pki, limits.clone()).await;
    let greedy = raw_rpc_client(&pki, pair.addr).await;
    let mut announced = Vec::new();
    for _ in 0..60 {
        let (mut send, recv) = greedy.open_bi().await.unwrap();
        send.write_all(&(256_u32 << 10).to_be_bytes()).await.unwrap();
        let mut stream = pair.streams.recv().await.unwrap();
        announced.push((send, recv, tokio::spawn(async move { stream.recv().await })));
    }
    pair.wait_until("the promises are noted", || pair.endpoint.stats().guest_frame_bytes >= 15 << 20).await;
    assert!(pair.endpoint.stats().guest_frame_bytes <= 16 << 20);
    let modest = RpcClient::new(&pki.client(Role::Append, "modest"), "test", 0, limits).unwrap();
    let connection = modest.connect(pair.addr, crate::common::TEST_TIMEOUT).await.unwrap();
    let mut client_stream = connection.open().await.unwrap();
    client_stream.send(vec![vec![1; 200 << 10].into()]).await.unwrap();
    let mut agent_stream = pair.streams.recv().await.unwrap();
    assert_eq!(with_timeout(agent_stream.recv()).await.unwrap().unwrap().len(), 200 << 10);
    drop(announced);
    pair.assert_undisturbed().await;
}

/// Returns a raw RPC connection that has completed the handshake.
pub async fn raw_rpc_client(pki: &TestPki, agent: std::net::SocketAddr) -> quinn::Connection {
    let conn = raw_connect(pki, agent, rpc::ALPN).await;
    rpc_handshake(&conn).await;
    conn
}

pub async fn rpc_handshake(conn: &quinn::Connection) {
    let mut recv = send_rpc_hello(conn, "evil").await;
    let welcome = with_timeout(recv.read_to_end(1 << 16)).await.unwrap();
    assert_eq!(welcome[4], 5, "a Welcome");
}

/// Sends the Hello of a client that supports only protocol version 1, and returns the stream for the Welcome.
pub async fn send_rpc_hello(conn: &quinn::Connection, version: &'static str) -> quinn::RecvStream {
    let (mut send, recv) = conn.open_bi().await.unwrap();
    #[derive(serde::Serialize)]
    struct Hello {
        min: u16,
        max: u16,
        version: &'static str,
        features: u64,
    }
    let mut body = vec![4];
    rmp_serde::encode::write_named(&mut body, &Hello { min: 1, max: 1, version, features: 0 }).unwrap();
    send.write_all(&framed(&body)).await.unwrap();
    send.finish().unwrap();
    recv
}

/// A peer's stream with an unknown type tag is reset, and the connection stays open.
#[tokio::test]
async fn unknown_stream_type_is_reset_without_closing_connection() {
    let pki = TestPki::new();
    let pair = HonestPair::start(&pki, Limits::default()).await;
    let evil = RawPeer::new(&pki, pair.addr).await;
    let _streams = evil.handshake().await;
    for kind in [0, 3, 9, 0xff] {
        let (mut send, mut recv) = evil.conn.open_bi().await.unwrap();
        send.write_all(&[kind, 1, 2, 3]).await.unwrap();
        let error = with_timeout(recv.read_to_end(10)).await.unwrap_err();
        let quinn::ReadToEndError::Read(quinn::ReadError::Reset(reset)) = error else { panic!("{error}") };
        assert_eq!(Code::from_number(reset.into_inner()), Code::Malformed, "kind {kind}");
    }
    // The same connection still responds to a probe.
    let (mut send, mut recv) = evil.conn.open_bi().await.unwrap();
    send.write_all(&[2]).await.unwrap();
    assert_eq!(with_timeout(recv.read_to_end(10)).await.unwrap(), [2]);
    pair.assert_undisturbed().await;
}

/// The frame timeout tolerates slow links: a 4 MiB frame at 1 Mb/s, which takes over 30 seconds, is still received.
#[tokio::test]
async fn large_frame_on_slow_link_does_not_time_out() {
    const PIECE: usize = 256 << 10;
    const PIECES: usize = 16;
    let pki = TestPki::new();
    let mut agent = Agent::start(&pki, "a");
    let client = raw_rpc_client(&pki, agent.addr).await;
    let (mut send, _recv) = client.open_bi().await.unwrap();
    send.write_all(&u32::try_from(PIECE * PIECES).unwrap().to_be_bytes()).await.unwrap();
    let mut stream = agent
        .wait_for_event(|event| match event {
            Event::Rpc(stream) => Some(stream),
            _ => None,
        })
        .await;
    let reading = tokio::spawn(async move { stream.recv().await.map(|frame| frame.map(|frame| frame.len())) });
    for _ in 0..PIECES {
        send.write_all(&vec![7; PIECE]).await.unwrap();
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(2)).await;
        tokio::time::resume();
    }
    assert_eq!(with_timeout(reading).await.unwrap(), Ok(Some(PIECE * PIECES)));
}
