//! Preserves the states of TTL checks from a clean stop to the next start, in `renewals.json`.
//!
//! The file is not updated while the agent runs and would become stale, so it is deleted at startup. The file is
//! deleted rather than rewritten, because deletion also works on a full disk.

use super::store::Key;
use crate::server::data_dir::checksummed_json::ChecksummedFile;
use crate::server::data_dir::files::sync_dir;
use quorate_protocol::log;
use serde::{Deserialize, Serialize};
use std::path::Path;

const FILE: &str = "renewals.json";

/// The saved state of one TTL check. Version 1 of the file is a list of service keys and states.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Renewal {
    /// The check passes until this time, in microseconds since the Unix epoch.
    Healthy(i64),
    /// The check is failing with this reason.
    Failing(String),
}

pub(super) fn save(data: &Path, renewals: &[(Key, Renewal)]) {
    if !renewals.is_empty()
        && let Err(error) = ChecksummedFile::new(data, FILE).write(&renewals)
    {
        log::warn!("TTL checks must be renewed after the next start: {error}");
    }
}

/// Reads the TTL check states that were saved at the last stop, and deletes their file. If the deletion fails, the
/// states are ignored and the list is empty. Otherwise both this start and a later one would apply the same states.
pub(super) fn take(data: &Path) -> Vec<(Key, Renewal)> {
    let file = ChecksummedFile::new(data, FILE);
    let renewals = file.read().unwrap_or_default();
    std::fs::remove_file(file.path()).and_then(|()| sync_dir(data)).map_or_else(|_| Vec::new(), |()| renewals)
}
