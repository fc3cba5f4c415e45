//! Tests of datagrams on the wrong protocol, datagram floods, and oversized datagrams.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use quorate_transport::rpc;
use quorate_transport::{Code, Limits, SendError};

use super::frames::raw_rpc_client;
use super::honest_pair::HonestPair;
use super::raw_peer::{RawPeer, close_code, raw_connect};
use crate::common::{Agent, TestPki};

/// Only `quorate-peer/1` allows datagrams. On other protocols, a datagram closes the connection.
#[tokio::test]
async fn datagram_on_rpc_or_bulk_protocol_closes_connection() {
    let pki = TestPki::new();
    let pair = HonestPair::start(&pki, Limits::default()).await;
    let client = raw_rpc_client(&pki, pair.addr).await;
    client.send_datagram(Bytes::from_static(b"news")).unwrap();
    assert_eq!(close_code(&client).await, Code::Malformed);

    let bulk = raw_connect(&pki, pair.addr, b"quorate-bulk/1").await;
    let (_, stored) = quorate_transport::NodeKey::generate().unwrap();
    let evil = RawPeer::from_connection(&pki, pair.addr, bulk, &stored);
    let _streams = evil.handshake().await;
    evil.conn.send_datagram(Bytes::from_static(b"news")).unwrap();
    assert_eq!(close_code(&evil.conn).await, Code::Malformed);

    // Datagrams sent before the handshake occupy their buffer until the handshake times out, and are never delivered.
    let without_hello = raw_connect(&pki, pair.addr, rpc::ALPN).await;
    for _ in 0..100 {
        without_hello.send_datagram(Bytes::from_static(b"news")).unwrap();
    }
    assert_eq!(close_code(&without_hello).await, Code::Deadline);
    assert_eq!(pair.datagrams(), 0);
    pair.assert_undisturbed().await;
}

/// Excess datagrams from a flooding peer are dropped. That peer's connection stays open, and frames from other peers
/// are unaffected.
#[tokio::test]
async fn datagram_flood_is_dropped_without_affecting_other_peers() {
    let pki = TestPki::new();
    let limits = Limits { events_max: 64, ..Limits::default() };
    let pair = HonestPair::start(&pki, limits).await;
    let evil = RawPeer::new(&pki, pair.addr).await;
    let _streams = evil.handshake().await;
    let mut sent = 0_u64;
    for round in 0..200 {
        for _ in 0..100 {
            let bytes = Bytes::from(vec![round as u8; 1_000]);
            if evil.conn.send_datagram(bytes).is_ok() {
                sent += 1;
            }
        }
        tokio::task::yield_now().await;
    }
    pair.wait_for_heartbeats(20).await;
    let dropped = pair.endpoint.stats().datagrams_dropped;
    println!("{sent} datagrams sent, {} handed on, {dropped} dropped by the endpoint", pair.datagrams());
    assert!(pair.datagrams() + dropped <= sent);
    assert!(evil.conn.close_reason().is_none());
    pair.assert_undisturbed().await;
}

/// Sending an oversized datagram fails at the sender. A datagram of 1150 bytes, the size that is guaranteed to fit,
/// arrives.
#[tokio::test]
async fn oversized_datagram_is_rejected_by_sender() {
    let pki = TestPki::new();
    let pair = HonestPair::start(&pki, Limits::default()).await;
    let late = Agent::start(&pki, "late");
    late.endpoint.dial(pair.addr, None).await.unwrap();
    let node = pair.endpoint.node();
    let error = late.endpoint.datagram(node, Bytes::from(vec![0; 100_000])).unwrap_err();
    assert_matches!(error, SendError::TooLarge { bytes: 100_000, .. }, "{error}");
    let arrived = async {
        loop {
            late.endpoint.datagram(node, Bytes::from(vec![0; 1_150])).unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = pair.wait_until("it arrives", || pair.datagrams() > 0) => {}
        () = arrived => {}
    }
    pair.assert_undisturbed().await;
}
