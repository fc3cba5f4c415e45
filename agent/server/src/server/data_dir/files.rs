//! File helpers for the data directory. They read whole files, write files atomically, and create files with owner-only
//! permissions.
//!
//! This module does not interpret file contents.

use crate::server::error::Error;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::Path;

/// Default limit on the number of bytes read from a file. It is used only for files whose valid contents are never
/// larger.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(in crate::server) fn at(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_path_buf();
    move |source| Error::Data { action, path, source }
}

pub(in crate::server) fn private_open_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

pub(in crate::server) fn read(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    read_up_to(path, FILE_BYTES_MAX)
}

/// Reads at most `limit` bytes of a file. Returns `None` if it does not exist.
pub(super) fn read_up_to(path: &Path, limit: u64) -> Result<Option<Vec<u8>>, Error> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(at("open", path))?,
    };
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes).map_err(at("read", path))?;
    Ok(Some(bytes))
}

/// Writes a file atomically: temporary file, fsync, rename, directory fsync.
///
/// The temporary file is always newly created with owner-only permissions, so a file or symlink left under that name is
/// never written to.
pub(in crate::server) fn write(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), Error> {
    let (temporary, path) = (dir.join(format!("{name}.new")), dir.join(name));
    let attempt = || {
        match fs::remove_file(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = private_open_options().create_new(true).open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        sync_dir(dir)
    };
    attempt().map_err(at("write", &path))
}

/// Durably removes a file, if it exists.
pub(in crate::server) fn remove(dir: &Path, name: &str) -> Result<(), Error> {
    let path = dir.join(name);
    match fs::remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_dir(dir)).map_err(at("remove", &path)),
    }
}

/// Durably appends to an existing file.
pub(in crate::server) fn append(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let attempt = || {
        let mut file = private_open_options().append(true).open(path)?;
        file.write_all(bytes)?;
        file.sync_data()
    };
    attempt().map_err(at("write", path))
}

/// Fsyncs a directory to make renames and new files durable. Platforms without directory handles do not need this.
pub(in crate::server) fn sync_dir(path: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(path)?.sync_all() } else { Ok(()) }
}

/// Durably creates a directory and its parents with owner-only permissions. An existing directory is left unchanged.
pub(in crate::server) fn create_dir(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()).count();
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(path)?;
    for parent in path.ancestors().skip(1).take(missing) {
        match sync_dir(if parent.as_os_str().is_empty() { Path::new(".") } else { parent }) {
            // A directory that is writable but not readable cannot be opened for a sync.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// Ignores `SIGXFSZ` for the rest of the process's lifetime, so that a write beyond the file size limit (`ulimit -f`)
/// fails as on a full disk instead of killing the process.
#[cfg(unix)]
pub(in crate::server) fn ignore_sigxfsz() -> std::io::Result<()> {
    let kind = tokio::signal::unix::SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
    tokio::signal::unix::signal(kind).map(drop)
}

#[cfg(not(unix))]
pub(in crate::server) fn ignore_sigxfsz() -> std::io::Result<()> {
    Ok(())
}
