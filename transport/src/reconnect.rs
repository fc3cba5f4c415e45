//! The reconnect loop, which redials a persistent peer whenever there is no connection in either direction. It retries
//! indefinitely, with exponential backoff.

use quorate_primitives::{Backoff, NodeId};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use tokio::time::Instant;

use crate::inner::Inner;
use crate::lock::lock;
use crate::persistent_peers::ReconnectContext;
use crate::table::Class;
use crate::{DialError, Limits, connect};

/// A connection that closes sooner than this counts as a failed attempt. Otherwise a peer that accepts and then closes
/// would be redialled without backoff.
const STABLE_CONNECTION_MIN: Duration = Duration::from_secs(2);

/// Registers `node` as a persistent peer at `addr`, and starts its reconnect task if it has none.
pub(crate) fn keep(inner: &Arc<Inner>, node: NodeId, addr: SocketAddr) {
    inner.persistent_peers.insert(node, addr, |context| tokio::spawn(redial(inner.clone(), node, context)));
}

async fn redial(inner: Arc<Inner>, node: NodeId, context: ReconnectContext) {
    let ReconnectContext { mut addr, peer_connected, last_error } = context;
    let mut failures = 0_u32;
    loop {
        let notified = peer_connected.notified();
        if failures == 0 && inner.node() > node && inner.table().link(node, Class::Peer).is_none() {
            // The peer probably wants this connection too. The node with the lower id dials first, and here that node
            // is the peer. Wait briefly for the peer to connect to us.
            tokio::select! {
                () = tokio::time::sleep(inner.limits.dial_courtesy) => {}
                () = notified => {}
            }
        }
        // Subscribe to `peer_connected` before dialling, so that we skip the backoff if the peer connects to us while
        // our own dial is failing.
        let mut notified = pin!(peer_connected.notified());
        let existing = inner.table().link(node, Class::Peer).cloned();
        let target = *addr.borrow_and_update();
        let dialled = match existing {
            Some(link) => Ok(link),
            // Boxed, so that the task does not hold the dial future's memory for the lifetime of the connection.
            None => Box::pin(connect::dial(&inner, target, Some(node), Class::Peer)).await,
        };
        match dialled {
            Ok(link) => {
                *lock(&last_error) = None;
                let since = Instant::now();
                link.wait_removed().await;
                // Discard `peer_connected` notifications that arrived while the connection was open, because they are
                // stale.
                notified.set(peer_connected.notified());
                failures = if since.elapsed() < STABLE_CONNECTION_MIN { failures.saturating_add(1) } else { 0 };
                if failures == 0 {
                    continue;
                }
            }
            Err(DialError::Closing) => return,
            Err(error) => {
                *lock(&last_error) = Some(error);
                failures = failures.saturating_add(1);
            }
        }
        tokio::select! {
            () = tokio::time::sleep(backoff(&inner.limits, failures)) => {}
            changed = addr.changed() => if changed.is_err() { return },
            () = notified => {}
        }
    }
}

/// Returns the exponential backoff after `failures` failures. It is jittered between 50 and 100 %, so that nodes that
/// disconnected together do not redial together.
fn backoff(limits: &Limits, failures: u32) -> Duration {
    let doubled = Backoff::new(limits.redial_min, limits.redial_max).after(failures.saturating_sub(1));
    let mut random = [0; 4];
    // If the random number generator fails, the longest backoff is the safe choice.
    let jitter = match SystemRandom::new().fill(&mut random) {
        Ok(()) => f64::from(u32::from_be_bytes(random)) / f64::from(u32::MAX),
        Err(_) => 1.0,
    };
    doubled.mul_f64(0.5 + jitter / 2.0)
}
