//! Counts the requests of a connection, and times it out while it has none.
//!
//! hyper's own timeout cannot be used: it does not distinguish an idle connection from a slow request head, and it does
//! not apply to HTTP/2.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// How long a client may take for its first request head, and for a later one from its first byte.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection stays open between requests. It exceeds the 60 s of common load balancers, so that they close
/// first and do not send a request into a closing connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

#[derive(Clone, Copy)]
enum State {
    ReadingHead { since: Instant },
    Serving { requests: usize },
    Idle { since: Instant },
}

/// What a connection is doing. Clones share the state.
#[derive(Clone)]
pub(super) struct Activity(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    request_ended: Notify,
}

impl Activity {
    /// Creates the state of a connection that waits for its first request.
    pub(super) fn new() -> Self {
        Self(Arc::new(Shared {
            state: Mutex::new(State::ReadingHead { since: Instant::now() }),
            request_ended: Notify::new(),
        }))
    }

    /// Records that bytes have arrived. On an idle HTTP/1 connection they begin the next request.
    pub(super) fn on_read(&self) {
        let mut state = self.state();
        if matches!(*state, State::Idle { .. }) {
            *state = State::ReadingHead { since: Instant::now() };
        }
    }

    /// Counts a request until the result is dropped.
    pub(super) fn start_request(&self) -> InFlight {
        let mut state = self.state();
        let others = if let State::Serving { requests } = *state { requests } else { 0 };
        *state = State::Serving { requests: others + 1 };
        InFlight(self.clone())
    }

    pub(super) fn is_serving(&self) -> bool {
        matches!(*self.state(), State::Serving { .. })
    }

    pub(super) fn has_been_idle_for(&self, duration: Duration) -> bool {
        matches!(*self.state(), State::Idle { since } if since.elapsed() >= duration)
    }

    /// Resolves when the connection has waited too long for a request.
    pub(super) async fn timed_out(&self) {
        loop {
            // No change of the state sets a deadline before this time, so none needs to wake this future.
            let (now, state) = (Instant::now(), *self.state());
            let next_check = now + HEAD_TIMEOUT;
            let deadline = match state {
                State::ReadingHead { since } => since + HEAD_TIMEOUT,
                State::Idle { since } => since + IDLE_TIMEOUT,
                // Thousands of requests may wait for minutes, and must cost nothing meanwhile.
                State::Serving { .. } => {
                    self.0.request_ended.notified().await;
                    next_check
                }
            };
            if deadline <= now {
                return;
            }
            sleep_until(deadline.min(next_check)).await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request whose response is not complete.
pub(super) struct InFlight(Activity);

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut state = self.0.state();
        *state = match *state {
            State::Serving { requests: requests @ 2.. } => State::Serving { requests: requests - 1 },
            _ => State::Idle { since: Instant::now() },
        };
        self.0.0.request_ended.notify_one();
    }
}
