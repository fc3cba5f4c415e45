//! The counters of the Consul port.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Counts the values that `enter` has returned and that still exist.
#[derive(Debug, Default)]
pub struct Gauge(Arc<()>);

impl Gauge {
    pub(super) fn enter(&self) -> Arc<()> {
        Arc::clone(&self.0)
    }

    /// Returns the count.
    pub fn get(&self) -> f64 {
        (Arc::strong_count(&self.0) - 1) as f64
    }
}

/// The number of responses, by route and status.
type Requests = BTreeMap<(&'static str, u16), u64>;

/// The counters of the Consul port.
#[derive(Debug, Default)]
pub struct PortMetrics {
    /// The open connections.
    pub connections: Gauge,
    /// The queries that wait for a change.
    pub blocked: Gauge,
    requests: Mutex<Requests>,
}

impl PortMetrics {
    pub(super) fn count(&self, route: &'static str, status: u16) {
        *self.requests.lock().unwrap_or_else(PoisonError::into_inner).entry((route, status)).or_default() += 1;
    }

    /// Returns the number of responses, by route and status.
    pub fn requests(&self) -> Requests {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
