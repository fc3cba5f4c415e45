//! Admission control for clients: limits on the bytes of in-flight requests and on the number of open tails (streaming
//! reads of the log).
//!
//! Requests to shards have limits of their own, so that neither a blocked shard nor a blocked main log stops the others.
//!
//! This module never inspects a request; the code that admits a request supplies its cost.

use quorate_certs::Principal;
use quorate_protocol::api::{Code, Failure, Reason, read_failed};
use quorate_protocol::capacity::{Table, TableUsage};
use quorate_protocol::limits::{CLIENT_READERS_MAX, READERS_MAX};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

/// Maximum bytes of in-flight requests across all clients, including the space reserved for responses.
const TOTAL_BYTES_MAX: usize = 128 << 20;
/// Maximum bytes of in-flight requests per client identity, across all its connections: four times the largest batch.
pub(super) const CLIENT_BYTES_MAX: usize = 32 << 20;
/// Maximum number of streams that are relayed to other agents, in total and per client identity: as many as there may be
/// readers, and further ones for requests.
pub(super) const RELAYS_MAX: usize = READERS_MAX + 1_024;
const CLIENT_RELAYS_MAX: usize = CLIENT_READERS_MAX + 512;
/// Maximum number of one client's tails that read the disk at a time. The others wait behind the tails of other clients.
const CLIENT_DISK_TURNS_MAX: usize = 8;
/// A client's requests to a shard are refused if they exceed its limit and none has completed for this long. Holding them
/// back any longer would fill the flow control window that all streams of the client's connection share.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);

type Shares = BTreeMap<(Principal, u64), Arc<Share>>;

/// The request and tail limits shared by all clients. Cheap to clone.
#[derive(Debug, Clone)]
pub(in crate::server) struct Backlog {
    requests: Pool,
    shard_requests: Pool,
    /// The usage of `shard_requests` by each client, for each shard's seed.
    shares: Arc<Mutex<Shares>>,
    /// The renewals, heartbeats and commits, which must not wait for unread responses.
    renewals: Pool,
    /// The bytes by which responses exceed what their requests have reserved, and the responses that are relayed.
    excess: Pool,
    /// The snapshots that are being sent.
    states: Pool,
    /// The unsent frames of tails.
    frames: Pool,
    /// The tails that read the disk, in the main log and in shards.
    disk_turns: Pool,
    shard_disk_turns: Pool,
    readers: Pool,
    /// The readers of agents without a log, which limit each of their own clients. It shares the total of `readers`.
    proxied_readers: Pool,
    relays: Pool,
    first_tail: Arc<OnceLock<Instant>>,
}

impl Default for Backlog {
    fn default() -> Self {
        let readers = Pool::new(READERS_MAX, CLIENT_READERS_MAX);
        Self {
            requests: Pool::new(TOTAL_BYTES_MAX, CLIENT_BYTES_MAX),
            shard_requests: Pool::new(TOTAL_BYTES_MAX, CLIENT_BYTES_MAX),
            shares: Arc::default(),
            renewals: Pool::new(TOTAL_BYTES_MAX / 4, CLIENT_BYTES_MAX / 4),
            excess: Pool::new(TOTAL_BYTES_MAX, CLIENT_BYTES_MAX),
            states: Pool::new(TOTAL_BYTES_MAX, CLIENT_BYTES_MAX),
            frames: Pool::new(TOTAL_BYTES_MAX, CLIENT_BYTES_MAX),
            disk_turns: Pool::new(READERS_MAX, CLIENT_DISK_TURNS_MAX),
            shard_disk_turns: Pool::new(READERS_MAX, CLIENT_DISK_TURNS_MAX),
            proxied_readers: Pool { total: readers.total.clone(), client_max: READERS_MAX, clients: Arc::default() },
            readers,
            relays: Pool::new(RELAYS_MAX, CLIENT_RELAYS_MAX),
            first_tail: Arc::default(),
        }
    }
}

impl Backlog {
    /// Returns a request quota for one RPC stream of the client `principal`.
    pub(super) fn quota(&self, principal: &Principal) -> Quota {
        self.pipeline_quota(&self.requests, principal)
    }

    fn pipeline_quota(&self, pool: &Pool, principal: &Principal) -> Quota {
        let mut quota = pool.quota(principal);
        quota.renewals = Some(Box::new(self.renewals.quota(principal)));
        quota.excess = Some(Box::new(self.excess_quota(principal)));
        quota
    }

    /// Returns a quota for sending one snapshot to the client `principal`.
    pub(super) fn state_quota(&self, principal: &Principal) -> Quota {
        self.states.quota(principal)
    }

    /// Returns a quota for the responses to the client `principal` that no request has reserved.
    pub(super) fn excess_quota(&self, principal: &Principal) -> Quota {
        self.excess.quota(principal)
    }

    /// Returns a quota from which a tail of the client `principal` acquires one turn at the disk.
    pub(super) fn disk_turn(&self, principal: &Principal, is_shard: bool) -> Quota {
        if is_shard { &self.shard_disk_turns } else { &self.disk_turns }.quota(principal)
    }

    /// Returns a quota for the unsent frames of one tail of the client `principal`.
    pub(super) fn frame_quota(&self, principal: &Principal) -> Quota {
        self.frames.quota(principal)
    }

    /// Returns a request quota for one RPC stream of the client `principal` that is bound to the shard `seed`.
    pub(super) fn shard_quota(&self, principal: &Principal, seed: u64) -> Quota {
        let mut shares = lock(&self.shares);
        shares.retain(|_, share| Arc::strong_count(share) > 1);
        let mut quota = self.pipeline_quota(&self.shard_requests, principal);
        quota.share = Some(Arc::clone(shares.entry((principal.clone(), seed)).or_default()));
        quota
    }

    /// Reserves capacity for one relayed stream of the client `principal`. Returns `None` if a limit is reached.
    pub(super) fn relay(&self, principal: &Principal) -> Option<Quota> {
        let quota = self.relays.quota(principal);
        quota.try_acquire(1).then_some(quota)
    }

    /// Returns the time of the first request for a tail (a streaming read of the log). After startup, each tail waits a
    /// limited time for the agent to learn the commit index. All tails count that time limit from the returned moment.
    pub(super) fn first_tail(&self) -> Instant {
        *self.first_tail.get_or_init(Instant::now)
    }

    /// Reserves capacity for one reader of the client `principal`, unless a limit is reached.
    pub(super) fn reader(&self, principal: &Principal, is_proxied: bool) -> Result<Quota, Failure> {
        let quota = if is_proxied { &self.proxied_readers } else { &self.readers }.quota(principal);
        quota.try_acquire(1).then_some(quota).ok_or_else(too_many_readers)
    }

    /// Returns the use of the limits on readers: in total, and by the identity that has the most.
    pub(super) fn reader_tables(&self) -> [TableUsage; 2] {
        let least_free = lock(&self.readers.clients).values().map(|share| share.available_permits()).min();
        let usage = |table: Table, free: usize, limit: usize| table.usage((limit - free) as u64, limit as u64);
        [
            usage(Table::READERS, self.readers.total.available_permits(), READERS_MAX),
            usage(Table::CLIENT_READERS, least_free.unwrap_or(CLIENT_READERS_MAX), CLIENT_READERS_MAX),
        ]
    }
}

fn too_many_readers() -> Failure {
    let what =
        format!("too many tails are open: at most {CLIENT_READERS_MAX} for an identity, and {READERS_MAX} in all");
    read_failed(Code::Busy, what, Reason::TooManyReaders.hint())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The in-flight requests of one client to one shard, across all its streams.
#[derive(Debug, Default)]
struct Share {
    held: AtomicUsize,
    /// The time since which a stream has waited for capacity without any request completing.
    stalled_since: Mutex<Option<Instant>>,
    released: Notify,
}

/// A resource pool with a total limit and a per-client limit.
#[derive(Debug, Clone)]
struct Pool {
    total: Arc<Semaphore>,
    client_max: usize,
    clients: Arc<Mutex<BTreeMap<Principal, Arc<Semaphore>>>>,
}

impl Pool {
    fn new(total: usize, client_max: usize) -> Self {
        Self { total: Arc::new(Semaphore::new(total)), client_max, clients: Arc::default() }
    }

    fn quota(&self, principal: &Principal) -> Quota {
        let mut clients = lock(&self.clients);
        if !clients.contains_key(principal) {
            // Drop the entries of clients that no longer have a quota.
            clients.retain(|_, per_client| Arc::strong_count(per_client) > 1);
        }
        let per_client = clients.entry(principal.clone()).or_insert_with(|| Arc::new(Semaphore::new(self.client_max)));
        Quota {
            per_client: per_client.clone(),
            client_max: self.client_max,
            total: self.total.clone(),
            held: AtomicUsize::new(0),
            share: None,
            renewals: None,
            excess: None,
        }
    }
}

/// The permits that one RPC stream holds from a pool. Dropping it releases them all.
#[derive(Debug)]
pub(in crate::server) struct Quota {
    per_client: Arc<Semaphore>,
    client_max: usize,
    total: Arc<Semaphore>,
    held: AtomicUsize,
    /// Set if the stream is bound to a shard.
    share: Option<Arc<Share>>,
    /// A pipeline's quota for renewals. [`release`](Self::release) returns its permits first.
    pub(super) renewals: Option<Box<Self>>,
    /// A pipeline's quota for responses that exceed their reservations.
    pub(super) excess: Option<Box<Self>>,
}

impl Quota {
    /// Waits until `amount` permits are available and returns the number acquired, which is capped at the per-client
    /// limit. Cancel safe.
    ///
    /// The client's own semaphore is acquired first, so a client never queues for more than its share of the total.
    pub(in crate::server) async fn acquire(&self, amount: usize) -> usize {
        let amount = amount.min(self.client_max);
        let units = u32::try_from(amount).unwrap_or(u32::MAX);
        // The pool's semaphores are never closed.
        let (Ok(per_client), Ok(total)) =
            (self.per_client.acquire_many(units).await, self.total.acquire_many(units).await)
        else {
            return 0;
        };
        per_client.forget();
        total.forget();
        self.held.fetch_add(amount, Ordering::Relaxed);
        amount
    }

    /// Acquires `amount` permits for requests to a shard. Returns false if they are unavailable and none of the client's
    /// requests to that shard has completed for `STALL_TIMEOUT`. Cancel safe.
    ///
    /// A shard gets no more than the client and the agent have left. Blocked shards therefore never take everything,
    /// and a single busy shard can still take half.
    pub(super) async fn acquire_unless_stalled(&self, amount: usize) -> bool {
        let Some(share) = &self.share else { return self.acquire(amount).await > 0 };
        let amount = amount.min(self.client_max);
        loop {
            let released = share.released.notified();
            let held = share.held.load(Ordering::Relaxed);
            let free = self.per_client.available_permits().min(self.total.available_permits());
            if (held == 0 || held + amount <= free) && self.try_acquire(u32::try_from(amount).unwrap_or(u32::MAX)) {
                share.held.fetch_add(amount, Ordering::Relaxed);
                *lock(&share.stalled_since) = None;
                return true;
            }
            let deadline = *lock(&share.stalled_since).get_or_insert_with(Instant::now) + STALL_TIMEOUT;
            if deadline <= Instant::now() {
                return false;
            }
            // Other shards free capacity too, but without a notification.
            let _ = tokio::time::timeout(STALL_TIMEOUT / 25, released).await;
        }
    }

    /// Acquires `amount` permits if they are available. The whole per-client limit suffices for any amount.
    pub(super) fn try_reserve(&self, amount: usize) -> bool {
        self.try_acquire(amount.min(self.client_max) as u32)
    }

    /// Returns whether the client's share or the whole pool is used up, as it is whenever a stream waits for it.
    pub(super) fn is_exhausted(&self) -> bool {
        self.per_client.available_permits() == 0 || self.total.available_permits() == 0
    }

    fn try_acquire(&self, amount: u32) -> bool {
        let (Ok(per_client), Ok(total)) =
            (self.per_client.try_acquire_many(amount), self.total.try_acquire_many(amount))
        else {
            return false;
        };
        per_client.forget();
        total.forget();
        self.held.fetch_add(amount as usize, Ordering::Relaxed);
        true
    }

    /// Releases `amount` permits, or all held permits if there are fewer.
    pub(in crate::server) fn release(&self, mut amount: usize) {
        if let Some(renewals) = &self.renewals
            && let held @ 1.. = renewals.held.load(Ordering::Relaxed).min(amount)
        {
            renewals.release(held);
            amount -= held;
        }
        let less = |held: usize| Some(held - held.min(amount));
        let held = self.held.try_update(Ordering::Relaxed, Ordering::Relaxed, less).unwrap_or_default();
        let amount = held.min(amount);
        self.per_client.add_permits(amount);
        self.total.add_permits(amount);
        if let Some(share) = self.share.as_ref().filter(|_| amount > 0) {
            share.held.fetch_sub(amount, Ordering::Relaxed);
            *lock(&share.stalled_since) = None;
            share.released.notify_waiters();
        }
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        self.release(usize::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_certs::{ClusterId, Role};

    fn client(name: &str) -> Principal {
        Principal::client(ClusterId::random().unwrap(), Role::Append, name).unwrap()
    }

    fn is_ready(future: impl Future) -> bool {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        std::pin::pin!(future).poll(&mut context).is_ready()
    }

    /// A client that exhausts its share blocks on all its streams, but does not block other clients.
    #[test]
    fn client_at_its_limit_does_not_block_other_clients() {
        let pool = Pool::new(100, 40);
        let (greedy, modest) = (client("greedy"), client("modest"));
        let (first, second) = (pool.quota(&greedy), pool.quota(&greedy));
        assert!(is_ready(first.acquire(40)));
        assert!(!is_ready(second.acquire(1)));
        assert!(is_ready(pool.quota(&modest).acquire(40)));
        first.release(10);
        assert!(is_ready(second.acquire(10)));
        drop(first);
        assert!(is_ready(second.acquire(30)));
        // A cost above the per-client limit is capped at that limit.
        drop(second);
        assert!(is_ready(pool.quota(&greedy).acquire(1_000)));
        assert_eq!(pool.total.available_permits(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_shards_leave_capacity_for_other_shards_and_the_main_log() {
        const REQUEST_BYTES: usize = 64 << 10;
        let (backlog, app) = (Backlog::default(), client("app"));
        let mut blocked = Vec::new();
        for seed in [1, 1, 1, 2, 3, 4] {
            let quota = backlog.shard_quota(&app, seed);
            while quota.acquire_unless_stalled(REQUEST_BYTES).await {}
            blocked.push(quota);
        }
        assert_eq!(blocked[0].held.load(Ordering::Relaxed), CLIENT_BYTES_MAX / 2);
        assert_eq!(blocked[1].held.load(Ordering::Relaxed), 0, "streams of one shard share its limit");
        let refused_at = Instant::now();
        assert!(!blocked[0].acquire_unless_stalled(REQUEST_BYTES).await);
        assert!(backlog.shard_quota(&app, 5).acquire_unless_stalled(1 << 20).await);
        assert_eq!(refused_at.elapsed(), Duration::ZERO, "only the first refusal waits");
        assert!(is_ready(backlog.quota(&app).acquire(CLIENT_BYTES_MAX)));
        blocked[0].release(CLIENT_BYTES_MAX);
        assert!(blocked[1].acquire_unless_stalled(REQUEST_BYTES).await);
    }

    #[test]
    fn total_limit_applies_across_clients() {
        let pool = Pool::new(100, 40);
        let quotas: Vec<_> = (0..5).map(|n| pool.quota(&client(&format!("c{n}")))).collect();
        let full = quotas.iter().filter(|quota| is_ready(quota.acquire(40))).count();
        assert_eq!((full, pool.total.available_permits()), (2, 20));
        // Cancelled acquisitions must not leak permits.
        drop(quotas);
        assert_eq!(pool.total.available_permits(), 100);
    }

    #[test]
    fn quota_never_releases_more_permits_than_it_holds() {
        let pool = Pool::new(100, 40);
        let quota = pool.quota(&client("a"));
        assert!(is_ready(quota.acquire(5)));
        quota.release(9);
        quota.release(9);
        drop(quota);
        assert_eq!(pool.total.available_permits(), 100);
    }

    #[test]
    fn concurrent_tails_are_limited_per_client() {
        let backlog = Backlog::default();
        let (greedy, modest) = (client("greedy"), client("modest"));
        let held: Vec<_> = std::iter::from_fn(|| backlog.reader(&greedy, false).ok()).collect();
        assert_eq!(held.len(), CLIENT_READERS_MAX);
        assert!(backlog.reader(&modest, false).is_ok());
        let proxied: Vec<_> = std::iter::from_fn(|| backlog.reader(&modest, true).ok()).collect();
        assert_eq!(proxied.len(), READERS_MAX - CLIENT_READERS_MAX);
        drop((held, proxied));
        assert!(backlog.reader(&greedy, false).is_ok());
        backlog.quota(&modest);
        assert!(backlog.readers.clients.lock().unwrap().len() <= 2);
    }
}
