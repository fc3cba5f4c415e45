//! Shared test fixtures: a cluster's certificate authority, agents on loopback, and helpers for awaiting events. Every
//! wait is for a condition, with a generous timeout, and never for a fixed time.
#![allow(dead_code, clippy::unwrap_used, unreachable_pub)]

pub mod relay;

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quorate_certs::{AgentName, Authority, ClusterId, Identity, Role, Subject, Validity};
use quorate_transport::{
    Endpoint, Event, Events, Gate, Limits, LocalNode, NodeId, NodeKey, OpenGate, Options, PeerInfo, Reason, Secrets,
};

/// Timeout for every wait in the tests.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(20);

pub struct TestPki {
    pub cluster: ClusterId,
    pub authority: Authority,
}

impl TestPki {
    pub fn new() -> Self {
        let cluster = ClusterId::random().unwrap();
        Self { cluster, authority: Authority::create(cluster).unwrap() }
    }

    pub fn agent(&self, name: &str) -> Arc<Identity> {
        self.identity(&Subject::agent(self.cluster, AgentName::new(name).unwrap()), Validity::default())
    }

    pub fn client(&self, role: Role, name: &str) -> Arc<Identity> {
        self.identity(&Subject::client(self.cluster, role, AgentName::new(name).unwrap()), Validity::default())
    }

    pub fn identity(&self, subject: &Subject, validity: Validity) -> Arc<Identity> {
        let issued = self.authority.issue(subject, validity).unwrap();
        Arc::new(Identity::unchecked(&issued).unwrap())
    }
}

/// The state of a test agent that persists across restarts.
#[derive(Clone)]
pub struct PersistentState {
    pub name: String,
    pub key: Vec<u8>,
    pub secrets: Secrets,
    pub epoch: u64,
}

impl PersistentState {
    pub fn new(name: &str) -> Self {
        let (key, pkcs8) = NodeKey::generate().unwrap();
        let secrets = Secrets { reset: key.public(), connection_id: key.node().get() };
        Self { name: name.to_owned(), key: pkcs8, secrets, epoch: 0 }
    }

    pub fn node(&self) -> NodeId {
        NodeKey::load(&self.key).unwrap().node()
    }
}

pub struct Agent {
    pub endpoint: Endpoint,
    pub events: Events,
    pub addr: SocketAddr,
    pub node: NodeId,
}

pub fn loopback() -> SocketAddr {
    SocketAddr::from((Ipv6Addr::LOCALHOST, 0))
}

pub fn options(identity: Arc<Identity>, disk: &mut PersistentState, bind: SocketAddr) -> Options {
    disk.epoch += 1;
    Options {
        bind,
        identity,
        secrets: disk.secrets,
        local: LocalNode {
            key: NodeKey::load(&disk.key).unwrap(),
            name: AgentName::new(&disk.name).unwrap(),
            boot_epoch: disk.epoch,
            boot_id: disk.node().get() ^ disk.epoch,
            log_id: None,
            advertise: None,
            version: "test".to_owned(),
            features: 0,
        },
        gate: Arc::new(OpenGate),
        policy: None,
        // Do not suppress repeated refusal events, so that tests can wait for each one.
        limits: Limits { refusals_quiet: Duration::ZERO, ..Limits::default() },
    }
}

impl Agent {
    pub fn start(pki: &TestPki, name: &str) -> Self {
        Self::boot(pki, &mut PersistentState::new(name), loopback())
    }

    pub fn boot(pki: &TestPki, disk: &mut PersistentState, bind: SocketAddr) -> Self {
        Self::from_options(options(pki.agent(&disk.name), disk, bind))
    }

    pub fn with_gate(pki: &TestPki, name: &str, gate: Arc<dyn Gate>) -> Self {
        let mut disk = PersistentState::new(name);
        Self::from_options(Options { gate, ..options(pki.agent(name), &mut disk, loopback()) })
    }

    pub fn with_limits(pki: &TestPki, name: &str, limits: Limits) -> Self {
        let mut disk = PersistentState::new(name);
        let limits = Limits { refusals_quiet: Duration::ZERO, ..limits };
        Self::from_options(Options { limits, ..options(pki.agent(name), &mut disk, loopback()) })
    }

    pub fn from_options(options: Options) -> Self {
        let (endpoint, events) = Endpoint::bind(options).unwrap();
        let (addr, node) = (endpoint.local_addr(), endpoint.node());
        Self { endpoint, events, addr, node }
    }

    /// Waits for the next event for which `pick` returns a value, and discards the events before it.
    pub async fn wait_for_event<T>(&mut self, mut pick: impl FnMut(Event) -> Option<T>) -> T {
        let waiting = async {
            loop {
                let event = self.events.recv().await.expect("the endpoint is running");
                if let Some(found) = pick(event) {
                    return found;
                }
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, waiting).await.expect("the event comes")
    }

    pub async fn wait_peer_up(&mut self) -> PeerInfo {
        self.wait_for_event(|event| match event {
            Event::PeerUp(info) => Some(info),
            _ => None,
        })
        .await
    }

    pub async fn wait_peer_down(&mut self) -> Reason {
        self.wait_for_event(|event| match event {
            Event::PeerDown { reason, .. } => Some(reason),
            _ => None,
        })
        .await
    }

    pub async fn next_frame(&mut self) -> (NodeId, bytes::Bytes) {
        self.wait_for_event(|event| match event {
            Event::PeerFrame { node, bytes } => Some((node, bytes)),
            _ => None,
        })
        .await
    }

    pub async fn next_refusal(&mut self) -> (quorate_transport::Refused, Option<quorate_certs::Refusal>) {
        self.wait_for_event(|event| match event {
            Event::Refused { why, refusal, .. } => Some((why, refusal)),
            _ => None,
        })
        .await
    }
}

/// Awaits `future`, and panics if it does not complete within `TEST_TIMEOUT`.
pub async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, future).await.expect("it happens in time")
}

/// Queues a bulk frame as soon as it fits, and waits until the bulk connection is open.
pub(crate) async fn send_bulk(endpoint: &Endpoint, node: NodeId, frame: bytes::Bytes) {
    let pause = || tokio::time::sleep(Duration::from_millis(1));
    while let Err(error) = endpoint.send_bulk(node, std::slice::from_ref(&frame)) {
        std::assert_matches!(error, quorate_transport::SendError::Full { .. });
        pause().await;
    }
    let opened = async {
        while !endpoint.stats().links.iter().any(|link| link.node == node && link.bulk) {
            pause().await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, opened).await.expect("the bulk connection opens");
}
