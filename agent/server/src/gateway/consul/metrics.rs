//! The counters of the Consul port.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Counts the values that [`enter`](Self::enter) has returned and that still exist.
#[derive(Debug, Default)]
pub(crate) struct Gauge(Arc<()>);

impl Gauge {
    pub(super) fn enter(&self) -> Arc<()> {
        Arc::clone(&self.0)
    }

    pub(crate) fn get(&self) -> f64 {
        (Arc::strong_count(&self.0) - 1) as f64
    }
}

/// The number of responses, by route and status.
type Requests = BTreeMap<(&'static str, u16), u64>;

#[derive(Debug, Default)]
pub(crate) struct PortMetrics {
    pub(crate) connections: Gauge,
    pub(crate) blocked: Gauge,
    requests: Mutex<Requests>,
}

impl PortMetrics {
    pub(super) fn count(&self, route: &'static str, status: u16) {
        *self.requests.lock().unwrap_or_else(PoisonError::into_inner).entry((route, status)).or_default() += 1;
    }

    pub(crate) fn requests(&self) -> Requests {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
