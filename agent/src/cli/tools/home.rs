//! The working directory of a cluster that a command starts for itself. It is removed on exit unless it is to be kept.
//!
//! An existing directory is never reused.

use super::agent::agent_name;
use super::launcher::{layout, logs};
use crate::cli::output::{CliError, Ui};
use quorate_protocol::limits::printable;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The root directory for a local cluster's data, logs and certificates.
pub(crate) enum ClusterDir {
    /// A temporary directory, which is removed on drop.
    Temporary(TempDir),
    /// A directory that is left in place after the command exits.
    Kept(PathBuf),
}

impl ClusterDir {
    /// Creates `dir`, which is left in place after the command exits.
    pub(crate) fn keep_in(dir: &Path) -> Result<Self, CliError> {
        let to_error = |why: std::io::Error| {
            CliError::system(&format!("cannot use {}", dir.display()), &why, "give a directory that does not exist yet")
        };
        std::fs::create_dir(dir).map_err(to_error)?;
        Ok(Self::Kept(std::path::absolute(dir).map_err(to_error)?))
    }

    /// Creates a temporary directory under `within`, or under the system's temporary directory. `hint` is shown if that
    /// fails.
    pub(crate) fn temporary(prefix: &str, within: Option<&Path>, hint: &str) -> Result<Self, CliError> {
        let mut builder = tempfile::Builder::new();
        #[cfg(unix)]
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        let builder = builder.prefix(prefix);
        let created = match within {
            // The path is passed to agents, so it must not depend on their working directory.
            Some(dir) => std::path::absolute(dir).and_then(|dir| builder.tempdir_in(dir)),
            None => builder.tempdir(),
        };
        created.map(Self::Temporary).map_err(|e| match within {
            Some(dir) => CliError::system(&format!("cannot make a directory in {}", dir.display()), &e, hint),
            None => CliError::system("cannot make a temporary directory", &e, hint),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::Temporary(dir) => dir.path(),
            Self::Kept(dir) => dir,
        }
    }

    /// Unless the command was stopped on purpose (Ctrl-C or a closed pipe), prints the last `lines` lines of each
    /// agent's log, keeps the directory for debugging and names it in the error's hint.
    pub(crate) fn after_failure(self, error: CliError, lines: usize, ui: &Ui) -> CliError {
        if error.is_quiet() {
            return error;
        }
        let paths = (0..).map(|index| layout::log_path(self.path(), &agent_name(index)));
        for path in paths.take_while(|path| path.parent().is_some_and(Path::exists)) {
            logs::excerpt(&path, lines, printable).iter().for_each(|line| ui.note(line));
        }
        CliError { hint: format!("logs, data and certificates are in {}", self.keep().display()), ..error }
    }

    /// Keeps the directory for debugging, and returns its path.
    pub(crate) fn keep(self) -> PathBuf {
        match self {
            Self::Temporary(dir) => dir.keep(),
            Self::Kept(dir) => dir,
        }
    }
}
