//! Endpoint configuration: identity, local node, admission policy and limits. After binding, it can only be changed
//! through the endpoint's setters.

use quorate_primitives::NodeId;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_certs::{AgentName, Identity, Policy};

use crate::{NodeKey, Refused};

/// The id of a replicated log. Opaque to the transport.
pub type LogId = [u8; 16];

/// The configuration for binding an endpoint.
pub struct Options {
    /// The UDP address to bind. `[::]:port` also accepts IPv4, and port 0 lets the OS choose.
    pub bind: SocketAddr,
    /// The certificate, private key and trusted authorities. Must be an agent identity.
    pub identity: Arc<Identity>,
    /// The keys for QUIC stateless resets. They must persist across restarts, so that peers detect a restart
    /// immediately.
    pub secrets: Secrets,
    /// The information that this node announces to its peers.
    pub local: LocalNode,
    /// The admission policy for peers.
    pub gate: Arc<dyn Gate>,
    /// The policy for credentials. Until it gets one, the endpoint knows no revocations, and refuses teams' members and
    /// requests to join.
    pub policy: Option<Arc<dyn Policy>>,
    /// Resource limits and timeouts.
    pub limits: Limits,
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options").field("bind", &self.bind).field("local", &self.local).finish_non_exhaustive()
    }
}

/// A node's secrets for QUIC stateless resets. Store them in the data directory, readable only by the owner, and never
/// share them between nodes.
///
/// A process that restarts with the same secrets answers packets for its old connections with a valid stateless reset.
/// With different secrets, the peer notices the restart only after its idle timeout.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secrets {
    /// The key for generating stateless reset tokens.
    pub reset: [u8; 32],
    /// The key with which this node generates and recognises its connection ids.
    pub connection_id: u64,
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets")
    }
}

/// The information that this node announces in its Hello and Welcome messages.
#[derive(Debug)]
pub struct LocalNode {
    /// The key that proves ownership of the node id.
    pub key: NodeKey,
    /// The human-readable name. Must match the certificate.
    pub name: AgentName,
    /// The number of times that a process has started with this data directory.
    pub boot_epoch: u64,
    /// A random id, generated at each start.
    pub boot_id: u64,
    /// The id of this node's log, if it has one.
    pub log_id: Option<LogId>,
    /// The address at which peers should dial this node, if known.
    pub advertise: Option<SocketAddr>,
    /// The software version, for display only.
    pub version: String,
    /// Application-defined feature bits.
    pub features: u64,
}

/// The verified contents of a peer's Hello or Welcome, passed to the [`Gate`] before admission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerHello {
    /// The peer's node id, verified by its node key.
    pub node: NodeId,
    /// The peer's name, verified by its certificate.
    pub name: AgentName,
    /// The peer's public node key.
    pub public_key: [u8; 32],
    /// The number of times that the peer has started.
    pub boot_epoch: u64,
    /// A random id that the peer generates each time its process starts.
    pub boot_id: u64,
    /// The id of the peer's log, if it has one.
    pub log_id: Option<LogId>,
    /// The address at which the peer asks to be dialled.
    pub advertised: Option<SocketAddr>,
    /// The peer's UDP port.
    pub port: u16,
    /// The peer's software version (sanitised).
    pub version: String,
    /// The peer's feature bits.
    pub features: u64,
    /// Whether this is a bulk connection (for large frames) rather than the main peer connection.
    pub bulk: bool,
    /// Whether the connection is outgoing.
    pub dialled: bool,
}

/// An admission policy. The endpoint consults it once for each connection with another agent, after that agent has been
/// authenticated. This covers both the main peer connection and the bulk connection for large frames. The policy must
/// not block.
pub trait Gate: Send + Sync {
    /// Admits or refuses a peer. The refusal text is sent to the peer, so it must not echo anything that the peer sent.
    fn admit(&self, peer: &PeerHello, from: SocketAddr) -> Result<(), Refused>;

    /// Called when an authenticated peer is refused, either by this policy or because another running process has the
    /// same node id. Must not block.
    fn on_refusal(&self, _peer: &PeerHello, _from: SocketAddr, _why: &Refused) {}

    /// Returns the policy that replaces [`admit`](Self::admit) for the peers that have one too.
    #[doc(hidden)]
    fn lineage(&self) -> Option<&dyn LineageGate> {
        None
    }
}

/// An admission policy that asks a peer about the earlier starts of its data directory. No method may block, and each
/// question and answer must be shorter than [`Limits::hello_bytes_max`].
#[doc(hidden)]
pub trait LineageGate: Send + Sync {
    /// Returns the question for `peer`.
    fn question(&self, peer: &PeerHello) -> Vec<u8>;

    /// Answers the question of a peer, which may not have been admitted yet.
    fn answer(&self, question: &[u8]) -> Result<Vec<u8>, Refused>;

    /// Admits or refuses a peer that has given `answer`.
    fn admit_answer(&self, peer: &PeerHello, answer: &[u8]) -> Result<(), Refused>;

    /// Called when the peer that has given `answer` is refused, because another process of `node` has responded to a
    /// probe that was sent after that answer. `boot_epoch` and `boot_id` identify that other process.
    fn duplicate(&self, node: NodeId, boot_epoch: u64, boot_id: u64, answer: &[u8]);
}

/// A [`Gate`] that admits every agent of the cluster.
#[derive(Debug, Clone, Copy, Default)]
pub struct OpenGate;

impl Gate for OpenGate {
    fn admit(&self, _peer: &PeerHello, _from: SocketAddr) -> Result<(), Refused> {
        Ok(())
    }
}

/// Resource limits and timeouts of an endpoint. The defaults suit a cluster of up to 1,000 agents on a LAN.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Maximum number of concurrent incoming handshakes.
    ///
    /// Once more than a quarter of these handshake slots are in use, new peers must first validate their address with a
    /// QUIC Retry. One address may use at most a quarter of the slots. The last eighth is reserved for addresses of
    /// known agents.
    pub handshakes_max: usize,
    /// Maximum combined rate of new handshakes from all validated addresses that do not belong to known agents. A burst
    /// may be four times the rate per second. Each handshake costs about half a millisecond of CPU time.
    pub handshakes_per_second: u32,
    /// Maximum rate of new handshakes from one IPv4 address or IPv6 /64.
    pub handshakes_per_address_per_second: u32,
    /// Timeout from the first packet of an incoming connection until the TLS handshake completes.
    pub handshake_deadline: Duration,
    /// Timeout for each of the Hello, Welcome and Ready messages.
    pub hello_deadline: Duration,
    /// Timeout for one outgoing connection attempt, including all handshakes.
    pub dial_deadline: Duration,
    /// When a second process connects with the id of an already connected node, the first process is probed. If the
    /// first process does not respond within this time, the second process replaces it.
    pub probe_deadline: Duration,
    /// Timeout for one [`exchange`](crate::Endpoint::exchange).
    pub exchange_deadline: Duration,
    /// Maximum number of concurrent connections of all kinds.
    pub connections_max: usize,
    /// The part of `connections_max` that is reserved for agents, so that clients cannot lock them out. Agents'
    /// RPC connections may use half of it, and then share the clients' part.
    pub connections_reserved: usize,
    /// Maximum number of concurrent connections per client identity.
    pub connections_per_client_max: usize,
    /// Maximum number of incoming connections per agent certificate. An agent needs two: the main peer connection and a
    /// bulk connection for large frames. While replacing both, the agent briefly needs four.
    pub connections_per_agent_max: usize,
    /// Minimum flow control window of a client connection, per direction. Applies when many clients are connected.
    pub guest_window_bytes_min: u64,
    /// Maximum flow control window of a client connection, per direction. Applies when few clients are connected.
    pub guest_window_bytes_max: u64,
    /// Maximum sum of the flow control windows of all client connections, per direction. The RPC connections of
    /// agents are counted separately.
    pub guest_windows_bytes_max: u64,
    /// Maximum number of extra flow control window bytes for one client identity, per direction, summed over that
    /// identity's connections. Extra bytes are those beyond the minimum window, which every client connection gets.
    pub client_windows_bytes_max: u64,
    /// Maximum number of concurrent streams of all clients. Further streams wait to be accepted.
    pub guest_streams_max: usize,
    /// Maximum number of concurrent streams per client identity. An agent relays the streams of many clients, and may use
    /// all but one client's share of `guest_streams_max`.
    pub client_streams_max: usize,
    /// Maximum total size of the large frames being received from one client identity.
    pub client_frames_bytes_max: usize,
    /// Maximum number of concurrent bidirectional streams per connection. Each allowed stream costs memory even if it
    /// is not used.
    pub streams_max: u32,
    /// Maximum size of a Hello, Welcome or Ready frame.
    pub hello_bytes_max: usize,
    /// Maximum frame size on a peer connection.
    pub peer_frame_bytes_max: usize,
    /// Maximum frame size on a bulk connection, the separate connection for large frames.
    pub bulk_frame_bytes_max: usize,
    /// Maximum frame size on an RPC stream.
    pub rpc_frame_bytes_max: usize,
    /// Maximum size of an exchange's request, and of its response.
    pub exchange_bytes_max: usize,
    /// Capacity of the send queue of each peer connection.
    pub peer_queue_bytes_max: usize,
    /// Capacity of the send queue of each bulk connection, the separate connection for large frames.
    pub bulk_queue_bytes_max: usize,
    /// Maximum send rate of one bulk connection, the separate connection for large frames. The limit leaves CPU time
    /// for heartbeats on the endpoint's single thread.
    pub bulk_bytes_per_second: u64,
    /// Capacity of the event queue.
    pub events_max: usize,
    /// Maximum total size of the large frames that are being received or are waiting in the event queue.
    pub received_bytes_max: usize,
    /// A peer connection is closed if sent data gets no response for this long. Rounded down to whole seconds. A bulk
    /// connection gets twice as long.
    pub peer_unanswered: Duration,
    /// Idle timeout of peer connections.
    ///
    /// Should not exceed `rpc_idle`. The accepting side sets its idle timeout before it knows whether a peer or a
    /// client is connecting, so it uses the larger of the two values. A larger `peer_idle` would therefore also apply
    /// to clients, and the partial frames and streams of a vanished client would be held for that long.
    pub peer_idle: Duration,
    /// Keep-alive interval on the dialling side of an idle peer connection. With the defaults, two keep-alives are sent
    /// within `peer_idle`. A side that sends data detects a dead peer sooner, through `peer_unanswered`.
    pub peer_keep_alive: Duration,
    /// Idle timeout of RPC connections and of bulk connections, which carry large frames between agents.
    pub rpc_idle: Duration,
    /// When two nodes maintain a connection to each other, the one with the higher id waits this long for the other to
    /// dial first, so that they share one connection. The default is the duration of a few LAN handshakes.
    pub dial_courtesy: Duration,
    /// Initial backoff before redialling a peer that was registered with `Endpoint::keep`. Doubles with each failure.
    pub redial_min: Duration,
    /// Maximum backoff before redialling a peer that was registered with `Endpoint::keep`.
    pub redial_max: Duration,
    /// Minimum interval between two reports of refused connections of the same kind and source.
    pub refusals_quiet: Duration,
}

/// Extra bytes allowed in a frame for the header of a log entry, on top of the largest payload.
const FRAME_SLACK_BYTES: usize = 64 * 1024;
const MIB: usize = 1024 * 1024;
const KIB: u64 = 1024;

impl Default for Limits {
    fn default() -> Self {
        Self {
            handshakes_max: 128,
            handshakes_per_second: 256,
            handshakes_per_address_per_second: 64,
            handshake_deadline: Duration::from_secs(5),
            hello_deadline: Duration::from_secs(2),
            dial_deadline: Duration::from_secs(3),
            probe_deadline: Duration::from_secs(1),
            exchange_deadline: Duration::from_secs(5),
            connections_max: 8_192,
            connections_reserved: 4_608,
            connections_per_client_max: 1_024,
            connections_per_agent_max: 16,
            guest_window_bytes_min: 64 * KIB,
            guest_window_bytes_max: 4 * 1024 * KIB,
            guest_windows_bytes_max: 256 * 1024 * KIB,
            client_windows_bytes_max: 16 * 1024 * KIB,
            guest_streams_max: 24_576,
            client_streams_max: 6_144,
            client_frames_bytes_max: 64 * MIB,
            streams_max: 64,
            hello_bytes_max: 4 * 1024,
            peer_frame_bytes_max: 8 * MIB + FRAME_SLACK_BYTES,
            bulk_frame_bytes_max: 8 * MIB + FRAME_SLACK_BYTES,
            rpc_frame_bytes_max: 8 * MIB + FRAME_SLACK_BYTES,
            exchange_bytes_max: 4 * MIB,
            peer_queue_bytes_max: 32 * MIB,
            bulk_queue_bytes_max: 16 * MIB,
            bulk_bytes_per_second: 256 * 1024 * KIB,
            events_max: 4_096,
            received_bytes_max: 256 * MIB,
            peer_unanswered: Duration::from_secs(4),
            peer_idle: Duration::from_secs(30),
            peer_keep_alive: Duration::from_secs(12),
            rpc_idle: Duration::from_secs(30),
            dial_courtesy: Duration::from_millis(100),
            redial_min: Duration::from_millis(50),
            redial_max: Duration::from_secs(5),
            refusals_quiet: Duration::from_secs(10),
        }
    }
}
