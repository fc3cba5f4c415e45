//! The state of one open log that the disk threads share, and the guard that keeps them out of a closed log's files.

use super::completion::Completions;
use super::index::StreamIndex;
use quorate_node::node::StorageInput;
use quorate_protocol::api::ScrubState;
use quorate_raft::wal::{DamagedRange, Reader};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

/// An open log, as the disk threads see it.
#[derive(Debug)]
pub(super) struct OpenLog {
    pub(super) reader: Reader,
    pub(super) streams: Arc<StreamIndex>,
    pub(super) done: Completions,
    scrub: Mutex<ScrubState>,
    /// The corrupt ranges that the node knows of.
    reported_damage: Mutex<Vec<DamagedRange>>,
    is_stopping: AtomicBool,
    is_closed: AtomicBool,
    /// Held shared while a thread uses the log's files.
    in_use: RwLock<()>,
}

impl OpenLog {
    pub(super) fn new(reader: Reader, streams: StreamIndex, done: Completions, scrub_rate: u64) -> Self {
        Self {
            reported_damage: Mutex::new(reader.damaged()),
            reader,
            streams: Arc::new(streams),
            done,
            scrub: Mutex::new(ScrubState { bytes_per_second: scrub_rate, ..ScrubState::default() }),
            is_stopping: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            in_use: RwLock::new(()),
        }
    }

    /// Runs `work`, which uses the log's files. Returns `None` without running it if the log is closed.
    pub(super) fn with_files<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        // The first check keeps a shared thread from blocking while `close` waits for another thread.
        if self.is_closed.load(Ordering::SeqCst) {
            return None;
        }
        let _in_use = self.in_use.read().unwrap_or_else(PoisonError::into_inner);
        (!self.is_closed.load(Ordering::SeqCst)).then(work)
    }

    /// Refuses further work, and waits for the work in progress. The log's folder may then be replaced or removed.
    pub(super) fn close(&self) {
        self.stop();
        self.is_closed.store(true, Ordering::SeqCst);
        drop(self.in_use.write().unwrap_or_else(PoisonError::into_inner));
    }

    /// Asks long-running work to end early.
    pub(super) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Locks the scrubber's progress on this log.
    pub(super) fn scrub_state(&self) -> MutexGuard<'_, ScrubState> {
        self.scrub.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notifies the node if the corrupt ranges have changed since the last report.
    pub(super) fn report_damage(&self) {
        let mut reported = self.reported_damage.lock().unwrap_or_else(PoisonError::into_inner);
        let ranges = self.reader.damaged();
        if *reported != ranges {
            reported.clone_from(&ranges);
            self.done.input(StorageInput::Damaged { ranges });
        }
    }
}
