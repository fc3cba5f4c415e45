//! The `Disk` implementation for a real directory, based on `std::fs`.
//!
//! It does not use direct I/O, which `std` lacks. After a failed sync, the page cache may therefore hold data that is
//! not on the disk. The log handles that by rewriting all data that it cannot prove to be durable: see `recover`.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::disk::{CACHE_UNIT_BYTES_MAX, Disk, File, Lock, Space};

/// A directory in the operating system's file system.
#[derive(Debug)]
pub struct OsDisk {
    path: PathBuf,
    read_only: bool,
    lockless: bool,
}

impl OsDisk {
    /// Opens the directory, creating it and its parents if needed (owner-only on Unix). The parent of each new
    /// directory is synced.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        let path = path.as_ref();
        create_dirs(path)?;
        // Use an absolute path, so that changing the working directory does not affect the log.
        Ok(Self { path: fs::canonicalize(path)?, read_only: false, lockless: false })
    }

    /// Opens an existing directory read-only. Locking the directory then takes a shared lock, which other readers can
    /// hold too. No lock is taken if the lock file does not exist or the file system does not support locks.
    ///
    /// # Errors
    /// `NotFound`, or any other I/O error.
    ///
    /// # Errors
    /// `NotFound`, or any other I/O error.
    pub fn open_read_only(path: impl AsRef<Path>) -> io::Result<Self> {
        Ok(Self { path: fs::canonicalize(path)?, read_only: true, lockless: false })
    }

    /// Opens an existing directory read-only and without locking, so that a writer can still open it at any time. The
    /// files may change while they are read, and the caller must check afterwards whether a writer has started.
    pub fn open_to_look(path: impl AsRef<Path>) -> io::Result<Self> {
        Ok(Self { path: fs::canonicalize(path)?, read_only: true, lockless: true })
    }

    /// Disables this directory's own lock. This is useful on network file systems that do not support locks. The caller
    /// must ensure exclusive access with another lock.
    #[must_use]
    pub fn guarded_otherwise(self) -> Self {
        Self { lockless: true, ..self }
    }

    /// Returns the absolute path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.read_only { Err(io::ErrorKind::PermissionDenied.into()) } else { Ok(()) }
    }

    fn options(&self) -> OpenOptions {
        let mut options = OpenOptions::new();
        options.read(true).write(!self.read_only);
        #[cfg(unix)]
        {
            use std::os::unix::fs::OpenOptionsExt;
            options.mode(0o600);
        }
        options
    }
}

fn create_dirs(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    create_dirs(parent)?;
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    {
        use std::os::unix::fs::DirBuilderExt;
        builder.mode(0o700);
    }
    match builder.create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
        other => other?,
    }
    sync_directory(parent)
}

#[cfg(unix)]
fn sync_directory(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}

/// Does nothing, because `std` cannot flush a directory on Windows. NTFS writes changes of file names to its journal,
/// in order with flushed file data.
#[cfg(not(unix))]
fn sync_directory(_path: &Path) -> io::Result<()> {
    Ok(())
}

impl Disk for OsDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            // Skip directories and non-UTF-8 names, which cannot be log files.
            if let (Ok(name), false) = (entry.file_name().into_string(), entry.file_type()?.is_dir()) {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(OsFile(self.options().open(self.path.join(name))?)))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(OsFile(self.options().create_new(true).open(self.path.join(name))?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.check_writable()?;
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.check_writable()?;
        fs::remove_file(self.path.join(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        sync_directory(&self.path)
    }

    fn lock(&self, name: &str) -> io::Result<Box<dyn Lock>> {
        if self.lockless {
            return Ok(Box::new(NoLock));
        }
        let mut options = self.options();
        let file = match options.create(!self.read_only).truncate(false).open(self.path.join(name)) {
            // The directory was never locked, and read-only access must not create the lock file.
            Err(error) if self.read_only && error.kind() == io::ErrorKind::NotFound => return Ok(Box::new(NoLock)),
            other => other?,
        };
        // Readers take a shared lock, because NFS grants an exclusive lock only on a file that is open for writing.
        match if self.read_only { file.try_lock_shared() } else { file.try_lock() } {
            Ok(()) => Ok(Box::new(OsLock(file))),
            Err(fs::TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            // No writer can start on a file system without locks, so a reader needs none.
            Err(fs::TryLockError::Error(_)) if self.read_only => Ok(Box::new(NoLock)),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    #[cfg(unix)]
    fn space(&self) -> io::Result<Space> {
        let stats = rustix::fs::statvfs(&self.path)?;
        // A read-only mount has no usable space, regardless of its free blocks.
        let is_read_only = stats.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY);
        // Exclude blocks reserved for root, which the system needs to keep running.
        let free = stats.f_bavail.saturating_mul(stats.f_frsize);
        Ok(Space { free: if is_read_only { 0 } else { free }, total: stats.f_blocks.saturating_mul(stats.f_frsize) })
    }

    #[cfg(not(unix))]
    fn space(&self) -> io::Result<Space> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A file lock. It is released on drop, and by the OS when the process ends, including after `kill -9`.
#[derive(Debug)]
struct OsLock(fs::File);

impl Lock for OsLock {}

impl Drop for OsLock {
    fn drop(&mut self) {
        // Closing is not enough: a child that another thread has forked shares the lock until it executes its program.
        let _ = self.0.unlock();
    }
}

/// A no-op guard, used when a directory is accessed without locking.
#[derive(Debug)]
struct NoLock;

impl Lock for NoLock {}

#[derive(Debug)]
struct OsFile(fs::File);

impl File for OsFile {
    #[cfg(unix)]
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        std::os::unix::fs::FileExt::read_exact_at(&self.0, buf, offset)
    }

    #[cfg(windows)]
    fn read_at(&self, mut buf: &mut [u8], mut offset: u64) -> io::Result<()> {
        use std::os::windows::fs::FileExt;
        while !buf.is_empty() {
            match self.0.seek_read(buf, offset) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(n) => {
                    buf = &mut buf[n..];
                    offset += n as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    #[cfg(unix)]
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        std::os::unix::fs::FileExt::write_all_at(&self.0, bytes, offset)
    }

    #[cfg(windows)]
    fn write_at(&self, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
        use std::os::windows::fs::FileExt;
        while !bytes.is_empty() {
            match self.0.seek_write(bytes, offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(n) => {
                    bytes = &bytes[n..];
                    offset += n as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
    fn forget_cached(&self, offset: u64, len: u64) {
        // Linux caches files in units that may be larger than a page, and evicts a unit only if the range covers all of
        // it. So round the range outwards to unit boundaries.
        let from = offset - offset % CACHE_UNIT_BYTES_MAX;
        let end = if len == 0 { from } else { (offset + len).next_multiple_of(CACHE_UNIT_BYTES_MAX) };
        // Ignore errors: at worst, a later read is served from the cache.
        let len = std::num::NonZeroU64::new(end - from);
        let _ = rustix::fs::fadvise(&self.0, from, len, rustix::fs::Advice::DontNeed);
    }

    #[cfg(unix)]
    fn is_unlinked(&self) -> bool {
        self.0.metadata().is_ok_and(|metadata| std::os::unix::fs::MetadataExt::nlink(&metadata) == 0)
    }

    #[cfg(target_os = "linux")]
    fn first_hole(&self) -> io::Result<u64> {
        // The call fails for an empty file. It moves the file position, which no read or write uses.
        rustix::fs::seek(&self.0, rustix::fs::SeekFrom::Hole(0)).or_else(|_| self.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
}

#[cfg(test)]
#[cfg(unix)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn dropped_lock_is_released_although_child_process_shares_its_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let open = || fs::File::create(dir.path().join("lock")).unwrap();
        let file = open();
        file.try_lock().unwrap();
        let _inherited = file.try_clone().unwrap();
        drop(OsLock(file));
        open().try_lock().unwrap();
    }
}
