//! Tests that control characters in text from a peer never reach a terminal or log, however the connection is closed.
//! (Threat table row 25.)

use std::assert_matches;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use quorate_certs::{Tls, Verdict};
use quorate_transport::{Code, DialError, Event, Limits, Reason};
use rustls::Side;

use super::honest_pair::HonestPair;
use super::raw::{RawSocket, close_frame, initial_with};
use super::raw_peer::{PEER, RawPeer, raw_connect};
use super::unauthenticated::agent_at;
use crate::common::{Agent, TestPki, loopback};

const MALICIOUS_TEXT: &[u8] = b"\x1b]0;pwn\x07\nFAKE \x9b31m \xe2\x80\xae";

fn is_clean(text: &str) -> bool {
    text.chars().all(|c| !c.is_control() && c != '\u{202e}')
}

/// When the server closes the connection with a reason text, the dial error escapes control characters in that text,
/// for any close code.
#[tokio::test]
async fn dial_error_escapes_control_characters_in_close_reason() {
    let pki = TestPki::new();
    let a = Agent::start(&pki, "a");
    for number in [Code::Busy.number(), Code::Version.number(), Code::NotAdmitted.number(), 0x99, 0] {
        let crypto = Tls::new(&pki.agent("rogue")).unwrap().server(&[PEER], &Verdict::new()).unwrap();
        let crypto = quinn::crypto::rustls::QuicServerConfig::try_from(crypto).unwrap();
        let rogue = quinn::Endpoint::server(quinn::ServerConfig::with_crypto(Arc::new(crypto)), loopback()).unwrap();
        let addr = rogue.local_addr().unwrap();
        let server_task = tokio::spawn(async move {
            let conn = rogue.accept().await.unwrap().await.unwrap();
            let _ = conn.accept_bi().await;
            conn.close(quinn::VarInt::from_u32(number), MALICIOUS_TEXT);
            conn.closed().await;
            rogue.wait_idle().await;
        });
        let error = a.endpoint.dial(addr, None).await.unwrap_err();
        println!("{number:#x}: {error}");
        assert!(is_clean(&error.to_string()), "{:?}", error.to_string());
        server_task.await.unwrap();
    }
}

/// The close reason sent by a connected peer is escaped.
#[tokio::test]
async fn peer_close_reason_has_control_characters_escaped() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let evil = RawPeer::new(&pki, a.addr).await;
    let _streams = evil.handshake().await;
    a.wait_peer_up().await;
    evil.conn.close(quinn::VarInt::from_u32(0x77), MALICIOUS_TEXT);
    let reason = a.wait_peer_down().await;
    let Reason::Remote(why) = &reason else { panic!("{reason}") };
    assert!(why.text.contains("pwn") && is_clean(&reason.to_string()), "{reason}");
    // A close during the handshake is logged as a refusal, so its reason text must be escaped too.
    let conn = raw_connect(&pki, a.addr, PEER).await;
    conn.close(quinn::VarInt::from_u32(0x77), MALICIOUS_TEXT);
    let (why, _) = a.next_refusal().await;
    assert!(is_clean(&why.to_string()), "{why}");
}

/// Initial packet keys are public, so an on-path attacker can close a handshake with any text. The dial error must omit
/// that text.
#[tokio::test]
async fn dial_error_omits_text_of_forged_handshake_close() {
    let pki = TestPki::new();
    let a = Agent::start(&pki, "a");
    let rogue = UdpSocket::bind(loopback()).unwrap();
    let addr = rogue.local_addr().unwrap();
    let server_task = std::thread::spawn(move || {
        rogue.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let mut packet = [0; 2048];
        let (length, from) = rogue.recv_from(&mut packet).unwrap();
        assert!(length >= 1200);
        let (dst, src) = connection_ids(&packet);
        let answer = initial_with(Side::Server, &dst, &src, &[7; 8], &close_frame(MALICIOUS_TEXT));
        rogue.send_to(&answer, from).unwrap();
    });
    let error = a.endpoint.dial(addr, None).await.unwrap_err();
    println!("{error}");
    server_task.join().unwrap();
    assert_matches!(error, DialError::Failed { .. });
    assert!(is_clean(&error.to_string()) && !error.to_string().contains("FAKE"), "{:?}", error.to_string());
}

/// The reason text of a forged CONNECTION_CLOSE in an incoming Initial packet is omitted from the log.
#[tokio::test]
async fn log_omits_text_of_forged_close_in_initial_packet() {
    let pki = TestPki::new();
    let attacked = agent_at(&pki, "attacked", 1, Limits::default());
    let pair = HonestPair::from_agents(attacked, agent_at(&pki, "honest", 10, Limits::default())).await;
    let mut forger = RawSocket::bind(2);
    for number in 0..20_u8 {
        let id = [number; 8];
        forger.send(pair.addr, &initial_with(Side::Client, &id, &id, &[9; 8], &close_frame(MALICIOUS_TEXT)));
    }
    pair.wait_until("they were looked at", || pair.endpoint.stats().refused >= 20).await;
    println!("{:?}", pair.log_lines());
    assert!(pair.log_lines().iter().all(|line| is_clean(line) && !line.contains("FAKE")), "{:?}", pair.log_lines());
    pair.wait_until("nothing is left", || pair.endpoint.stats().handshakes == 0).await;
    pair.assert_undisturbed().await;
}

/// The version string in a peer's Hello message is untrusted text, so its control characters must be escaped.
#[tokio::test]
async fn peer_version_string_has_control_characters_escaped() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let mut evil = RawPeer::new(&pki, a.addr).await;
    evil.hello.version = String::from_utf8_lossy(MALICIOUS_TEXT).into_owned();
    let _streams = evil.send_on_new_stream(&evil.hello_frame()).await;
    let text = a.wait_for_event(|event| match event {
        Event::PeerUp(info) => Some(info.version),
        Event::Refused { why, .. } => Some(why.to_string()),
        _ => None,
    });
    let text = text.await;
    assert!(is_clean(&text), "{text:?}");
}

/// Returns the destination and source connection ids of a QUIC long header packet.
fn connection_ids(packet: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let dst = 6..6 + usize::from(packet[5]);
    let src = dst.end + 1..dst.end + 1 + usize::from(packet[dst.end]);
    (packet[dst].to_vec(), packet[src].to_vec())
}
