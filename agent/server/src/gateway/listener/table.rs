//! The open connections of the API. At the limit, the oldest one that has shown no token is evicted.
//!
//! If all have shown a token, those that are idle are asked to close, and new clients wait in the accept queue.

use crate::accept::{AcceptQueue, GRACE};
use crate::gateway::backend::Authenticated;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, Id, JoinError, JoinSet, yield_now};
use tokio::time::{Instant, timeout};

/// The minimum interval between two requests to close idle connections. Each request wakes all connections.
const CLOSE_IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// A connection that had shown no token when it was last examined.
struct Candidate {
    authenticated: Authenticated,
    protected_until: Instant,
    task: AbortHandle,
}

/// The tasks of the open connections. Dropping the table closes them.
pub(super) struct Table {
    limit: usize,
    tasks: JoinSet<()>,
    /// The serial number of each task's connection.
    serials: HashMap<Id, u64>,
    next_serial: u64,
    /// By serial number, so the oldest comes first.
    candidates: BTreeMap<u64, Candidate>,
    close_idle: Arc<Notify>,
    close_idle_due: Instant,
}

impl Table {
    pub(super) fn new(limit: usize, close_idle: Arc<Notify>) -> Self {
        Self {
            limit,
            tasks: JoinSet::new(),
            serials: HashMap::new(),
            next_serial: 0,
            candidates: BTreeMap::new(),
            close_idle,
            close_idle_due: Instant::now(),
        }
    }

    pub(super) fn spawn(
        &mut self,
        connection: impl Future<Output = ()> + Send + 'static,
        authenticated: Authenticated,
        protected_until: Instant,
    ) {
        let task = self.tasks.spawn(connection);
        self.serials.insert(task.id(), self.next_serial);
        self.candidates.insert(self.next_serial, Candidate { authenticated, protected_until, task });
        self.next_serial += 1;
    }

    /// Waits until the limit allows one more connection. Evicts another if that is needed.
    pub(super) async fn wait_for_capacity(&mut self, queue: &mut AcceptQueue) {
        loop {
            while let Some(ended) = self.tasks.try_join_next_with_id() {
                self.remove(ended);
            }
            if self.tasks.len() < self.limit {
                return;
            }
            // Let the connections read what arrived before `now`, in case this process was stalled.
            let now = Instant::now();
            yield_now().await;
            self.evict(now, queue);
            if let Ok(Some(ended)) = timeout(GRACE, self.tasks.join_next_with_id()).await {
                self.remove(ended);
            }
        }
    }

    pub(super) async fn wait_until_empty(&mut self) {
        while self.tasks.join_next().await.is_some() {}
    }

    fn evict(&mut self, now: Instant, queue: &mut AcceptQueue) {
        while let Some(oldest) = self.candidates.first_entry() {
            if oldest.get().authenticated.get() {
                oldest.remove();
                continue;
            }
            if oldest.get().protected_until <= now {
                oldest.remove().task.abort();
                queue.warn_at_limit(self.limit, "the oldest that have shown no token");
            }
            return;
        }
        if self.close_idle_due <= now {
            self.close_idle_due = now + CLOSE_IDLE_INTERVAL;
            self.close_idle.notify_waiters();
            queue.warn_at_limit(self.limit, "those that are idle");
        }
    }

    fn remove(&mut self, ended: Result<(Id, ()), JoinError>) {
        if let Some(serial) = self.serials.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id)) {
            self.candidates.remove(&serial);
        }
    }
}
