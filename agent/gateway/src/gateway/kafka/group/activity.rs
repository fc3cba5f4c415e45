//! Tracks operations that run outside the lock of a group, and that end when their futures are dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Counts the running operations of one kind.
#[derive(Debug, Default)]
pub(super) struct Activity {
    running: Arc<AtomicUsize>,
}

impl Activity {
    /// Counts an operation as running until the guard is dropped.
    pub(super) fn begin(&self) -> ActivityGuard {
        self.running.fetch_add(1, Ordering::AcqRel);
        ActivityGuard { running: Arc::clone(&self.running) }
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.load(Ordering::Acquire) > 0
    }
}

/// A running operation of an [`Activity`].
#[derive(Debug)]
pub(super) struct ActivityGuard {
    running: Arc<AtomicUsize>,
}

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        self.running.fetch_sub(1, Ordering::AcqRel);
    }
}
