//! Tracks persistent peers: the nodes to which this endpoint maintains a connection, with their addresses and last dial
//! errors. The `reconnect` module does the dialling.

use quorate_primitives::NodeId;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use crate::DialError;
use crate::lock::lock;

/// The nodes registered with `Endpoint::keep`, by node id.
#[derive(Debug, Default)]
pub(crate) struct PersistentPeers(Mutex<BTreeMap<NodeId, PersistentPeer>>);

#[derive(Debug)]
struct PersistentPeer {
    addr: watch::Sender<SocketAddr>,
    peer_connected: Arc<Notify>,
    last_error: Arc<Mutex<Option<DialError>>>,
    task: JoinHandle<()>,
}

impl Drop for PersistentPeer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The state that a peer's reconnect task shares with `PersistentPeers`.
#[derive(Debug)]
pub(crate) struct ReconnectContext {
    pub(crate) addr: watch::Receiver<SocketAddr>,
    /// Notified when the peer connects to us, which ends the task's backoff early.
    pub(crate) peer_connected: Arc<Notify>,
    pub(crate) last_error: Arc<Mutex<Option<DialError>>>,
}

impl PersistentPeers {
    /// Registers `node` or updates its address. Calls `spawn_task` to start the reconnect task if the node is new.
    pub(crate) fn insert(
        &self,
        node: NodeId,
        addr: SocketAddr,
        spawn_task: impl FnOnce(ReconnectContext) -> JoinHandle<()>,
    ) {
        let mut peers = lock(&self.0);
        if let Some(existing) = peers.get(&node) {
            existing.addr.send_if_modified(|old| std::mem::replace(old, addr) != addr);
            return;
        }
        let (sender, addr) = watch::channel(addr);
        let connected_at = Arc::new(Notify::new());
        let last_error = Arc::default();
        let task = spawn_task(ReconnectContext {
            addr,
            peer_connected: connected_at.clone(),
            last_error: Arc::clone(&last_error),
        });
        peers.insert(node, PersistentPeer { addr: sender, peer_connected: connected_at, last_error, task });
    }

    pub(crate) fn remove(&self, node: NodeId) {
        lock(&self.0).remove(&node);
    }

    pub(crate) fn last_error(&self, node: NodeId) -> Option<DialError> {
        let peers = lock(&self.0);
        lock(&peers.get(&node)?.last_error).clone()
    }

    /// Wakes the reconnect task of `node`, if it is waiting, because the node has connected.
    pub(crate) fn peer_connected(&self, node: NodeId) {
        if let Some(peer) = lock(&self.0).get(&node) {
            // Wake the task only if it is waiting now. `notify_one` would store the notification, which would cut a
            // later backoff short.
            peer.peer_connected.notify_waiters();
        }
    }

    /// Removes all persistent peers and aborts their reconnect tasks.
    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }

    /// Returns whether any persistent peer has this IP address.
    pub(crate) fn contains_ip(&self, ip: IpAddr) -> bool {
        lock(&self.0).values().any(|peer| peer.addr.borrow().ip().to_canonical() == ip)
    }

    /// Returns the dial address of a persistent peer.
    pub(crate) fn addr(&self, node: NodeId) -> Option<SocketAddr> {
        lock(&self.0).get(&node).map(|peer| *peer.addr.borrow())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    /// A peer connects while its reconnect task is not waiting. That event must not shorten the backoff that the task
    /// starts after the peer next disconnects.
    #[tokio::test]
    async fn incoming_connection_wakes_reconnect_task_only_if_it_is_waiting() {
        let (peers, mut reconnect_context) = (PersistentPeers::default(), None);
        peers.insert(NodeId::MIN, "127.0.0.1:1".parse().unwrap(), |created| {
            reconnect_context = Some(created);
            tokio::spawn(std::future::pending())
        });
        let (reconnect_context, mut context) = (reconnect_context.unwrap(), Context::from_waker(Waker::noop()));
        peers.peer_connected(NodeId::MIN);
        let mut notified = pin!(reconnect_context.peer_connected.notified());
        assert!(notified.as_mut().poll(&mut context).is_pending());
        peers.peer_connected(NodeId::MIN);
        assert!(notified.as_mut().poll(&mut context).is_ready());
    }
}
