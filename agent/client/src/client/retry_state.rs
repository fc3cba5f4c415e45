//! The retry state of a tail: whether it retries indefinitely, and its current error.
//!
//! This state is shared between the `Tail` and its inner reader. While a read is pending, the read's future owns the
//! reader, so the `Tail` could not get the state from the reader.

use super::error::ClientError;
use super::health::Health;
use crate::mutex::lock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use tokio::sync::watch;

#[derive(Default)]
pub(super) struct TailRetryState {
    persistent: AtomicBool,
    /// The error of the last failed attempt to read, usually `None`. It is checked only once each time the tail waits
    /// for data.
    last_error: Mutex<Option<ClientError>>,
    /// The health of the agent that serves the tail.
    agent: Mutex<Option<watch::Receiver<Health>>>,
    /// The offset to which a relative start position was resolved.
    start: OnceLock<Option<u64>>,
}

impl TailRetryState {
    /// Makes the tail retry temporary errors indefinitely.
    pub(super) fn set_persistent(&self) {
        self.persistent.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_persistent(&self) -> bool {
        self.persistent.load(Ordering::Relaxed)
    }

    pub(super) fn last_error(&self) -> Option<ClientError> {
        lock(&self.last_error).clone().or_else(|| self.stall())
    }

    /// Returns whether the last attempt to read has failed.
    pub(super) fn is_retrying(&self) -> bool {
        lock(&self.last_error).is_some()
    }

    /// Returns why the agent that serves the tail receives no entries, if it is stalled.
    pub(super) fn stall(&self) -> Option<ClientError> {
        let agent = lock(&self.agent);
        match &*agent.as_ref()?.borrow() {
            Health::Stalled(why) => Some(why.clone()),
            Health::Current | Health::Replaced => None,
        }
    }

    pub(super) fn start(&self) -> Option<u64> {
        *self.start.get()?
    }

    pub(super) fn set_start(&self, offset: Option<u64>) {
        self.start.get_or_init(|| offset);
    }

    pub(super) fn set_agent(&self, health: Option<watch::Receiver<Health>>) {
        *lock(&self.agent) = health;
    }

    pub(super) fn set_error(&self, why: ClientError) {
        *lock(&self.last_error) = Some(why);
    }

    pub(super) fn clear_error(&self) {
        *lock(&self.last_error) = None;
    }
}
