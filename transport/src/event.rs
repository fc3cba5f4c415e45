//! Endpoint events and the bounded queue that delivers them. The queue's memory use is bounded too: a large frame
//! counts against a shared byte budget until the caller receives it.

use quorate_primitives::NodeId;
use std::net::SocketAddr;

use bytes::Bytes;
use quorate_certs::{AgentName, KeyHash, Refusal};
use tokio::sync::{mpsc, oneshot};

use crate::budget::BudgetPermit;
use crate::rpc::RpcStream;
use crate::{LogId, Reason, Refused};

/// Information about a connected, authenticated peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    /// The peer's node id, verified by its node key.
    pub node: NodeId,
    /// The peer's name, verified by its certificate.
    pub name: AgentName,
    /// The number of times that the peer has started.
    pub boot_epoch: u64,
    /// A random id that the peer generates each time its process starts.
    pub boot_id: u64,
    /// The id of the peer's replicated log at the time it connected, if it had a log.
    pub log_id: Option<LogId>,
    /// The peer's UDP address.
    pub remote: SocketAddr,
    /// The address at which the peer asks to be dialled.
    pub advertised: Option<SocketAddr>,
    /// Our address as the peer sees it. On an outgoing connection, this is our source address. On an incoming
    /// connection, this is the address that the peer dialled.
    pub observed_self: Option<SocketAddr>,
    /// The peer's software version (sanitised).
    pub version: String,
    /// The peer's feature bits.
    pub features: u64,
    /// Whether the connection is outgoing.
    pub dialled: bool,
}

/// An event from the endpoint.
///
/// Events for one node are ordered: `PeerUp`, then its frames, then `PeerDown`. Client streams wait in a separate
/// queue, so that they never delay peer events.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// The first connection to a peer was established, or a new process of that peer has replaced the old one.
    PeerUp(PeerInfo),
    /// A peer's last connection was closed.
    PeerDown {
        /// The peer's node id.
        node: NodeId,
        /// The reason why the last connection was closed.
        reason: Reason,
    },
    /// One connection to a peer closed while another remains open. Frames that were queued or in flight on the closed
    /// connection, in either direction, may be lost. The idle timeout of a bulk connection is not reported if the peer
    /// has acknowledged all that was sent on it.
    FramesLost {
        /// The peer's node id.
        node: NodeId,
        /// Whether the frames were lost on a bulk connection, the separate connection for large frames. Also `true` if
        /// the frames were lost because dialling that connection failed.
        bulk: bool,
    },
    /// A frame was received on a peer connection.
    PeerFrame {
        /// The sender's node id.
        node: NodeId,
        /// The frame's payload.
        bytes: Bytes,
    },
    /// A frame was received on a bulk connection, the separate connection for large frames.
    BulkFrame {
        /// The sender's node id.
        node: NodeId,
        /// The frame's payload.
        bytes: Bytes,
    },
    /// A datagram was received. Datagrams are dropped while the event queue is full.
    Datagram {
        /// The sender's node id.
        node: NodeId,
        /// The datagram's payload.
        bytes: Bytes,
    },
    /// A peer sent a request on a dedicated stream and is waiting for the response. Dropping `reply` declines the
    /// request.
    Exchange {
        /// The requester's node id.
        node: NodeId,
        /// The request payload.
        request: Bytes,
        /// The channel on which to send the response.
        reply: oneshot::Sender<Bytes>,
    },
    /// A client, or an agent that forwards client requests, opened an RPC stream.
    Rpc(Box<RpcStream>),
    /// A connection was refused. Intended for logging.
    ///
    /// These events are rate-limited. In each `refusals_quiet` interval, there is at most one for each combination of
    /// refusal kind and source (an IPv4 address or IPv6 /64), and at most 32 in total.
    Refused {
        /// The remote UDP address. It may be spoofed if the connection was refused at its first packet, before the
        /// address was validated.
        from: SocketAddr,
        /// The close code and reason text.
        why: Refused,
        /// The certificate error, if one caused the refusal.
        refusal: Option<Refusal>,
        /// The number of unreported refusals of this kind and source since the previous event.
        suppressed: u64,
    },
    /// The endpoint has failed permanently. The process should report the error and exit.
    Broken {
        /// A description of the failure.
        why: String,
    },
    /// The holder of a key that the policy lists requests to join or to renew (see [`join`](crate::join)). Dropping
    /// `reply`, or not responding within 20 seconds, closes the connection with [`Code::Busy`](crate::Code::Busy).
    Join {
        /// The hash of the key that the requester has proved: a join token's, or that of its present certificate.
        key: KeyHash,
        /// The requester's UDP address.
        from: SocketAddr,
        /// The request payload.
        request: Bytes,
        /// The channel on which to send the response.
        reply: oneshot::Sender<Bytes>,
    },
    /// Other agents refuse this endpoint's certificate as revoked: at least two, or one while no agent is connected.
    /// The event is repeated while the refusals continue.
    Revoked {
        /// The agents that refuse the certificate.
        by: Vec<AgentName>,
    },
    /// A peer has presented a new certificate on an open connection, so [`peer_key`](crate::Endpoint::peer_key) may
    /// have changed.
    PeerRenewed {
        /// The peer's node id.
        node: NodeId,
    },
    /// The answer with which a main peer connection was admitted. It precedes the other events of that connection.
    #[doc(hidden)]
    PeerAnswered {
        /// The peer's node id.
        node: NodeId,
        /// The bytes that the gate has admitted.
        answer: Bytes,
    },
}

/// Maximum number of new client streams queued for the caller. Further streams wait in quinn.
const STREAMS_WAITING_MAX: usize = 256;

/// The receiver for an endpoint's [`Event`]s.
///
/// Keep the receiver alive as long as the endpoint. Once the receiver is dropped, no more connections are established
/// or accepted.
#[derive(Debug)]
pub struct Events {
    queue: mpsc::Receiver<QueuedEvent>,
    streams: mpsc::Receiver<RpcStream>,
}

impl Events {
    /// Receives the next event, or `None` once the endpoint and all its handles are gone.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no event is lost.
    pub async fn recv(&mut self) -> Option<Event> {
        tokio::select! {
            biased;
            queued = self.queue.recv() => queued.map(|queued| queued.event),
            Some(stream) = self.streams.recv() => Some(Event::Rpc(Box::new(stream))),
        }
    }

    /// Returns the next event if one is queued, without waiting.
    pub fn try_recv(&mut self) -> Option<Event> {
        let queued = self.queue.try_recv().ok().map(|queued| queued.event);
        queued.or_else(|| self.streams.try_recv().ok().map(|stream| Event::Rpc(Box::new(stream))))
    }
}

/// A queued event and its share of the memory budget for received frames. The share is released when the caller
/// receives the event.
#[derive(Debug)]
struct QueuedEvent {
    event: Event,
    _permit: Option<BudgetPermit>,
}

/// The sending half of the event queue.
#[derive(Debug, Clone)]
pub(crate) struct EventSender {
    queue: mpsc::Sender<QueuedEvent>,
    streams: mpsc::Sender<RpcStream>,
}

/// Reserved slots in the event queue. A caller reserves slots before it takes a lock, and can then queue events under
/// the lock without waiting. The events therefore have the same order as the changes that they report.
pub(crate) struct EventPermits<'a>(mpsc::PermitIterator<'a, QueuedEvent>);

impl EventPermits<'_> {
    /// Sends an event using one reserved slot. The caller must have reserved enough slots.
    pub(crate) fn send(&mut self, event: Event) {
        if let Some(permit) = self.0.next() {
            permit.send(QueuedEvent { event, _permit: None });
        }
    }
}

impl EventSender {
    pub(crate) fn new(events_max: usize) -> (Self, Events) {
        let (sender, queue) = mpsc::channel(events_max);
        let (stream_sender, streams) = mpsc::channel(STREAMS_WAITING_MAX);
        (Self { queue: sender, streams: stream_sender }, Events { queue, streams })
    }

    /// Waits for and reserves capacity for `events` events. Returns `None` if [`Events`] was dropped.
    pub(crate) async fn reserve(&self, events: usize) -> Option<EventPermits<'_>> {
        self.queue.reserve_many(events).await.ok().map(EventPermits)
    }

    /// Waits for queue capacity, then sends the event if `alive` returns `true`. Returns `false` without sending if
    /// `alive` returns `false` or [`Events`] was dropped.
    pub(crate) async fn send(
        &self,
        event: Event,
        budget_permit: Option<BudgetPermit>,
        alive: impl FnOnce() -> bool,
    ) -> bool {
        let Ok(permit) = self.queue.reserve().await else { return false };
        if !alive() {
            return false;
        }
        permit.send(QueuedEvent { event, _permit: budget_permit });
        true
    }

    /// Queues a new client stream, waiting for capacity. Returns `false` if [`Events`] was dropped.
    pub(crate) async fn send_stream(&self, stream: RpcStream) -> bool {
        self.streams.send(stream).await.is_ok()
    }

    /// Sends the event if the queue has capacity, and returns whether it did.
    pub(crate) fn try_send(&self, event: Event) -> bool {
        self.queue.try_send(QueuedEvent { event, _permit: None }).is_ok()
    }
}
