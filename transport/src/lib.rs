//! QUIC transport with one endpoint per agent: authenticated peers, framed streams, datagrams, and RPC streams for
//! clients. Payloads are opaque to this crate.
//!
//! ```
//! use std::sync::Arc;
//!
//! use quorate_certs::{AgentName, Authority, ClusterId, Identity, Subject, Validity};
//! use quorate_transport::{Endpoint, Event, Events, Limits, LocalNode, NodeKey, OpenGate, Options, Secrets};
//!
//! /// Binds an agent's endpoint to a free local port.
//! fn agent(authority: &Authority, cluster: ClusterId, name: &str) -> Result<(Endpoint, Events), Box<dyn std::error::Error>> {
//!     let name = AgentName::new(name)?;
//!     let issued = authority.issue(&Subject::agent(cluster, name.clone()), Validity::default())?;
//!     // A real agent persists its key, its secrets and its boot counter.
//!     let (key, _pkcs8) = NodeKey::generate()?;
//!     let secrets = Secrets { reset: key.public(), connection_id: key.node().get() };
//!     let (version, features) = ("1.0".to_owned(), 0);
//!     let local =
//!         LocalNode { key, name, boot_epoch: 1, boot_id: 1, log_id: None, advertise: None, version, features };
//!     Ok(Endpoint::bind(Options {
//!         bind: "127.0.0.1:0".parse()?,
//!         identity: Arc::new(Identity::from_issued(&issued)?),
//!         secrets,
//!         local,
//!         gate: Arc::new(OpenGate),
//!         policy: None,
//!         limits: Limits::default(),
//!     })?)
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! quorate_transport::runtime()?.block_on(async {
//!     let cluster = ClusterId::random()?;
//!     let authority = Authority::create(cluster)?;
//!     // Keep `_events` alive: once it is dropped, the endpoint makes no more connections.
//!     let (a, _events) = agent(&authority, cluster, "a")?;
//!     let (b, mut events) = agent(&authority, cluster, "b")?;
//!
//!     let peer = a.dial(b.local_addr(), None).await?;
//!     a.send(peer.node, "hello".into())?;
//!     while let Some(event) = events.recv().await {
//!         if let Event::PeerFrame { node, bytes } = event {
//!             assert_eq!((node, &bytes[..]), (a.node(), &b"hello"[..]));
//!             break;
//!         }
//!     }
//!     Ok(())
//! })
//! # }
//! ```
//!
//! For a replicated log built on this transport, see the `quorate` crate.
//!
//! # Overview
//!
//! [`Endpoint::bind`] returns a cheaply cloneable handle and [`Events`], the single queue of incoming events. All tasks
//! run on the caller's tokio runtime; [`runtime`] builds one with suitable settings. During bulk transfers on Linux, a
//! thread of the endpoint's own sends, receives and encrypts the packets.
//!
//! ```text
//! Endpoint::bind(Options) -> Result<(Endpoint, Events), BindError>      inside a tokio runtime
//! Events::recv().await -> Option<Event>       Events::try_recv() -> Option<Event>
//! endpoint.local_addr() -> SocketAddr         endpoint.node() -> NodeId
//! endpoint.set_log_id(LogId)                  applies from the next handshake on
//! endpoint.set_identity(&Identity) -> Result<(), BindError>             open connections to agents adopt it too
//! endpoint.set_policy(policy)                 also closes the connections that it rejects
//! endpoint.dial(addr, expected: Option<u64>).await -> Result<PeerInfo, DialError>     one attempt, <= 3 s
//! endpoint.keep(node, addr)                   maintain one connection, reconnecting indefinitely with backoff
//! endpoint.unkeep(node)                       stop reconnecting, and close the outgoing connection
//! endpoint.trouble(node) -> Option<DialError> why a node passed to `keep` is unreachable
//! endpoint.disconnect(node, &Refused)         close all connections to a node
//! endpoint.send(node, Bytes), send_parts(node, &[Bytes]) -> Result<(), SendError>     never blocks
//! endpoint.peer_key(node) -> Option<KeyHash>  the key of the certificate that the peer has proved
//! endpoint.send_to_key(node, KeyHash, &[Bytes]) -> Result<(), SendError>              only to that key
//! endpoint.send_bulk(node, &[Bytes]) -> Result<(), SendError>           never blocks; dials on first use
//! endpoint.datagram(node, Bytes) -> Result<(), SendError>
//! endpoint.exchange(node, Bytes).await -> Result<Bytes, ExchangeError>  one request and response, with a timeout
//! endpoint.rtt(node) -> Option<Duration>      endpoint.peers() -> Vec<PeerInfo>
//! endpoint.stats() -> Stats                   endpoint.close(&Refused).await
//!
//! rpc::RpcClient::new(&Identity, version, features, Limits) -> Result<RpcClient, BindError>
//! endpoint.rpc_client() -> RpcClient          uses the agent's own port and certificate
//! client.connect(addr, deadline).await -> Result<RpcConnection, DialError>
//! connection.welcome() -> &RpcWelcome         connection.open().await -> Result<RpcStream, RpcError>
//! stream.recv().await -> Result<Option<Bytes>, RpcError>                cancel-safe
//! stream.send(Vec<Bytes>).await -> Result<(), RpcError>                 the parts form one frame
//! stream.finish().await                       finishes, and waits until the peer has received everything
//! stream.split() -> (RpcRecv, RpcSend)
//! send.in_background()                        for bulk data: other streams take priority
//!
//! join::request(addr, &Joiner, Bytes, timeout).await -> Result<Bytes, DialError>      arrives as Event::Join
//! ```
//!
//! # Protocols
//!
//! | ALPN | who may dial | carries |
//! |---|---|---|
//! | `quorate-peer/1` | agents | frames in both directions on the first stream, datagrams, exchanges and probes on additional streams |
//! | `quorate-bulk/1` | agents | large frames in both directions on the first stream |
//! | `quorate-rpc/1` | clients and agents | bidirectional framed streams, opened by the dialler |
//! | `quorate-join/1` | holders of a key that the policy lists | one request frame and one response frame |
//!
//! A frame is a big-endian `u32` length (never 0) followed by that many bytes. After the TLS handshake, each connection
//! except `join` runs an application handshake. On `peer` and `bulk` its frames are Hello (dialler), Welcome (acceptor)
//! and Ready (dialler); on `rpc` they are Hello and Welcome. A peer is reported ([`Event::PeerUp`]) only after this
//! handshake, because a QUIC client considers itself connected before the server has verified its certificate.
//!
//! # Connection selection and ordering
//!
//! Two agents that call [`Endpoint::keep`] for each other share one connection. The one with the lower node id dials
//! immediately; the other waits briefly and dials only if it is still not connected. If both dial at the same time,
//! there may be two connections, and neither is closed in favour of the other. Each side sends on its outgoing
//! connection while that is open, and otherwise on the incoming one. Frames are therefore ordered as long as this
//! choice does not change, and may be lost or reordered when a connection opens or closes.
//!
//! # Connection lifetime
//!
//! An idle connection sends only a keep-alive every twelve seconds. A connection that receives nothing for 30 seconds
//! is closed, since it may belong to a vanished client that still holds resources. A peer connection is also closed
//! when sent data stays unacknowledged for `peer_unanswered`, so an agent that sends to a dead peer finds out quickly.
//! Detecting the failure of an idle peer is up to the caller.
//!
//! On Linux, a connection to an agent is closed within some tens of milliseconds if the agent's host reports its port
//! as closed, and the agent then does not respond to a ping. The reason is [`Reason::Silent`], as after a timeout.
//!
//! An endpoint also closes a connection when the policy rejects the peer's certificate, or when that certificate
//! expires. Agents present renewed certificates to each other on their open connections, which then stay open.
#![warn(missing_docs)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod accept;
mod activity;
mod admission;
mod budget;
mod bulk;
mod certificate_update;
mod close;
mod congestion;
mod connect;
mod crash;
mod credentials;
mod dial;
mod dial_locks;
mod drivers;
mod endpoint;
mod error;
mod event;
mod expiry;
mod frame;
mod handshake;
mod hello;
mod incoming;
mod incoming_handshakes;
mod inner;
pub mod join;
mod join_server;
mod key;
mod lineage;
mod link;
mod lock;
mod lost_path;
mod options;
mod outbox;
mod pending_bulk;
mod persistent_peers;
mod quota;
mod reconnect;
mod refusals;
mod reserve;
mod revocation_reports;
pub mod rpc;
mod runtime;
mod sanitize;
mod scope;
mod session;
#[cfg(test)]
mod simulated;
mod socket;
mod socket_load;
mod source_prefix;
mod stall;
mod stats;
mod table;
mod timer;
mod tuning;
#[cfg(target_os = "linux")]
mod udp;
mod watchdog;

pub use close::{Code, Reason, Refused};
pub use endpoint::Endpoint;
pub use error::{BindError, DialError, ExchangeError, SendError};
pub use event::{Event, Events, PeerInfo};
pub use key::{KeyError, NodeKey, is_statement_of, node_id};
#[doc(hidden)]
pub use options::LineageGate;
pub use options::{Gate, Limits, LocalNode, LogId, OpenGate, Options, PeerHello, Secrets};
pub use quorate_primitives::NodeId;
pub use runtime::runtime;
pub use sanitize::sanitize;
pub use stats::{LinkStats, Stats};
