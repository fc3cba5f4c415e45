//! A proxy between one row's client and the cluster. It reads the frames, so it can aim a fault at the row's write.

use bytes::Bytes;
use quorate_certs::{AgentName, Identity};
use quorate_protocol::api::{Code, Effect, Failure, RequestKind, ResponseKind};
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_transport::rpc::{RpcClient, RpcConnection, RpcStream};
use quorate_transport::{Endpoint, Limits, LocalNode, NodeKey, OpenGate, Options, Secrets};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, oneshot, watch};

const DIAL_TIMEOUT: Duration = Duration::from_secs(20);

/// What happens to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The followers stop just before the leader gets the write, and it steps down. Retries are refused.
    QuorumLost,
    /// The write succeeds, but its stream breaks instead of the response. Then the agent refuses all requests.
    ResponseLost,
    /// The leader has sent the write to its stopped followers and is killed. The client continues with a follower.
    LeaderKilled,
    /// The client gets the write's response. Then the agent refuses all requests.
    LaterReadLost,
}

impl Event {
    /// Returns whether the fault is in the cluster, so that writes must wait for it.
    pub(crate) fn is_in_cluster(self) -> bool {
        matches!(self, Self::QuorumLost | Self::LeaderKilled)
    }
}

/// A write that waits for the fault: its id, the request, and the channel for its response.
type Held = (u64, Request, mpsc::UnboundedSender<(u64, Response)>);

/// What the proxies of one wave share.
pub(crate) struct Gate {
    pub(crate) event: Event,
    /// The agent that gets new connections.
    pub(crate) agent: Mutex<SocketAddr>,
    dialler: RpcClient,
    held: Mutex<Vec<Held>>,
    is_open: watch::Sender<bool>,
}

impl Gate {
    pub(crate) fn new(event: Event, agent: SocketAddr, admin: &Identity) -> Self {
        let dialler = RpcClient::new(admin, "test", 0, Limits::default()).unwrap();
        let is_open = watch::Sender::new(!event.is_in_cluster());
        Self { event, agent: Mutex::new(agent), dialler, held: Mutex::default(), is_open }
    }

    pub(crate) fn is_open(&self) -> bool {
        *self.is_open.borrow()
    }

    pub(crate) async fn connect(&self, own: Option<SocketAddr>) -> Option<RpcConnection> {
        let addr = own.unwrap_or(*self.agent.lock().unwrap());
        self.dialler.connect(addr, DIAL_TIMEOUT).await.ok()
    }

    /// Sends the held writes together, because the leader has only one batch of commands in flight. Returns once the
    /// agent has processed them.
    pub(crate) async fn open(&self, connection: RpcConnection) {
        let held = {
            let mut held = self.held.lock().unwrap();
            self.is_open.send_replace(true);
            std::mem::take(&mut *held)
        };
        let (mut recv, mut send) = connection.open().await.unwrap().split();
        let mut waiting: BTreeMap<u64, Held> = (1..).zip(held).collect();
        waiting.iter().for_each(|(id, (_, request, _))| send.queue(request.encode(*id)).unwrap());
        let last = waiting.len() as u64 + 1;
        send.send(Request::Ask(RequestKind::Status).encode(last)).await.unwrap();
        let (processed, is_processed) = oneshot::channel::<()>();
        tokio::spawn(async move {
            let (_open, mut processed) = ((connection, send), Some(processed));
            while let Ok(Some(frame)) = recv.recv().await {
                let (id, response) = Response::decode(frame).unwrap();
                match waiting.remove(&id) {
                    Some((id, _, client)) => drop(client.send((id, response))),
                    None => drop(processed.take()),
                }
            }
        });
        let _ = is_processed.await;
    }
}

/// How far a row's write has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Setup,
    Expected,
    Arrived,
    Failed,
    Acknowledged,
}

pub(crate) struct Proxy {
    pub(crate) addr: SocketAddr,
    pub(crate) phase: Mutex<Phase>,
    write: &'static str,
    gate: Arc<Gate>,
    /// The agent that the row concerns, if it is not that of the gate.
    own: Option<SocketAddr>,
    upstream: tokio::sync::Mutex<Option<Arc<RpcConnection>>>,
    endpoint: Endpoint,
}

impl Proxy {
    /// Listens with `identity`, which is that of the agent `n1`.
    pub(crate) async fn start(
        gate: Arc<Gate>,
        identity: Arc<Identity>,
        write: &'static str,
        own: Option<SocketAddr>,
    ) -> Arc<Self> {
        let upstream = gate.connect(own).await.unwrap();
        let (welcome, (key, _)) = (upstream.welcome(), NodeKey::generate().unwrap());
        let secrets = Secrets { reset: key.public(), connection_id: key.node().get() };
        let local = LocalNode {
            key,
            name: AgentName::new("n1").unwrap(),
            boot_epoch: 1,
            boot_id: 1,
            log_id: welcome.log_id.map(|id| *id),
            advertise: None,
            version: welcome.version.clone(),
            features: welcome.features,
        };
        let (bind, limits) = ((Ipv4Addr::LOCALHOST, 0).into(), Limits::default());
        let (endpoint, mut events) =
            Endpoint::bind(Options { bind, identity, secrets, local, gate: Arc::new(OpenGate), policy: None, limits })
                .unwrap();
        let (addr, phase, upstream) = (endpoint.local_addr(), Phase::Setup.into(), Some(Arc::new(upstream)).into());
        let proxy = Arc::new(Self { addr, phase, write, gate, own, upstream, endpoint });
        let served = Arc::downgrade(&proxy);
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                if let (quorate_transport::Event::Rpc(stream), Some(proxy)) = (event, served.upgrade()) {
                    tokio::spawn(async move { proxy.relay(*stream).await });
                }
            }
        });
        proxy
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.phase.lock().unwrap()
    }

    /// Closes all connections.
    pub(crate) async fn close(&self) {
        self.disconnect().await;
        self.endpoint.close(&quorate_transport::Refused::new(quorate_transport::Code::GoingAway, "done")).await;
    }

    /// Breaks the streams to the current agent.
    pub(crate) async fn disconnect(&self) {
        self.upstream.lock().await.take().inspect(|connection| connection.close());
    }

    async fn open_upstream(&self) -> Option<RpcStream> {
        let mut upstream = self.upstream.lock().await;
        if upstream.as_ref().is_none_or(|connection| connection.close_reason().is_some()) {
            *upstream = self.gate.connect(self.own).await.map(Arc::new);
        }
        upstream.as_ref()?.open().await.ok()
    }

    fn refuses(&self) -> bool {
        match self.gate.event {
            Event::QuorumLost => self.phase() >= Phase::Arrived && self.gate.is_open(),
            Event::ResponseLost | Event::LaterReadLost => self.phase() >= Phase::Arrived,
            Event::LeaderKilled => false,
        }
    }

    /// Moves on to [`Phase::Arrived`] if `request` is the row's write.
    fn is_write(&self, request: &Request, frame: &[u8]) -> bool {
        let mut phase = self.phase.lock().unwrap();
        let is_write =
            *phase == Phase::Expected && format!("{request:?}{}", String::from_utf8_lossy(frame)).contains(self.write);
        if is_write {
            *phase = Phase::Arrived;
        }
        is_write
    }

    /// Relays one stream until either side ends it.
    async fn relay(&self, client: RpcStream) -> Option<()> {
        let (mut from_client, mut to_client) = client.split();
        let (mut from_agent, mut to_agent) = self.open_upstream().await?.split();
        let (via_gate, mut from_gate) = mpsc::unbounded_channel();
        let (event, mut write_id, mut is_bound) = (self.gate.event, None, false);
        loop {
            let (id, response) = tokio::select! {
                frame = from_client.recv() => {
                    let frame = frame.ok()??;
                    let (id, request) = Request::decode(frame.clone()).unwrap();
                    is_bound |= matches!(request, Request::Bind(_));
                    if matches!(request, Request::Ask(RequestKind::Members)) {
                        // The client must not learn the agents' own addresses.
                        (id, Response::Answer(ResponseKind::Members(Vec::new())))
                    } else if self.refuses() && !matches!(request, Request::Ask(RequestKind::Status)) {
                        // A permanent refusal ends the row at once, so its timeout can be long.
                        let (code, what, hint) = (Code::NotAuthorised, "refused".into(), "stop".into());
                        (id, Response::Failed(Failure { code, effect: Effect::NotApplied, what, hint }))
                    } else {
                        if self.is_write(&request, &frame) {
                            write_id = Some(id);
                            let is_service = matches!(request, Request::Ask(RequestKind::ChangeInstances { .. }));
                            let mut held = self.gate.held.lock().unwrap();
                            if !self.gate.is_open() && !is_bound && !is_service && self.own.is_none() {
                                held.push((id, request, via_gate.clone()));
                                continue;
                            }
                        }
                        // Neither the write nor a retry may pass before the fault.
                        if self.phase() >= Phase::Arrived {
                            self.gate.is_open.subscribe().wait_for(|is_open| *is_open).await.ok()?;
                        }
                        to_agent.send(vec![frame]).await.ok()?;
                        continue;
                    }
                }
                frame = from_agent.recv() => match frame.ok()? {
                    Some(frame) => Response::decode(without_addresses(frame)).unwrap(),
                    None => return to_client.finish().await.ok(),
                },
                response = from_gate.recv() => response?,
            };
            if write_id.take_if(|write_id| *write_id == id).is_some() {
                let has_failed = matches!(response, Response::Failed(_));
                *self.phase.lock().unwrap() = if has_failed { Phase::Failed } else { Phase::Acknowledged };
                if event == Event::ResponseLost {
                    return None;
                }
            }
            to_client.send(response.encode(id)).await.ok()?;
        }
    }
}

/// Replaces the addresses in a list of topics with 0.0.0.0, so that the client reaches shards only through the proxy.
fn without_addresses(frame: Bytes) -> Bytes {
    const LOOPBACK: [u8; 5] = [0x94, 127, 0, 0, 1];
    if !matches!(Response::decode(frame.clone()), Ok((_, Response::Topics(_)))) {
        return frame;
    }
    let mut bytes = frame.to_vec();
    while let Some(at) = bytes.windows(LOOPBACK.len()).position(|window| window == LOOPBACK) {
        bytes[at + 1..at + LOOPBACK.len()].fill(0);
    }
    bytes.into()
}

/// Returns an address at which a client can complete handshakes with `agent` and send to it, but gets no responses.
pub(crate) async fn handshakes_only(agent: SocketAddr) -> SocketAddr {
    const LONG_HEADER: u8 = 0x80;
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let addr = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut packet, mut client) = (vec![0; 1 << 16], agent);
        while let Ok((length, sender)) = socket.recv_from(&mut packet).await {
            if sender != agent {
                client = sender;
                let _ = socket.send_to(&packet[..length], agent).await;
            } else if packet[0] & LONG_HEADER != 0 {
                let _ = socket.send_to(&packet[..length], client).await;
            }
        }
    });
    addr
}
