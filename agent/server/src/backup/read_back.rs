//! Verifies a new backup by reading it back from the disk.

use crate::server::offline::backup_format::Summary;
use crate::server::offline::restore::{UnusableBackup, verify};
use std::path::Path;

/// The reason why a new backup failed its verification.
#[derive(Debug)]
pub enum ReadBackError {
    /// The file is not a valid backup.
    Unusable(UnusableBackup),
    /// The file is a valid backup, but differs from what was written.
    Mismatch,
}

/// Checks that the file at `path` can be restored and matches `summary`. Calls `progress` with the number of bytes of each read.
pub fn check_written(path: &Path, summary: &Summary, progress: &dyn Fn(u64)) -> Result<(), ReadBackError> {
    match verify(&[path.into()], progress).map_err(ReadBackError::Unusable)?.pop() {
        Some(read) if read.summary == *summary => Ok(()),
        _ => Err(ReadBackError::Mismatch),
    }
}
