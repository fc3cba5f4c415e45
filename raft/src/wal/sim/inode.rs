//! One file of the simulated disk: its cached contents, its durable contents, and the sectors in which they differ.
//!
//! The caller decides, sector by sector, what survives a crash.

use std::collections::BTreeSet;
use std::io;

pub(super) const SECTOR: usize = crate::wal::frame::SECTOR_BYTES;

/// Returns the error that Linux reports for an unreadable sector (`EIO`).
fn unreadable() -> io::Error {
    io::Error::from_raw_os_error(5)
}

/// The state of one simulated file.
#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    cached: Vec<u8>,
    durable: Vec<u8>,
    dirty: BTreeSet<u64>,
    /// The numbers of the pages that cannot be read.
    bad: BTreeSet<u64>,
}

/// Size of a page, the unit in which the OS reads and caches data.
const PAGE: u64 = 4096;

impl Inode {
    pub(super) fn len(&self) -> u64 {
        self.cached.len() as u64
    }

    pub(super) fn read(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let end = offset.saturating_add(buf.len() as u64);
        if !buf.is_empty() && self.bad.range(offset / PAGE..end.div_ceil(PAGE)).next().is_some() {
            return Err(unreadable());
        }
        let from = usize::try_from(offset).unwrap_or(usize::MAX);
        let bytes = self.cached.get(from..).and_then(|rest| rest.get(..buf.len()));
        buf.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    /// Marks the pages that contain this byte range as unreadable.
    pub(super) fn make_unreadable(&mut self, offset: u64, len: u64) {
        self.bad.extend(offset / PAGE..(offset + len.max(1)).div_ceil(PAGE));
    }

    /// Simulates a write to unreadable pages. A partial write fails because the page must be read first. A full-page
    /// write succeeds because the disk remaps the page.
    pub(super) fn write_pages(&mut self, offset: u64, len: u64) -> io::Result<()> {
        let touched: Vec<u64> = self.bad.range(offset / PAGE..(offset + len).div_ceil(PAGE)).copied().collect();
        let fully_overwritten = |page: &u64| offset <= page * PAGE && (page + 1) * PAGE <= offset + len;
        if !touched.iter().all(fully_overwritten) {
            return Err(unreadable());
        }
        self.bad.retain(|page| !touched.contains(page));
        Ok(())
    }

    pub(super) fn write(&mut self, bytes: &[u8], at: usize, lost: bool) {
        let old = self.cached.len();
        if old < at + bytes.len() {
            self.set_len((at + bytes.len()) as u64);
        }
        self.cached[at..at + bytes.len()].copy_from_slice(bytes);
        let touched = (at / SECTOR) as u64..(at + bytes.len()).div_ceil(SECTOR) as u64;
        if !lost {
            self.dirty.extend(touched);
        } else if old < at + bytes.len() {
            // An injected fault loses this write, but the write also extends the file. The new length still reaches the
            // disk, and so does a sector that already held data. The newly added sectors do not.
            let new = (old.max(at).div_ceil(SECTOR)) as u64..touched.end;
            self.dirty.retain(|sector| !new.contains(sector));
        }
    }

    pub(super) fn set_len(&mut self, len: u64) {
        let (old, new) = (self.cached.len(), len as usize);
        resize(&mut self.cached, new);
        if new < old {
            let is_persisted = new.div_ceil(SECTOR) as u64;
            self.dirty.split_off(&is_persisted);
        } else {
            // Mark the added sectors dirty, so that their zeros reach the disk and overwrite any data left there from
            // before an earlier truncation.
            self.dirty.extend((old / SECTOR) as u64..new.div_ceil(SECTOR) as u64);
        }
    }

    pub(super) fn sync(&mut self) {
        resize(&mut self.durable, self.cached.len());
        for sector in std::mem::take(&mut self.dirty) {
            self.persist_sector(sector, SECTOR, false);
        }
    }

    /// Makes the first or last `part` bytes of a cached sector durable, limited to the durable file length.
    pub(super) fn persist_sector(&mut self, sector: u64, part: usize, from_end: bool) {
        let start = sector as usize * SECTOR;
        let end = (start + SECTOR).min(self.cached.len()).min(self.durable.len());
        if start >= end {
            return;
        }
        let part = part.min(end - start);
        let range = if from_end { end - part..end } else { start..start + part };
        self.durable[range.clone()].copy_from_slice(&self.cached[range]);
    }

    /// Whether the file length on disk is large enough to hold all cached bytes of `sector`.
    pub(super) fn is_within_durable_length(&self, sector: u64) -> bool {
        ((sector as usize + 1) * SECTOR).min(self.cached.len()) <= self.durable.len()
    }

    /// Whether the cached and durable contents of `sector` differ.
    pub(super) fn differs(&self, sector: u64) -> bool {
        let start = sector as usize * SECTOR;
        let part = |bytes: &[u8], at: usize| bytes.get(at).copied().unwrap_or(0);
        (start..start + SECTOR).any(|at| part(&self.cached, at) != part(&self.durable, at))
    }

    /// Returns the unsynced sectors, which a crash may lose, in ascending order.
    pub(super) fn dirty(&self) -> impl Iterator<Item = u64> + '_ {
        self.dirty.iter().copied()
    }

    /// Marks all sectors clean without persisting them, and returns those that were dirty.
    pub(super) fn take_dirty(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.dirty)
    }

    pub(super) fn is_length_unsynced(&self) -> bool {
        self.cached.len() != self.durable.len()
    }

    pub(super) fn persist_length(&mut self) {
        resize(&mut self.durable, self.cached.len());
    }

    /// Discards the cache, so that reads return the durable contents.
    pub(super) fn discard_cache(&mut self) {
        self.cached.clone_from(&self.durable);
    }

    /// Evicts the clean sectors in this byte range (to the end of the file if `len` is 0), so that reads return their
    /// durable contents.
    pub(super) fn evict_clean(&mut self, offset: u64, len: u64) {
        let end = if len == 0 { self.len() } else { offset.saturating_add(len).min(self.len()) };
        for sector in offset / SECTOR as u64..end.div_ceil(SECTOR as u64) {
            if self.dirty.contains(&sector) {
                continue;
            }
            let start = sector as usize * SECTOR;
            for at in start..(start + SECTOR).min(self.cached.len()) {
                self.cached[at] = self.durable.get(at).copied().unwrap_or(0);
            }
        }
    }

    /// Applies `edit` to one byte, both in the cache and on disk. Returns `false` if there is no such byte.
    pub(super) fn edit(&mut self, offset: u64, edit: impl Fn(&mut u8)) -> bool {
        let Some(byte) = self.cached.get_mut(offset as usize) else { return false };
        edit(byte);
        if let Some(byte) = self.durable.get_mut(offset as usize) {
            edit(byte);
        }
        true
    }

    /// Zeroes the last `sectors` sectors of the file's data, both in the cache and on disk. Returns their previous
    /// contents.
    pub(super) fn zero_tail(&mut self, sectors: u64) -> Vec<(u64, Vec<u8>)> {
        let Some(last) = self.cached.iter().rposition(|b| *b != 0) else { return Vec::new() };
        let end = (last / SECTOR) as u64 + 1;
        let mut taken = Vec::new();
        for sector in end.saturating_sub(sectors)..end {
            let (from, to) = (sector as usize * SECTOR, ((sector as usize + 1) * SECTOR).min(self.cached.len()));
            taken.push((sector, self.cached[from..to].to_vec()));
            self.overwrite_sector(sector, &vec![0; to - from]);
        }
        taken
    }

    /// Overwrites a sector with `bytes`, both in the cache and on disk, without extending the file.
    pub(super) fn overwrite_sector(&mut self, sector: u64, bytes: &[u8]) {
        let from = sector as usize * SECTOR;
        for image in [&mut self.cached, &mut self.durable] {
            let to = (from + bytes.len()).min(image.len());
            if from < to {
                image[from..to].copy_from_slice(&bytes[..to - from]);
            }
        }
    }

    pub(super) fn contents(&self) -> Vec<u8> {
        self.cached.clone()
    }
}

/// Like `Vec::resize` with zeros, which writes one byte at a time in the build of the tests.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.extend_from_slice(&vec![0; len - bytes.len()]);
}
