//! Access to the files that root names in a command that acts as another user.
//!
//! A file is accessed as that user. If permission is denied, it is accessed as root, unless the user could replace a
//! component of its path. Descriptors and the files of a data directory must never be accessed through this module.
//!
//! Until [`user::act_as`] is called, these functions are equivalent to those of `std::fs`.

#[cfg(unix)]
pub mod path;
#[cfg(unix)]
pub mod user;

use std::fs::{self, File, Metadata};
use std::io;
use std::path::Path;

/// The rights with which a file is accessed. The default is those of the current user.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rights {
    is_root: bool,
}

impl Rights {
    /// Chooses the rights for `path`, given the result of an `attempt` to access it as the current user.
    pub fn after<T>(path: &Path, attempt: &io::Result<T>) -> io::Result<Self> {
        #[cfg(unix)]
        if user::is_switched() && attempt.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
            return path::check(path, false).map(|()| Self { is_root: true });
        }
        Ok(Self::default())
    }

    /// Returns the rights with which the command was started, for the programs that its command line names.
    pub fn of_invoker() -> Self {
        #[cfg(unix)]
        if user::is_switched() {
            return Self { is_root: true };
        }
        Self::default()
    }

    /// Returns whether these rights exceed those of the current user.
    pub fn is_root(self) -> bool {
        self.is_root
    }

    /// Runs `operation` with these rights. Any thread or process that it starts inherits them.
    pub fn run<T>(self, operation: impl FnOnce() -> T) -> T {
        #[cfg(unix)]
        let _raised = self.is_root.then(user::Raised::new);
        operation()
    }
}

/// A value that needs `rights` when it is dropped, because it removes files.
#[derive(Debug)]
pub struct WithRights<T> {
    /// The value, until it is taken or cleared.
    pub value: Option<T>,
    /// The rights with which its files were created.
    pub rights: Rights,
}

impl<T> WithRights<T> {
    /// Drops the value.
    pub fn clear(&mut self) {
        self.rights.run(|| self.value = None);
    }
}

impl<T> Drop for WithRights<T> {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Runs `operation` on `path`, and repeats it as root if that is necessary and safe.
pub fn access<'a, T>(path: &'a Path, operation: impl Fn(&'a Path) -> io::Result<T>) -> io::Result<T> {
    let attempt = operation(path);
    let rights = Rights::after(path, &attempt)?;
    if rights.is_root { rights.run(|| operation(path)) } else { attempt }
}

/// Opens a file for reading.
pub fn open(path: &Path) -> io::Result<File> {
    access(path, File::open)
}

/// Returns the metadata of a file, following symbolic links.
pub fn metadata(path: &Path) -> io::Result<Metadata> {
    access(path, fs::metadata)
}

/// Returns whether nothing exists at `path`. Unlike `!path.exists()`, this is false if permission is denied.
pub fn is_missing(path: &Path) -> bool {
    metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Returns whether `path` is a directory. Fails only if permission is denied.
pub fn is_dir(path: &Path) -> io::Result<bool> {
    match metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
        found => Ok(found.is_ok_and(|metadata| metadata.is_dir())),
    }
}
