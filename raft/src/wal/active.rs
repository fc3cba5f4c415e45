//! The active segment: its write position, its durable position, and the zero-filled space preallocated for new frames.
//! This module writes only the zeros.

use std::io;
use std::sync::{Arc, LazyLock};

use super::disk::{self, File};
use super::entry::EntryHeader;
use super::error::{Context, Error};
use super::options::Options;
use super::sidecar::{SegmentSummary, SidecarKey};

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
}

impl ActiveSegment {
    /// Returns the key that proves that an index file (sidecar) belongs to this segment. `len` is the segment's final
    /// file length, or 0 while entries are still appended to the segment.
    pub(super) fn sidecar_key(&self, len: u64) -> SidecarKey {
        SidecarKey { uid: self.uid, seq: self.seq, base: self.summary.base, len }
    }

    /// Preallocates zeros up to at least the offset `min_end`, and returns the number of bytes added. Running out of
    /// disk space is harmless, because zeros beyond `prepared` are ignored.
    pub(super) fn grow(&mut self, min_end: u64, options: &Options) -> Result<u64, Error> {
        assert!(min_end <= self.capacity, "a segment would grow beyond its capacity");
        let before = self.prepared;
        let step = options.prepare_bytes.max(1);
        // The sync after growing the file is slow. The replicas' logs have equal length, so all replicas would grow
        // their files at the same time. Shift the growth boundaries by a different amount on each node, so that a
        // quorum never waits for several slow syncs at once.
        let phase = self.uid % step;
        while self.prepared < min_end {
            let to_boundary = step - (self.prepared + phase) % step;
            let len = to_boundary.min(self.capacity - self.prepared);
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
