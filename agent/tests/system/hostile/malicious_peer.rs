//! A malicious peer for tests. It authenticates and gossips correctly enough to stay a member, and can also send
//! arbitrary messages.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, name_of};
use bytes::Bytes;
use quorate_certs::{Identity, Subject, Validity};
use quorate_membership::{Input, Local, Membership, Mono, Now, Options, Output, Tags};
use quorate_node::node;
use quorate_raft::{Message, NodeId};
use quorate_transport::{
    Code, Endpoint, Event, Events, Limits, LocalNode, NodeKey, OpenGate, PeerInfo, Reason, Secrets,
};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) const NAME: &str = "evil";
const EPOCH: u64 = 1;
const RESEND_AFTER: Duration = Duration::from_secs(10);
pub(crate) const GOSSIP_VERSION: u8 = 2;

pub(crate) struct MaliciousPeer {
    pub(crate) endpoint: Endpoint,
    events: Events,
    gossip: Membership,
    started: Instant,
    pub(crate) boot: u64,
    /// Connected peers, by node id.
    pub(crate) connected: BTreeMap<u64, PeerInfo>,
    /// The node id and close reason of each closed connection, in order.
    pub(crate) closed: Vec<(u64, Reason)>,
    /// The most recently received frames, with the sender's node id.
    pub(crate) received: Vec<(u64, Bytes)>,
}

impl MaliciousPeer {
    /// Creates the peer. Must be called inside the test harness's runtime.
    pub(crate) fn new(cluster: &Cluster) -> Self {
        let subject = Subject::agent(cluster.id(), name_of(NAME));
        let issued = cluster.authority().issue(&subject, Validity::default()).unwrap();
        let (key, _) = NodeKey::generate().unwrap();
        let (node, boot) = (key.node().get(), key.node().get() | 1);
        let local = LocalNode {
            key,
            name: name_of(NAME),
            boot_epoch: EPOCH,
            boot_id: boot,
            log_id: None,
            advertise: None,
            version: "6.6.6".into(),
            features: node::level::features(false, node::level::FEATURE_LEVEL),
        };
        let (endpoint, events) = Endpoint::bind(quorate_transport::Options {
            bind: SocketAddr::from(([127, 0, 0, 1], 0)),
            identity: Arc::new(Identity::from_issued(&issued).unwrap()),
            secrets: Secrets { reset: [6; 32], connection_id: 6 },
            local,
            gate: Arc::new(OpenGate),
            policy: None,
            limits: Limits::default(),
        })
        .unwrap();
        let addr = endpoint.local_addr();
        let local =
            Local { node, name: NAME.into(), addr, epoch: EPOCH, boot, version: "6.6.6".into(), tags: Tags::default() };
        let gossip = Membership::new(Options::lan(), local, 6, Now::default()).unwrap();
        let (connected, closed, received) = (BTreeMap::new(), Vec::new(), Vec::new());
        Self { endpoint, events, gossip, started: Instant::now(), boot, connected, closed, received }
    }

    pub(crate) fn node(&self) -> u64 {
        self.endpoint.node().get()
    }

    fn gossip(&mut self, input: Input) -> Option<Vec<u8>> {
        let mono = Mono(u64::try_from(self.started.elapsed().as_micros()).unwrap());
        self.gossip.handle(Now { mono, wall_us: 0 }, input);
        let mut reply = None;
        while let Some(output) = self.gossip.poll_output() {
            match output {
                Output::Datagram { to, bytes, .. } => drop(self.endpoint.datagram(id(to), bytes.into())),
                Output::ExchangeReply { bytes, .. } => reply = Some(bytes),
                _ => {}
            }
        }
        reply
    }

    /// Processes incoming events and responds to gossip probes for `duration`.
    pub(crate) async fn run_for(&mut self, duration: Duration) {
        let until = Instant::now() + duration;
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            let Ok(Some(event)) = tokio::time::timeout(left.min(Duration::from_millis(50)), self.events.recv()).await
            else {
                self.gossip(Input::Timeout);
                continue;
            };
            match event {
                Event::PeerUp(info) => {
                    self.gossip(Input::Contact {
                        node: info.node.get(),
                        name: info.name.to_string(),
                        addr: info.remote,
                        epoch: info.boot_epoch,
                        boot: info.boot_id,
                        version: info.version.clone(),
                    });
                    self.connected.insert(info.node.get(), info);
                }
                Event::PeerDown { node, reason } => {
                    self.connected.remove(&node.get());
                    self.closed.push((node.get(), reason));
                    self.gossip(Input::Lost { node: node.get() });
                }
                Event::PeerFrame { node, bytes } | Event::BulkFrame { node, bytes } => {
                    self.received.push((node.get(), bytes));
                    let excess = self.received.len().saturating_sub(1_000);
                    self.received.drain(..excess);
                }
                Event::Datagram { node, bytes } => {
                    self.gossip(Input::Datagram { from: node.get(), bytes: bytes.to_vec() });
                }
                Event::Exchange { node, request, reply } => {
                    let response = self.gossip(Input::Exchange { from: node.get(), bytes: request.to_vec() });
                    let _ = reply.send(response.unwrap_or_default().into());
                }
                _ => {}
            }
        }
    }

    /// Processes events until `condition` holds. Panics on timeout.
    pub(crate) async fn run_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let started = Instant::now();
        while !condition(self) {
            assert!(started.elapsed() < WAIT_TIMEOUT, "timed out waiting for: {what}; ended {:?}", self.closed);
            self.run_for(Duration::from_millis(20)).await;
        }
    }

    /// Connects to the agent at `addr`, waits until it is a peer, and returns its node id.
    pub(crate) async fn connect(&mut self, addr: SocketAddr) -> u64 {
        let started = Instant::now();
        loop {
            // Retry, because the agent may still be closing the previous connection.
            if let Ok(info) = self.endpoint.dial(addr, None).await {
                self.run_until("it is a peer", |attacker| attacker.connected.contains_key(&info.node.get())).await;
                return info.node.get();
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "{addr} does not let the liar in");
            self.run_for(Duration::from_millis(50)).await;
        }
    }

    /// Connects to `addr`, runs `misbehave`, and returns the code with which the agent closes the connection.
    pub(crate) async fn expect_disconnect(
        &mut self,
        addr: SocketAddr,
        misbehave: impl AsyncFn(&mut Self, u64),
    ) -> Code {
        let node = self.connect(addr).await;
        let before = self.closed.len();
        let is_closed = |attacker: &Self| attacker.closed[before..].iter().any(|(n, _)| *n == node);
        // If the agent dials at the same moment, one of the two connections is dropped with what was sent on it.
        let started = Instant::now();
        while !is_closed(self) {
            assert!(started.elapsed() < WAIT_TIMEOUT, "the connection stays open; ended {:?}", self.closed);
            misbehave(self, node).await;
            let sent = Instant::now();
            self.run_until("a reaction", |attacker| is_closed(attacker) || sent.elapsed() > RESEND_AFTER).await;
        }
        match self.closed[before..].iter().find(|(n, _)| *n == node) {
            Some((_, Reason::Remote(why))) => why.code,
            other => panic!("ended by {other:?}"),
        }
    }

    /// Builds a Raft message for `to`. `body` is JSON in the format that the Raft crate documents.
    pub(crate) fn raft(&self, to: u64, term: u64, body: &serde_json::Value) -> Message {
        let fence = serde_json::json!({"admitted": 1, "from_boot": self.boot, "to_boot": self.connected[&to].boot_id});
        serde_json::from_value(serde_json::json!({"term": term, "fence": fence, "body": body})).unwrap()
    }

    /// Returns the checksum seed for log entries, derived from the log id that peer `of` announced.
    pub(crate) fn seed(&self, of: u64) -> u64 {
        quorate_node::checkpoint::seed(&self.connected[&of].log_id.unwrap())
    }

    // ---- hand-encoded gossip ----

    /// Returns this peer's own listen address. Tests advertise it so that agents never dial a third party.
    pub(crate) fn addr(&self) -> SocketAddr {
        self.endpoint.local_addr()
    }

    pub(crate) fn own_identity(&self) -> Vec<u8> {
        identity(self.node(), EPOCH, self.boot, 0)
    }

    pub(crate) fn identity_of(&self, node: u64, bump: u32) -> Vec<u8> {
        identity(node, self.connected[&node].boot_epoch, self.connected[&node].boot_id, bump)
    }

    /// Encodes a gossip packet for `to` that claims `src` as its sender.
    pub(crate) fn packet(&self, src: &[u8], to: u64, members: &[Vec<u8>], records: &[Vec<u8>]) -> Bytes {
        const GOSSIP: u8 = 8;
        let count = u16::try_from(members.len()).unwrap().to_be_bytes();
        let foca = [src, &[0, 0], &self.identity_of(to, 0), &[GOSSIP], &count, &members.concat()].concat();
        let mut out = vec![GOSSIP_VERSION];
        out.extend(u16::try_from(foca.len()).unwrap().to_be_bytes());
        out.extend(foca);
        for record in records {
            out.extend(u16::try_from(record.len()).unwrap().to_be_bytes());
            out.extend(record);
        }
        out.into()
    }
}

pub(crate) fn identity(node: u64, epoch: u64, boot: u64, bump: u32) -> Vec<u8> {
    let mut out = Vec::new();
    for part in [node, epoch, boot] {
        out.extend(part.to_be_bytes());
    }
    out.extend(bump.to_be_bytes());
    out.extend([4, 127, 0, 0, 1, 0, 9]);
    out
}

/// Encodes a member update in the format of the SWIM library foca. `state` is 0 for alive, 1 for suspect and 2 for
/// down.
pub(crate) fn member(identity: &[u8], incarnation: u16, state: u8) -> Vec<u8> {
    [identity, &incarnation.to_be_bytes(), &[state]].concat()
}

/// Encodes the gossip record of a member at `addr` whose tags were all written at Lamport time `lamport`.
pub(crate) fn record(
    node: u64,
    boot: u64,
    lamport: u64,
    addr: SocketAddr,
    name: &str,
    tags: &[(&str, &str)],
) -> Vec<u8> {
    let SocketAddr::V4(addr) = addr else { panic!("{addr}: these tests speak IPv4") };
    let mut out = Vec::new();
    for part in [node, 1, boot, lamport] {
        out.extend(part.to_be_bytes());
    }
    out.extend([0, 4]);
    out.extend(addr.ip().octets());
    out.extend(addr.port().to_be_bytes());
    for text in [name, "1"] {
        out.push(u8::try_from(text.len()).unwrap());
        out.extend(text.as_bytes());
    }
    if tags.is_empty() {
        out.push(0);
        return out;
    }
    // Write the "tags present" flag, then the header of the tag set. The header holds the set's version (`lamport`) and
    // three fields that are zero here: `floor` (the time up to which tombstones were dropped), the hash, and `base`
    // (the version that this update builds on).
    out.push(1);
    out.extend(lamport.to_be_bytes());
    out.extend([0; 8 + 16 + 8]);
    out.extend(u16::try_from(tags.len()).unwrap().to_be_bytes());
    for (key, value) in tags {
        out.extend(lamport.to_be_bytes());
        out.push(u8::try_from(key.len()).unwrap());
        out.extend(key.as_bytes());
        out.push(1);
        out.extend(u16::try_from(value.len()).unwrap().to_be_bytes());
        out.extend(value.as_bytes());
    }
    out
}

/// Converts an id for the transport. The forged packets need it as an integer.
pub(crate) fn id(node: u64) -> NodeId {
    NodeId::new(node).unwrap()
}
