//! Reads new changes of keys once, for all tails that follow a store.
//!
//! An ordinary tail wakes up and reads the disk whenever the log grows. A thousand watches would do that for every
//! append, and repeat each other's reads for every change. Instead, one task follows the log while any watch is open,
//! caches the newest entries of the key-value store, and wakes the watches only if there is something for them to do.

use quorate_node::node::Published;
use quorate_protocol::record::kv_codec::is_kv_batch;
use quorate_raft::wal::{ENTRY_HEADER_BYTES, Entry};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The bounds of the cache. A watch that is further behind reads from disk.
const ENTRIES_MAX: usize = 64;
const BYTES_MAX: usize = 4 << 20;
/// The interval at which watches learn that the log has grown without changes of keys.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The feed of an agent, which runs only while it has subscribers.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct KeyFeed(Arc<Mutex<Weak<Subscription>>>);

/// The view of the feed that all watches share.
#[derive(Debug)]
pub(super) struct Subscription {
    /// The node's published state, without the updates that do not matter to a watch.
    pub(super) published: watch::Receiver<Arc<Published>>,
    cache: Arc<Mutex<Cache>>,
}

/// The task's side of the feed.
pub(super) struct Feeder {
    source: watch::Receiver<Arc<Published>>,
    published: watch::Sender<Arc<Published>>,
    cache: Arc<Mutex<Cache>>,
}

/// All entries of the key-value store from the offset `from` up to the feed's published state.
#[derive(Debug, Default)]
struct Cache {
    from: u64,
    entries: VecDeque<Entry>,
    bytes: usize,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cache {
    fn push(&mut self, entry: Entry) {
        self.bytes += entry.bytes().len();
        self.entries.push_back(entry);
        while (self.entries.len() > ENTRIES_MAX || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= oldest.bytes().len();
            self.from = oldest.header().next_offset();
        }
    }
}

impl KeyFeed {
    /// Subscribes to the feed. If it is not running, also returns a feeder, which the caller must run.
    pub(super) fn subscribe(&self, source: &watch::Receiver<Arc<Published>>) -> (Arc<Subscription>, Option<Feeder>) {
        let mut running = lock(&self.0);
        if let Some(subscription) = running.upgrade() {
            return (subscription, None);
        }
        let mut source = source.clone();
        let current = Arc::clone(&source.borrow_and_update());
        let cache = Arc::new(Mutex::new(Cache { from: current.readable, ..Cache::default() }));
        let (published, receiver) = watch::channel(current);
        let subscription = Arc::new(Subscription { published: receiver, cache: Arc::clone(&cache) });
        *running = Arc::downgrade(&subscription);
        (subscription, Some(Feeder { source, published, cache }))
    }
}

impl Subscription {
    /// Returns the store's entries with records from the offset `next` on, or `None` if the cache starts later.
    pub(super) fn entries_from(&self, next: u64) -> Option<Vec<Entry>> {
        let cache = lock(&self.cache);
        let first = cache.entries.partition_point(|entry| entry.header().next_offset() <= next);
        (cache.from <= next).then(|| cache.entries.range(first..).cloned().collect())
    }
}

impl Feeder {
    /// Follows the log until the last subscriber has gone or the node has stopped. `read` returns the next entries
    /// from an offset on, and the offset after them, or `None` if they cannot be read.
    pub(super) async fn run<F>(mut self, read: impl Fn(u64, Arc<Published>) -> F)
    where
        F: Future<Output = Option<(Vec<Entry>, u64)>>,
    {
        let (mut next, mut progress_at) = (self.published.borrow().readable, Instant::now());
        loop {
            let current = Arc::clone(&self.source.borrow_and_update());
            let mut has_changes = false;
            while next < current.readable {
                let (entries, after) = read(next, Arc::clone(&current)).await.unzip();
                next = after.unwrap_or(current.readable);
                has_changes |= self.cache_changes(entries, next);
            }
            let last = Arc::clone(&self.published.borrow());
            let has_grown = last.readable != current.readable;
            let is_urgent = has_changes
                || (last.has_log, last.drained, last.first) != (current.has_log, current.drained, current.first);
            let is_due = is_urgent || has_grown && Instant::now() >= progress_at;
            if is_due {
                progress_at = Instant::now() + PROGRESS_INTERVAL;
                self.published.send_replace(current);
            }
            tokio::select! {
                changed = self.source.changed() => if changed.is_err() { return },
                () = sleep_until(progress_at), if has_grown && !is_due => {}
                () = self.published.closed() => return,
            }
        }
    }

    /// Caches the store's entries, and returns whether there are any. If the entries before the offset `end` could not
    /// be read, each watch must read them itself, and so gets the error.
    fn cache_changes(&self, entries: Option<Vec<Entry>>, end: u64) -> bool {
        let mut cache = lock(&self.cache);
        let Some(mut entries) = entries else {
            *cache = Cache { from: end, ..Cache::default() };
            return true;
        };
        entries.retain(|entry| entry.header().count > 0 && is_kv_batch(&entry.bytes()[ENTRY_HEADER_BYTES..]));
        let has_changes = !entries.is_empty();
        entries.into_iter().for_each(|entry| cache.push(entry));
        has_changes
    }
}
