//! Two honest agents that exchange heartbeats while one of them is attacked.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_transport::rpc::RpcStream;
use quorate_transport::{Code, Endpoint, Event, Limits, NodeId, Refused};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::common::{Agent, TestPki};

/// Interval between heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(10);

/// The attacked agent, its honest peer, and a record of the attacked agent's events.
pub struct HonestPair {
    pub endpoint: Endpoint,
    pub addr: std::net::SocketAddr,
    /// RPC streams that the attacked agent has accepted.
    pub streams: mpsc::UnboundedReceiver<Box<RpcStream>>,
    seen: Arc<Observations>,
    tasks: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Observations {
    sent: AtomicU64,
    echoed: AtomicU64,
    disconnects: AtomicU64,
    datagrams: AtomicU64,
    other_peers: AtomicU64,
    refused: Mutex<Vec<(Refused, u64)>>,
}

impl HonestPair {
    pub async fn start(pki: &TestPki, limits: Limits) -> Self {
        Self::from_agents(Agent::with_limits(pki, "attacked", limits), Agent::start(pki, "honest")).await
    }

    /// Connects the two agents and starts their heartbeats.
    pub async fn from_agents(attacked: Agent, mut honest: Agent) -> Self {
        honest.endpoint.dial(attacked.addr, None).await.unwrap();
        honest.wait_peer_up().await;
        let (seen, (sender, streams)) = (Arc::new(Observations::default()), mpsc::unbounded_channel());
        let (endpoint, peer) = (attacked.endpoint.clone(), honest.endpoint.clone());
        let (addr, node, honest_node) = (attacked.addr, attacked.node, honest.node);
        let tasks = vec![
            tokio::spawn(run_attacked_agent(attacked, honest_node, seen.clone(), sender)),
            tokio::spawn(send_heartbeats(peer, node, seen.clone())),
            tokio::spawn(check_echoes(honest, seen.clone())),
        ];
        let this = Self { endpoint, addr, streams, seen, tasks };
        this.wait_for_heartbeats(3).await;
        this
    }

    /// Waits until `more` additional heartbeats have been echoed.
    pub async fn wait_for_heartbeats(&self, more: u64) {
        let target = self.seen.echoed.load(Ordering::Relaxed) + more;
        self.wait_until("the honest pair goes on", || self.seen.echoed.load(Ordering::Relaxed) >= target).await;
    }

    /// Polls `condition` until it holds. Panics on timeout.
    pub async fn wait_until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        let waiting = async {
            while !condition() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        let waited = tokio::time::timeout(crate::common::TEST_TIMEOUT, waiting).await;
        assert!(waited.is_ok(), "timed out waiting for: {what}; {:?}", self.endpoint.stats());
    }

    /// Returns, for each close code, how many refusals the attacked agent reported and how many repeats it suppressed.
    pub fn refused(&self) -> BTreeMap<Code, (usize, u64)> {
        let mut by_code: BTreeMap<Code, (usize, u64)> = BTreeMap::new();
        for (why, suppressed) in self.seen.refused.lock().unwrap().iter() {
            let entry = by_code.entry(why.code).or_default();
            entry.0 += 1;
            entry.1 += suppressed;
        }
        by_code
    }

    /// Returns the text of each reported refusal, as it would be logged.
    pub fn log_lines(&self) -> Vec<String> {
        self.seen.refused.lock().unwrap().iter().map(|(why, _)| why.to_string()).collect()
    }

    /// Returns the number of datagrams received from nodes other than the honest peer.
    pub fn datagrams(&self) -> u64 {
        self.seen.datagrams.load(Ordering::Relaxed)
    }

    /// Returns the number of `PeerUp` events for nodes other than the honest peer.
    pub fn other_peers(&self) -> u64 {
        self.seen.other_peers.load(Ordering::Relaxed)
    }

    /// Asserts that the two agents still exchange heartbeats and never disconnected. Then stops the heartbeats and
    /// returns the number of echoed heartbeats.
    pub async fn assert_undisturbed(self) -> u64 {
        self.wait_for_heartbeats(5).await;
        assert_eq!(self.seen.disconnects.load(Ordering::Relaxed), 0, "the honest pair lost each other");
        for task in self.tasks {
            task.abort();
        }
        self.seen.echoed.load(Ordering::Relaxed)
    }
}

async fn run_attacked_agent(
    mut attacked: Agent,
    honest: NodeId,
    seen: Arc<Observations>,
    streams: mpsc::UnboundedSender<Box<RpcStream>>,
) {
    while let Some(event) = attacked.events.recv().await {
        match event {
            Event::PeerFrame { node, bytes } if node == honest => {
                let _ = attacked.endpoint.send(node, bytes);
            }
            Event::PeerDown { node, .. } if node == honest => drop(seen.disconnects.fetch_add(1, Ordering::Relaxed)),
            Event::Refused { why, suppressed, .. } => seen.refused.lock().unwrap().push((why, suppressed)),
            Event::Datagram { node, .. } if node != honest => drop(seen.datagrams.fetch_add(1, Ordering::Relaxed)),
            Event::Rpc(stream) => drop(streams.send(stream)),
            Event::PeerUp(info) if info.node != honest => drop(seen.other_peers.fetch_add(1, Ordering::Relaxed)),
            _ => {}
        }
    }
}

async fn send_heartbeats(peer: Endpoint, node: NodeId, seen: Arc<Observations>) {
    loop {
        let number = seen.sent.fetch_add(1, Ordering::Relaxed);
        peer.send(node, Bytes::copy_from_slice(&number.to_be_bytes())).unwrap();
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

async fn check_echoes(mut honest: Agent, seen: Arc<Observations>) {
    let mut next = 0_u64;
    while let Some(event) = honest.events.recv().await {
        match event {
            Event::PeerFrame { bytes, .. } => {
                assert_eq!(bytes, next.to_be_bytes().as_slice(), "a beat is missing");
                next += 1;
                seen.echoed.store(next, Ordering::Relaxed);
            }
            Event::PeerDown { .. } => drop(seen.disconnects.fetch_add(1, Ordering::Relaxed)),
            _ => {}
        }
    }
}
