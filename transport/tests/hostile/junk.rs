//! Tests of UDP packets that belong to no connection: random bytes, version negotiation triggers, draft versions, and
//! packets of unknown connections. (Threat table rows 17 and 22.)

use std::time::Duration;

use quorate_transport::Limits;

use super::honest_pair::HonestPair;
use super::raw::{INITIAL_BYTES, RawSocket, garbage_initial};
use super::unauthenticated::agent_at;
use crate::common::TestPki;

/// A deterministic xorshift random number generator.
struct XorShift(u64);

impl XorShift {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn bytes(&mut self, length: usize) -> Vec<u8> {
        (0..length).map(|_| self.next() as u8).collect()
    }
}

/// Returns a QUIC long header packet of the given version, filled with random bytes.
fn long_header(version: u32, length: usize, rng: &mut XorShift) -> Vec<u8> {
    let mut packet = vec![0xc0];
    packet.extend_from_slice(&version.to_be_bytes());
    packet.push(8);
    packet.extend(rng.bytes(8));
    packet.push(8);
    packet.extend(rng.bytes(8));
    packet.extend(rng.bytes(length.saturating_sub(packet.len())));
    packet
}

async fn send_and_collect_replies(forger: &mut RawSocket, pair: &HonestPair, packets: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut replies = Vec::new();
    for batch in packets.chunks(64) {
        batch.iter().for_each(|packet| forger.send(pair.addr, packet));
        // The heartbeats of the two honest agents arrive at the same socket as this batch of packets. Once a heartbeat
        // is echoed, the attacked agent has therefore processed the batch too.
        pair.wait_for_heartbeats(1).await;
        replies.extend(forger.drain());
    }
    pair.wait_for_heartbeats(3).await;
    replies.extend(forger.drain());
    replies
}

/// Random packets of any length and type cause no traffic amplification, no connection state and no log lines, and do
/// not affect the honest agents.
#[tokio::test]
async fn random_udp_packets_are_dropped_without_amplification() {
    let pki = TestPki::new();
    let pair = HonestPair::from_agents(
        agent_at(&pki, "attacked", 1, Limits::default()),
        agent_at(&pki, "honest", 10, Limits::default()),
    )
    .await;
    let (mut forger, mut rng) = (RawSocket::bind(2), XorShift(7));
    let connections = pair.endpoint.stats().connections;

    let mut random: Vec<Vec<u8>> = (0..2_000).map(|length| rng.bytes(length % 1_500)).collect();
    // Short header packets of all lengths for unknown connections.
    random.extend((0..1_000).map(|length| {
        let mut packet = rng.bytes(length % 1_400 + 1);
        packet[0] = 0x40 | (packet[0] & 0x3f);
        packet
    }));
    let replies = send_and_collect_replies(&mut forger, &pair, &random).await;
    println!("noise: {} bytes sent, {} heard in {} packets", forger.sent, forger.received, replies.len());
    assert!(forger.received * 10 <= forger.sent, "{} for {}", forger.received, forger.sent);

    // Unknown versions in packets that are too short to be valid Initials.
    let mut forger = RawSocket::bind(3);
    let unknown_version: Vec<_> = (0..500).map(|length| long_header(0x0a0a_0a0a, 20 + length * 2, &mut rng)).collect();
    assert!(
        send_and_collect_replies(&mut forger, &pair, &unknown_version).await.is_empty(),
        "an answer to a short packet of an unknown version"
    );

    // Version 1 long header packets that are not Initials and belong to no connection.
    let mut forger = RawSocket::bind(4);
    let orphans: Vec<_> = (0..300)
        .map(|number| {
            let mut packet = long_header(1, 300 + number, &mut rng);
            packet[0] = [0xd0, 0xe0, 0xf0][number % 3] | 0x03;
            packet
        })
        .collect();
    assert!(send_and_collect_replies(&mut forger, &pair, &orphans).await.is_empty(), "an answer to an orphan");

    assert!(pair.log_lines().is_empty(), "{:?}", pair.log_lines());
    assert_eq!(pair.endpoint.stats().connections, connections);
    pair.assert_undisturbed().await;
}

/// Draft and future QUIC versions get a Version Negotiation packet that offers only version 1 and is smaller than the
/// request.
#[tokio::test]
async fn version_negotiation_offers_only_quic_v1() {
    let pki = TestPki::new();
    let pair = HonestPair::from_agents(
        agent_at(&pki, "attacked", 1, Limits::default()),
        agent_at(&pki, "honest", 10, Limits::default()),
    )
    .await;
    let mut rng = XorShift(9);
    for version in (0xff00_001d..=0xff00_0022).chain([0x6b33_43cf, 0x0a1a_2a3a, 0xffff_ffff]) {
        let mut forger = RawSocket::bind(2);
        let replies =
            send_and_collect_replies(&mut forger, &pair, &[long_header(version, INITIAL_BYTES, &mut rng)]).await;
        assert_eq!(replies.len(), 1, "version {version:x}");
        let reply = &replies[0];
        assert!(reply.len() < INITIAL_BYTES);
        assert_eq!(reply[1..5], [0; 4], "it is a version negotiation");
        let offered: Vec<u32> = reply[23..].chunks(4).map(|v| u32::from_be_bytes(v.try_into().unwrap())).collect();
        let real: Vec<u32> = offered.into_iter().filter(|v| v & 0x0f0f_0f0f != 0x0a0a_0a0a).collect();
        assert_eq!(real, [1], "version {version:x}");
    }
    assert!(pair.log_lines().is_empty(), "{:?}", pair.log_lines());
    pair.assert_undisturbed().await;
}

/// Each QUIC Initial packet with a random payload costs the agent a key derivation and a decryption. However, such a
/// packet causes no traffic amplification, does not keep a handshake slot occupied, and gets no log line of its own.
#[tokio::test]
async fn undecryptable_initial_packets_hold_no_handshake_slots() {
    let pki = TestPki::new();
    let limits = Limits { handshakes_max: 16, ..Limits::default() };
    let attacked = agent_at(&pki, "attacked", 1, limits);
    let pair = HonestPair::from_agents(attacked, agent_at(&pki, "honest", 10, Limits::default())).await;
    let mut forger = RawSocket::bind(2);
    let packets: Vec<_> = (0..3_000).map(garbage_initial).collect();
    let replies = send_and_collect_replies(&mut forger, &pair, &packets).await;
    println!("{} bytes sent, {} heard in {} packets", forger.sent, forger.received, replies.len());
    assert!(forger.received <= forger.sent);
    assert!(replies.iter().all(|reply| reply.len() <= INITIAL_BYTES));
    pair.wait_until("no slot is held", || pair.endpoint.stats().handshakes == 0).await;
    pair.wait_until("no connection is left", || pair.endpoint.stats().connections <= 2).await;
    let late = agent_at(&pki, "late", 3, Limits::default());
    tokio::time::timeout(Duration::from_secs(10), late.endpoint.dial(pair.addr, None)).await.unwrap().unwrap();
    pair.assert_undisturbed().await;
}
