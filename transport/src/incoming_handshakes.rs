//! Tracks the addresses from which handshakes are in progress. Two agents that learn of each other often dial at the same
//! time, and the second handshake costs as much as the first.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;

use tokio::sync::watch;

use crate::lock::lock;

/// Marks a handshake as in progress until it is dropped.
#[derive(Debug)]
pub(crate) struct InProgress {
    _receiver: watch::Receiver<()>,
}

/// For each address, a channel whose receivers belong to its handshakes.
#[derive(Debug, Default)]
pub(crate) struct IncomingHandshakes(Mutex<BTreeMap<SocketAddr, watch::Sender<()>>>);

impl IncomingHandshakes {
    pub(crate) fn begin(&self, from: SocketAddr) -> InProgress {
        let mut by_address = lock(&self.0);
        by_address.retain(|_, handshakes| !handshakes.is_closed());
        InProgress { _receiver: by_address.entry(from).or_default().subscribe() }
    }

    /// Waits until no handshake from `from` is in progress.
    pub(crate) async fn ended(&self, from: SocketAddr) {
        let handshakes = lock(&self.0).get(&from).cloned();
        if let Some(handshakes) = handshakes {
            handshakes.closed().await;
        }
    }
}
