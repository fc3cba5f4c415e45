//! The released API of `quorate_transport`.

use bytes::Bytes;
use quorate::certs::{Identity, Refusal, Subject};
use quorate_transport::rpc::*;
use quorate_transport::*;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

held! {
    struct Refused { code, text }
    struct PeerInfo {
        node, name, boot_epoch, boot_id, log_id, remote, advertised, observed_self, version, features, dialled,
    }
    struct RpcWelcome { min, max, version, features, cluster, name, node, boot_id, log_id, observed }
    enum KeyError { Entropy, Malformed }
    struct Options { bind, identity, secrets, local, gate, limits }
    struct Secrets { reset, connection_id }
    struct LocalNode { key, name, boot_epoch, boot_id, log_id, advertise, version, features }
    struct PeerHello {
        node, name, public_key, boot_epoch, boot_id, log_id, advertised, port, version, features, bulk, dialled,
    }
    struct Limits {
        handshakes_max, handshakes_per_second, handshakes_per_address_per_second, handshake_deadline, hello_deadline,
        dial_deadline, probe_deadline, exchange_deadline, connections_max, connections_reserved,
        connections_per_client_max, connections_per_agent_max, guest_window_bytes_min, guest_window_bytes_max,
        guest_windows_bytes_max, client_windows_bytes_max, guest_streams_max, client_streams_max,
        client_frames_bytes_max, streams_max, hello_bytes_max, peer_frame_bytes_max, bulk_frame_bytes_max,
        rpc_frame_bytes_max, exchange_bytes_max, peer_queue_bytes_max, bulk_queue_bytes_max, bulk_bytes_per_second,
        events_max, received_bytes_max, peer_unanswered, peer_idle, peer_keep_alive, rpc_idle, dial_courtesy,
        redial_min, redial_max, refusals_quiet,
    }
    struct Stats {
        connections, handshakes, places, retries, refused, refused_by_code, guests, guest_window_bytes, guest_streams,
        agents, frame_bytes, guest_frame_bytes, datagrams_dropped, links,
    }
    struct LinkStats { node, bulk, dialled, remote, rtt, sent_packets, lost_packets, sent_bytes, received_bytes }
}

functions! {
    Code::number: fn(Code) -> u32;
    Code::from_number: fn(u64) -> Code;
    Code::word: fn(Code) -> &'static str;
    Code::text: fn(Code) -> &'static str;
    Reason::ok: fn() -> Reason;
    Endpoint::bind: fn(Options) -> Result<(Endpoint, Events), BindError>;
    Endpoint::local_addr: fn(&Endpoint) -> SocketAddr;
    Endpoint::node: fn(&Endpoint) -> u64;
    Endpoint::set_log_id: fn(&Endpoint, LogId);
    Endpoint::set_identity: fn(&Endpoint, &Identity) -> Result<(), BindError>;
    Endpoint::keep: fn(&Endpoint, u64, SocketAddr);
    Endpoint::unkeep: fn(&Endpoint, u64);
    Endpoint::trouble: fn(&Endpoint, u64) -> Option<DialError>;
    Endpoint::disconnect: fn(&Endpoint, u64, &Refused);
    Endpoint::send: fn(&Endpoint, u64, Bytes) -> Result<(), SendError>;
    Endpoint::send_parts: fn(&Endpoint, u64, &[Bytes]) -> Result<(), SendError>;
    Endpoint::send_bulk: fn(&Endpoint, u64, &[Bytes]) -> Result<(), SendError>;
    Endpoint::datagram: fn(&Endpoint, u64, Bytes) -> Result<(), SendError>;
    Endpoint::rtt: fn(&Endpoint, u64) -> Option<Duration>;
    Endpoint::peers: fn(&Endpoint) -> Vec<PeerInfo>;
    Endpoint::rpc_client: fn(&Endpoint) -> RpcClient;
    Endpoint::stats: fn(&Endpoint) -> Stats;
    DialError::addr: fn(&DialError) -> Option<SocketAddr>;
    DialError::code: fn(&DialError) -> Option<Code>;
    DialError::refusal: fn(&DialError) -> Option<&Refusal>;
    Events::try_recv: fn(&mut Events) -> Option<Event>;
    RpcWelcome::log: fn(&RpcWelcome) -> Option<LogId>;
    NodeKey::generate: fn() -> Result<(NodeKey, Vec<u8>), KeyError>;
    NodeKey::load: fn(&[u8]) -> Result<NodeKey, KeyError>;
    NodeKey::node: fn(&NodeKey) -> u64;
    NodeKey::public: fn(&NodeKey) -> [u8; 32];
    NodeKey::sign_statement: fn(&NodeKey, &[u8]) -> [u8; 64];
    node_id: fn(&[u8; 32]) -> Option<u64>;
    is_statement_of: fn(&[u8; 32], &[u8], &[u8; 64]) -> bool;
    RpcRecv::ready: fn(&mut RpcRecv) -> Option<Bytes>;
    RpcRecv::stop: fn(&mut RpcRecv, Code);
    RpcSend::queue: fn(&mut RpcSend, Vec<Bytes>) -> Result<(), RpcError>;
    RpcSend::queue_copied: fn(&mut RpcSend, &[u8]) -> Result<(), RpcError>;
    RpcSend::reset: fn(&mut RpcSend, Code);
    RpcStream::split: fn(RpcStream) -> (RpcRecv, RpcSend);
    RpcClient::new: fn(&Identity, &str, u64, Limits) -> Result<RpcClient, BindError>;
    RpcConnection::welcome: fn(&RpcConnection) -> &RpcWelcome;
    RpcConnection::who: fn(&RpcConnection) -> &Subject;
    RpcConnection::close_reason: fn(&RpcConnection) -> Option<Reason>;
    RpcConnection::remote: fn(&RpcConnection) -> SocketAddr;
    RpcConnection::rtt: fn(&RpcConnection) -> Duration;
    RpcConnection::close: fn(&RpcConnection);
    runtime: fn() -> io::Result<tokio::runtime::Runtime>;
    sanitize: fn(&str) -> String;
}

constants! {
    &[u8]: ALPN;
    usize: Refused::TEXT_BYTES_MAX;
}
