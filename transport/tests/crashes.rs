//! Tests that a crashed agent is detected by its closed port. All timeouts are longer than the tests wait.
#![cfg(target_os = "linux")]

use std::net::SocketAddr;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::common::{Agent, PersistentState, TEST_TIMEOUT, TestPki, loopback, with_timeout};
use bytes::Bytes;
use quorate_certs::Role;
use quorate_transport::rpc::{RpcClient, RpcError};
use quorate_transport::{Event, Limits, Reason};
use tokio::sync::oneshot;

fn without_timeouts() -> Limits {
    let never = Duration::from_mins(10);
    Limits {
        peer_idle: never,
        peer_keep_alive: never / 3,
        peer_unanswered: never,
        rpc_idle: never,
        ..Limits::default()
    }
}

/// An agent on a thread of its own, which responds to each request once.
struct Victim {
    addr: SocketAddr,
    kill: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Victim {
    async fn start(pki: &TestPki) -> Self {
        let mut options = crate::common::options(pki.agent("victim"), &mut PersistentState::new("victim"), loopback());
        options.limits = without_timeouts();
        let ((started, addr), (kill, mut killed)) = (oneshot::channel(), oneshot::channel());
        let thread = std::thread::spawn(move || {
            quorate_transport::runtime().unwrap().block_on(async {
                let (mut agent, mut streams) = (Agent::from_options(options), Vec::new());
                started.send(agent.addr).unwrap();
                loop {
                    tokio::select! {
                        _ = &mut killed => break (agent, streams),
                        Some(event) = agent.events.recv() => if let Event::Rpc(mut stream) = event {
                            stream.send(vec![Bytes::from_static(b"alive")]).await.unwrap();
                            streams.push(stream);
                        },
                    }
                }
            });
        });
        Self { addr: addr.await.unwrap(), kill, thread }
    }

    /// Closes the port without a close frame.
    fn crash(self) {
        self.kill.send(()).unwrap();
        self.thread.join().unwrap();
    }
}

#[tokio::test]
async fn agent_detects_crashed_peer_and_keeps_its_other_peers() {
    let pki = TestPki::new();
    let (mut a, mut b) = (Agent::with_limits(&pki, "a", without_timeouts()), Agent::start(&pki, "b"));
    let victim = Victim::start(&pki).await;
    let dead = a.endpoint.dial(victim.addr, None).await.unwrap().node;
    a.endpoint.dial(b.addr, None).await.unwrap();
    victim.crash();
    a.endpoint.send(dead, Bytes::from_static(b"?")).unwrap();
    assert_eq!(a.wait_peer_down().await, Reason::Silent);
    assert_eq!(a.endpoint.peers().iter().map(|peer| peer.node).collect::<Vec<_>>(), [b.node]);
    a.endpoint.send(b.node, Bytes::from_static(b"hello")).unwrap();
    assert_eq!(b.next_frame().await, (a.node, Bytes::from_static(b"hello")));
}

#[tokio::test]
async fn probe_is_ignored_by_live_agent_and_reveals_crashed_one() {
    let pki = TestPki::new();
    let victim = Victim::start(&pki).await;
    let client = RpcClient::new(&pki.client(Role::Read, "app"), "test", 0, without_timeouts()).unwrap();
    let connection = client.connect(victim.addr, TEST_TIMEOUT).await.unwrap();
    let (mut recv, mut send) = connection.open().await.unwrap().split();
    send.probe();
    send.send(vec![Bytes::from_static(b"?")]).await.unwrap();
    assert_eq!(with_timeout(recv.recv()).await.unwrap().unwrap(), "alive");
    victim.crash();
    send.probe();
    assert_eq!(with_timeout(recv.recv()).await, Err(RpcError::Lost(Reason::Silent)));
    assert_eq!(connection.close_reason(), Some(Reason::Silent));
}
