//! Limits on the memory and the readers of each identity, and of all together.

use super::problem::Problem;
use quorate_protocol::limits::{CLIENT_READERS_MAX, READERS_MAX};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The bytes of request bodies that one identity may have in memory, and likewise of pages: four of the largest body.
const BYTES_MAX: usize = 32 << 20;
/// A response up to this size is not counted, because it fits into the buffers of its connection.
pub(super) const UNCOUNTED_BYTES_MAX: usize = 16 << 10;
/// The number of one identity's event streams that read old records at a time. Each holds a few log entries in memory.
const CATCH_UPS_MAX: usize = 4;
/// How long a stream reads old records before it lets those that wait do so.
pub(super) const TURN: Duration = Duration::from_millis(250);
/// The number of its pages that are searched at a time. They do not wait for their clients.
const SEARCHES_MAX: usize = 16;
/// The bytes of one identity's Kafka requests that are read ahead beyond the first few of each connection. The rest of
/// the quota of bodies thus remains for other connections.
const PIPELINED_BYTES_MAX: usize = BYTES_MAX / 4;
/// All identities together get as much as this many.
const IDENTITIES: usize = 4;
/// The bytes of one kind that all identities together may have in memory.
#[cfg(feature = "kafka")]
pub(super) const TOTAL_BYTES_MAX: usize = IDENTITIES * BYTES_MAX;

/// The quotas of all identities.
#[derive(Debug)]
pub struct Quotas {
    totals: [Arc<Semaphore>; 11],
    by_name: Mutex<HashMap<String, Weak<Quota>>>,
}

impl Default for Quotas {
    fn default() -> Self {
        let totals = [
            BYTES_MAX,
            BYTES_MAX,
            CLIENT_READERS_MAX,
            CATCH_UPS_MAX,
            SEARCHES_MAX,
            BYTES_MAX,
            BYTES_MAX,
            BYTES_MAX,
            BYTES_MAX,
            BYTES_MAX,
            PIPELINED_BYTES_MAX,
        ]
        .map(|max| Arc::new(Semaphore::new(IDENTITIES * max)));
        Self { totals, by_name: Mutex::default() }
    }
}

impl Quotas {
    /// Returns the quota that the tokens of the identity `name` share.
    pub fn of(&self, name: &str) -> Arc<Quota> {
        let mut by_name = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);
        by_name.retain(|_, quota| quota.strong_count() > 0);
        by_name.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let pool = |at: usize, max| Pool { own: Arc::new(Semaphore::new(max)), total: self.totals[at].clone() };
            let quota = Quota {
                bodies: pool(0, BYTES_MAX),
                pages: pool(1, BYTES_MAX),
                readers: pool(2, CLIENT_READERS_MAX),
                catch_ups: pool(3, CATCH_UPS_MAX),
                searches: pool(4, SEARCHES_MAX),
                #[cfg(feature = "kafka")]
                batches: pool(5, BYTES_MAX),
                #[cfg(feature = "kafka")]
                groups: pool(6, BYTES_MAX),
                #[cfg(feature = "kafka")]
                read_ahead: pool(7, BYTES_MAX),
                #[cfg(feature = "kafka")]
                commits: pool(8, BYTES_MAX),
                results: pool(9, BYTES_MAX),
                #[cfg(feature = "kafka")]
                pipelined: pool(10, PIPELINED_BYTES_MAX),
            };
            let quota = Arc::new(quota);
            by_name.insert(name.into(), Arc::downgrade(&quota));
            quota
        })
    }
}

/// The limits of one identity. Pages have their own, so that a client that does not read them can still append.
#[derive(Debug)]
pub struct Quota {
    pub(super) bodies: Pool,
    /// The large responses to reads.
    pub(super) pages: Pool,
    /// The large responses to requests that change something, and so cannot be served again.
    pub(super) results: Pool,
    readers: Pool,
    pub(super) catch_ups: Pool,
    pub(super) searches: Pool,
    /// Kafka's batches, once they are decompressed.
    #[cfg(feature = "kafka")]
    pub(super) batches: Pool,
    /// The subscriptions and assignments of Kafka's groups.
    #[cfg(feature = "kafka")]
    pub(super) groups: Pool,
    /// The records that wait for the next fetch of a Kafka consumer.
    #[cfg(feature = "kafka")]
    pub(super) read_ahead: Pool,
    /// Kafka's commits and heartbeats, which must not wait for requests whose responses are not read.
    #[cfg(feature = "kafka")]
    pub(super) commits: Pool,
    /// Kafka's Produce requests and their responses, once a connection has many that are not answered.
    #[cfg(feature = "kafka")]
    pub(super) pipelined: Pool,
}

impl Quota {
    /// Reserves a reader, or fails at once.
    pub(super) fn reader(&self) -> Result<Permit, Problem> {
        self.try_reader().map_err(|what| Problem::busy(what, "close one of them, or use another agent"))
    }

    /// Reserves a reader, or returns why there is none.
    pub(super) fn try_reader(&self) -> Result<Permit, String> {
        self.readers.try_acquire(1).ok_or_else(|| {
            format!("too many reads are open: at most {CLIENT_READERS_MAX} for an identity, and {READERS_MAX} in all")
        })
    }
}

#[derive(Debug)]
pub(super) struct Pool {
    own: Arc<Semaphore>,
    total: Arc<Semaphore>,
}

/// A part of a pool. Dropping it returns that part.
#[derive(Debug)]
pub(super) struct Permit {
    held: [OwnedSemaphorePermit; 2],
}

impl Permit {
    /// Returns whether this suffices for a response of `bytes`. A whole quota suffices for any response.
    pub(super) fn covers(&self, bytes: usize) -> bool {
        self.held[0].num_permits() >= units(bytes.saturating_sub(UNCOUNTED_BYTES_MAX)) as usize
    }

    /// Returns what exceeds `amount` to the pool.
    #[cfg(feature = "kafka")]
    pub(super) fn shrink_to(&mut self, amount: usize) {
        for held in &mut self.held {
            drop(held.split(held.num_permits().saturating_sub(amount)));
        }
    }
}

impl Pool {
    pub(super) fn try_acquire(&self, amount: usize) -> Option<Permit> {
        let take = |from: &Arc<Semaphore>| Arc::clone(from).try_acquire_many_owned(units(amount)).ok();
        Some(Permit { held: [take(&self.own)?, take(&self.total)?] })
    }

    /// Reserves a response of `bytes` without waiting. `awaited` was acquired for an earlier version of it.
    pub(super) fn try_cover(&self, bytes: usize, awaited: Option<Permit>) -> Option<Permit> {
        awaited.filter(|permit| permit.covers(bytes)).or_else(|| self.try_acquire(bytes))
    }

    /// Waits up to `timeout` until `bytes` are available.
    pub(super) async fn acquire(&self, bytes: usize, timeout: Duration) -> Result<Permit, Problem> {
        if let Some(permit) = self.try_acquire(bytes) {
            return Ok(permit);
        }
        tokio::time::timeout(timeout, self.wait_for(bytes)).await.map_err(|_| {
            let what = format!("too many bytes are in flight: at most {} MiB for an identity", BYTES_MAX >> 20);
            Problem::busy(what, "send fewer requests at a time, and read their responses")
        })
    }

    /// Waits until `amount` is available. Callers are served in order.
    pub(super) async fn wait_for(&self, amount: usize) -> Permit {
        let take = |from: &Arc<Semaphore>| Arc::clone(from).acquire_many_owned(units(amount));
        match (take(&self.own).await, take(&self.total).await) {
            (Ok(own), Ok(total)) => Permit { held: [own, total] },
            // The semaphores are never closed.
            _ => std::future::pending().await,
        }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.own.available_permits() == 0 || self.total.available_permits() == 0
    }
}

fn units(amount: usize) -> u32 {
    amount.min(BYTES_MAX) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_response_may_exceed_the_quota() {
        let quota = Quotas::default().of("app");
        let outgrown = quota.pages.try_acquire(1 << 20);
        let huge = quota.pages.try_cover(2 * BYTES_MAX, outgrown).unwrap();
        assert!(huge.covers(2 * BYTES_MAX));
        assert!(quota.pages.try_cover(1 << 20, None).is_none());
        assert!(quota.results.try_acquire(1 << 20).is_some());
    }
}
