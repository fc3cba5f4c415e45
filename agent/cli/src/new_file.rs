//! An output file that gets its final name only once it is complete. The name `-` selects standard output instead.
//!
//! Data is written to a temporary file, `NAME.quorate-RANDOM.partial`, which is created exclusively and stays locked
//! during writing. The temporary file is removed on an error or a termination signal. After `kill -9`, the next command
//! that writes `NAME` removes the leftover file.

use super::interrupt::{self, Cleanup};
use super::output::{CliError, Exit};
use quorate_client::named_file::{self, Rights, WithRights};
use quorate_protocol::limits::printable;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use tempfile::TempPath;

/// Size of the write buffer.
const BUFFER_BYTES: usize = 1 << 20;
/// A background fsync starts after this many bytes have been written. Without it, gigabytes of dirty pages could
/// accumulate and stall every other fsync on the same disk.
const UNSYNCED_MAX: usize = 8 << 20;
/// Maximum number of bytes of the final name to use in the temporary name. Most file systems limit names to 255 bytes.
const NAME_BYTES_MAX: usize = 200;
const RANDOM_CHARS: usize = 8;
const SUFFIX: &str = ".partial";

/// A file that is being written. It is removed unless [`finish`](Self::finish) succeeds.
pub struct NewFile {
    writer: BufWriter<Box<dyn Write + Send>>,
    /// The temporary file, or `None` for standard output.
    temporary: Option<Temporary>,
    unsynced: usize,
    /// The thread that syncs the previous chunk while the next one is written.
    syncing: Option<JoinHandle<io::Result<()>>>,
}

impl NewFile {
    /// Starts writing the file `path`. Fails if it already exists.
    pub fn create(path: &Path) -> Result<Self, CliError> {
        let new = |writer, temporary| Self {
            writer: BufWriter::with_capacity(BUFFER_BYTES, writer),
            temporary,
            unsynced: 0,
            syncing: None,
        };
        if path == Path::new("-") {
            // A named file is private too. Writing to another user's file is no reason to fail.
            let _ = crate::secret::protect_stdout();
            return Ok(new(Box::new(io::stdout()) as Box<dyn Write + Send>, None));
        }
        if named_file::access(path, fs::symlink_metadata).is_ok() {
            return Err(already_exists_error(path));
        }
        let created = Temporary::create(path).and_then(|temporary| Ok((temporary.file.try_clone()?, temporary)));
        let (file, temporary) = created.map_err(|error| {
            let what = format!("cannot write {}", printable(&path.display().to_string()));
            CliError::system(&what, &error, "give a file in a directory that you may write")
        })?;
        Ok(new(Box::new(file), Some(temporary)))
    }

    /// Waits for the background fsync, if any, and returns its result.
    fn wait_for_background_sync(&mut self) -> io::Result<()> {
        match self.syncing.take().map(JoinHandle::join) {
            Some(Ok(synced)) => synced,
            Some(Err(_)) => Err(io::Error::other("the thread that syncs has ended")),
            None => Ok(()),
        }
    }

    /// Makes everything written so far durable. Returns the temporary path, or `None` for standard output.
    pub fn sync(&mut self) -> io::Result<Option<PathBuf>> {
        self.writer.flush()?;
        self.wait_for_background_sync()?;
        let Some(temporary) = &self.temporary else { return Ok(None) };
        temporary.file.sync_all()?;
        evict_from_page_cache(&temporary.file);
        Ok(Some(lock(&temporary.path).value.as_ref().ok_or(io::ErrorKind::Interrupted)?.to_path_buf()))
    }

    /// Syncs the file, renames it to its final name, and syncs its directory.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if another process has taken the name since [`create`](Self::create). That
    /// process's file is left intact.
    pub fn finish(mut self) -> io::Result<()> {
        self.sync()?;
        self.temporary.take().map_or(Ok(()), Temporary::publish)
    }
}

/// Returns the error for an output file that already exists.
pub fn already_exists_error(path: &Path) -> CliError {
    let what = format!("{} exists already", printable(&path.display().to_string()));
    CliError::new(Exit::Refused, what, "give another name, or remove it")
}

impl Write for NewFile {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let written = self.writer.write(buf)?;
        self.unsynced += written;
        if self.unsynced >= UNSYNCED_MAX {
            self.unsynced = 0;
            if let Some(Temporary { file, .. }) = &self.temporary {
                let file = file.try_clone()?;
                self.wait_for_background_sync()?;
                self.syncing =
                    Some(std::thread::spawn(move || file.sync_data().map(|()| evict_from_page_cache(&file))));
            }
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

/// An output file that still has its temporary name.
struct Temporary {
    file: File,
    /// The temporary path, which removes the file when dropped. Two parties can take the path out: the
    /// cleanup after a signal, and [`publish`](Self::publish). The first one to run gets it.
    path: Arc<Mutex<WithRights<TempPath>>>,
    target: PathBuf,
    _on_signal: Cleanup,
}

impl Temporary {
    fn create(target: &Path) -> io::Result<Self> {
        let is_directory = target.to_string_lossy().ends_with(std::path::is_separator);
        let name = target.file_name().filter(|_| !is_directory).ok_or(io::ErrorKind::IsADirectory)?.to_string_lossy();
        let mut prefix: String =
            name.char_indices().take_while(|(at, _)| *at < NAME_BYTES_MAX).map(|(_, c)| c).collect();
        prefix.push_str(".quorate-");

        let path = Arc::new(Mutex::new(WithRights { value: None, rights: Rights::default() }));
        // Lock the mutex first, so that the cleanup after a signal cannot run between creating the file and storing its
        // path.
        let mut slot = lock(&path);
        let shared = Arc::clone(&path);
        let on_signal = interrupt::on_signal(move || lock(&shared).clear())?;
        let mut builder = tempfile::Builder::new();
        builder.prefix(&prefix).rand_bytes(RANDOM_CHARS).suffix(SUFFIX);
        let create = || {
            remove_abandoned(directory(target), &prefix);
            builder.tempfile_in(directory(target))
        };
        let attempt = create();
        slot.rights = Rights::after(target, &attempt)?;
        let (file, created) = attempt.or_else(|_| slot.rights.run(create))?.into_parts();
        // Ignore a failure to lock. On a file system without locks, `remove_abandoned` cannot lock the file either, so
        // it does not remove the file.
        let _ = file.lock();
        slot.value = Some(created);
        drop(slot);
        Ok(Self { file, path, target: target.into(), _on_signal: on_signal })
    }

    fn publish(self) -> io::Result<()> {
        let mut slot = lock(&self.path);
        let path = slot.value.take().ok_or(io::ErrorKind::Interrupted)?;
        slot.rights.run(|| self.rename_durably(path))
    }

    fn rename_durably(&self, path: TempPath) -> io::Result<()> {
        let renamed = path.persist_noclobber(&self.target).or_else(|failed| match failed.error.kind() {
            io::ErrorKind::AlreadyExists | io::ErrorKind::NotFound => Err(failed.error),
            _ => replace_placeholder(failed.path, &self.target),
        });
        renamed.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => io::Error::new(error.kind(), already_exists_error(&self.target).message),
            _ => error,
        })?;
        let synced =
            if cfg!(unix) { File::open(directory(&self.target)).and_then(|dir| dir.sync_all()) } else { Ok(()) };
        match synced.as_ref().map_err(io::Error::kind) {
            // Syncing the directory can fail: a write-only directory cannot be opened, and some network file systems
            // cannot sync directories. Syncing the renamed file is the closest substitute.
            Err(io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => {
                self.file.sync_all()
            }
            _ => synced,
        }
    }
}

/// Renames `path` to `target` without replacing another process's file. To do so, it first claims the name by creating
/// an empty `target` exclusively. Used on file systems that have neither hard links nor an exclusive rename.
fn replace_placeholder(path: TempPath, target: &Path) -> io::Result<()> {
    File::create_new(target)?;
    path.persist(target).map_err(|failed| {
        let _ = fs::remove_file(target);
        failed.error
    })
}

/// Removes the temporary files with this prefix whose writers were killed.
fn remove_abandoned(dir: &Path, prefix: &str) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let random = name.to_str().and_then(|name| name.strip_prefix(prefix)?.strip_suffix(SUFFIX));
        // Leave empty files alone: one may be so new that its writer has not locked it yet.
        if random.is_some_and(|random| random.len() == RANDOM_CHARS)
            && entry.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0)
            && File::open(entry.path()).is_ok_and(|file| file.try_lock_shared().is_ok())
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn lock(path: &Mutex<WithRights<TempPath>>) -> MutexGuard<'_, WithRights<TempPath>> {
    path.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Evicts the file's synced pages from the page cache, for two reasons. A later verification of the file then reads
/// from the disk. The file also does not push a local agent's log out of the cache.
fn evict_from_page_cache(_file: &File) {
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(_file, 0, None, rustix::fs::Advice::DontNeed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_file_appears_only_when_complete_and_never_overwrites() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let mut file = NewFile::create(&path).unwrap();
        file.write_all(b"half").unwrap();
        drop(file);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        let mut file = NewFile::create(&path).unwrap();
        file.write_all(b"all").unwrap();
        assert!(!path.exists());
        file.finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"all");
        assert_eq!(NewFile::create(&path).err().map(|error| error.exit), Some(Exit::Refused));
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn of_two_concurrent_writers_only_the_first_to_finish_creates_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let mut slow = NewFile::create(&path).unwrap();
        slow.write_all(b"slow").and_then(|()| slow.flush()).unwrap();
        let mut fast = NewFile::create(&path).unwrap();
        assert_eq!(names(dir.path()).len(), 2, "each has a temporary file");
        fast.write_all(b"fast").unwrap();
        fast.finish().unwrap();
        slow.write_all(b"er").unwrap();
        assert_eq!(slow.finish().unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!((fs::read(&path).unwrap(), names(dir.path())), (b"fast".to_vec(), vec!["a".to_owned()]));
    }

    #[test]
    fn only_abandoned_temporary_files_of_the_same_name_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let unrelated = ["a.partial", "a.quorate-1.partial", "b.quorate-12345678.partial"];
        for name in unrelated.iter().chain(&["a.quorate-12345678.partial"]) {
            fs::write(dir.path().join(name), "x").unwrap();
        }
        drop(NewFile::create(&dir.path().join("a")).unwrap());
        assert_eq!(names(dir.path()), unrelated);
    }

    #[test]
    fn create_accepts_longest_file_name_and_rejects_directory() {
        let dir = tempfile::tempdir().unwrap();
        NewFile::create(&dir.path().join("é".repeat(127))).unwrap().finish().unwrap();
        assert!(NewFile::create(&dir.path().join("missing/")).is_err());
    }

    #[test]
    fn fallback_rename_does_not_overwrite_existing_file() {
        let dir = tempfile::tempdir().unwrap();
        let rename = |contents: &str| {
            let path = tempfile::NamedTempFile::new_in(dir.path()).unwrap().into_temp_path();
            fs::write(&path, contents).unwrap();
            replace_placeholder(path, &dir.path().join("a"))
        };
        rename("first").unwrap();
        assert_eq!(rename("second").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(dir.path().join("a")).unwrap(), b"first");
    }
}
