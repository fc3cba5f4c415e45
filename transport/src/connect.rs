//! Establishes connections between agents: dials (one attempt per node at a time) and registers dialled or accepted
//! connections in the connection table. This module does not retry failed dials, and does not interpret handshake
//! messages.

use quorate_primitives::NodeId;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::handshake::{self, DialOutcome, Established};
use crate::inner::Inner;
use crate::table::{CHANGES_MAX, Class, Link};
use crate::{Code, DialError, Event, Refused, certificate_update, dial, link, socket};

/// The longest time for which an incoming handshake delays a dial. Its source address may be forged.
const INCOMING_WAIT_MAX: Duration = Duration::from_millis(500);

/// Returns an existing open connection to the node, whichever side dialled it, or dials a new one.
pub(crate) async fn dial(
    inner: &Arc<Inner>,
    addr: SocketAddr,
    expected: Option<NodeId>,
    class: Class,
) -> Result<Arc<Link>, DialError> {
    let Some(node) = expected else { return dial_now(inner, addr, None, class).await };
    let existing = || inner.table().link(node, class).filter(|link| link.conn.close_reason().is_none()).cloned();
    let dial = async {
        if class == Class::Peer && existing().is_none() {
            await_incoming(inner, addr).await;
        }
        match existing() {
            Some(link) => Ok(link),
            None => dial_now(inner, addr, expected, class).await,
        }
    };
    inner.dial_locks.run_exclusive(node, class, dial).await
}

/// Waits for a handshake that the peer at `addr` has begun, since that makes a dial unnecessary.
async fn await_incoming(inner: &Inner, addr: SocketAddr) {
    // On a busy machine, the peer's first packet may still be in the socket.
    tokio::task::yield_now().await;
    let ended = inner.incoming_handshakes.ended(socket::canonical(addr));
    let _ = tokio::time::timeout(INCOMING_WAIT_MAX, ended).await;
}

/// Dials `addr`, runs the application handshake, and registers the connection.
async fn dial_now(
    inner: &Arc<Inner>,
    addr: SocketAddr,
    expected: Option<NodeId>,
    class: Class,
) -> Result<Arc<Link>, DialError> {
    if inner.closing() {
        return Err(DialError::Closing);
    }
    let dialler = match class {
        Class::Peer => &inner.peer_dialler,
        Class::Bulk => &inner.bulk_dialler,
    };
    let opening = dialler.open(addr, &inner.sessions, class.alpn());
    let run_handshake = async |opened| handshake::outgoing(inner, class, addr, expected, opened).await;
    let established = match dial::connect_with_timeout(inner.limits.dial_deadline, addr, opening, run_handshake).await?
    {
        DialOutcome::Existing(link) => return Ok(link),
        DialOutcome::New(established) => *established,
    };
    let link = established.link.clone();
    match register(inner, established).await {
        Ok(()) => Ok(link),
        Err(why) => Err(DialError::WeRefused { addr, why }),
    }
}

/// Inserts an established connection into the table, emits the resulting events, and spawns the task that drives it.
pub(crate) async fn register(inner: &Arc<Inner>, established: Established) -> Result<(), Refused> {
    let Established { link, send, recv, answer } = established;
    let info = &link.info;
    // Check again that no other process with this node id is connected. The handshake checked this too, but another
    // process may have connected since then.
    let boot = (info.boot_epoch, info.boot_id);
    let exclusive = handshake::ensure_single_instance(inner, info.node, boot, info.remote, answer.as_deref()).await;
    let answer = answer.filter(|_| link.class == Class::Peer);
    let Some(mut permits) = inner.events.reserve(CHANGES_MAX + usize::from(answer.is_some())).await else {
        return Err(Code::GoingAway.into());
    };
    if let Err(why) = exclusive {
        link.close(&why);
        return Err(why);
    }
    if let Some(answer) = answer {
        permits.send(Event::PeerAnswered { node: info.node, answer });
    }
    for change in inner.table().insert(&link) {
        permits.send(change);
    }
    drop(permits);
    inner.scopes.learn(link.conn.remote_address());
    // Reset the reconnect backoff only if the peer dialled us, which shows that the peer is reachable again. A
    // connection that we dialled must not reset our own backoff.
    if !info.dialled {
        inner.persistent_peers.peer_connected(info.node);
    }
    certificate_update::start(&link.session);
    tokio::spawn(link::drive(inner.clone(), link, send, recv));
    Ok(())
}
