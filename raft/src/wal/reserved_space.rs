//! Reserved disk space ("ballast" files): filler files that are released one at a time when the disk is full and a
//! critical write must succeed. The critical writes are a vote, the writes at startup, and the first entry of a new
//! leader.
//!
//! On file systems that overwrite in place, updating the term and vote never needs new space. btrfs, ZFS and any file
//! system with a snapshot write each change to new blocks, so a full disk would prevent voting.
//!
//! Some of the files are named, so that they survive until the next startup. The others are open but unlinked, because
//! a btrfs snapshot retains the blocks of every named file, and deleting such a file frees nothing.
//!
//! Releasing one file frees far more space than a startup or a vote needs. The surplus is reserved again immediately,
//! so that it is available to the next startup or vote even if other programs fill the disk.
//!
//! Correctness never depends on these files, and they are never repaired. Any problem with a file shows up when the
//! file is recreated. Earlier versions of Quorate ignore the files.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::disk::{self, Disk, File};
use super::error::Error;

/// The names of the filler files that reserve disk space for the next startup.
const NAMES: [&str; 2] = ["ballast.1", "ballast.2"];
/// Number of open but unlinked filler files, which reserve disk space for votes while this process runs. There are two
/// because, when the first one is released, the program that filled the disk may immediately take the freed space.
const UNLINKED_COUNT: usize = 2;
/// The temporary name that a filler file has between its creation and its unlinking.
const TEMP_NAME: &str = "ballast.new";
/// Total number of filler files that reserve disk space.
const FILE_COUNT: u64 = (NAMES.len() + UNLINKED_COUNT) as u64;
/// The initial reservation takes at most 1/8 of the free space, so that scarce space is left to other programs.
const FREE_SPACE_DIVISOR: u64 = 8;
/// Minimum useful size of a filler file. Releasing a smaller one would not help, since a write needs more file system
/// space than the bytes written.
const PART_BYTES_MIN: u64 = 64 << 10;
/// Size of each write when creating a filler file, in bytes. It is small because the allocator retains the buffer for
/// each thread.
const STEP_BYTES: u64 = 64 << 10;

pub(super) struct ReservedSpace {
    disk: Arc<dyn Disk>,
    parts: Mutex<ReserveFiles>,
    /// The number of files that were released. It changes only while `parts` is locked.
    releases: AtomicU64,
}

#[derive(Default)]
struct ReserveFiles {
    /// The filler files that are open but unlinked.
    unlinked: Vec<Arc<dyn File>>,
    /// The target size of each filler file in bytes, as far as it is known. The value is 0 if no filler file was ever
    /// created.
    file_bytes: u64,
}

impl ReservedSpace {
    pub(super) fn new(disk: &Arc<dyn Disk>) -> Arc<Self> {
        Arc::new(Self { disk: disk.clone(), parts: Mutex::default(), releases: AtomicU64::new(0) })
    }

    fn parts(&self) -> MutexGuard<'_, ReserveFiles> {
        self.parts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Infers the size of a filler file from those that an earlier process left in the directory.
    pub(super) fn detect_existing(&self, names: &[String]) {
        for name in names.iter().filter(|name| NAMES.contains(&name.as_str()) || *name == TEMP_NAME) {
            let mut parts = self.parts();
            parts.file_bytes = parts.file_bytes.max(self.len(name).unwrap_or(0)).max(PART_BYTES_MIN);
        }
    }

    fn len(&self, name: &str) -> io::Result<u64> {
        self.disk.open(name)?.len()
    }

    /// Reserves `bytes` of disk space in total, or less if free space is low, by creating the missing filler files.
    /// With `recreate` and ample free space, also replaces the existing files. Returns whether any file was created.
    pub(super) fn ensure(&self, bytes: u64, recreate: bool) -> io::Result<bool> {
        let disk = self.disk.as_ref();
        let file_bytes = bytes / FILE_COUNT;
        if file_bytes == 0 {
            return Ok(false);
        }
        let free = disk.space()?.free;
        let mut parts = self.parts();
        if free < bytes.saturating_mul(FREE_SPACE_DIVISOR) {
            parts.file_bytes = parts.file_bytes.max(file_bytes.min(free / (FREE_SPACE_DIVISOR * FILE_COUNT)));
            return self.reclaim(&mut parts);
        }
        let to_create: Vec<&str> =
            NAMES.into_iter().filter(|name| recreate || self.len(name).ok() != Some(file_bytes)).collect();
        let has_unlinked = parts.unlinked.iter().filter(|part| part.len().ok() == Some(file_bytes)).count()
            >= UNLINKED_COUNT
            && !recreate;
        if to_create.is_empty() && has_unlinked {
            return Ok(false);
        }
        parts.file_bytes = file_bytes;
        if !has_unlinked {
            parts.unlinked.clear();
            for _ in 0..UNLINKED_COUNT {
                parts.unlinked.push(create_unlinked(disk, file_bytes)?);
            }
        }
        for name in to_create {
            create_filled(disk, name, file_bytes)?;
        }
        disk.sync_dir().map(|()| true)
    }

    /// Recreates the filler files that startup deleted to free disk space, before other programs can take that space.
    /// Does nothing if free space is ample.
    pub(super) fn after_startup(&self) {
        let mut parts = self.parts();
        let plenty = (parts.file_bytes * FILE_COUNT).saturating_mul(FREE_SPACE_DIVISOR);
        if parts.file_bytes > 0 && self.disk.space().is_ok_and(|space| space.free < plenty) {
            // Best effort: nothing depends on this succeeding.
            let _ = self.reclaim(&mut parts);
        }
    }

    /// Recreates as many missing filler files as the low free space allows. Returns whether any file was created.
    fn reclaim(&self, parts: &mut ReserveFiles) -> io::Result<bool> {
        let disk = self.disk.as_ref();
        let free = disk.space()?.free;
        if parts.file_bytes < PART_BYTES_MIN {
            return Ok(false);
        }
        // Also replace undersized filler files, which were created when the disk had less free space than it has now.
        let min_bytes = PART_BYTES_MIN.max(parts.file_bytes.min(free / (FILE_COUNT + 1)) / 2);
        parts.unlinked.retain(|part| part.len().unwrap_or(0) >= min_bytes);
        // First create the unlinked filler files, which reserve space for votes: failing to write a vote ends this
        // process. The named files reserve space for the next startup, which may find space without them.
        let unnamed = std::iter::repeat_n(None, UNLINKED_COUNT.saturating_sub(parts.unlinked.len()));
        let named = NAMES.into_iter().filter(|name| self.len(name).unwrap_or(0) < min_bytes);
        let mut missing: Vec<Option<&str>> = unnamed.chain(named.map(Some)).collect();
        missing.truncate((free / PART_BYTES_MIN).saturating_sub(1) as usize);
        if missing.is_empty() {
            return Ok(false);
        }
        // Divide the free space into one share for each missing filler file, plus one extra share. The extra share
        // stays free, because the agent also stores other data than the log on this disk.
        let file_bytes = parts.file_bytes.min(free / (missing.len() + 1) as u64);
        for name in missing {
            match name {
                Some(name) => drop(create_filled(disk, name, file_bytes)?),
                None => parts.unlinked.push(create_unlinked(disk, file_bytes)?),
            }
        }
        disk.sync_dir().map(|()| true)
    }

    /// Runs `attempt`. While it fails because the disk is full, deletes one filler file to free space and retries,
    /// until no filler file is left.
    pub(super) fn retry_releasing<T>(&self, mut attempt: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        loop {
            let releases = self.releases.load(Ordering::SeqCst);
            match attempt() {
                Err(error) if error.is_out_of_space() && self.release_one(releases) => {}
                done => return done,
            }
        }
    }

    /// Deletes one filler file, and returns `false` if none was left. Its space is free on return.
    ///
    /// Deletes nothing if more than `releases` files were released. Many logs find the disk full at the same time, and
    /// one file has space for all of them.
    fn release_one(&self, releases: u64) -> bool {
        let mut parts = self.parts();
        if self.releases.load(Ordering::SeqCst) > releases {
            return true;
        }
        let released = match parts.unlinked.pop() {
            Some(part) => {
                // If truncating fails, closing the file still frees its space.
                let _ = part.set_len(0);
                true
            }
            // A crash may have left a partly created file under the temporary name.
            None => [TEMP_NAME].iter().chain(&NAMES).any(|name| self.disk.remove(name).is_ok()),
        };
        let is_free = released && self.disk.sync_dir().is_ok();
        self.releases.fetch_add(u64::from(is_free), Ordering::SeqCst);
        is_free
    }
}

/// Deletes the filler files in `disk`, if it has any.
pub(super) fn remove_files(disk: &dyn Disk) {
    for name in NAMES.into_iter().chain([TEMP_NAME]) {
        // A file that remains only wastes space.
        let _ = disk.remove(name);
    }
}

/// Creates an open but unlinked filler file, whose space is freed when this process exits.
fn create_unlinked(disk: &dyn Disk, bytes: u64) -> io::Result<Arc<dyn File>> {
    let part = create_filled(disk, TEMP_NAME, bytes)?;
    disk.remove(TEMP_NAME).map(|()| part)
}

/// Creates and syncs a file filled with incompressible data.
fn create_filled(disk: &dyn Disk, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
    disk::remove_if_exists(disk, name)?;
    let file = disk.create(name)?;
    let filled = fill(file.as_ref(), bytes);
    if filled.is_err() {
        let _ = disk.remove(name);
    }
    filled.map(|()| file)
}

fn fill(file: &dyn File, bytes: u64) -> io::Result<()> {
    // Use different data for each chunk and file: zeros and duplicate blocks may take no space.
    let mut random = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), bytes);
    let mut step = vec![[0; 8]; STEP_BYTES.min(bytes).div_ceil(8) as usize];
    let mut at = 0;
    while at < bytes {
        let len = STEP_BYTES.min(bytes - at);
        for word in &mut step {
            // Marsaglia's xorshift generator, whose output does not compress.
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            *word = random.to_le_bytes();
        }
        file.write_at(&step.as_flattened()[..len as usize], at)?;
        at += len;
    }
    file.sync_all()
}
