//! Coordinates `Client::close` with the client's background tasks.

use super::error::ClientError;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long `close` waits for dropped consumers to release their leases. A lease that is not released expires by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Tracks whether the client is closed, and the background work that should finish first.
#[derive(Debug, Default)]
pub(super) struct Closing {
    is_closed: watch::Sender<bool>,
    /// Counts the existing [`CloseGuard`]s: each of them holds a receiver of this channel.
    guards: watch::Sender<()>,
}

/// Delays the closing of the client while it exists, up to [`RELEASE_TIMEOUT`].
#[derive(Clone, Debug)]
pub(super) struct CloseGuard {
    _receiver: watch::Receiver<()>,
}

impl Closing {
    pub(super) fn guard(&self) -> CloseGuard {
        CloseGuard { _receiver: self.guards.subscribe() }
    }

    /// Waits until all [`CloseGuard`]s are dropped or [`RELEASE_TIMEOUT`] has passed, then marks the client as closed.
    pub(super) async fn close(&self) {
        let _ = timeout(RELEASE_TIMEOUT, self.guards.closed()).await;
        self.is_closed.send_replace(true);
    }

    /// Returns the error that stops retry loops, if the client is closed.
    pub(super) fn error(&self) -> Option<ClientError> {
        self.is_closed.borrow().then(closed_error)
    }

    /// Waits until the client is closed, and returns the error for pending operations.
    pub(super) async fn closed(&self) -> ClientError {
        // Waiting cannot fail, because the channel's sender lives as long as `self`.
        let _ = self.is_closed.subscribe().wait_for(|is_closed| *is_closed).await;
        closed_error()
    }

    /// Returns a future that completes when the client is closed or dropped. It does not keep the client alive.
    pub(super) fn closed_or_dropped(&self) -> impl Future<Output = ()> + use<> {
        let mut is_closed = self.is_closed.subscribe();
        async move { drop(is_closed.wait_for(|is_closed| *is_closed).await) }
    }
}

fn closed_error() -> ClientError {
    ClientError::Invalid { why: "the client is closed".into() }
}
