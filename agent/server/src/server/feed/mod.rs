//! The feed of one log: passes newly committed entries to the readers that wait for them, without reading the disk.
//!
//! The entries are those that the node has written, so they are already verified. Readers subscribe to one stream or to
//! all, and an entry wakes only the readers of its streams. The others are woken once a second while the log grows, so
//! that they can report their positions. A reader whose position the feed does not cover reads the disk until it does.
//! A log without readers holds nothing.

mod cache;
mod written;

use super::tail_frame::{Frame, FrameBuilder, TailFilter};
use cache::{Cache, GroupId, SharedFrame};
use quorate_node::node::Published;
use quorate_raft::wal::{Batch, Entry};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use written::Written;

/// The shortest interval between two rounds of progress, in which all readers are woken.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The number of readers that a round wakes before the node, which shares the thread, may run.
const WAKES_PER_YIELD: usize = 192;

#[derive(Debug, Default)]
struct State {
    /// The node's state. The cache is complete up to its readable offset.
    published: Arc<Published>,
    written: Written,
    cache: Cache,
    /// The number of rounds of progress so far, and the readable offset at the start of the last one.
    round: u64,
    round_offset: u64,
    is_ticking: bool,
}

type SharedState = Arc<Mutex<State>>;

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The event loop's side of a feed.
#[derive(Debug, Default)]
pub(super) struct Feeder {
    state: SharedState,
    availability: watch::Sender<Arc<Published>>,
}

impl Feeder {
    pub(super) fn feed(&self) -> Feed {
        Feed { state: Arc::clone(&self.state), availability: self.availability.subscribe() }
    }

    /// Takes note of a write to the log.
    pub(super) fn write(&self, batch: &Batch) {
        let mut state = lock(&self.state);
        if state.cache.has_groups() {
            state.written.apply(batch);
        } else {
            state.written.clear();
        }
    }

    /// Passes the entries that have become readable to their readers.
    pub(super) fn publish(&self, published: &Arc<Published>) {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        let before = std::mem::replace(&mut state.published, Arc::clone(published));
        let mut woken = Vec::new();
        if state.cache.has_groups() {
            let now = Instant::now();
            match state.written.take(before.readable..published.readable, published.readable_index) {
                Some(entries) => entries.iter().for_each(|entry| state.cache.add(entry, now, &mut woken)),
                None => state.cache.restart_at(published.readable, &mut woken),
            }
            if before.has_log != published.has_log {
                state.cache.restart_at(published.readable, &mut woken);
            }
            if before.readable != published.readable && !std::mem::replace(&mut state.is_ticking, true) {
                tokio::spawn(tick(Arc::clone(&self.state)));
            }
        } else {
            state.written.clear();
        }
        drop(guard);
        woken.iter().for_each(|readers| readers.notify_waiters());
        if (before.drained, before.stopping) != (published.drained, published.stopping) {
            self.availability.send_replace(Arc::clone(published));
        }
    }
}

/// Runs the rounds of progress and evicts old entries, until the log has stopped growing and the cache is empty.
async fn tick(shared: SharedState) {
    loop {
        let has_grown = {
            let mut state = lock(&shared);
            state.cache.evict(Instant::now());
            let has_grown = state.round_offset != state.published.readable;
            state.round_offset = state.published.readable;
            state.round += u64::from(has_grown);
            state.is_ticking = has_grown || !state.cache.is_empty();
            if !state.is_ticking {
                return;
            }
            has_grown
        };
        let next_round = Instant::now() + PROGRESS_INTERVAL;
        let mut next_group = has_grown.then(GroupId::default);
        while let Some(first) = next_group {
            let mut woken = Vec::new();
            next_group = lock(&shared).cache.notifiers_from(first, WAKES_PER_YIELD, &mut woken);
            woken.iter().for_each(|readers| readers.notify_waiters());
            tokio::task::yield_now().await;
        }
        tokio::time::sleep_until(next_round).await;
    }
}

/// The readers' side of a feed. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Feed {
    state: SharedState,
    availability: watch::Receiver<Arc<Published>>,
}

impl Feed {
    /// Subscribes to the entries of `stream`, or to all entries.
    pub(super) fn subscribe(&self, stream: Option<&str>) -> Subscription {
        let mut state = lock(&self.state);
        let Published { first, readable, .. } = *state.published;
        let (group, notifier) = state.cache.join(stream, readable);
        Subscription { state: Arc::clone(&self.state), group, notifier, first }
    }

    /// Returns a channel that changes only when the node is drained, begins to stop, or serves again. Its other fields
    /// are stale. It closes when the log is closed.
    pub(super) fn availability(&self) -> watch::Receiver<Arc<Published>> {
        self.availability.clone()
    }
}

/// One reader's subscription to a feed.
#[derive(Debug)]
pub(super) struct Subscription {
    state: SharedState,
    group: GroupId,
    notifier: Arc<Notify>,
    /// The first readable offset when the reader subscribed. The feed may still hold older entries for other readers.
    first: u64,
}

/// The result of a read from a feed.
#[derive(Debug)]
pub(super) struct Fed<T> {
    /// `None` if the reader is behind the feed, and must read the disk.
    pub(super) found: Option<T>,
    pub(super) published: Arc<Published>,
    /// The number of rounds of progress so far. If the log grows after the read, a further round follows.
    pub(super) round: u64,
}

impl Subscription {
    /// Excludes the records that were trimmed since the reader subscribed. Its read starts only now.
    pub(super) fn exclude_trimmed(&mut self) {
        self.first = lock(&self.state).published.first;
    }

    /// Returns a future that resolves when the subscription may have something new. Create it before the read whose
    /// result makes the caller wait.
    pub(super) fn changed(&self) -> OwnedNotified {
        Arc::clone(&self.notifier).notified_owned()
    }

    /// Returns the next frame of the records in `offsets` that `filter` selects.
    pub(super) fn frame(&self, filter: &TailFilter, offsets: Range<u64>) -> Fed<Frame> {
        let state = lock(&self.state);
        let mut fed = Fed { found: None, published: Arc::clone(&state.published), round: state.round };
        let group = state.cache.group(self.group);
        // A reader must get no replaced record from below the boundary, because it may never get the tombstone.
        let first = self.first.max(fed.published.base.boundary);
        let Some(start) = group.skip_from(offsets.start).filter(|_| offsets.start >= first) else { return fed };
        let offsets = start..offsets.end;
        if let Some(frame) = group.shared_frame(filter, &offsets, &fed.published) {
            return Fed { found: Some(frame), ..fed };
        }
        let (parts, end) = group.parts(&offsets, fed.published.readable);
        // A copy of whole entries for each stream in them could take far more memory than the cache.
        let is_shared = group.readers() > 1 && !parts.is_empty() && !filter.includes_other_streams();
        drop(state);

        let mut builder = FrameBuilder::new(filter, offsets.clone(), &fed.published);
        let mut next = end;
        for part in &parts {
            if !builder.has_space_for(&part.entry) {
                next = part.entry.header().base_offset;
                break;
            }
            part.add_to(&mut builder);
        }
        let frame = builder.finish(next);
        if is_shared {
            let published = Arc::clone(&fed.published);
            let shared = SharedFrame { filter: filter.clone(), offsets, published, frame: frame.clone() };
            lock(&self.state).cache.share(self.group, shared);
        }
        fed.found = Some(frame);
        fed
    }

    /// Returns the next entries with subscribed records from the offset `next` on, and the offset after them.
    pub(super) fn entries(&self, next: u64) -> Fed<(Vec<Entry>, u64)> {
        let state = lock(&self.state);
        let group = state.cache.group(self.group);
        let found = group.skip_from(next).filter(|_| next >= self.first).map(|start| {
            let (parts, end) = group.parts(&(start..u64::MAX), state.published.readable);
            (parts.iter().map(|part| part.entry.clone()).collect(), end)
        });
        Fed { found, published: Arc::clone(&state.published), round: state.round }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        lock(&self.state).cache.leave(self.group);
    }
}

#[cfg(test)]
mod tests;
