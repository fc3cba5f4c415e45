//! Holds plain appends back while their agent cannot keep up.
//!
//! A plain append that times out after it was sent has an unknown outcome, and cannot be retried. An overloaded agent
//! cannot prevent that, because the requests wait in its buffers, where it does not see their age. The client therefore
//! sends a slow agent only as many requests as it can be expected to answer in a quarter of the timeout. Further appends
//! wait here, and are refused as not applied if they cannot be sent within half of their timeout.
//!
//! The queue belongs to the log and not to a session, so that the next agent does not get all of it at once. A separate
//! task releases the appends, so that a caller that does not poll its future blocks no other.

use crate::client::error::{ClientError, error_from_failure};
use crate::client::session::Session;
use crate::mutex::lock;
use quorate_protocol::api::{Code, not_applied};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

/// One append is sent in each such interval in any case. Its result shows whether the agent has a problem other than load.
const RELEASE_INTERVAL: Duration = Duration::from_millis(250);
/// How long released appends may take to resume before further ones are released.
const RESUME_TIMEOUT: Duration = Duration::from_millis(50);

/// The appends of one log that wait for their agent, oldest first.
#[derive(Default)]
pub(in crate::client) struct HeldAppends {
    queue: Mutex<VecDeque<HeldAppend>>,
    /// Whether a [`Releaser`] exists. It changes only while `queue` is locked, but every plain append reads it.
    is_holding: AtomicBool,
}

struct HeldAppend {
    timeout: Duration,
    release: oneshot::Sender<Result<Resuming, ClientError>>,
}

/// A released append drops this when it resumes, which is just before it makes its request.
type Resuming = mpsc::Sender<!>;

impl HeldAppends {
    /// Returns whether a new append must wait behind others.
    pub(super) fn is_holding(&self) -> bool {
        self.is_holding.load(Ordering::Relaxed)
    }

    /// Waits until an append that was made at `started`, with this `timeout`, may be sent. `connect` returns the log's
    /// current session, and gets a deadline.
    pub(super) async fn wait<F>(
        self: &Arc<Self>,
        started: Instant,
        timeout: Duration,
        connect: impl Fn(Instant) -> F + Send + 'static,
    ) -> Result<(), ClientError>
    where
        F: Future<Output = Result<Arc<Session>, ClientError>> + Send + 'static,
    {
        let send_by = started + timeout / 2;
        let (release, released) = oneshot::channel();
        if let Some(releaser) = self.push(HeldAppend { timeout, release }) {
            tokio::spawn(releaser.run(connect));
        }
        match timeout_at(send_by, released).await {
            Ok(Ok(Ok(_resuming))) if Instant::now() < send_by => Ok(()),
            Ok(Ok(Err(error))) => Err(error),
            _ => {
                let what = "the agent cannot keep up with this client's appends";
                let next = "append more slowly, or several records at a time";
                Err(error_from_failure(not_applied(Code::Busy, what, next)))
            }
        }
    }

    /// Queues `append`. If no releaser exists, returns one that the caller must run.
    fn push(self: &Arc<Self>, append: HeldAppend) -> Option<Releaser> {
        let mut queue = lock(&self.queue);
        queue.push_back(append);
        let was_holding = self.is_holding.swap(true, Ordering::Relaxed);
        (!was_holding).then(|| Releaser { held: Arc::clone(self), is_done: false })
    }
}

/// Releases the held appends of one log until none is left.
struct Releaser {
    held: Arc<HeldAppends>,
    is_done: bool,
}

impl Releaser {
    async fn run<F>(mut self, connect: impl Fn(Instant) -> F)
    where
        F: Future<Output = Result<Arc<Session>, ClientError>>,
    {
        while let Some(append_timeout) = self.oldest_timeout() {
            let session = match connect(Instant::now() + append_timeout).await {
                Ok(session) => session,
                Err(error) => {
                    self.release(usize::MAX, &Err(error));
                    continue;
                }
            };
            let room = timeout(RELEASE_INTERVAL, session.wait_for_room(append_timeout)).await.unwrap_or(1);
            // The room of a session that has failed meanwhile says nothing about the next agent.
            let count = if session.is_usable() { room } else { 1 };
            let (resuming, mut all_resumed) = mpsc::channel(1);
            self.release(count, &Ok(resuming));
            let _ = timeout(RESUME_TIMEOUT, all_resumed.recv()).await;
        }
    }

    /// Returns the timeout of the oldest append that still waits. If there is none, new appends are no longer held.
    fn oldest_timeout(&mut self) -> Option<Duration> {
        let mut queue = lock(&self.held.queue);
        while queue.front().is_some_and(|append| append.release.is_closed()) {
            queue.pop_front();
        }
        self.is_done = queue.is_empty();
        self.held.is_holding.store(!self.is_done, Ordering::Relaxed);
        queue.front().map(|append| append.timeout)
    }

    /// Sends `result` to the oldest `count` appends that still wait.
    fn release(&self, mut count: usize, result: &Result<Resuming, ClientError>) {
        let mut queue = lock(&self.held.queue);
        while count > 0
            && let Some(append) = queue.pop_front()
        {
            count -= usize::from(append.release.send(result.clone()).is_ok());
        }
    }
}

impl Drop for Releaser {
    /// The task is dropped early if its runtime shuts down. The client may still be used on another runtime.
    fn drop(&mut self) {
        if !self.is_done {
            let mut queue = lock(&self.held.queue);
            queue.clear();
            self.held.is_holding.store(false, Ordering::Relaxed);
        }
    }
}
