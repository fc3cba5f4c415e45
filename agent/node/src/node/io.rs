//! The inputs and outputs of the node: the interface that both the server and the simulator drive.
//!
//! What concerns one log has a narrower type, such as [`StorageInput`], and carries the [`LogRef`] of that log.

mod note;
mod peer;
mod published;
mod query;
mod request;
mod storage;

pub use note::{Level, Topic};
pub use peer::{Class, Offence, Peer};
pub use published::Published;
pub use query::{QueryId, QueryResponse};
pub use request::{Reply, Request, RequestBody};
pub use storage::{FetchFor, LogReset, RepairFailed, StorageInput, StorageOutput};

use super::access_io::{AccessInput, AccessOutput};
use super::known::KnownPeer;
use super::lineage_io::{LineageInput, LineageOutput};
use super::log_ref::LogRef;
use super::message::{LeaderRequest, LogMessage, PeerMessage};
use super::shard_io::{ShardInput, ShardOutput};
use super::signing_io::{SigningInput, SigningKey};
use crate::bootstrap::Record;
use quorate_protocol::access::CredentialId;
use quorate_protocol::api::{Code, Failure, not_applied};
use quorate_protocol::events::{Event, Notification, QueryEvent};
use quorate_protocol::listing::Completeness;
use quorate_protocol::services::Service;
use quorate_protocol::services::directory::Directory;
use quorate_protocol::services::registration::Registration;
use quorate_protocol::shared_facts::Facts;
use quorate_raft::NodeId;
use std::net::SocketAddr;
use std::sync::Arc;

/// An external event that the I/O layer passes to the node.
#[derive(Debug)]
pub enum Input {
    /// Time has passed, and a timer may be due.
    Timeout,
    /// The first connection to a peer is established, and its Hello was accepted.
    PeerUp(Peer),
    /// The last connection to a peer has closed.
    PeerDown {
        /// The peer's node id.
        node: NodeId,
    },
    /// One of several connections to a peer has closed. Messages in flight on it may be lost.
    FramesLost {
        /// The peer's node id.
        node: NodeId,
    },
    /// Entries of a shard did not fit into the queue of the bulk connection.
    EntriesDropped {
        /// The recipient's node id.
        node: NodeId,
        /// The first eight bytes of the shard's log id.
        seed: u64,
    },
    /// A message arrived from a peer.
    Peer {
        /// The sender's node id, authenticated by the connection.
        node: NodeId,
        /// The received message.
        message: PeerMessage,
    },
    /// A peer sent a frame that cannot be decoded.
    Malformed {
        /// The sender's node id, authenticated by the connection.
        node: NodeId,
        /// A local description of the malformed part. Contains no text from the peer.
        what: &'static str,
    },
    /// A gossip packet arrived.
    Datagram {
        /// The sender's node id, authenticated by the connection.
        node: NodeId,
        /// The encoded packet.
        bytes: Vec<u8>,
    },
    /// A gossip push-pull request arrived. The node emits exactly one `ExchangeReply` with this token.
    Exchange {
        /// The requester's node id.
        node: NodeId,
        /// The token that identifies the request.
        token: u64,
        /// The requester's encoded gossip state.
        bytes: Vec<u8>,
    },
    /// The response to a gossip push-pull exchange that this node started.
    ExchangeReply {
        /// The responder's node id.
        node: NodeId,
        /// The responder's encoded gossip state.
        bytes: Vec<u8>,
    },
    /// The result of resolving a host name in the join addresses.
    Resolved {
        /// The join address as configured: `HOST:PORT`.
        name: String,
        /// The resolved addresses without duplicates, or the resolution error.
        found: Result<Vec<SocketAddr>, String>,
        /// If only some targets of SRV records have resolved, each other target with the reason.
        missing: Vec<String>,
    },
    /// A connection to a join address succeeded.
    SeedAnswered {
        /// The join address as configured.
        seed: String,
        /// The id of the node at that address.
        node: NodeId,
    },
    /// The machine at a join address waits for its first certificate, so it belongs to no cluster.
    #[allow(missing_docs)]
    SeedWaiting { seed: String },
    /// A connection to a join address failed.
    SeedFailed {
        /// The join address as configured.
        seed: String,
        /// A one-sentence description of the failure.
        why: String,
        /// The remote agent's message, if it explicitly rejected this agent.
        refusal: Option<String>,
    },
    /// This agent rejected a peer that had authenticated with a cluster certificate and a node key.
    PeerRejected {
        /// The rejected peer's node id.
        node: NodeId,
        /// The member name from the peer's certificate.
        name: String,
        /// The peer's address.
        addr: SocketAddr,
        /// The reason for the rejection, as generated locally.
        why: String,
    },
    /// The record of this node's bootstrap vote is now durable. An `Output::SaveBootstrapVote` requested the save.
    BootstrapVoteSaved {
        /// The id of the record update that was saved.
        change: u64,
    },
    /// A connection attempt that was requested by `Output::Dial` failed.
    DialFailed {
        /// The id of the node that was dialed.
        node: NodeId,
    },
    /// The result of a `SaveTags`.
    TagsSaved {
        /// The id of the `SaveTags`.
        id: u64,
        /// `Ok` if the tags are durable, or the error.
        result: Result<(), String>,
    },
    /// The response of this agent's handlers to a query. Completes an `Output::Asked`.
    QueryAnswered {
        /// The id of the query.
        id: QueryId,
        /// What the handlers have returned.
        response: QueryResponse,
    },
    /// The local IP address of this machine, for an agent that listens on all addresses. The node uses this address
    /// until a peer reports the address from which this agent connects.
    LocalAddress(std::net::IpAddr),
    /// The shortest round trip that the transport has measured on its connection to `node`.
    #[doc(hidden)]
    RoundTrip { node: NodeId, min: std::time::Duration },
    /// The packets that were sent to a peer in about the last second, and those that were found lost in it. A second in
    /// which this agent's own load may have caused the loss is not reported.
    #[allow(missing_docs)]
    Packets { node: NodeId, sent: u64, lost: u64 },
    /// The time that a round trip loses because this agent waits for the CPU. Zero ends the overload.
    #[doc(hidden)]
    Overload { delay: std::time::Duration },
    /// A reload has replaced the tags of the flags and the configuration file.
    ConfiguredTags(std::collections::BTreeMap<String, String>),
    /// An address of this agent or of a connection may have changed.
    Address(super::address_io::AddressInput),
    /// The instances of this agent that have changed, with their details. The first such input has all of them.
    Registered {
        /// The number of this change, which the directory then has in its status.
        sequence: u64,
        /// The new announcements.
        changed: Vec<Registration>,
    },
    /// The result of saving the gossiped key-value facts, as requested by `Output::SaveFacts`.
    FactsSaved {
        /// The id of the `SaveFacts`.
        id: u64,
        /// `Ok` if the facts are durable, or the error.
        result: Result<(), String>,
    },
    /// A request from a client whose stream is bound to this log.
    Request(LogRef, Request),
    /// A result or a report from the storage of a log.
    Storage(LogRef, StorageInput),
    /// Starts a graceful shutdown. The node transfers leadership, finishes pending requests and then emits `Stopped`.
    Stop,
    /// The result of an `Output::Shards`.
    Shards(ShardInput),
    /// The result of an `Output::Access`.
    Access(AccessInput),
    /// An event that concerns the cluster's own authority.
    Signing(SigningInput),
    /// The result of the questions in a handshake.
    Lineage(LineageInput),
}

impl Input {
    /// Returns the input that reports that `message` could not be queued for `node`, if the node must know that.
    ///
    /// A forwarded write gets a refusal in the peer's place, so that its outcome is not unknown. Entries of a shard are
    /// reported because all shards share the queue of the bulk connection, and each may have one large entry in it.
    #[must_use]
    pub fn for_unsent(node: NodeId, class: Class, message: &PeerMessage) -> Option<Self> {
        let PeerMessage::Log(log, message) = message else { return None };
        let never_sent = || not_applied(Code::NoQuorum, "the leader could not be reached", "retry");
        let refusal = match (*log, message) {
            (_, &(LogMessage::Forward { id, .. } | LogMessage::ForwardOnTerms { id, .. })) => {
                LogMessage::Forwarded { id, result: Err(never_sent()) }
            }
            (_, &LogMessage::Ask { id, ask: LeaderRequest::Keys(_), .. }) => {
                LogMessage::Answered { id, result: Err(never_sent()) }
            }
            (LogRef::Shard(seed), LogMessage::Raft(_)) if class == Class::Bulk => {
                return Some(Self::EntriesDropped { node, seed });
            }
            _ => return None,
        };
        Some(Self::Peer { node, message: PeerMessage::Log(*log, refusal) })
    }
}

/// A value that the node no longer needs, and that may take long to free.
#[derive(Debug)]
pub enum Garbage {
    /// A state that was replaced, or a snapshot that was not installed.
    State(Box<crate::machine::State>),
    /// A partial snapshot.
    Bytes(Vec<u8>),
}

/// An action that the node asks the I/O layer to perform.
#[derive(Debug)]
pub enum Output {
    /// An action on the storage of the main log or of an open shard.
    Storage(LogRef, StorageOutput),
    /// Durably replace the record of this node's bootstrap vote, and respond with `BootstrapVoteSaved`. Successive updates must
    /// be saved in the order in which they were emitted.
    SaveBootstrapVote {
        /// The id of this record update.
        change: u64,
        /// The complete new record.
        record: Box<Record>,
    },
    /// Send a message to a peer. Delivery is not guaranteed.
    Send {
        /// The recipient's node id.
        node: NodeId,
        /// The traffic class, which selects the connection.
        class: Class,
        /// The message to send.
        message: PeerMessage,
    },
    /// Send a gossip packet. Delivery is not guaranteed.
    Datagram {
        /// The recipient's node id.
        node: NodeId,
        /// The recipient's address according to gossip.
        addr: SocketAddr,
        /// The encoded packet.
        bytes: Vec<u8>,
    },
    /// Start a gossip push-pull exchange over a stream. Respond with `ExchangeReply` if the peer answers.
    Exchange {
        /// The peer's node id.
        node: NodeId,
        /// The peer's address according to gossip.
        addr: SocketAddr,
        /// This node's encoded gossip state.
        bytes: Vec<u8>,
    },
    /// Respond to a peer's gossip push-pull request.
    ExchangeReply {
        /// The token of the request.
        token: u64,
        /// This node's encoded gossip state.
        bytes: Vec<u8>,
    },
    /// Try once to connect to a join address. A host name is only resolved, and [`Input::Resolved`] reports its
    /// addresses.
    DialSeed {
        /// The join address as configured.
        seed: String,
    },
    /// Maintain a connection to a node, and reconnect when it drops.
    Keep {
        /// The peer's node id.
        node: NodeId,
        /// The address to dial.
        addr: SocketAddr,
    },
    /// Stop maintaining the connection to a node, and close it if this agent has dialled it.
    Unkeep {
        /// The peer's node id.
        node: NodeId,
    },
    /// Stop maintaining the connection to a node, but leave it open.
    StopRedialling {
        /// The peer's node id.
        node: NodeId,
    },
    /// Dial a node once, and respond with `PeerUp` or `DialFailed`.
    Dial {
        /// The peer's node id.
        node: NodeId,
        /// The address to dial.
        addr: SocketAddr,
    },
    /// Close all connections to a node because they are unused.
    Release {
        /// The peer's node id.
        node: NodeId,
    },
    /// Close all connections to a node that has provably violated the protocol, and send it the reason.
    CutOff {
        /// The peer's node id.
        node: NodeId,
        /// The kind of violation.
        offence: Offence,
    },
    /// Drop this value on another thread. Freeing a million keys on the event loop would delay heartbeats.
    Free(Garbage),
    /// Stop immediately, delete the log, and restart with an empty log at the given start position.
    ResetLog(LogReset),
    /// The final response to a client request. Emitted exactly once per request.
    Answer {
        /// The id of the request.
        request: u64,
        /// The outcome of the request.
        result: Result<Reply, Failure>,
    },
    /// An intermediate response to a streaming request. More responses follow.
    Notification {
        /// The id of the request.
        request: u64,
        /// The notification for the client.
        notification: Notification,
    },
    /// An event for this agent's handlers and watching clients.
    Event(Event),
    /// Run this agent's handlers for a member's query, and respond with `QueryAnswered`.
    Asked {
        /// The id of the query.
        id: QueryId,
        /// The content of the query.
        query: QueryEvent,
    },
    /// The complete current list of the cluster's services, sorted by name.
    Services(Arc<[Service]>),
    /// A new version of the directory. There is none before the first `Input::Registered`.
    Directory(Arc<Directory>),
    /// The completeness of the lists of members and services has changed. They are incomplete at the start.
    Completeness(Completeness),
    /// The new IP address at which this agent publishes its services. It applies to the services that are configured
    /// with only a port (`:PORT`).
    ServiceAddress(std::net::IpAddr),
    /// The advertised host name has a new address, which future handshakes must announce.
    Advertise(SocketAddr),
    /// The names of the services that are not listed because their agents have stopped.
    StoppedServices(Arc<[String]>),
    /// The state of a log that other tasks in this process read has changed.
    Published(LogRef, Arc<Published>),
    /// This node has joined a log. Include the log id in every later Hello.
    JoinedLog {
        /// The id of the log.
        log_id: [u8; 16],
    },
    /// The peer addresses to persist across restarts have changed.
    Remember(Vec<KnownPeer>),
    /// Persist the tags that were set at run time, replacing those saved earlier, and respond with `TagsSaved`.
    SaveTags {
        /// The id of this save.
        id: u64,
        /// All tags that were set at run time.
        tags: std::collections::BTreeMap<String, String>,
    },
    /// Persist the cluster's gossiped key-value facts, and respond with `FactsSaved`. At most one save is in progress at
    /// a time.
    SaveFacts {
        /// The id of this save.
        id: u64,
        /// The facts to save.
        facts: Box<Facts>,
        /// Whether these are only the changes since the last save, which was successful. Otherwise they replace it.
        is_partial: bool,
    },
    /// Graceful shutdown has finished or timed out. The process can exit.
    Stopped,
    /// This node has left the cluster permanently. Archive the data directory and exit.
    Departed,
    /// A log message for the operator.
    Note {
        /// The severity.
        level: Level,
        /// A one-sentence message. Any text from a peer is escaped.
        text: String,
        /// Structured fields that identify the subject of the message.
        topic: Topic,
    },
    /// An operation on the folder of a shard or on the catalog file.
    Shards(ShardOutput),
    /// An action that concerns the access table.
    Access(AccessOutput),
    /// Durably replace the stored signing keys, and respond with `SigningInput::Saved`. At most one is in flight.
    SaveSigningKeys(Vec<SigningKey>),
    /// Send a message over a connection on which the peer has proved `key`. Drop it if there is none.
    SendSecret {
        /// The recipient's node id.
        node: NodeId,
        /// The key of the recipient's certificate.
        key: CredentialId,
        /// The message, which contains a signing key.
        message: PeerMessage,
    },
    /// An action that concerns the starts of data directories.
    Lineage(LineageOutput),
}

impl From<Peer> for Input {
    fn from(peer: Peer) -> Self {
        Self::PeerUp(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;
    use quorate_protocol::api::{Append, Effect};

    #[test]
    fn unsent_forward_of_a_shard_is_reported_to_that_shard() {
        let log = LogRef::Shard(7);
        let append = Append { timeout_ms: 1, hops: 1, on_behalf_of: "app".into(), batch: bytes::Bytes::new() };
        let forward = PeerMessage::Log(log, LogMessage::Forward { id: 3, append });
        let Some(Input::Peer { node, message }) = Input::for_unsent(node_id(2), Class::Bulk, &forward) else {
            panic!("the forward is not refused");
        };
        assert_eq!(node, node_id(2));
        assert!(Input::for_unsent(node_id(2), Class::Bulk, &message).is_none(), "a response is not refused");
        let PeerMessage::Log(of, LogMessage::Forwarded { id: 3, result: Err(failure) }) = message else {
            panic!("{message:?}");
        };
        assert_eq!((of, failure.code, failure.effect), (log, Code::NoQuorum, Effect::NotApplied));
    }
}
