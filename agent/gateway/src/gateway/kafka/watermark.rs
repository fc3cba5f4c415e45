//! The high watermark of a partition that is being followed: the offset after its last record.
//!
//! While the follower keeps up, the records that it reads show the watermark. Only while it is behind does a fetch make
//! it ask the log, so that a waiting consumer causes no lookups.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The shortest interval between two lookups.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(250);

/// The watermark, as a follower's task and its connection share it.
#[derive(Default)]
pub(super) struct Watermark {
    state: Mutex<State>,
    requested: Notify,
}

#[derive(Default)]
struct State {
    end: u64,
    /// `None` until the first lookup has ended.
    looked_up_at: Option<Instant>,
    is_behind: bool,
    is_refreshing: bool,
    /// The fetch that waits for a lookup.
    waiting: Option<Waker>,
}

impl Watermark {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the watermark, unless it is not known yet.
    pub(super) fn get(&self) -> Option<u64> {
        let state = self.state();
        state.looked_up_at.map(|_| state.end)
    }

    /// Records that the partition extends at least to the offset `end`.
    pub(super) fn raise_to(&self, end: u64) {
        let mut state = self.state();
        state.end = state.end.max(end);
    }

    /// Sets whether the partition may have records that the follower has not seen.
    pub(super) fn set_behind(&self, is_behind: bool) {
        self.state().is_behind = is_behind;
    }

    /// Requests a lookup if the watermark may be outdated.
    pub(super) fn refresh_if_behind(&self) {
        let mut state = self.state();
        if state.is_behind
            && !state.is_refreshing
            && state.looked_up_at.is_some_and(|at| at.elapsed() >= LOOKUP_INTERVAL)
        {
            state.is_refreshing = true;
            self.requested.notify_one();
        }
    }

    pub(super) fn is_refreshing(&self) -> bool {
        self.state().is_refreshing
    }

    pub(super) async fn refresh_requested(&self) {
        self.requested.notified().await;
    }

    /// Wakes `waker` when the pending lookup has ended, if there is one.
    pub(super) fn wake_after_lookup(&self, waker: &Waker) {
        let mut state = self.state();
        if state.is_refreshing || state.looked_up_at.is_none() {
            state.waiting = Some(waker.clone());
        }
    }

    /// Stores the result of a lookup.
    pub(super) fn looked_up(&self, end: u64) {
        let mut state = self.state();
        state.end = state.end.max(end);
        state.looked_up_at = Some(Instant::now());
        state.is_refreshing = false;
        state.waiting.take().into_iter().for_each(Waker::wake);
    }
}
