//! Lets only one dial to each node run at a time, because a second connection in the same direction would only replace
//! the first. A node's lock exists only while a dial is using that lock.

use quorate_primitives::NodeId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::lock::lock;
use crate::table::Class;

type DialLock = Arc<tokio::sync::Mutex<()>>;

/// One async lock for each combination of node and connection class (peer or bulk) that is being dialled.
#[derive(Debug, Default)]
pub(crate) struct DialLocks(Mutex<BTreeMap<(NodeId, Class), DialLock>>);

impl DialLocks {
    /// Runs `dial` while holding the lock for `node` and `class`.
    pub(crate) async fn run_exclusive<T>(&self, node: NodeId, class: Class, dial: impl Future<Output = T>) -> T {
        // The guard is declared first so that it is dropped last. By then this call has released its own reference to
        // the lock. The guard can therefore remove the lock if no other call uses the lock.
        let _cleanup = CleanupGuard(self);
        let dial_lock = lock(&self.0).entry((node, class)).or_default().clone();
        let _held = dial_lock.lock().await;
        dial.await
    }
}

/// Removes unused locks on drop, so that cancelled dials are cleaned up too.
struct CleanupGuard<'a>(&'a DialLocks);

impl Drop for CleanupGuard<'_> {
    fn drop(&mut self) {
        lock(&self.0.0).retain(|_, dial_lock| Arc::strong_count(dial_lock) > 1);
    }
}
