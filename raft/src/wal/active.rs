//! The active segment: its write position, its durable position, and the zero-filled space preallocated for new frames.
//! This module writes only the zeros.

use std::io;
use std::sync::{Arc, LazyLock};

use super::disk::{self, File};
use super::entry::EntryHeader;
use super::error::{Context, Error};
use super::options::Options;
use super::segment::SEGMENT_BYTES_MAX;
use super::sidecar::{SegmentSummary, SidecarKey};

/// The first preallocation of a segment. Later ones double its size, so that an idle log takes little space.
const FIRST_STEP_BYTES: u64 = 16 << 10;
/// No space is preallocated while syncs cover this much on average. Zeros spare a sync the change of the file's length,
/// but double the bytes written. On ext4, that is a loss from about this size on.
const LARGE_SYNC_BYTES: u64 = 32 << 10;
/// The weight of the latest sync in the mean size is one part in this many.
const SYNC_SAMPLES: u64 = 8;

/// The segment that new frames are appended to.
pub(super) struct ActiveSegment {
    pub(super) file: Arc<dyn File>,
    pub(super) name: String,
    pub(super) uid: u64,
    /// The file offset at which the frames end.
    pub(super) end: u64,
    /// The file offset up to which space is preallocated with zeros.
    pub(super) prepared: u64,
    /// The file offset up to which the frames are synced.
    pub(super) durable: u64,
    /// The last log entry before `durable`.
    pub(super) durable_last: Option<EntryHeader>,
    /// The maximum file offset that frames may reach.
    pub(super) capacity: u64,
    pub(super) seq: u64,
    /// The summary of this segment's entries. It is later written to the segment's index file (its sidecar), which
    /// caches the result of scanning the segment.
    pub(super) summary: SegmentSummary,
    /// The most recently written index file (sidecar) of this segment covers the segment up to this offset.
    pub(super) sidecar_end: u64,
    /// Whether the segment has any entry other than control entries.
    pub(super) has_data: bool,
    /// The moving average of the bytes that a sync has made durable.
    pub(super) mean_sync_bytes: u64,
}

impl ActiveSegment {
    /// Returns the key that proves that an index file (sidecar) belongs to this segment. `len` is the segment's final
    /// file length, or 0 while entries are still appended to the segment.
    pub(super) fn sidecar_key(&self, len: u64) -> SidecarKey {
        SidecarKey { uid: self.uid, seq: self.seq, base: self.summary.base, len }
    }

    /// Asserts the order of the file offsets. Recovery relies on it to distinguish a torn write from damage.
    pub(super) fn assert_invariants(&self) {
        assert!(self.sidecar_end <= self.durable, "the sidecar describes frames that a crash can lose");
        assert!(self.durable <= self.end, "more is durable than was written");
        assert!(self.end <= self.prepared, "frames lie beyond the preallocated zeros");
        assert!(self.end <= self.capacity, "frames lie beyond the segment's capacity");
        // Each frame stores the durable offset in 32 bits.
        assert!(self.capacity <= SEGMENT_BYTES_MAX, "the segment is too large");
        assert_eq!(self.summary.end, self.end, "the summary does not describe all frames");
    }

    /// Records that all frames are synced.
    pub(super) fn mark_durable(&mut self) {
        self.assert_invariants();
        // One huge batch among small ones must not turn preallocation off.
        let synced = (self.end - self.durable).min(4 * LARGE_SYNC_BYTES);
        self.mean_sync_bytes = (self.mean_sync_bytes * (SYNC_SAMPLES - 1) + synced) / SYNC_SAMPLES;
        self.durable = self.end;
    }

    /// Preallocates zeros up to at least the offset `min_end`, and returns the number of bytes added. Running out of
    /// disk space is harmless, because zeros beyond `prepared` are ignored.
    pub(super) fn grow(&mut self, min_end: u64, options: &Options) -> Result<u64, Error> {
        assert!(min_end <= self.capacity, "a segment would grow beyond its capacity");
        let before = self.prepared;
        while self.prepared < min_end {
            let wanted = match self.mean_sync_bytes {
                ..LARGE_SYNC_BYTES => self.next_step(options),
                // Frames replace these zeros before the next sync. They only reveal a full disk in time.
                _ => options.prepare_bytes.max(1).min(min_end - self.prepared),
            };
            let len = wanted.min(self.capacity - self.prepared);
            let needed = len.min(min_end - self.prepared);
            match self.write_zeros(len) {
                Ok(()) => self.prepared += len,
                // The disk is nearly full, so allocate only as much as this write needs. A new leader's first entry may
                // need the remaining free bytes.
                Err(error) if disk::is_full(&error) && needed < len => {
                    self.write_zeros(needed).growing(&self.name)?;
                    self.prepared += needed;
                }
                failed => failed.growing(&self.name)?,
            }
        }
        Ok(self.prepared - before)
    }

    /// Returns the size of the next preallocation.
    fn next_step(&self, options: &Options) -> u64 {
        let step = self.prepared.next_power_of_two().max(FIRST_STEP_BYTES).min(options.prepare_bytes.max(1));
        // The sync after growing the file is slow. The replicas' logs have equal length, so all replicas would grow
        // their files at the same time. Shift the growth boundaries by a different amount on each node, so that a
        // quorum never waits for several slow syncs at once.
        step - (self.prepared + self.uid % step) % step
    }

    /// Writes `len` zeros after the preallocated space.
    fn write_zeros(&self, len: u64) -> io::Result<()> {
        // All logs share one buffer. The allocator would retain a temporary one for each writer thread.
        static ZEROS: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; 1 << 20]);
        match ZEROS.get(..len as usize) {
            Some(zeros) => self.file.write_at(zeros, self.prepared),
            None => self.file.write_at(&vec![0; len as usize], self.prepared),
        }
    }
}
