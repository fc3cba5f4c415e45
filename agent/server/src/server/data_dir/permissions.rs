//! Restores owner-only permissions on the data directory. Volume managers grant a group access to every file on each
//! mount, and backups are often restored with different permissions.
//!
//! This module only removes permissions, and only from the agent's own files: a directory shared with other programs
//! keeps its mode. It is not used on platforms without Unix permissions.

use super::archive::{
    API_CERTIFICATE, CATALOG, CATALOG_COPY, CHECKPOINTS, FORMATION, LOG, NAMESAKE, NODE_KEY, NODE_KEY_COPY,
    PEER_STARTS, QUIC_KEY, SECOND_LOG, SERVICES, SHARDS, SIGNING_KEY, STARTS, STREAMS,
};
use super::files::{at, read, write};
use super::gossip_state::{FACTS, PEERS, TAGS};
use super::ownership::{has_key, is_shared};
use crate::server::error::Error;
use quorate_protocol::log;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

const KEYS: [&str; 5] = [NODE_KEY, NODE_KEY_COPY, QUIC_KEY, SIGNING_KEY, API_CERTIFICATE];
/// The agent's private files and directories, other than its keys. The contents of an owner-only directory need no
/// further protection.
const PRIVATE_FILES: [&str; 15] = [
    LOG,
    CHECKPOINTS,
    STREAMS,
    SHARDS,
    CATALOG,
    CATALOG_COPY,
    FORMATION,
    PEERS,
    STARTS,
    PEER_STARTS,
    NAMESAKE,
    SECOND_LOG,
    TAGS,
    FACTS,
    SERVICES,
];
/// Permission bits for group and others.
const NOT_OWNER: u32 = 0o077;
const NOT_OWNER_WRITE: u32 = 0o022;
const WORLD_WRITABLE: u32 = 0o002;

/// Removes group and other permissions from the data directory and its files, and logs one warning about the change.
///
/// There is one exception. If others can read the directory itself but none of its files, the directory's mode is
/// assumed to be deliberate and is left alone.
pub(super) fn restrict_permissions(dir: &Path) -> Result<(), Error> {
    let Some(dir_mode) = mode(dir)? else { return Ok(()) };
    let is_shared = is_shared(dir);
    // A familiar file name does not prove that a file is the agent's: `/var` also contains a `log`. So in a shared
    // directory, also require a node key.
    let had_key = has_key(dir);
    let is_own = had_key || !is_shared;
    let mut restricted = Vec::new();
    for name in KEYS {
        restricted.extend(restrict_key(dir, name)?);
    }
    for name in PRIVATE_FILES.into_iter().filter(|_| is_own) {
        let path = dir.join(name);
        let Some(loose_mode) = mode(&path)?.filter(|mode| mode & NOT_OWNER != 0) else { continue };
        match make_private(&path, loose_mode) {
            Ok(()) => restricted.push(format!("{name} ({loose_mode:04o})")),
            Err(error) => log::warn!(
                "cannot remove the permissions of other users on {} (mode {loose_mode:04o}): {error}",
                path.display()
            ),
        }
    }
    // If the files were accessible to other users too, assume that the directory's loose mode was not deliberate, and
    // restrict it.
    if !is_shared && (dir_mode & NOT_OWNER_WRITE != 0 || (dir_mode & NOT_OWNER != 0 && !restricted.is_empty())) {
        match make_private(dir, dir_mode) {
            Ok(()) => restricted.push(format!("the directory itself ({dir_mode:04o})")),
            Err(_) if dir_mode & WORLD_WRITABLE != 0 => {
                return Err(world_writable_error(dir, dir_mode, OWNED_BY_OTHER_USER));
            }
            Err(_) => warn_readable(dir, dir_mode),
        }
    } else if dir_mode & NOT_OWNER != 0 {
        warn_readable(dir, dir_mode);
    }
    if !restricted.is_empty() {
        let next = "; if a key may have been copied and the other voters have a quorum, move the directory away on this machine to join as a new node";
        let next = if had_key { next } else { "" };
        log::warn!(
            "data directory {}: removed the permissions of other users on {}{next}",
            dir.display(),
            restricted.join(", ")
        );
    }
    Ok(())
}

/// Removes group and other permissions from the keys in the identity directory `dir`.
pub(super) fn restrict_identity(dir: &Path) -> Result<(), Error> {
    for name in ["key.pem", "pending.key"] {
        if let Some(key) = restrict_key(dir, name)? {
            let next = "if it may have been copied, revoke this agent and join with a new token";
            log::warn!("{}: removed the permissions of other users on {key}; {next}", dir.display());
        }
    }
    Ok(())
}

/// Makes a key file private. Returns its name and former mode if it was not.
fn restrict_key(dir: &Path, name: &str) -> Result<Option<String>, Error> {
    let path = dir.join(name);
    let Some(loose_mode) = mode(&path)?.filter(|mode| mode & NOT_OWNER != 0) else { return Ok(None) };
    if make_private(&path, loose_mode).is_err() && !rewrite_as_private(dir, name) {
        let next = format!("run as its owner: chmod 600 {}", path.display());
        return Err(Error::Loose { path, mode: loose_mode, what: "can be read by other users", next });
    }
    Ok(Some(format!("{name} ({loose_mode:04o})")))
}

fn warn_readable(dir: &Path, mode: u32) {
    let dir = dir.display();
    log::warn!("other users can read data directory {dir} (mode {mode:04o}); run: chmod 700 {dir}");
}

/// Rejects a world-writable directory that this agent cannot or must not restrict. Called before any file is created in
/// it.
pub(super) fn reject_world_writable(dir: &Path) -> Result<(), Error> {
    let Some(loose_mode) = mode(dir)?.filter(|mode| mode & WORLD_WRITABLE != 0) else { return Ok(()) };
    let me = rustix::process::geteuid().as_raw();
    if me != 0 && fs::metadata(dir).is_ok_and(|metadata| metadata.uid() != me) {
        return Err(world_writable_error(dir, loose_mode, OWNED_BY_OTHER_USER));
    }
    if is_shared(dir) { Err(world_writable_error(dir, loose_mode, SHARED)) } else { Ok(()) }
}

const OWNED_BY_OTHER_USER: &str = "lets every user replace its files, and the user of this agent cannot change that";
const SHARED: &str = "lets every user replace its files, and other programs use it too";

fn world_writable_error(dir: &Path, mode: u32, what: &'static str) -> Error {
    let within = format!("use a directory in it: --data {}", dir.join("quorate").display());
    let next =
        if what == SHARED { within } else { format!("run as its owner: chmod 700 {}, or {within}", dir.display()) };
    Error::Loose { path: dir.into(), mode, what, next }
}

/// Removes all but the owner's permissions and verifies the result, because some file systems silently ignore mode
/// changes.
fn make_private(path: &Path, loose_mode: u32) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(loose_mode & 0o700))?;
    match fs::metadata(path)?.mode() & NOT_OWNER {
        0 => Ok(()),
        _ => Err(io::Error::other("the file system does not support permissions")),
    }
}

/// Rewrites a key file that another user owns, for example after a restore by root, so that the agent's user owns the
/// file. Returns whether the file is now private.
fn rewrite_as_private(dir: &Path, name: &str) -> bool {
    let Ok(Some(bytes)) = read(&dir.join(name)) else { return false };
    write(dir, name, &bytes).is_ok() && matches!(mode(&dir.join(name)), Ok(Some(mode)) if mode & NOT_OWNER == 0)
}

/// Returns the mode of `path`, or `None` if it does not exist. Follows symlinks, because the target's mode controls
/// access to the data.
fn mode(path: &Path) -> Result<Option<u32>, Error> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(Some(metadata.mode() & 0o7777)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(at("look at", path)(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chmod(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    fn directory() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        chmod(dir.path(), 0o700);
        for name in KEYS.into_iter().chain([CATALOG, CATALOG_COPY, FORMATION, PEERS, TAGS, FACTS, SERVICES]) {
            write(dir.path(), name, b"x").unwrap();
        }
        for name in [LOG, CHECKPOINTS, STREAMS, SHARDS] {
            crate::server::data_dir::files::create_dir(&dir.path().join(name)).unwrap();
        }
        dir
    }

    fn is_private(path: &Path) -> bool {
        mode(path).unwrap().unwrap() & NOT_OWNER == 0
    }

    /// Covers a Kubernetes volume with `fsGroup`, a manual `chmod -R`, and a backup restored without permissions.
    #[test]
    fn loose_permissions_on_data_dir_are_reset_to_owner_only() {
        for (dir_mode, file_mode) in [(0o2770, 0o660), (0o777, 0o666), (0o755, 0o644), (0o1777, 0o600), (0o770, 0o600)]
        {
            let dir = directory();
            let inside = || fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
            for path in inside() {
                chmod(&path, if path.is_dir() { dir_mode } else { file_mode });
            }
            chmod(dir.path(), dir_mode);
            restrict_permissions(dir.path()).unwrap();
            assert!(is_private(dir.path()), "{dir_mode:o}");
            assert!(inside().all(|path| is_private(&path)), "{dir_mode:o}, {file_mode:o}");
            assert_eq!(read(&dir.path().join(NODE_KEY)).unwrap().unwrap(), b"x");
        }
    }

    /// If an agent running as root is pointed at `/var`, `/srv` or `/tmp`, restricting that directory would break the
    /// machine.
    #[test]
    fn directory_shared_with_other_programs_keeps_its_permissions() {
        let dir = directory();
        fs::remove_file(dir.path().join(NODE_KEY)).unwrap();
        fs::remove_file(dir.path().join(NODE_KEY_COPY)).unwrap();
        fs::create_dir(dir.path().join("cache")).unwrap();
        for path in [dir.path().to_owned(), dir.path().join(LOG)] {
            chmod(&path, 0o775);
        }
        restrict_permissions(dir.path()).unwrap();
        assert_eq!([mode(dir.path()).unwrap(), mode(&dir.path().join(LOG)).unwrap()], [Some(0o775); 2]);
        assert!(reject_world_writable(dir.path()).is_ok());
        for loose_mode in [0o777, 0o1777] {
            chmod(dir.path(), loose_mode);
            let refused = reject_world_writable(dir.path()).unwrap_err().to_string();
            assert!(refused.contains("other programs use it too") && refused.contains("--data"), "{refused}");
        }
        // The agent's own files are made private even in a shared directory.
        write(dir.path(), NODE_KEY, b"x").unwrap();
        chmod(dir.path(), 0o775);
        restrict_permissions(dir.path()).unwrap();
        assert!(is_private(&dir.path().join(LOG)) && mode(dir.path()).unwrap() == Some(0o775));
    }

    /// A service manager or an administrators' group may need to read the data directory, so the agent leaves its mode
    /// alone and only logs a warning at each start.
    #[test]
    fn readable_data_dir_with_private_files_keeps_its_permissions() {
        let dir = directory();
        for loose_mode in [0o755, 0o750] {
            chmod(dir.path(), loose_mode);
            restrict_permissions(dir.path()).unwrap();
            assert_eq!(mode(dir.path()).unwrap(), Some(loose_mode));
        }
        chmod(&dir.path().join(NODE_KEY), 0o400);
        restrict_permissions(dir.path()).unwrap();
        assert_eq!(mode(&dir.path().join(NODE_KEY)).unwrap(), Some(0o400), "stricter than needed is as good");
    }
}
