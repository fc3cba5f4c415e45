//! Atomic creation and replacement of certificate and key files.
//!
//! A new file is written under a temporary name, fsynced, and then hard-linked to its final name, which fails instead
//! of overwriting. Keys are created with mode 0600, so they are never briefly readable by others.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use crate::CertsError;
use crate::entropy::entropy;

/// Maximum size of a certificate or key file, in bytes. Files issued by Quorate are about 1 KiB.
pub(crate) const FILE_BYTES_MAX: u64 = 256 * 1024;

/// The read permissions of a new file.
#[derive(Clone, Copy)]
pub(crate) enum Privacy {
    /// Readable only by the file's owner (0600).
    Secret,
    /// Readable by all users (0644, subject to the umask).
    Public,
}

/// Creates `dir` and its parents with mode 0700. Existing directories are left unchanged.
pub(crate) fn private_dir(dir: &Path) -> Result<(), CertsError> {
    create_private(dir).map_err(|source| io_error(dir, "create the directory", source))
}

fn create_private(dir: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(dir)
}

/// Atomically creates the directory `dir` containing `files`.
pub(crate) fn new_dir(dir: &Path, files: &[(&str, Privacy, &[u8])]) -> Result<(), CertsError> {
    if fs::symlink_metadata(dir).is_ok() {
        return Err(CertsError::Exists(dir.to_owned()));
    }
    let temporary = temporary_path(dir)?;
    create_private(&temporary).map_err(|source| io_error(dir, "create the directory", source))?;
    let filled = files.iter().try_for_each(|(name, privacy, bytes)| {
        let written = write_synced(&temporary.join(name), *privacy, bytes);
        written.map_err(|source| io_error(&dir.join(name), "write", source))
    });
    let published = filled.and_then(|()| {
        sync_dir(&temporary)?;
        // `rename` replaces only an empty directory. If `dir` has contents, it fails and leaves them intact.
        fs::rename(&temporary, dir).map_err(|source| match source.kind() {
            io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::AlreadyExists => CertsError::Exists(dir.to_owned()),
            _ => io_error(dir, "create the directory", source),
        })
    });
    if published.is_err() {
        let _ = fs::remove_dir_all(&temporary);
    }
    published?;
    sync_dir(&parent(dir))
}

/// Atomically creates the file `path` containing `bytes`. Fails if it already exists.
pub(crate) fn new_file(path: &Path, privacy: Privacy, bytes: &[u8]) -> Result<(), CertsError> {
    if fs::symlink_metadata(path).is_ok() {
        return Err(CertsError::Exists(path.to_owned()));
    }
    let temporary = temporary_path(path)?;
    let linked = write_synced(&temporary, privacy, bytes).and_then(|()| fs::hard_link(&temporary, path));
    let _ = fs::remove_file(&temporary);
    linked.map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => CertsError::Exists(path.to_owned()),
        _ => io_error(path, "write", source),
    })?;
    sync_dir(&parent(path))
}

/// Atomically replaces the contents of `path` with `bytes`, preserving its owner and mode.
pub(crate) fn replace(path: &Path, privacy: Privacy, bytes: &[u8]) -> Result<(), CertsError> {
    let path = &fs::canonicalize(path).map_err(|source| io_error(path, "replace", source))?;
    write(path, path, privacy, bytes)
}

/// Atomically creates or replaces the file `path`. It gets the owner and mode of `template`, if that file exists.
pub(crate) fn write(path: &Path, template: &Path, privacy: Privacy, bytes: &[u8]) -> Result<(), CertsError> {
    // Resolve symlinks, so that the target is replaced and the link is preserved.
    let resolved = fs::canonicalize(path);
    let (path, doing) = resolved.as_deref().map_or((path, "write"), |path| (path, "replace"));
    let temporary = temporary_path(path)?;
    let replaced = write_synced(&temporary, privacy, bytes)
        .and_then(|()| copy_owner_and_mode(template, &temporary, privacy))
        .and_then(|()| fs::rename(&temporary, path));
    if replaced.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    replaced.map_err(|source| io_error(path, doing, source))?;
    sync_dir(&parent(path))
}

/// Atomically replaces `files` in `dir` and keeps the directory's other entries. Each new file gets the owner and mode
/// of the old one. As an exception, a key that other users could read is reset to mode 0600.
pub(crate) fn replace_in_dir(dir: &Path, files: &[(&str, Privacy, &[u8])]) -> Result<(), CertsError> {
    let failed = |source| io_error(dir, "replace the files in", source);
    let temporary = temporary_path(dir)?;
    create_private(&temporary).map_err(failed)?;
    let filled = files.iter().try_for_each(|(name, privacy, bytes)| {
        let path = temporary.join(name);
        write_synced(&path, *privacy, bytes)?;
        copy_owner_and_mode(&dir.join(name), &path, *privacy)
    });
    let swapped = filled
        .and_then(|()| copy_owner_and_mode(dir, &temporary, Privacy::Public))
        .map_err(failed)
        .and_then(|()| sync_dir(&temporary))
        .and_then(|()| swap(dir, &temporary).map_err(failed));
    if let Err(error) = swapped {
        // `temporary` still holds only the new files, so deleting it loses nothing.
        let _ = fs::remove_dir_all(&temporary);
        return Err(error);
    }
    // `temporary` is now the old directory. Delete the replaced files and move all other entries to the new directory.
    for entry in fs::read_dir(&temporary).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        if files.iter().any(|(replaced, ..)| name == *replaced) {
            fs::remove_file(temporary.join(&name)).map_err(failed)?;
        } else {
            fs::rename(temporary.join(&name), dir.join(&name)).map_err(failed)?;
        }
    }
    fs::remove_dir(&temporary).map_err(failed)?;
    sync_dir(&parent(dir))
}

/// Exchanges two directories. This is atomic on Linux. Elsewhere it takes several renames, during which the path `old`
/// briefly does not exist.
fn swap(old: &Path, new: &Path) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        match renameat_with(CWD, new, CWD, old, RenameFlags::EXCHANGE) {
            // Some network file systems do not support `RENAME_EXCHANGE`.
            Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS | rustix::io::Errno::NOTSUP) => {}
            done => return done.map_err(Into::into),
        }
    }
    let mut backup = new.as_os_str().to_owned();
    backup.push(".old");
    fs::rename(old, &backup)?;
    if let Err(error) = fs::rename(new, old) {
        fs::rename(&backup, old)?;
        return Err(error);
    }
    fs::rename(&backup, new)
}

/// Copies the owner and mode of `old`, if it exists, to `new`, so that a service with its own user can still read its
/// key after root renews it. If `old` is a key that other users could read, only the owner is copied.
#[cfg(unix)]
fn copy_owner_and_mode(old: &Path, new: &Path, privacy: Privacy) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, chown};
    let Ok(old_metadata) = fs::metadata(old) else { return Ok(()) };
    let new_metadata = fs::metadata(new)?;
    if (old_metadata.uid(), old_metadata.gid()) != (new_metadata.uid(), new_metadata.gid()) {
        chown(new, Some(old_metadata.uid()), Some(old_metadata.gid()))?;
    }
    match privacy {
        Privacy::Secret if check_key_permissions(old).is_err() => Ok(()),
        _ => fs::set_permissions(new, old_metadata.permissions()),
    }
}

#[cfg(not(unix))]
fn copy_owner_and_mode(_old: &Path, _new: &Path, _privacy: Privacy) -> io::Result<()> {
    Ok(())
}

/// Reads a file of at most `FILE_BYTES_MAX` bytes. If it is missing, the error includes `needed` (its purpose) and
/// `next` (the remedy).
pub(crate) fn read(path: &Path, needed: &'static str, next: &'static str) -> Result<Vec<u8>, CertsError> {
    let file = File::open(path).map_err(|source| match source.kind() {
        io::ErrorKind::NotFound => CertsError::Missing { path: path.to_owned(), needed, next },
        _ => io_error(path, "read", source),
    })?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|source| io_error(path, "read", source))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let why = format!("it is larger than {FILE_BYTES_MAX} bytes");
        return Err(CertsError::Malformed { path: path.to_owned(), why });
    }
    Ok(bytes)
}

/// File metadata used to detect that a file was modified or replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileStamp {
    bytes: u64,
    modified: Option<std::time::SystemTime>,
    inode: u64,
}

/// Returns the current `FileStamp` of `path`, or `None` if its metadata cannot be read.
pub(crate) fn stamp(path: &Path) -> Option<FileStamp> {
    let metadata = fs::metadata(path).ok()?;
    #[cfg(unix)]
    let inode = std::os::unix::fs::MetadataExt::ino(&metadata);
    #[cfg(not(unix))]
    let inode = 0;
    Some(FileStamp { bytes: metadata.len(), modified: metadata.modified().ok(), inode })
}

/// Fails if other users can read the key file. As an exception, a root-owned key may be group-readable, because that is
/// how Kubernetes and Debian share a key with a service (PostgreSQL has the same rule). The exception does not apply if
/// the group is root and the process runs as root.
#[cfg(unix)]
pub(crate) fn check_key_permissions(path: &Path) -> Result<(), CertsError> {
    use std::os::unix::fs::MetadataExt;
    // Follow symlinks: the target's permissions decide who can read the key.
    let Ok(metadata) = fs::metadata(path) else { return Ok(()) };
    let mode = metadata.mode() & 0o7777;
    let group_may_read = metadata.uid() == 0 && (metadata.gid() != 0 || !rustix::process::geteuid().is_root());
    let path = || path.to_owned();
    match group_may_read {
        true if mode & 0o037 != 0 => Err(CertsError::LooseToOthers { path: path(), mode }),
        false if mode & 0o077 != 0 => Err(CertsError::Loose { path: path(), mode }),
        _ => Ok(()),
    }
}

/// Does nothing, because only Unix has the permission bits to check.
#[cfg(not(unix))]
pub(crate) fn check_key_permissions(_path: &Path) -> Result<(), CertsError> {
    Ok(())
}

fn write_synced(path: &Path, privacy: Privacy, bytes: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    {
        use std::os::unix::fs::OpenOptionsExt;
        options.mode(match privacy {
            Privacy::Secret => 0o600,
            Privacy::Public => 0o644,
        });
    }
    #[cfg(not(unix))]
    let _ = privacy;
    let mut file = options.open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Returns a random temporary path in the same directory as `path`.
fn temporary_path(path: &Path) -> Result<PathBuf, CertsError> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    Ok(parent(path).join(format!(".{name}.{}.new", hex::encode(entropy::<8>()?))))
}

fn parent(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        _ => PathBuf::from("."),
    }
}

/// Fsyncs `dir` so that new entries survive a crash. Only Unix supports this.
fn sync_dir(dir: &Path) -> Result<(), CertsError> {
    if cfg!(unix) {
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(|source| io_error(dir, "sync the directory", source))?;
    }
    Ok(())
}

pub(crate) fn io_error(path: &Path, doing: &'static str, source: io::Error) -> CertsError {
    CertsError::Io { path: path.to_owned(), doing, source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn new_file_never_overwrites_and_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.key");
        new_file(&path, Privacy::Secret, b"one").unwrap();
        assert_matches!(new_file(&path, Privacy::Secret, b"two"), Err(CertsError::Exists(_)));
        assert_eq!(fs::read(&path).unwrap(), b"one");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn new_dir_is_atomic_and_never_overwrites() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a1");
        let files: [(&str, Privacy, &[u8]); 2] =
            [("cert.pem", Privacy::Public, b"c"), ("key.pem", Privacy::Secret, b"k")];
        new_dir(&path, &files).unwrap();
        assert_matches!(new_dir(&path, &files), Err(CertsError::Exists(_)));
        // A failed write must not leave a temporary directory behind.
        assert!(new_dir(&dir.path().join("a2"), &[("no/such", Privacy::Public, b"")]).is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn read_rejects_file_one_byte_over_size_limit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("big");
        let limit = usize::try_from(FILE_BYTES_MAX).unwrap();
        fs::write(&path, vec![b'x'; limit]).unwrap();
        assert_eq!(read(&path, "", "").unwrap().len(), limit);
        fs::write(&path, vec![b'x'; limit + 1]).unwrap();
        assert_matches!(read(&path, "", ""), Err(CertsError::Malformed { .. }));
    }
}
