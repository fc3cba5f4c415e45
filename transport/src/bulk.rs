//! Sends large frames on a separate bulk connection, which is dialled on first use. The bulk connection shares no
//! flow-control window or queue with the main peer connection, so large frames never block the main connection.

use quorate_primitives::NodeId;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use crate::inner::Inner;
use crate::lock::lock;
use crate::table::{Class, Link};
use crate::{DialError, Event, SendError, connect};

/// Queues a bulk frame, and dials the bulk connection if there is none.
pub(crate) fn send(inner: &Arc<Inner>, node: NodeId, parts: &[Bytes]) -> Result<(), SendError> {
    let mut pending = lock(&inner.pending_bulk);
    let first = !pending.has_pending(node);
    // Send directly only if no frame is waiting for the bulk connection to be dialled. Otherwise this frame must queue
    // behind those frames to preserve order.
    if first && let Some(link) = inner.table().link(node, Class::Bulk) {
        return link.outbox.push(parts);
    }
    let addr = addr(inner, node)?;
    pending.push(node, parts, &inner.limits)?;
    if first {
        tokio::spawn(open(inner.clone(), node, addr));
    }
    Ok(())
}

async fn open(inner: Arc<Inner>, node: NodeId, addr: SocketAddr) {
    if let Err(error) = dial(&inner, node, addr).await {
        tracing::debug!("cannot open a bulk connection to node {node}: {error}");
    }
    if flush_pending(&inner, node) {
        return;
    }
    let lost = Event::FramesLost { node, bulk: true };
    // Report the lost frames only if the main connection to the peer is still open. Otherwise the `PeerDown` event
    // reports the loss.
    inner.events.send(lost, None, || inner.table().link(node, Class::Peer).is_some()).await;
}

/// Dials `addr`, and if that fails the address of the main connection. The advertised address of a peer that has moved
/// may be outdated for as long as its DNS record is.
async fn dial(inner: &Arc<Inner>, node: NodeId, addr: SocketAddr) -> Result<Arc<Link>, DialError> {
    let dialled = connect::dial(inner, addr, Some(node), Class::Bulk).await;
    let remote = inner.table().link(node, Class::Peer).map(|link| link.info.remote);
    match remote.filter(|remote| dialled.is_err() && *remote != addr) {
        Some(remote) => connect::dial(inner, remote, Some(node), Class::Bulk).await,
        None => dialled,
    }
}

/// Moves the frames that are pending for `node` into the send queue of its bulk connection. Returns `false` if any
/// frames were lost.
///
/// If the dial has failed, the peer may have opened a connection in the meantime. The frames can then include responses
/// to its requests, and nothing would notify the peer of their loss.
fn flush_pending(inner: &Inner, node: NodeId) -> bool {
    // Hold the lock until all frames are queued, so that no later frame overtakes them.
    let mut pending = lock(&inner.pending_bulk);
    let frames = pending.take(node);
    let Some(link) = inner.table().link(node, Class::Bulk).cloned() else { return frames.is_empty() };
    // The list of pending frames has the same size limit as the connection's send queue, so a push fails only if the
    // new connection has already closed.
    let lost = frames.iter().filter(|frame| link.outbox.push(frame).is_err()).count();
    lost == 0
}

/// Returns the address for dialling the bulk connection (for large frames) to `node`. If we dialled the main peer
/// connection, returns the address of that connection. Otherwise returns the address passed to `Endpoint::keep` or,
/// failing that, the peer's source address.
fn addr(inner: &Inner, node: NodeId) -> Result<SocketAddr, SendError> {
    let configured = inner.persistent_peers.addr(node);
    let table = inner.table();
    let info = &table.link(node, Class::Peer).ok_or(SendError::NotConnected)?.info;
    Ok(if info.dialled { info.remote } else { configured.unwrap_or(info.remote) })
}
