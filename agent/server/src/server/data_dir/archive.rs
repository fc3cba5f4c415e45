//! File names in the data directory, and the renames that replace or archive its log. If a crash interrupts the
//! renames, the next start completes them.
//!
//! The old log is deleted only if the other members no longer need it; in all other cases it is archived.

use super::files::{at, create_dir, sync_dir};
use super::gossip_state::{PEERS, TAGS};
use crate::server::error::Error;
use quorate_certs::Identity;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Lock file, held while the agent runs.
pub(in crate::server) const LOCK: &str = "LOCK";
/// File with the key that identifies the node, and its redundant copy.
pub(in crate::server) const NODE_KEY: &str = "node.key";
pub(in crate::server) const NODE_KEY_COPY: &str = "node.key.copy";
/// File with the secrets of the QUIC endpoint.
pub(in crate::server) const QUIC_KEY: &str = "quic.key";
/// File with the signing key of the cluster's own authority.
pub(in crate::server) const SIGNING_KEY: &str = "ca.key";
/// File with the key and the certificate chain of the HTTP API, if the cluster's own authority has issued them.
pub(in crate::server) const API_CERTIFICATE: &str = "api.pem";
/// Directory of the write-ahead log.
pub(in crate::server) const LOG: &str = "log";
/// Directory of checkpoints. With a checkpoint, startup need not replay the whole log.
pub(in crate::server) const CHECKPOINTS: &str = "checkpoints";
/// Directory of the per-stream index.
pub(in crate::server) const STREAMS: &str = "streams";
/// Directory with one folder for each replica of a shard.
pub(in crate::server) const SHARDS: &str = "shards";
/// The two copies of the catalog of topics and shards.
pub(in crate::server) const CATALOG: &str = "catalog";
pub(in crate::server) const CATALOG_COPY: &str = "catalog.copy";
/// File with this agent's copy of the access table.
pub(in crate::server) const ACCESS: &str = "access";
/// File with the starts of this directory.
pub(super) const STARTS: &str = "starts";
/// File with the known starts of other nodes.
pub(super) const PEER_STARTS: &str = "peer-starts";
/// File that marks this node as a second machine with a member's name.
pub(super) const NAMESAKE: &str = "namesake";
/// File with the id of a log that `--bootstrap` has created beside the cluster's.
pub(super) const SECOND_LOG: &str = "second-log";
/// File with this node's durable promises in the bootstrap protocol.
pub const FORMATION: &str = "formation";
/// File with the services that were added, or put into maintenance, at run time.
pub(in crate::server) const SERVICES: &str = "services.json";
/// Directory with the agent's certificate, if the cluster's own authority or `--dev` has issued it.
pub(in crate::server) const IDENTITY: &str = "identity";
/// Marker file, present from `--init` until the log has recorded the new authority.
pub(in crate::server) const INIT: &str = "INIT";
/// Marker file, written when an agent with a cluster token has met an established cluster. It then never founds one.
pub(in crate::server) const JOINING: &str = "JOINING";
/// Marker file, written when the node has left the cluster.
pub(super) const LEFT: &str = "LEFT";
/// Staging directory for the log that a recovery or restore creates.
pub(in crate::server) const RECOVERING: &str = "log.recovering";
/// Staging directory for the checkpoint of the recovered log, if it needs one.
pub(in crate::server) const CHECKPOINTS_RECOVERING: &str = "checkpoints.recovering";
/// Marker file, written when the staged recovery is complete.
pub(in crate::server) const RECOVERED: &str = "RECOVERED";
/// The start of the name of a directory in which a recovery archives the old log.
pub(in crate::server) const RECOVERED_PREFIX: &str = "recovered-";
/// File with the id of the main log that this node must join.
pub(in crate::server) const REJOIN: &str = "rejoin";
/// Marker file, present from the start of a restore until its data is complete.
pub(in crate::server) const RESTORING: &str = "RESTORING";

/// Staging directory for the new log when the log is reset to a snapshot.
pub(super) const LOG_RESET_STAGING: &str = "log.beginning";
/// Marker file, written when the staged log reset is complete.
pub(super) const BEGUN: &str = "BEGUN";

/// Returns whether a restore into this directory was started and has not completed.
pub(in crate::server) fn is_restore_unfinished(path: &Path) -> bool {
    let has = |name: &str| path.join(name).exists();
    let has_left = || {
        let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with("left-"))
    };
    // Version 0.1.0 did not write the `RESTORING` marker file. A restore by that version counts as interrupted if the
    // directory has a staged log (`RECOVERING`) but never had a regular log.
    has(RESTORING) || (has(RECOVERING) && ![LOG, RECOVERED, BEGUN, LEFT].into_iter().any(has) && !has_left())
}

/// Returns whether this directory has no node, or is archiving one that has left.
pub(in crate::server) fn is_vacated(path: &Path) -> bool {
    let has = |name: &str| path.join(name).exists();
    has(LEFT) || ![LOG, NODE_KEY, NODE_KEY_COPY].into_iter().any(has)
}

/// Returns whether a node in this directory has left a cluster that had issued its certificate.
pub(in crate::server) fn has_archived_identity(path: &Path) -> bool {
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries
        .any(|entry| entry.file_name().to_string_lossy().starts_with("left-") && entry.path().join(IDENTITY).exists())
}

/// Fails if a restore into this directory has not completed. Otherwise an agent would bootstrap an empty log in it.
pub(in crate::server) fn refuse_unfinished_restore(path: &Path) -> Result<(), Error> {
    if !is_restore_unfinished(path) {
        return Ok(());
    }
    Err(Error::Foreign {
        path: path.into(),
        what: "contains a restore that was interrupted".into(),
        next: "run `quorate restore` again, or move the directory away on this machine to start without the backup",
    })
}

/// Completes a log reset after the marker file `BEGUN` was written: the new log replaces the old log and its
/// checkpoints. The old files are deleted instead of archived, because the disk may not have space for both logs.
pub(super) fn finish_log_reset(path: &Path) -> Result<(), Error> {
    let (log, staged, marker) = (path.join(LOG), path.join(LOG_RESET_STAGING), path.join(BEGUN));
    if staged.exists() {
        for old in [path.join(STREAMS), path.join(CHECKPOINTS), log.clone()] {
            remove_dir(&old)?;
        }
        fs::rename(&staged, &log).and_then(|()| sync_dir(path)).map_err(at("move", &staged))?;
    }
    fs::remove_file(&marker).and_then(|()| sync_dir(path)).map_err(at("remove", &marker))
}

/// Removes a directory recursively, if it exists.
pub(in crate::server) fn remove_dir(path: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Returns the directory in which the recovery at `time` archives the old log.
pub(in crate::server) fn recovery_archive(path: &Path, time: &str) -> PathBuf {
    let is_plain = !time.is_empty() && time.bytes().all(|b| b.is_ascii_alphanumeric());
    path.join(format!("{RECOVERED_PREFIX}{}", if is_plain { time } else { "unknown" }))
}

/// Completes a recovery marked by `RECOVERED`: archives the old log and moves the new one into place. Returns the
/// archive directory.
pub(in crate::server) fn finish_recovery(path: &Path, time: &str) -> Result<PathBuf, Error> {
    // An unfinished reset of the old log would replace the recovered one.
    remove_dir(&path.join(LOG_RESET_STAGING))?;
    let target = recovery_archive(path, time);
    let rename = |from: &Path, to: &Path| fs::rename(from, to).map_err(at("move", from));
    let staged = [(RECOVERING, LOG), (CHECKPOINTS_RECOVERING, CHECKPOINTS)];
    // While the new log is still staged, `log` is the old one and must be archived.
    if path.join(RECOVERING).exists() && path.join(LOG).exists() {
        create_dir(&target).map_err(at("create", &target))?;
    }
    // Skip steps that are already done, because a crash may have happened between any two.
    for name in [CHECKPOINTS, LOG] {
        let (from, to) = (path.join(name), target.join(name));
        if path.join(RECOVERING).exists() && !to.exists() && from.exists() {
            rename(&from, &to)?;
            sync_dir(&target).and_then(|()| sync_dir(path)).map_err(at("sync", &target))?;
        }
    }
    for (new, name) in staged {
        if path.join(new).exists() {
            rename(&path.join(new), &path.join(name))?;
            sync_dir(path).map_err(at("sync", path))?;
        }
    }
    let marker = path.join(RECOVERED);
    fs::remove_file(&marker).and_then(|()| sync_dir(path)).map_err(at("remove", &marker))?;
    Ok(target)
}

/// Deletes the identity of a node that has a provisional certificate and no log, so that the next start creates a new
/// node. The certificate goes last, so an interrupted call is repeated.
///
/// To the bootstrap protocol this is a lost disk, which never gives a second log.
pub(in crate::server) fn discard_provisional_node(path: &Path) -> Result<(), Error> {
    for name in [FORMATION, PEERS, STARTS, PEER_STARTS, NAMESAKE, ACCESS, LOG, NODE_KEY_COPY, NODE_KEY, IDENTITY] {
        let path_of_name = path.join(name);
        let removed =
            if path_of_name.is_dir() { fs::remove_dir_all(&path_of_name) } else { fs::remove_file(&path_of_name) };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at("remove", &path_of_name)(error)),
            _ => sync_dir(path).map_err(at("sync", path))?,
        }
    }
    Ok(())
}

/// Completes a leave marked by `LEFT`: moves the node's files into `left-TIME/` and returns that directory.
pub(super) fn finish_leaving(path: &Path, time: &str) -> Result<PathBuf, Error> {
    let is_plain = !time.is_empty() && time.bytes().all(|b| b.is_ascii_alphanumeric());
    let target = path.join(format!("left-{}", if is_plain { time } else { "unknown" }));
    create_dir(&target).map_err(at("create", &target))?;
    let logs = [LOG, CHECKPOINTS, STREAMS, SHARDS, CATALOG, CATALOG_COPY, ACCESS, REJOIN];
    let small = [INIT, JOINING, FORMATION, PEERS, TAGS, SERVICES, API_CERTIFICATE, QUIC_KEY, NODE_KEY_COPY, NODE_KEY];
    // The cluster's own authority revokes the certificate of an agent that leaves. Any other stays valid.
    let is_revoked = Identity::load_for_renewal(&path.join(IDENTITY)).is_ok_and(|own| own.renews_at().is_some());
    for name in logs
        .into_iter()
        .chain([STARTS, PEER_STARTS, NAMESAKE, SECOND_LOG])
        .chain(small)
        .chain(is_revoked.then_some(IDENTITY))
    {
        let from = path.join(name);
        match fs::rename(&from, target.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at("move", &from)(error)),
            _ => {}
        }
    }
    sync_dir(&target).and_then(|()| sync_dir(path)).map_err(at("sync", &target))?;
    let marker = path.join(LEFT);
    fs::remove_file(&marker).and_then(|()| sync_dir(path)).map_err(at("remove", &marker))?;
    Ok(target)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::data_dir::files::{read, write};

    /// Once the `BEGUN` marker file exists, a crash at any step of the log reset has the same result: only the new log
    /// remains.
    #[test]
    fn log_reset_interrupted_by_crash_is_completed() {
        for done in 0..=3 {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path();
            for (name, content) in [(LOG, "old"), (CHECKPOINTS, "old"), (LOG_RESET_STAGING, "new")] {
                create_dir(&path.join(name)).unwrap();
                write(&path.join(name), "mark", content.as_bytes()).unwrap();
            }
            write(path, BEGUN, b"").unwrap();
            let removed = [path.join(CHECKPOINTS), path.join(LOG)];
            removed.iter().take(done).for_each(|old| fs::remove_dir_all(old).unwrap());
            if done == 3 {
                fs::rename(path.join(LOG_RESET_STAGING), path.join(LOG)).unwrap();
            }
            finish_log_reset(path).unwrap();
            assert_eq!(read(&path.join(LOG).join("mark")).unwrap().as_deref(), Some(&b"new"[..]), "after {done} steps");
            assert!(
                [CHECKPOINTS, LOG_RESET_STAGING, BEGUN].iter().all(|gone| !path.join(gone).exists()),
                "after {done} steps"
            );
        }
    }

    /// After a crash between any two renames, the next start performs the remaining ones and loses nothing.
    #[test]
    fn recovery_interrupted_by_crash_is_completed() {
        for done in 0..=3 {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path();
            for (name, content) in [(LOG, "old"), (CHECKPOINTS, "old"), (RECOVERING, "new")] {
                create_dir(&path.join(name)).unwrap();
                write(&path.join(name), "mark", content.as_bytes()).unwrap();
            }
            write(path, RECOVERED, b"then").unwrap();
            let target = path.join("recovered-then");
            create_dir(&target).unwrap();
            let moves = [
                (path.join(CHECKPOINTS), target.join(CHECKPOINTS)),
                (path.join(LOG), target.join(LOG)),
                (path.join(RECOVERING), path.join(LOG)),
            ];
            for (from, to) in &moves[..done] {
                fs::rename(from, to).unwrap();
            }
            assert_eq!(finish_recovery(path, "then").unwrap(), target);
            let mark = |dir: &Path| read(&dir.join("mark")).unwrap().map(|bytes| String::from_utf8(bytes).unwrap());
            assert_eq!(mark(&path.join(LOG)).as_deref(), Some("new"), "after {done} moves");
            assert_eq!(mark(&target.join(LOG)).as_deref(), Some("old"), "after {done} moves");
            assert_eq!(mark(&target.join(CHECKPOINTS)).as_deref(), Some("old"), "after {done} moves");
            assert!(!path.join(CHECKPOINTS).exists() && !path.join(RECOVERED).exists(), "after {done} moves");
        }
    }
}
