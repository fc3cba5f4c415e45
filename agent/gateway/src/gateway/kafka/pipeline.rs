//! Bounds the requests that a connection reads ahead of their responses.
//!
//! librdkafka sends a batch every few milliseconds without waiting, and only batches that were read can share a commit.
//! Beyond the first few requests, the number of Produce requests is therefore limited only by their memory.

use super::codec::request::{Head, key};
use crate::gateway::quota::{Permit, Quota, UNCOUNTED_BYTES_MAX};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of requests of any kind that a connection may read ahead, whatever other connections do.
const OWN_SLOTS: usize = 8;
/// The memory of a Produce request's task, apart from its batches and their results.
const TASK_BYTES: usize = 2 << 10;

pub(super) struct Pipeline {
    own_slots: Arc<Semaphore>,
}

/// The permission to read one request ahead. It is held until that request's turn to be answered.
pub(super) enum Slot {
    Own { _permit: OwnedSemaphorePermit },
    Borrowed(Permit),
}

impl Slot {
    /// Returns the memory that the request does not need, now that the `elements` of its lists are counted.
    pub(super) fn shrink_to(&mut self, head: Head, elements: usize) {
        if let Self::Borrowed(memory) = self {
            memory.shrink_to(memory_of_waiting(head, elements));
        }
    }
}

impl Pipeline {
    pub(super) fn new() -> Self {
        Self { own_slots: Arc::new(Semaphore::new(OWN_SLOTS)) }
    }

    /// Waits until the request that begins with `head` may be read.
    pub(super) async fn reserve(&self, head: Head, quota: &Quota) -> Slot {
        if self.own_slots.available_permits() == 0
            && head.key == key::PRODUCE
            && let Some(memory) = quota.pipelined.try_acquire(memory_of_waiting(head, elements_max(head)))
        {
            return Slot::Borrowed(memory);
        }
        let permit = Arc::clone(&self.own_slots).acquire_owned().await.expect("the semaphore is never closed");
        Slot::Own { _permit: permit }
    }
}

/// Estimates the number of elements in the lists of a request that has not been read yet.
pub(super) fn elements_max(head: Head) -> usize {
    head.body_bytes / 16
}

/// Estimates the memory for serving a request. Each of the `elements` of its lists becomes a value or a future, of which
/// only some exist at a time.
pub(super) fn memory_of(head: Head, elements: usize) -> usize {
    head.body_bytes + memory_of_lists(elements)
}

pub(super) fn memory_of_lists(elements: usize) -> usize {
    (elements << 10).min(1 << 20)
}

/// Estimates the memory of a Produce request until it is answered. That includes all that it takes from the quota of
/// bodies, so that reading ahead cannot exhaust that quota.
fn memory_of_waiting(head: Head, elements: usize) -> usize {
    // A result is smaller than its batch, and a large response is counted elsewhere.
    TASK_BYTES + memory_of(head, elements) + head.body_bytes.min(UNCOUNTED_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::quota::Quotas;
    use futures_util::FutureExt;
    use tokio::task::unconstrained;

    #[tokio::test]
    async fn only_batches_are_read_far_ahead_and_within_their_quota() {
        let quota = Quotas::default().of("app");
        let fill = |key, body_bytes, elements| {
            let (pipeline, head) = (Pipeline::new(), Head { body_bytes, key, version: 3, correlation: 0 });
            let slots = std::iter::from_fn(|| {
                let mut slot = unconstrained(pipeline.reserve(head, &quota)).now_or_never()?;
                slot.shrink_to(head, elements);
                Some(slot)
            });
            Vec::from_iter(slots)
        };
        assert_eq!(fill(key::METADATA, 100, 1).len(), OWN_SLOTS);
        assert_eq!(fill(key::PRODUCE, 1 << 20, 2).len(), OWN_SLOTS + 6);
        // Each of 100 partitions needs far more memory than its small batch.
        assert!(fill(key::PRODUCE, 8000, 100).len() < OWN_SLOTS + 80);
        let small = fill(key::PRODUCE, 200, 2);
        assert!((1500..2000).contains(&small.len()), "{}", small.len());
        assert_eq!(fill(key::PRODUCE, 200, 2).len(), OWN_SLOTS, "another connection keeps its own slots");
    }
}
