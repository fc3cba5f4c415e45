//! The cache of the segment files that readers have opened. Several logs can share its limit.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::disk::{Disk, File};
use super::error::{Context, Error};
use super::segment::Segment;

/// Keeps the most recently opened segment files open.
pub(super) struct SegmentCache {
    files_max: usize,
    /// The files in the order in which they were opened.
    files: Mutex<VecDeque<Arc<dyn File>>>,
}

impl SegmentCache {
    pub(super) fn new(files_max: usize) -> Arc<Self> {
        Arc::new(Self { files_max, files: Mutex::default() })
    }

    fn files(&self) -> MutexGuard<'_, VecDeque<Arc<dyn File>>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn insert(&self, file: Arc<dyn File>) {
        let mut files = self.files();
        files.push_back(file);
        let evicted = if files.len() > self.files_max { files.pop_front() } else { None };
        // Closing a file can block, and other logs may be waiting for the lock.
        drop(files);
        drop(evicted);
    }

    fn remove(&self, file: &Weak<dyn File>) {
        let Some(file) = file.upgrade() else { return };
        self.files().retain(|cached| !Arc::ptr_eq(cached, &file));
    }
}

/// The open segment files of one log, by sequence number. A file that the cache has evicted stays listed while a read
/// uses it.
pub(super) struct OpenSegments {
    cache: Arc<SegmentCache>,
    files: Mutex<BTreeMap<u64, Weak<dyn File>>>,
    /// The files that stay open because they were deleted from the directory, although the log needs them.
    deleted: Mutex<BTreeMap<u64, Arc<dyn File>>>,
}

impl OpenSegments {
    pub(super) fn new(cache: Arc<SegmentCache>) -> Self {
        Self { cache, files: Mutex::default(), deleted: Mutex::default() }
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<u64, Weak<dyn File>>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn deleted(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<dyn File>>> {
        self.deleted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the file of segment `seq` if it is open.
    pub(super) fn get(&self, seq: u64) -> Option<Arc<dyn File>> {
        self.files().get(&seq).and_then(Weak::upgrade)
    }

    /// Lets readers use the writer's `file` of segment `seq` for as long as the writer keeps it open.
    pub(super) fn share(&self, seq: u64, file: &Arc<dyn File>) {
        let mut files = self.files();
        files.retain(|_, file| file.strong_count() > 0);
        files.insert(seq, Arc::downgrade(file));
    }

    /// Keeps the deleted `file` open, unless another has replaced it as the file of segment `seq`.
    pub(super) fn keep_deleted(&self, seq: u64, file: &Arc<dyn File>) {
        let files = self.files();
        if files.get(&seq).is_some_and(|current| current.ptr_eq(&Arc::downgrade(file))) {
            self.deleted().insert(seq, Arc::clone(file));
        }
    }

    /// Returns the oldest deleted file that is kept open, with its sequence number.
    pub(super) fn first_deleted(&self) -> Option<(u64, Arc<dyn File>)> {
        self.deleted().first_key_value().map(|(seq, file)| (*seq, Arc::clone(file)))
    }

    /// Returns the segment's file, opening and caching it if needed, or `None` if the file is missing.
    pub(super) fn open(&self, disk: &dyn Disk, segment: &Segment) -> Result<Option<Arc<dyn File>>, Error> {
        let mut files = self.files();
        if let Some(file) = files.get(&segment.seq).and_then(Weak::upgrade) {
            return Ok(Some(file));
        }
        let file = match disk.open(&segment.name) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            other => other.context("open", &segment.name)?,
        };
        files.retain(|_, file| file.strong_count() > 0);
        files.insert(segment.seq, Arc::downgrade(&file));
        self.cache.insert(file.clone());
        Ok(Some(file))
    }

    /// Closes the files of the segments whose sequence numbers `selects` accepts, because they were replaced or deleted.
    pub(super) fn close(&self, selects: impl Fn(u64) -> bool) {
        let mut files = self.files();
        self.deleted().retain(|seq, _| !selects(*seq));
        files.retain(|seq, file| {
            if selects(*seq) {
                self.cache.remove(file);
            }
            !selects(*seq)
        });
    }

    /// Returns whether `file` is still the file of segment `seq`.
    pub(super) fn is_current(&self, seq: u64, file: &Arc<dyn File>) -> bool {
        self.files().get(&seq).is_some_and(|current| current.ptr_eq(&Arc::downgrade(file)))
    }
}

impl Drop for OpenSegments {
    fn drop(&mut self) {
        self.close(|_| true);
    }
}
