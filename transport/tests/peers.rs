//! Tests of agents that connect, exchange data, disconnect and reconnect.

use crate::common::{Agent, PersistentState, TestPki, loopback, with_timeout};
use bytes::Bytes;
use quorate_certs::Role;
use quorate_transport::rpc::RpcClient;
use quorate_transport::{Code, DialError, Event, Limits, NodeId, Reason, SendError};
use std::assert_matches;

/// One connection carries frames in both directions, regardless of which side dialled.
#[tokio::test]
async fn peer_connection_carries_frames_in_both_directions() {
    let pki = TestPki::new();
    let (mut a, mut b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    let info = a.endpoint.dial(b.addr, None).await.unwrap();
    assert_eq!((info.node, info.name.as_str(), info.dialled), (b.node, "b", true));
    assert_eq!(info.observed_self, Some(a.addr));
    let seen = b.wait_peer_up().await;
    assert_eq!((seen.node, seen.remote, seen.dialled), (a.node, a.addr, false));
    assert_eq!(seen.observed_self, Some(b.addr));

    a.endpoint.send(b.node, Bytes::from_static(b"there")).unwrap();
    assert_eq!(b.next_frame().await, (a.node, Bytes::from_static(b"there")));
    let parts = [Bytes::from_static(b"and "), Bytes::from(vec![b'x'; 100_000]), Bytes::from_static(b" back")];
    b.endpoint.send_parts(a.node, &parts).unwrap();
    let (from, frame) = a.next_frame().await;
    assert_eq!((from, frame.len()), (b.node, 100_009));
    assert!(frame.starts_with(b"and ") && frame.ends_with(b" back"));
    assert!(a.endpoint.rtt(b.node).is_some());
    assert_eq!(a.endpoint.stats().links.len(), 1);
}

#[tokio::test]
async fn dial_uses_the_connection_that_the_peer_is_opening() {
    let pki = TestPki::new();
    let (a, b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    let dial_back = async {
        while b.endpoint.stats().handshakes == 0 {
            tokio::task::yield_now().await;
        }
        b.endpoint.dial(a.addr, Some(a.node)).await
    };
    let (there, back) = with_timeout(async { tokio::join!(a.endpoint.dial(b.addr, Some(b.node)), dial_back) }).await;
    assert!(there.unwrap().dialled && !back.unwrap().dialled);
    assert_eq!(b.endpoint.stats().connections, 1);
}

#[tokio::test]
async fn rpc_client_exchanges_frames_with_agent() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let client = RpcClient::new(&pki.client(Role::Append, "ci"), "test", 0, Limits::default()).unwrap();
    let connection = client.connect(a.addr, crate::common::TEST_TIMEOUT).await.unwrap();
    assert_eq!(connection.welcome().node, a.node);
    assert_eq!(connection.who().name().as_str(), "a");
    let mut stream = connection.open().await.unwrap();
    stream.send(vec![Bytes::from_static(b"ask")]).await.unwrap();
    let mut served = a
        .wait_for_event(|event| match event {
            Event::Rpc(stream) => Some(stream),
            _ => None,
        })
        .await;
    assert_eq!(served.who, *pki.client(Role::Append, "ci").subject());
    assert_eq!(served.recv().await.unwrap().unwrap(), "ask");
    served.send(vec![Bytes::from_static(b"ans"), Bytes::from_static(b"wer")]).await.unwrap();
    served.finish().await.unwrap();
    assert_eq!(stream.recv().await.unwrap().unwrap(), "answer");
    assert_eq!(stream.recv().await.unwrap(), None);
}

/// After `Endpoint::keep` has made a peer persistent, the endpoint reconnects when that peer stops and restarts.
#[tokio::test]
async fn persistent_peer_is_redialled_after_restart() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let mut disk = PersistentState::new("b");
    let b = Agent::boot(&pki, &mut disk, loopback());
    let addr = b.addr;
    a.endpoint.keep(b.node, addr);
    assert_eq!(a.wait_peer_up().await.boot_epoch, 1);
    b.endpoint.close(&Code::GoingAway.into()).await;
    let reason = a.wait_peer_down().await;
    assert!(closed_gracefully(&reason), "{reason}");
    drop(b);
    let _b = with_timeout(async {
        loop {
            // Wait until the port can be bound again: the old endpoint releases its socket only once its tasks have
            // ended.
            if std::net::UdpSocket::bind(addr).is_ok() {
                return Agent::boot(&pki, &mut disk, addr);
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(a.wait_peer_up().await.boot_epoch, 2);
}

#[tokio::test]
async fn dial_reports_unresponsive_address_and_self_connection() {
    let pki = TestPki::new();
    let a = Agent::with_limits(
        &pki,
        "a",
        Limits { dial_deadline: std::time::Duration::from_millis(300), ..Limits::default() },
    );
    // Dial a socket that never responds. Keeping the socket bound prevents another process from taking the port.
    let silent = std::net::UdpSocket::bind(loopback()).unwrap();
    let error = a.endpoint.dial(silent.local_addr().unwrap(), None).await.unwrap_err();
    assert_matches!(error, DialError::NoAnswer { .. }, "{error}");
    assert_eq!(a.endpoint.send(NodeId::MIN, Bytes::from_static(b"x")), Err(SendError::NotConnected));
    let a = Agent::start(&pki, "a");
    assert_eq!(a.endpoint.dial(a.addr, None).await.unwrap_err(), DialError::Myself { addr: a.addr });
}

/// When two agents dial each other at the same time, one or two connections result, since neither dial is cancelled.
/// Each agent still sees a single peer.
#[tokio::test]
async fn simultaneous_dials_result_in_single_peer() {
    let pki = TestPki::new();
    let (mut a, mut b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    let (one, two) = tokio::join!(a.endpoint.dial(b.addr, Some(b.node)), b.endpoint.dial(a.addr, Some(a.node)));
    assert!(one.is_ok() && two.is_ok());
    a.wait_peer_up().await;
    b.wait_peer_up().await;
    assert_eq!((a.endpoint.peers().len(), b.endpoint.peers().len()), (1, 1));
    a.endpoint.send(b.node, Bytes::from_static(b"1")).unwrap();
    assert_eq!(b.next_frame().await.1, "1");
    b.endpoint.send(a.node, Bytes::from_static(b"2")).unwrap();
    assert_eq!(a.next_frame().await.1, "2");
    // If there are two connections, closing one keeps the peer up and frames use the other.
    let links = |agent: &Agent| agent.endpoint.stats().links.len();
    if links(&a) == 2 {
        a.endpoint.unkeep(b.node);
        with_timeout(async {
            while links(&b) > 1 {
                tokio::task::yield_now().await;
            }
        })
        .await;
        a.endpoint.send(b.node, Bytes::from_static(b"3")).unwrap();
        let got = b
            .wait_for_event(|event| match event {
                Event::PeerDown { .. } | Event::PeerUp(_) => panic!("the peer never went"),
                Event::PeerFrame { bytes, .. } => Some(bytes),
                _ => None,
            })
            .await;
        assert_eq!(got, "3");
    }
}

/// Two agents that make each other persistent peers (`Endpoint::keep`) share one connection. The agent with the lower
/// node id dials that connection.
#[tokio::test]
async fn agents_that_keep_each_other_connected_share_one_connection() {
    let pki = TestPki::new();
    let limits = || Limits { dial_courtesy: crate::common::TEST_TIMEOUT * 10, ..Limits::default() };
    let (mut a, mut b) = (Agent::with_limits(&pki, "a", limits()), Agent::with_limits(&pki, "b", limits()));
    a.endpoint.keep(b.node, b.addr);
    b.endpoint.keep(a.node, a.addr);
    let (of_a, of_b) = (a.wait_peer_up().await, b.wait_peer_up().await);
    assert_eq!((of_a.dialled, of_b.dialled), (a.node < b.node, b.node < a.node));
    assert_eq!((a.endpoint.stats().links.len(), b.endpoint.stats().links.len()), (1, 1));
    // Further dials from either side reuse the existing connection.
    b.endpoint.dial(a.addr, Some(a.node)).await.unwrap();
    a.endpoint.dial(b.addr, None).await.unwrap();
    assert_eq!((a.endpoint.stats().links.len(), b.endpoint.stats().links.len()), (1, 1));
}

/// The agent with the higher node id waits `dial_courtesy` for its peer to dial first. If the peer does not, the agent
/// dials the peer.
#[tokio::test]
async fn higher_node_id_dials_if_peer_does_not_dial_first() {
    let pki = TestPki::new();
    let (a, b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    let (mut higher, lower) = if a.node > b.node { (a, b) } else { (b, a) };
    higher.endpoint.keep(lower.node, lower.addr);
    assert!(higher.wait_peer_up().await.dialled);
}

/// A connection is closed when data sent on it goes unacknowledged because the peer is dead. An idle connection to a
/// live peer stays open.
#[tokio::test]
async fn unacknowledged_data_closes_connection_to_dead_peer() {
    let pki = TestPki::new();
    let limits = Limits { peer_unanswered: std::time::Duration::from_secs(1), ..Limits::default() };
    let mut a = Agent::with_limits(&pki, "a", limits);
    let idle_peer = Agent::start(&pki, "b");
    a.endpoint.dial(idle_peer.addr, None).await.unwrap();
    a.wait_peer_up().await;
    // Run the peer on its own thread, which is then blocked to simulate a frozen machine.
    let options = crate::common::options(pki.agent("c"), &mut PersistentState::new("c"), loopback());
    let target = a.addr;
    let (freeze, frozen) = tokio::sync::oneshot::channel();
    let (thaw, thawed) = std::sync::mpsc::channel::<()>();
    let thread = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let agent = Agent::from_options(options);
            agent.endpoint.dial(target, None).await.unwrap();
            frozen.await.unwrap();
            thawed.recv().unwrap();
        });
    });
    let dead = a.wait_peer_up().await.node;
    freeze.send(()).unwrap();
    a.endpoint.datagram(dead, Bytes::from_static(b"are you there?")).unwrap();
    let down = a
        .wait_for_event(|event| match event {
            Event::PeerDown { node, reason } => Some((node, reason)),
            _ => None,
        })
        .await;
    assert_eq!(down, (dead, Reason::Silent));
    assert_eq!(a.endpoint.peers().iter().map(|peer| peer.node).collect::<Vec<_>>(), [idle_peer.node]);
    thaw.send(()).unwrap();
    thread.join().unwrap();
}

/// Dialling a connected peer again keeps the existing connection.
#[tokio::test]
async fn second_dial_reuses_existing_connection() {
    let pki = TestPki::new();
    let (a, mut b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    let first = a.endpoint.dial(b.addr, None).await.unwrap();
    let second = a.endpoint.dial(b.addr, None).await.unwrap();
    assert_eq!(first, second);
    a.endpoint.send(b.node, Bytes::from_static(b"x")).unwrap();
    assert_eq!(b.next_frame().await.1, "x");
    assert_eq!(a.endpoint.stats().links.len(), 1);
}

/// Peers detect a crash and restart immediately, without waiting for the idle timeout.
#[tokio::test]
async fn peer_crash_and_restart_is_detected_by_stateless_reset() {
    let pki = TestPki::new();
    let limits = Limits { peer_idle: std::time::Duration::from_mins(10), ..Limits::default() };
    let mut a = Agent::with_limits(&pki, "a", limits);
    let mut disk = PersistentState::new("b");
    // Run the victim on its own thread and runtime. Dropping the runtime simulates a crash, with no close frame.
    let options = crate::common::options(pki.agent("b"), &mut disk, loopback());
    let (started, start) = tokio::sync::oneshot::channel();
    let (kill, killed) = tokio::sync::oneshot::channel::<()>();
    let victim = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let agent = Agent::from_options(options);
            started.send(agent.addr).unwrap();
            killed.await.unwrap();
        });
    });
    let addr = start.await.unwrap();
    a.endpoint.keep(disk.node(), addr);
    assert_eq!(a.wait_peer_up().await.boot_epoch, 1);
    kill.send(()).unwrap();
    victim.join().unwrap();
    let b = Agent::boot(&pki, &mut disk, addr);
    // The restarted peer does not dial `a`, so `a` finds out from the stateless reset that answers its next packet.
    a.endpoint.datagram(b.node, Bytes::from_static(b"are you there?")).unwrap();
    let reason = a.wait_peer_down().await;
    assert_eq!(reason, Reason::Restarted, "{reason}");
    assert_eq!(a.wait_peer_up().await.boot_epoch, 2);
    drop(b);
}

/// When a restarted peer dials from its previous address, the old connection is replaced without a probe.
#[tokio::test]
async fn restarted_peer_at_same_address_replaces_old_connection() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let mut disk = PersistentState::new("b");
    let b = Agent::boot(&pki, &mut disk, loopback());
    let addr = b.addr;
    b.endpoint.dial(a.addr, None).await.unwrap();
    assert_eq!(a.wait_peer_up().await.boot_epoch, 1);
    b.endpoint.close(&Code::Ok.into()).await;
    drop(b);
    let b = with_timeout(async {
        loop {
            if std::net::UdpSocket::bind(addr).is_ok() {
                return Agent::boot(&pki, &mut disk, addr);
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    b.endpoint.dial(a.addr, None).await.unwrap();
    a.wait_peer_down().await;
    assert_eq!(a.wait_peer_up().await.boot_epoch, 2);
}

/// An agent with a copied data directory is refused with a reason. The directory is recognized as a copy because the
/// original agent still answers a liveness probe.
#[tokio::test]
async fn cloned_data_dir_is_refused_while_original_is_alive() {
    let pki = TestPki::new();
    let mut a = Agent::start(&pki, "a");
    let mut disk = PersistentState::new("b");
    let original = Agent::boot(&pki, &mut disk, loopback());
    original.endpoint.dial(a.addr, None).await.unwrap();
    let info = a.wait_peer_up().await;
    let clone = Agent::boot(&pki, &mut disk, loopback());
    let error = clone.endpoint.dial(a.addr, None).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::StaleInstance), "{error}");
    assert!(error.to_string().contains("this data directory is a copy"), "{error}");
    assert_eq!(a.next_refusal().await.0.code, Code::StaleInstance);
    // The clone is also refused when `a` dials it.
    let error = a.endpoint.dial(clone.addr, None).await.unwrap_err();
    assert_matches!(error, DialError::WeRefused { why, .. } if why.code == Code::StaleInstance);
    assert_eq!(a.endpoint.peers(), [info]);
    // The original refuses its own clone too.
    let error = clone.endpoint.dial(original.addr, None).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::StaleInstance), "{error}");
}

/// An agent may connect from a new address with the same data directory if its previous instance does not answer a
/// liveness probe.
#[tokio::test]
async fn node_at_new_address_replaces_unresponsive_old_instance() {
    let pki = TestPki::new();
    let limits = Limits { probe_deadline: std::time::Duration::from_millis(200), ..Limits::default() };
    let mut a = Agent::with_limits(&pki, "a", limits);
    let mut disk = PersistentState::new("b");
    // Run the original on its own thread, which is then blocked to simulate a frozen machine.
    let options = crate::common::options(pki.agent("b"), &mut disk, loopback());
    let target = a.addr;
    let (freeze, frozen) = tokio::sync::oneshot::channel::<()>();
    let (thaw, thawed) = std::sync::mpsc::channel::<()>();
    let original = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let agent = Agent::from_options(options);
            agent.endpoint.dial(target, None).await.unwrap();
            frozen.await.unwrap();
            thawed.recv().unwrap();
        });
    });
    assert_eq!(a.wait_peer_up().await.boot_epoch, 1);
    freeze.send(()).unwrap();
    let moved = Agent::boot(&pki, &mut disk, loopback());
    moved.endpoint.dial(a.addr, None).await.unwrap();
    assert_matches!(a.wait_peer_down().await, Reason::Local(why) if why.code == Code::Superseded);
    assert_eq!(a.wait_peer_up().await.remote, moved.addr);
    thaw.send(()).unwrap();
    original.join().unwrap();
}

/// The admission policy (`Gate`) refuses both incoming and outgoing connections, and both sides learn the reason.
#[tokio::test]
async fn admission_policy_refuses_incoming_and_outgoing_connections() {
    struct RejectAll;
    impl quorate_transport::Gate for RejectAll {
        fn admit(
            &self,
            peer: &quorate_transport::PeerHello,
            _: std::net::SocketAddr,
        ) -> Result<(), quorate_transport::Refused> {
            Err(quorate_transport::Refused::new(Code::NotAdmitted, format!("not {}", peer.dialled)))
        }
    }
    let pki = TestPki::new();
    let (mut a, mut rejecting) = (Agent::start(&pki, "a"), Agent::with_gate(&pki, "b", std::sync::Arc::new(RejectAll)));
    let error = a.endpoint.dial(rejecting.addr, None).await.unwrap_err();
    assert_matches!(&error, DialError::Closed { why, .. } if why.code == Code::NotAdmitted && why.text == "not false");
    assert_eq!(rejecting.next_refusal().await.0.text, "not false");
    let error = rejecting.endpoint.dial(a.addr, None).await.unwrap_err();
    assert_matches!(&error, DialError::WeRefused { why, .. } if why.text == "not true");
    assert_eq!(a.next_refusal().await.0.code, Code::NotAdmitted);
    assert!(a.endpoint.peers().is_empty() && rejecting.endpoint.peers().is_empty());
}

#[tokio::test]
async fn datagram_of_1150_bytes_fits_before_mtu_discovery() {
    let pki = TestPki::new();
    let (a, mut b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    a.endpoint.dial(b.addr, None).await.unwrap();
    // Send before MTU discovery can have raised the path MTU.
    a.endpoint.datagram(b.node, Bytes::from(vec![7; 1150])).unwrap();
    let got = b
        .wait_for_event(|event| match event {
            Event::Datagram { bytes, .. } => Some(bytes),
            _ => None,
        })
        .await;
    assert_eq!(got, vec![7; 1150]);
    assert_matches!(a.endpoint.datagram(b.node, Bytes::from(vec![7; 60_000])), Err(SendError::TooLarge { .. }));
}

#[tokio::test]
async fn peer_request_gets_response_or_is_declined() {
    let pki = TestPki::new();
    let (a, mut b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    a.endpoint.dial(b.addr, None).await.unwrap();
    let exchange = |event| match event {
        Event::Exchange { node, request, reply } => Some((node, request, reply)),
        _ => None,
    };
    let big = Bytes::from(vec![3; 1_000_000]);
    let pending_request = tokio::spawn({
        let (endpoint, node, big) = (a.endpoint.clone(), b.node, big.clone());
        async move { endpoint.exchange(node, big).await }
    });
    let (node, request, reply) = b.wait_for_event(exchange).await;
    assert_eq!((node, &request), (a.node, &big));
    reply.send(request).unwrap();
    assert_eq!(pending_request.await.unwrap().unwrap(), big);

    // The accepting side may send requests too. This one is declined by dropping the reply channel.
    let mut a = a;
    let pending_request = tokio::spawn({
        let (endpoint, node) = (b.endpoint.clone(), a.node);
        async move { endpoint.exchange(node, Bytes::from_static(b"?")).await }
    });
    drop(a.wait_for_event(exchange).await);
    let error = pending_request.await.unwrap().unwrap_err();
    assert_eq!(error, quorate_transport::ExchangeError::Declined(Code::NotAdmitted));
}

/// Bulk frames arrive in order on a separate connection, which is dialled on first use.
#[tokio::test]
async fn bulk_frames_arrive_in_order_on_separate_connection() {
    let pki = TestPki::new();
    let (mut a, mut b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    assert_eq!(a.endpoint.send_bulk(b.node, &[Bytes::from_static(b"x")]), Err(SendError::NotConnected));
    a.endpoint.dial(b.addr, None).await.unwrap();
    b.wait_peer_up().await;
    let bulk = |event| match event {
        Event::BulkFrame { node, bytes } => Some((node, bytes)),
        _ => None,
    };
    for number in 0..4_u8 {
        a.endpoint.send_bulk(b.node, &[Bytes::from_static(b"n"), Bytes::from(vec![number; 100_000])]).unwrap();
    }
    for number in 0..4_u8 {
        let (node, bytes) = b.wait_for_event(bulk).await;
        assert_eq!((node, bytes.len(), bytes[1]), (a.node, 100_001, number));
    }
    // The reverse direction reuses the same bulk connection.
    b.endpoint.send_bulk(a.node, &[Bytes::from_static(b"back")]).unwrap();
    assert_eq!(a.wait_for_event(bulk).await.1, "back");
    assert_eq!(a.endpoint.stats().links.iter().filter(|link| link.bulk).count(), 1);
    // Send more than the bulk queue holds, so that the sender has to wait for the reader (backpressure).
    let sending = tokio::spawn({
        let (endpoint, node) = (a.endpoint.clone(), b.node);
        async move {
            for _ in 0..40 {
                crate::common::send_bulk(&endpoint, node, vec![1; 1 << 20].into()).await;
            }
        }
    });
    for _ in 0..40 {
        assert_eq!(b.wait_for_event(bulk).await.1.len(), 1 << 20);
    }
    sending.await.unwrap();
}

/// An agent forwards requests as an RPC client, using its own port and certificate.
#[tokio::test]
async fn agent_can_connect_as_rpc_client_with_own_identity() {
    let pki = TestPki::new();
    let (a, mut b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    b.endpoint.set_log_id([8; 16]);
    let connection = a.endpoint.rpc_client().connect(b.addr, crate::common::TEST_TIMEOUT).await.unwrap();
    assert_eq!((connection.welcome().log(), connection.welcome().observed), (Some([8; 16]), a.addr));
    connection.open().await.unwrap().send(vec![Bytes::from_static(b"x")]).await.unwrap();
    let served = b
        .wait_for_event(|event| match event {
            Event::Rpc(stream) => Some(stream),
            _ => None,
        })
        .await;
    assert!(served.who.is_agent());
    assert_eq!(served.who.name().as_str(), "a");
    let going = Code::GoingAway.into();
    let (reason, ()) = tokio::join!(with_timeout(connection.closed()), b.endpoint.close(&going));
    assert!(closed_gracefully(&reason), "{reason}");
}

/// IPv4 peers can connect to a dual-stack port, and are reported with plain IPv4 addresses.
#[tokio::test]
async fn dual_stack_port_accepts_and_dials_ipv4_peers() {
    let pki = TestPki::new();
    let any = std::net::SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, 0));
    let mut a = Agent::boot(&pki, &mut PersistentState::new("a"), any);
    let b = Agent::boot(
        &pki,
        &mut PersistentState::new("b"),
        std::net::SocketAddr::from((std::net::Ipv4Addr::LOCALHOST, 0)),
    );
    let target = std::net::SocketAddr::from((std::net::Ipv4Addr::LOCALHOST, a.addr.port()));
    let info = b.endpoint.dial(target, None).await.unwrap();
    assert_eq!(info.observed_self, Some(b.addr));
    assert_eq!(a.wait_peer_up().await.remote, b.addr);
    // The dual-stack port can also dial an IPv4 address.
    let c = Agent::boot(
        &pki,
        &mut PersistentState::new("c"),
        std::net::SocketAddr::from((std::net::Ipv4Addr::LOCALHOST, 0)),
    );
    assert_eq!(a.endpoint.dial(c.addr, None).await.unwrap().remote, c.addr);
    let error = b.endpoint.dial(loopback_v6(a.addr.port()), None).await.unwrap_err();
    assert_matches!(error, DialError::Address { .. }, "{error}");
}

fn loopback_v6(port: u16) -> std::net::SocketAddr {
    std::net::SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, port))
}

/// `Endpoint::trouble` reports why a persistent peer is unreachable. When the peer is given a new address, it is
/// dialled there immediately.
#[tokio::test]
async fn persistent_peer_is_redialled_immediately_at_new_address() {
    let pki = TestPki::new();
    let limits = Limits {
        redial_max: crate::common::TEST_TIMEOUT * 10,
        redial_min: crate::common::TEST_TIMEOUT * 10,
        ..Limits::default()
    };
    let mut a = Agent::with_limits(&pki, "a", limits);
    let (b, wrong) = (Agent::start(&pki, "b"), Agent::start(&pki, "c"));
    a.endpoint.keep(b.node, wrong.addr);
    let last_error = with_timeout(async {
        loop {
            match a.endpoint.trouble(b.node) {
                Some(last_error) => return last_error,
                None => tokio::task::yield_now().await,
            }
        }
    })
    .await;
    assert_matches!(last_error, DialError::OtherNode { found, .. } if found == wrong.node, "{last_error}");
    // The backoff is far longer than the test's timeout, so only the address change can trigger the redial.
    a.endpoint.keep(b.node, b.addr);
    assert_eq!(a.wait_peer_up().await.node, b.node);
    assert_eq!(a.endpoint.trouble(b.node), None);
    a.endpoint.unkeep(b.node);
    a.wait_peer_down().await;
}

/// Concurrent senders open a single bulk connection, and no frame is lost.
#[tokio::test]
async fn concurrent_bulk_sends_open_single_connection() {
    let pki = TestPki::new();
    let (mut a, mut b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    // `a` is the accepting side of the main peer connection. To open the separate bulk connection for large frames, `a`
    // has to dial `b`.
    b.endpoint.dial(a.addr, None).await.unwrap();
    a.wait_peer_up().await;
    let senders: Vec<_> = (0..20_u8)
        .map(|number| {
            let (endpoint, node) = (a.endpoint.clone(), b.node);
            tokio::spawn(async move { endpoint.send_bulk(node, &[Bytes::from(vec![number; 10_000])]).unwrap() })
        })
        .collect();
    for sender in senders {
        sender.await.unwrap();
    }
    let mut seen = std::collections::BTreeSet::new();
    while seen.len() < 20 {
        let bulk = |event| match event {
            Event::BulkFrame { bytes, .. } => Some(bytes[0]),
            _ => None,
        };
        seen.insert(b.wait_for_event(bulk).await);
    }
    assert_eq!(a.endpoint.stats().links.iter().filter(|link| link.bulk).count(), 1);
}

/// One client's connections are limited without affecting other clients.
#[tokio::test]
async fn connections_per_client_are_limited() {
    let pki = TestPki::new();
    let limits = Limits { connections_per_client_max: 2, ..Limits::default() };
    let a = Agent::with_limits(&pki, "a", limits);
    let client = |name| RpcClient::new(&pki.client(Role::Read, name), "test", 0, Limits::default()).unwrap();
    let (greedy, modest) = (client("greedy"), client("modest"));
    let first = greedy.connect(a.addr, crate::common::TEST_TIMEOUT).await.unwrap();
    let _second = greedy.connect(a.addr, crate::common::TEST_TIMEOUT).await.unwrap();
    let error = greedy.connect(a.addr, crate::common::TEST_TIMEOUT).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::Busy), "{error}");
    modest.connect(a.addr, crate::common::TEST_TIMEOUT).await.unwrap();
    // Closing a connection frees its slot in the quota.
    first.close();
    with_timeout(async { while greedy.connect(a.addr, crate::common::TEST_TIMEOUT).await.is_err() {} }).await;
    // Closing a client that shares an agent's port must not close that port.
    a.endpoint.rpc_client().close().await;
    modest.connect(a.addr, crate::common::TEST_TIMEOUT).await.unwrap();
}

/// Returns whether the peer closed the connection gracefully.
///
/// Also accepts [`Reason::Restarted`]. quinn keeps only the last close reason, so a stateless reset that follows the
/// close frame can overwrite that frame's reason. On a loaded machine, the reason was overwritten in 22 test runs,
/// although the close frame had arrived in all 22. It was overwritten in 17 of 300 runs that read the reason after the
/// close, and in 5 of 600 runs that were already waiting for the close.
fn closed_gracefully(reason: &Reason) -> bool {
    matches!(reason, Reason::Remote(why) if why.code == Code::GoingAway) || *reason == Reason::Restarted
}
