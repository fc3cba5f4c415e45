//! The resources that the logs on one file system can share: reserved space, and the limit on open segment files.

use std::sync::Arc;
use std::{fmt, io};

use super::disk::{Disk, Space};
use super::open_segments::SegmentCache;
use super::reserved_space::ReservedSpace;

/// The number of segment files that the readers of a single log keep open. A lagging follower reads segments in order, so
/// a few suffice.
const OPEN_SEGMENTS_PER_LOG_MAX: usize = 16;

/// The reserved space and the cache of open segments of one or more logs. Clones share both.
#[doc(hidden)]
#[derive(Clone)]
pub struct Resources {
    /// The directory of the files that reserve space.
    disk: Arc<dyn Disk>,
    pub(super) reserved_space: Arc<ReservedSpace>,
    pub(super) segment_cache: Arc<SegmentCache>,
}

impl fmt::Debug for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resources").finish_non_exhaustive()
    }
}

impl Resources {
    /// Creates the resources for the logs on the file system of `disk`, which gets the files that reserve space.
    ///
    /// # Errors
    /// Fails if the directory cannot be listed.
    pub fn shared(disk: &Arc<dyn Disk>, open_segments_max: usize) -> io::Result<Self> {
        let resources = Self::new(disk, open_segments_max);
        resources.reserved_space.detect_existing(&disk.list()?);
        Ok(resources)
    }

    /// Creates the resources of the log in `disk` alone.
    pub(super) fn own(disk: &Arc<dyn Disk>) -> Self {
        Self::new(disk, OPEN_SEGMENTS_PER_LOG_MAX)
    }

    fn new(disk: &Arc<dyn Disk>, open_segments_max: usize) -> Self {
        let (reserved_space, segment_cache) = (ReservedSpace::new(disk), SegmentCache::new(open_segments_max));
        Self { disk: disk.clone(), reserved_space, segment_cache }
    }

    /// Reserves space like [`Writer::keep_ballast`](super::Writer::keep_ballast).
    ///
    /// # Errors
    /// Any I/O error.
    pub fn reserve(&self, bytes: u64, recreate: bool) -> io::Result<bool> {
        self.reserved_space.ensure(bytes, recreate)
    }

    /// Returns the free and total space of the file system.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn space(&self) -> io::Result<Space> {
        self.disk.space()
    }
}
