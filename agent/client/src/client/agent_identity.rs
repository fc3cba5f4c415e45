//! Keeps a client's identity equal to that of an embedded agent.

use super::Client;
use quorate_certs::Identity;
use quorate_protocol::log;
use std::sync::Arc;
use tokio::sync::watch;

impl Client {
    /// Uses each identity that `identities` receives from now on, until the client is closed or dropped.
    #[doc(hidden)]
    pub fn follow_identity(&self, mut identities: watch::Receiver<Arc<Identity>>) {
        let (shared, ended) = (Arc::downgrade(&self.shared), self.shared.closing.closed_or_dropped());
        let follow = async move {
            while identities.changed().await.is_ok() {
                let Some(shared) = shared.upgrade() else { return };
                let identity = Arc::clone(&identities.borrow_and_update());
                if let Err(error) = Self::of(shared).set_identity(identity) {
                    log::warn!("a client cannot use the agent's new certificate, and keeps the old one: {error}");
                }
            }
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = ended => {}
                () = follow => {}
            }
        });
    }
}
