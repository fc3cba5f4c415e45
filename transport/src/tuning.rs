//! QUIC transport parameters, each with its rationale. They are the same on every platform.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use quinn::{AckFrequencyConfig, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};
use quinn_proto::HashedConnectionIdGenerator;

use crate::congestion::{ShortQueueFactory, YieldingCubicFactory};
use crate::{BindError, Limits, Secrets};

/// Initial RTT estimate, above that of any LAN. It makes the first handshake retransmission happen after about 60 ms
/// instead of 1 s.
const INITIAL_RTT: Duration = Duration::from_millis(20);
/// Initial congestion window, so that a burst of this size does not wait for slow start.
const INITIAL_WINDOW_BYTES: u64 = 1024 * 1024;
/// Upper bound for MTU discovery, in bytes. Above about 6,500, a batch of ten packets sent with segmentation offload
/// (GSO) exceeds the maximum UDP length, and the kernel drops it silently.
const MTU_MAX: u16 = 6_400;
/// Maximum ACK delay. The default of 25 ms would delay everything that waits for an acknowledgement.
const ACK_DELAY: Duration = Duration::from_millis(5);
/// The number of packets that the peer may leave unacknowledged for `ACK_DELAY`. A follower gets two for each append: the
/// previous commit and the new entry. Its response then carries the acknowledgement, which saves a packet.
const UNACKNOWLEDGED_PACKETS_MAX: u32 = 2;
/// Flow control window of a stream of responses, larger than the bandwidth-delay product of any LAN. It also bounds how far
/// the slow start of such a transfer can overshoot.
const TRANSFER_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// Per-stream flow control window between agents. It exceeds the 16 MiB that Raft keeps in flight on a long link,
/// since quinn returns credit in steps. Incoming connections of other kinds are bounded by their own, smaller windows.
const STREAM_WINDOW_BYTES: u32 = 20 * 1024 * 1024;
/// Connection-level flow control window between agents.
pub(crate) const AGENT_WINDOW_BYTES: u64 = 24 * 1024 * 1024;
/// Connection-level flow control window, in each direction, of an agent that relays the streams of clients.
const RELAY_WINDOW_BYTES: u64 = 16 * 1024 * 1024;
/// Connection-level flow control window in each direction until the application handshake completes. The window is
/// small because the peer has so far presented only a certificate. The peer has not yet proven that it holds the key
/// for its node id.
const HANDSHAKE_WINDOW_BYTES: u32 = 64 * 1024;
/// Stream limit before the application handshake: one stream for the handshake and one spare.
const HANDSHAKE_STREAMS: u32 = 2;
/// Size of the datagram send buffer. Small, because stale gossip is useless.
const DATAGRAM_SEND_BYTES: usize = 64 * 1024;
const DATAGRAM_RECEIVE_BYTES: usize = 256 * 1024;
/// Maximum number of incoming connection attempts queued in quinn.
const INCOMING_MAX: usize = 256;
const INCOMING_BYTES: u64 = 64 * 1024;
const INCOMING_BYTES_TOTAL: u64 = 16 * 1024 * 1024;
/// The only supported QUIC version; draft versions are disabled.
const QUIC_V1: u32 = 1;

/// Returns the configuration of an agent's QUIC endpoint.
pub(crate) fn endpoint(secrets: &Secrets) -> Result<EndpointConfig, BindError> {
    let reset_key = hmac::Key::new(hmac::HMAC_SHA256, &secrets.reset);
    let mut config = EndpointConfig::new(Arc::new(reset_key));
    // A restarted process sends stateless resets only for connection ids that it recognises as its own, so the key that
    // generates those ids must survive restarts.
    let key = secrets.connection_id;
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(key)));
    apply_endpoint_defaults(&mut config)?;
    Ok(config)
}

/// Applies the endpoint settings that agents and clients share.
pub(crate) fn apply_endpoint_defaults(config: &mut EndpointConfig) -> Result<(), BindError> {
    config.supported_versions(vec![QUIC_V1]);
    config
        .max_udp_payload_size(MTU_MAX)
        .map_err(|_| BindError::Option { what: "the largest UDP payload", next: "this is a bug, please report it" })?;
    Ok(())
}

/// Returns how often the peer is asked to acknowledge. A connection that yields steers by delay, and needs more samples.
pub(crate) fn ack_frequency(yields: bool) -> AckFrequencyConfig {
    let mut acks = AckFrequencyConfig::default();
    acks.max_ack_delay(Some(ACK_DELAY));
    if !yields {
        acks.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_PACKETS_MAX));
    }
    acks
}

/// The transport settings of one type of connection, for a peer on another machine and for one on this machine.
#[derive(Debug, Clone)]
pub(crate) struct Transport {
    pub(crate) remote: Arc<TransportConfig>,
    loopback: Arc<TransportConfig>,
}

impl Transport {
    /// Lets `adjust` change the settings that all types of connection share.
    fn new(
        limits: &Limits,
        yields: bool,
        idle: Duration,
        adjust: impl Fn(&mut TransportConfig) -> &mut TransportConfig,
    ) -> Result<Self, BindError> {
        let idle = IdleTimeout::try_from(idle)
            .map_err(|_| BindError::Option { what: "an idle timeout", next: "choose at most a few days" })?;
        let build = |mut mtu: MtuDiscoveryConfig| {
            mtu.upper_bound(MTU_MAX);
            let mut config = common(limits, yields, mtu);
            adjust(config.max_idle_timeout(Some(idle)));
            Arc::new(config)
        };
        // Loopback carries every size, so a binary search would send nine probes, whose padding the peer parses byte by
        // byte. If the search's steps count as too small, only the upper bound is probed.
        let mut only_largest = MtuDiscoveryConfig::default();
        only_largest.minimum_change(MTU_MAX / 2);
        Ok(Self { remote: build(MtuDiscoveryConfig::default()), loopback: build(only_largest) })
    }

    pub(crate) fn to(&self, peer: SocketAddr) -> Arc<TransportConfig> {
        Arc::clone(if peer.ip().to_canonical().is_loopback() { &self.loopback } else { &self.remote })
    }
}

fn common(limits: &Limits, yields: bool, mtu: MtuDiscoveryConfig) -> TransportConfig {
    let mut config = TransportConfig::default();
    config
        .initial_rtt(INITIAL_RTT)
        .congestion_controller_factory(Arc::new(YieldingCubicFactory {
            initial_window: INITIAL_WINDOW_BYTES,
            yields,
            bytes_per_second: limits.bulk_bytes_per_second,
        }))
        .mtu_discovery_config(Some(mtu))
        .ack_frequency_config(Some(ack_frequency(yields)))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(window(AGENT_WINDOW_BYTES))
        .send_window(AGENT_WINDOW_BYTES)
        .max_concurrent_bidi_streams(VarInt::from_u32(limits.streams_max))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_send_buffer_size(DATAGRAM_SEND_BYTES)
        .datagram_receive_buffer_size(Some(DATAGRAM_RECEIVE_BYTES))
        // Without fairness, a large transfer blocks other streams until it ends, and a streaming read never ends.
        .send_fairness(true)
        .allow_spin(false)
        .enable_segmentation_offload(true);
    config
}

/// Returns the transport settings for incoming connections, whose protocol is not known yet. If the dialler has a
/// shorter idle timeout than these settings, the shorter timeout applies.
pub(crate) fn accepting(limits: &Limits) -> Result<Transport, BindError> {
    Transport::new(limits, false, limits.rpc_idle.max(limits.peer_idle), |config| {
        config
            .receive_window(VarInt::from_u32(HANDSHAKE_WINDOW_BYTES))
            // A small send window bounds the memory held for a peer that never acknowledges data.
            .send_window(u64::from(HANDSHAKE_WINDOW_BYTES))
            .max_concurrent_bidi_streams(VarInt::from_u32(HANDSHAKE_STREAMS))
            // Keep-alives from the accepting side would keep attackers' connections open.
            .keep_alive_interval(None)
    })
}

/// Returns the transport settings for outgoing peer connections.
pub(crate) fn dialling_peer(limits: &Limits) -> Result<Transport, BindError> {
    Transport::new(limits, false, limits.peer_idle, |config| config.keep_alive_interval(Some(limits.peer_keep_alive)))
}

/// Returns the transport settings for outgoing bulk connections, which carry large frames between agents. These
/// connections send no keep-alives, so an unused one times out.
pub(crate) fn dialling_bulk(limits: &Limits) -> Result<Transport, BindError> {
    Transport::new(limits, true, limits.rpc_idle, |config| {
        config
            .keep_alive_interval(None)
            // Datagrams are a protocol violation on bulk connections.
            .datagram_receive_buffer_size(None)
    })
}

/// The kind of program that opens an RPC connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RpcOrigin {
    /// An agent relays the streams of others, so the connection's window bounds its memory.
    Agent,
    /// Only the windows of its streams limit a client, so that a stream which it does not read delays no other.
    Client,
}

/// Returns the transport settings for outgoing RPC connections. Keep-alives prevent a client that tails an idle log
/// from timing out.
pub(crate) fn dialling_rpc(limits: &Limits, origin: RpcOrigin) -> Result<Transport, BindError> {
    Transport::new(limits, false, limits.rpc_idle, |config| rpc(config, limits, origin))
}

/// Returns the transport settings for outgoing RPC connections that keep the queue in front of the agent short.
pub(crate) fn dialling_rpc_with_short_queue(limits: &Limits, origin: RpcOrigin) -> Result<Transport, BindError> {
    Transport::new(limits, false, limits.rpc_idle, |config| {
        rpc(config.congestion_controller_factory(Arc::new(ShortQueueFactory)), limits, origin)
    })
}

fn rpc<'a>(config: &'a mut TransportConfig, limits: &Limits, origin: RpcOrigin) -> &'a mut TransportConfig {
    match origin {
        RpcOrigin::Agent => config.receive_window(window(RELAY_WINDOW_BYTES)).send_window(RELAY_WINDOW_BYTES),
        RpcOrigin::Client => config.receive_window(VarInt::MAX),
    };
    config
        .stream_receive_window(VarInt::from_u32(TRANSFER_WINDOW_BYTES))
        .keep_alive_interval(Some(limits.rpc_idle / 3))
        .datagram_receive_buffer_size(None)
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
}

/// Raises a connection's windows and stream limit after the peer has completed the handshake and been admitted.
pub(crate) fn raise_limits(connection: &quinn::Connection, streams: u32, window_bytes: u64) {
    connection.set_receive_window(window(window_bytes));
    connection.set_send_window(window_bytes);
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(streams));
}

/// Converts a window size to a `VarInt`, saturating at its maximum.
fn window(bytes: u64) -> VarInt {
    VarInt::from_u64(bytes).unwrap_or(VarInt::MAX)
}

/// Returns the server configuration. Its TLS part is replaced for each handshake.
pub(crate) fn server(
    crypto: Arc<dyn quinn::crypto::ServerConfig>,
    transport: Arc<TransportConfig>,
) -> quinn::ServerConfig {
    let mut config = quinn::ServerConfig::with_crypto(crypto);
    let mut tokens = quinn::ValidationTokenConfig::default();
    tokens.sent(0);
    config
        .transport_config(transport)
        .migration(false)
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size(INCOMING_BYTES)
        .incoming_buffer_size_total(INCOMING_BYTES_TOTAL)
        .validation_token_config(tokens);
    config
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::simulated::{Path, SimulatedNetwork};

    #[test]
    fn loopback_reaches_the_largest_packet_size_with_one_probe() {
        let probes_to = |peer: &str| {
            let path = Path {
                bytes_per_second: 1e9,
                queue_bytes: 1e6,
                delay: Duration::from_millis(1),
                jitter: Duration::ZERO,
            };
            let transport = dialling_peer(&Limits::default()).unwrap().to(peer.parse().unwrap());
            let mut network = SimulatedNetwork::new(path, transport.clone());
            network.datagram_bytes_max = usize::from(u16::MAX);
            let (pair, end) = (network.connect(transport), network.now + Duration::from_secs(1));
            while network.now < end {
                network.step(end);
            }
            let path = network.connection(pair, 0).stats().path;
            assert_eq!(path.current_mtu, MTU_MAX);
            path.sent_plpmtud_probes
        };
        assert_eq!(["127.0.0.2:1", "[::ffff:127.0.0.1]:1", "10.0.0.1:1"].map(probes_to), [1, 1, 9]);
    }

    /// A bulk stream saturates a connection at 100 Mb/s. A small request on the same connection waits only in the
    /// network's queue, and does not wait for the bulk stream to end.
    #[test]
    fn small_request_is_not_starved_by_bulk_stream() {
        let path = Path {
            bytes_per_second: 12.5e6,
            queue_bytes: 128e3,
            delay: Duration::from_millis(1),
            jitter: Duration::ZERO,
        };
        let transport = dialling_peer(&Limits::default()).unwrap().remote;
        let mut network = SimulatedNetwork::new(path, transport.clone());
        let connection = network.connect(transport);
        let (tail, request_stream) = (network.open(connection, 0), network.open(connection, 0));
        let (chunk, request) = (Bytes::from(vec![7; 256 << 10]), Bytes::from_static(b"?"));
        let (request_at, end) = (network.now + Duration::from_secs(1), network.now + Duration::from_secs(2));
        let mut carried = 0;
        loop {
            while network.write(connection, 0, tail, &chunk) > 0 {}
            let before = network.now;
            network.step(if before < request_at { request_at } else { end });
            carried += network.read(connection, 1, tail);
            if before < request_at && network.now == request_at {
                assert_eq!(network.write(connection, 0, request_stream, &request), 1);
            }
            if network.read(connection, 1, request_stream) > 0 {
                break;
            }
            assert!(network.now < end, "no response with a tail of {carried} bytes");
        }
        println!("{:?} beside a tail of {} MB/s", network.now - request_at, carried / 1_000_000);
        assert!(carried > 5_000_000 && network.now - request_at < Duration::from_millis(100));
    }
}
