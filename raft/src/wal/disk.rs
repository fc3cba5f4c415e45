//! The storage interface: a flat directory of files with positional I/O.
//!
//! Durability is explicit: neither file contents nor names are guaranteed to survive a crash until the matching sync
//! has returned. The log accesses storage only through these traits, so that a simulator can replace the disk.

use std::io;
use std::sync::Arc;

/// A directory. Names are plain file names, never paths.
pub trait Disk: Send + Sync {
    /// Returns the names of all files, in ascending order.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;

    /// Creates a new file that only its owner can read. The name is durable after [`sync_dir`](Self::sync_dir).
    ///
    /// # Errors
    /// `AlreadyExists` if the file exists.
    fn create(&self, name: &str) -> io::Result<Arc<dyn File>>;

    /// Renames a file atomically. The rename is durable after [`sync_dir`](Self::sync_dir).
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. The removal is durable after [`sync_dir`](Self::sync_dir).
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes all previous creations, renames and removals durable.
    ///
    /// # Errors
    /// Any I/O error. It is then unknown which of them are durable.
    fn sync_dir(&self) -> io::Result<()>;

    /// Takes an exclusive lock on the file `name`, held until the guard is dropped or the process exits.
    ///
    /// # Errors
    /// `WouldBlock` if the lock is already held.
    fn lock(&self, name: &str) -> io::Result<Box<dyn Lock>>;

    /// Returns the free and total space of the file system.
    ///
    /// # Errors
    /// Any I/O error, or `Unsupported` if the platform does not report it.
    fn space(&self) -> io::Result<Space>;
}

/// The free and total space of the file system that holds a directory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The space still available to this process.
    pub free: u64,
    /// The total size of the file system.
    pub total: u64,
}

/// A lock guard. Dropping it releases the lock.
pub trait Lock: Send + Sync {}

/// An open file. Several threads may read while one writes.
pub trait File: Send + Sync {
    /// Reads exactly `buf.len()` bytes at `offset`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is too short.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all of `bytes` at `offset`, growing the file as needed.
    ///
    /// # Errors
    /// Any I/O error. An unknown part of `bytes` may then have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the file's contents durable (`fdatasync`). The file length also becomes durable if it is needed to read
    /// them.
    ///
    /// # Errors
    /// Any I/O error. An unknown part of the written data is then permanently lost, even if a second call succeeds.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes the contents and all metadata durable (`fsync`).
    ///
    /// # Errors
    /// Any I/O error. An unknown part of the written data is then permanently lost, even if a second call succeeds.
    fn sync_all(&self) -> io::Result<()>;

    /// Returns the file length in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file is empty.
    ///
    /// # Errors
    /// Any I/O error.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Asks the OS to evict this byte range (to the end of the file if `len` is 0) from the page cache, so that the
    /// next read comes from the disk. Neighbouring bytes may be evicted too. Does nothing where unsupported.
    fn forget_cached(&self, _offset: u64, _len: u64) {}

    /// Returns whether the file is known to have no remaining hard links.
    fn is_unlinked(&self) -> bool {
        false
    }

    /// Returns the offset of the first byte that is not stored: the start of a hole in a sparse file, or else the length.
    ///
    /// # Errors
    /// Any I/O error.
    #[doc(hidden)]
    fn first_hole(&self) -> io::Result<u64> {
        self.len()
    }

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// Any I/O error.
    fn set_len(&self, len: u64) -> io::Result<()>;
}

/// Size of the largest page cache unit, in bytes: a 2 MiB huge page on Linux. A unit is aligned to its size and can
/// only be evicted as a whole.
pub(crate) const CACHE_UNIT_BYTES_MAX: u64 = 2 << 20;

/// Removes a file, ignoring `NotFound`.
pub(crate) fn remove_if_exists(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Whether `error` means that the disk is full, or that a quota or file size limit was reached.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge)
}

/// An empty file that substitutes for a missing one.
pub(crate) struct MissingFile;

impl File for MissingFile {
    fn read_at(&self, _buf: &mut [u8], _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::UnexpectedEof.into())
    }

    fn write_at(&self, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn sync_all(&self) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(0)
    }

    fn set_len(&self, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }
}
