//! A light-weight peer: an authenticated endpoint that responds to probes, and has no log and no member table.

use super::gossip::Responder;
use crate::harness::cluster::{Cluster, name_of};
use crate::samples::Samples;
use bytes::Bytes;
use quorate_certs::{Identity, Subject, Validity};
use quorate_node::node::level::{FEATURE_LEVEL, HEARS_NEWS, features};
use quorate_node::node::{AccessMessage, LogMessage, LogRef, PeerMessage};
use quorate_node::wire::{decode_peer, encode_peer};
use quorate_raft::NodeId;
use quorate_transport::{Endpoint, Event, Events, Limits, LocalNode, NodeKey, OpenGate, Options, Secrets};
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// What all peers together have received.
#[derive(Default)]
pub(super) struct Observations {
    /// The number of peers that have received a view or a Raft message.
    pub(super) served: AtomicUsize,
    pub(super) views: AtomicUsize,
    pub(super) heartbeat_gaps: Mutex<Samples>,
}

/// Starts a peer on the current runtime. It dials no agent.
pub(super) fn start(cluster: &Cluster, number: usize, version: &str, seen: Arc<Observations>) -> Endpoint {
    let name = format!("peer-{number}");
    let issued = cluster.authority().issue(&Subject::agent(cluster.id(), name_of(&name)), Validity::default()).unwrap();
    let (key, _) = NodeKey::generate().unwrap();
    let secrets = Secrets { reset: key.public(), connection_id: key.node().get() };
    let local = LocalNode {
        boot_id: key.node().get(),
        key,
        name: name_of(&name),
        boot_epoch: 1,
        log_id: None,
        advertise: None,
        version: version.into(),
        features: features(false, FEATURE_LEVEL) | HEARS_NEWS,
    };
    // Agents limit the handshakes from one address, so each peer has its own.
    let bind = SocketAddr::from(([127, 1, (number / 250) as u8, (number % 250 + 1) as u8], 0));
    let (identity, limits) = (Arc::new(Identity::from_issued(&issued).unwrap()), Limits::default());
    let (endpoint, events) =
        Endpoint::bind(Options { bind, identity, secrets, local, gate: Arc::new(OpenGate), policy: None, limits })
            .unwrap();
    let gossip = Responder::new(name, version.into());
    let peer = Peer { endpoint: endpoint.clone(), gossip, seen, is_served: false, heartbeat_at: None };
    tokio::spawn(peer.run(events));
    endpoint
}

struct Peer {
    endpoint: Endpoint,
    gossip: Responder,
    seen: Arc<Observations>,
    is_served: bool,
    heartbeat_at: Option<Instant>,
}

impl Peer {
    /// Responds to the agents. A response that cannot be sent is dropped, because they repeat their probes.
    async fn run(mut self, mut events: Events) {
        while let Some(event) = events.recv().await {
            match event {
                Event::Datagram { node, bytes } => {
                    if let Some(response) = self.gossip.on_datagram(&bytes) {
                        let _ = self.endpoint.datagram(node, response.into());
                    }
                }
                Event::Exchange { request, reply, .. } => drop(reply.send(self.gossip.on_exchange(&request).into())),
                Event::PeerFrame { node, bytes } => self.on_frame(node, bytes),
                _ => {}
            }
        }
    }

    fn on_frame(&mut self, node: NodeId, frame: Bytes) {
        match decode_peer(frame).unwrap() {
            PeerMessage::View(view) if view.leader == Some(node) => {
                self.seen.views.fetch_add(1, Relaxed);
                self.mark_served();
            }
            PeerMessage::Log(LogRef::Main, LogMessage::Raft(_)) => {
                let now = Instant::now();
                if let Some(previous) = self.heartbeat_at.replace(now) {
                    self.seen.heartbeat_gaps.lock().unwrap().push(now - previous);
                }
                self.mark_served();
            }
            PeerMessage::Access(message) => {
                // The benchmark never changes the access table, so its version stays zero.
                if let AccessMessage::Probe { log_id, .. } = *message {
                    let report = AccessMessage::Report { log_id, version: Some(0), saved: None, received: 0 };
                    let _ = self.endpoint.send_parts(node, &encode_peer(&PeerMessage::Access(Box::new(report))));
                }
            }
            _ => {}
        }
    }

    fn mark_served(&mut self) {
        if !std::mem::replace(&mut self.is_served, true) {
            self.seen.served.fetch_add(1, Relaxed);
        }
    }
}
