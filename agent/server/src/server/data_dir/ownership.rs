//! Detects two cases in which the agent is not the only user of its data directory. The directory may be a shared one,
//! such as `/tmp` or `/var`. Or it may belong to a service user, while the agent is run manually as root.
//!
//! This module changes nothing on disk.

use super::archive::{
    CATALOG, CATALOG_COPY, CHECKPOINTS, CHECKPOINTS_RECOVERING, FORMATION, IDENTITY, INIT, JOINING, LEFT, LOCK, LOG,
    LOG_RESET_STAGING, NAMESAKE, NODE_KEY, NODE_KEY_COPY, PEER_STARTS, QUIC_KEY, RECOVERED, RECOVERING, RESTORING,
    SECOND_LOG, SHARDS, STARTS, STREAMS,
};
use super::gossip_state::{PEERS, TAGS};
use crate::server::error::Error;
use quorate_protocol::log;
use std::fs::{self, DirEntry};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Names that an agent creates in its data directory, plus `lost+found` of a fresh file system.
const AGENT_FILES: [&str; 28] = [
    LOCK,
    NODE_KEY,
    NODE_KEY_COPY,
    QUIC_KEY,
    FORMATION,
    PEERS,
    STARTS,
    PEER_STARTS,
    NAMESAKE,
    SECOND_LOG,
    TAGS,
    LOG,
    CHECKPOINTS,
    STREAMS,
    SHARDS,
    CATALOG,
    CATALOG_COPY,
    LEFT,
    RECOVERING,
    CHECKPOINTS_RECOVERING,
    RECOVERED,
    RESTORING,
    LOG_RESET_STAGING,
    IDENTITY,
    INIT,
    JOINING,
    "dev-port",
    "lost+found",
];
/// Name prefixes of archived logs, and the suffix of temporary files.
const ARCHIVE_PREFIXES: [&str; 2] = ["left-", "recovered-"];
const TEMPORARY_SUFFIX: &str = ".new";
/// Maximum number of entries examined per directory.
const ENTRIES_MAX: usize = 4096;
/// The sticky bit, which marks shared temporary directories such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Returns whether other programs use this directory too, in which case its permissions must not be changed. An extra
/// file with the same owner, such as a note, does not count.
pub(super) fn is_shared(dir: &Path) -> bool {
    let Ok(meta) = fs::metadata(dir) else { return false };
    let is_foreign = |entry: &DirEntry| {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let is_own = AGENT_FILES.contains(&&*name)
            || ARCHIVE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || name.ends_with(TEMPORARY_SUFFIX);
        !is_own && entry.metadata().is_ok_and(|metadata| metadata.is_dir() || metadata.uid() != meta.uid())
    };
    (meta.mode() & STICKY != 0 && !has_key(dir)) || entries(dir).any(|entry| is_foreign(&entry))
}

/// Returns whether the directory contains a node key, and so an agent's data.
pub(super) fn has_key(dir: &Path) -> bool {
    dir.join(NODE_KEY).exists() || dir.join(NODE_KEY_COPY).exists()
}

/// Returns the owner of `dir` if this process runs as root, and the owner is another user.
pub(in crate::server) fn owner_if_root(dir: &Path) -> Option<u32> {
    let owner = fs::metadata(dir).ok()?.uid();
    (owner != 0 && rustix::process::geteuid().is_root()).then_some(owner)
}

/// Logs a notice if the agent runs as root in another user's directory, because that user's service will be unable to
/// open the files written here.
pub(super) fn log_if_root(dir: &Path) {
    if let Some(owner) = owner_if_root(dir) {
        let dir = dir.display();
        log::info!(
            "data directory {dir} belongs to user {owner}, but this agent runs as root; before you run the agent as that user again, run: chown -R {owner} {dir}"
        );
    }
}

/// Turns a permission error into `Error::Owner` if the directory contains agent files owned by another user, typically
/// root.
pub(in crate::server) fn blame_owner(error: Error, dir: &Path) -> Error {
    let Error::Data { source, .. } = &error else { return error };
    let me = rustix::process::geteuid().as_raw();
    if source.kind() != io::ErrorKind::PermissionDenied {
        return error;
    }
    match foreign_owned_file(dir, me) {
        Some((path, owner)) => Error::Owner { path, owner, me, data: dir.into() },
        None => error,
    }
}

/// Returns the path and owner of an agent file in `dir` that does not belong to the user `me`.
fn foreign_owned_file(dir: &Path, me: u32) -> Option<(PathBuf, u32)> {
    let within = [LOG, CHECKPOINTS, SHARDS, IDENTITY].map(|name| dir.join(name));
    let all = AGENT_FILES.iter().map(|name| dir.join(name)).filter(|path| !path.ends_with("lost+found"));
    let all = all.chain(within.iter().flat_map(|dir| entries(dir)).map(|entry| entry.path()));
    all.filter_map(|path| Some((fs::symlink_metadata(&path).ok()?.uid(), path)))
        .find(|(owner, _)| *owner != me)
        .map(|(owner, path)| (path, owner))
}

fn entries(dir: &Path) -> impl Iterator<Item = DirEntry> {
    fs::read_dir(dir).into_iter().flatten().take(ENTRIES_MAX).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_with_unknown_subdirectory_counts_as_shared() {
        let dir = tempfile::tempdir().unwrap();
        for own in [LOG, SHARDS, LOG_RESET_STAGING, "lost+found", "left-20261222T080000Z"] {
            fs::create_dir(dir.path().join(own)).unwrap();
        }
        fs::write(dir.path().join("note.txt"), "mine").unwrap();
        assert!(!is_shared(dir.path()));
        fs::create_dir(dir.path().join("cache")).unwrap();
        assert!(is_shared(dir.path()));
    }

    #[test]
    fn sticky_directory_counts_as_shared_until_it_has_node_key() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o1777)).unwrap();
        assert!(is_shared(dir.path()));
        fs::write(dir.path().join(NODE_KEY), "x").unwrap();
        assert!(!is_shared(dir.path()));
    }
}
