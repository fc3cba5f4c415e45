//! Shares one computation among concurrent callers, so that heavy HTTP or DNS traffic causes a bounded number of
//! requests to the node.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Minimum time between the end of one computation and the start of the next.
const INTERVAL: Duration = Duration::from_millis(10);

/// Caches the latest result of a computation, and lets only one caller compute at a time.
#[derive(Debug)]
pub(super) struct Coalesced<T> {
    computing: tokio::sync::Mutex<()>,
    /// The latest result and its completion time.
    latest: Mutex<Option<(Instant, T)>>,
}

impl<T> Default for Coalesced<T> {
    fn default() -> Self {
        Self { computing: tokio::sync::Mutex::default(), latest: Mutex::default() }
    }
}

impl<T: Clone> Coalesced<T> {
    /// Returns a result that was completed after this call began: that of another caller, or else that of `compute`.
    ///
    /// # Cancel safety
    /// If the future is dropped while it computes, the next waiting caller computes instead.
    pub(super) async fn fresh(&self, compute: impl Future<Output = T>) -> T {
        let called = Instant::now();
        let _computing = self.computing.lock().await;
        match self.latest() {
            Some((completed, value)) if completed > called => return value,
            Some((completed, _)) => sleep_until(completed + INTERVAL).await,
            None => {}
        }
        let value = compute.await;
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), value.clone()));
        value
    }

    /// Returns the latest result if it is younger than `age`.
    pub(super) fn recent(&self, age: Duration) -> Option<T> {
        self.latest().filter(|(completed, _)| completed.elapsed() < age).map(|(_, value)| value)
    }

    fn latest(&self) -> Option<(Instant, T)> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
