//! The data directory: its lock, the node identity stored in it, and its layout.
//!
//! ```text
//! DATA/LOCK             held while the agent runs
//! DATA/node.key         Ed25519 in PKCS#8, 0600; its hash is the node id, so losing it makes a new node
//! DATA/node.key.copy    a second copy, so that a bad sector does not destroy the node's identity
//! DATA/quic.key         40 random bytes, 0600: stateless-reset key and connection-id key
//! DATA/ca.key           0600: on voters, the signing key of the cluster's own authority
//! DATA/identity/        the certificate from the cluster's own authority or `--dev`, and a key that awaits the next one
//! DATA/INIT             marker that `--init` has yet to record its authority in the log; makes the agent bootstrap
//! DATA/JOINING          marker that an agent with a cluster token has met a cluster, and must not found another
//! DATA/formation        this node's promises in the bootstrap protocol, encoded by `bootstrap::Record`
//! DATA/peers.json       cache of the last known peer addresses, with a checksum
//! DATA/starts           this directory's starts, by which peers distinguish it from its copies
//! DATA/peer-starts      the starts of other nodes that this agent has admitted, refused or seen registered
//! DATA/namesake         present if this node has run beside another holder of its name
//! DATA/second-log       present if the log was bootstrapped beside the cluster's, and serves no clients
//! DATA/log/             the write-ahead log
//! DATA/checkpoints/     two state machine checkpoints; a cache that saves replaying the log at startup
//! DATA/catalog          the catalog of topics and shards, once topics are enabled; `catalog.copy` is a second copy
//! DATA/shards/N-SEED/   the replica of shard N, with its own `log/` and `checkpoints/`
//! DATA/access           the access table, once the cluster uses it
//! DATA/LEFT             marker that the node has left; the next start completes the move to `left-TIME/`
//! DATA/left-TIME/       archive of all of the above after `quorate leave`
//! DATA/log.recovering/  new log staged by `quorate recover`; valid only with `RECOVERED`
//! DATA/RECOVERED        marker that the staged log is complete; the next start completes its move
//! DATA/recovered-TIME/  archive of the old log after a recovery
//! DATA/rejoin           the id of the main log to join, after `quorate recover --rejoin`
//! DATA/RESTORING        present until `quorate restore` has written everything; blocks agent startup
//! DATA/log.beginning/   new log staged by a reset to a snapshot; valid only with `BEGUN`
//! DATA/BEGUN            marker that the staged log is complete; it replaces `log/` now or at the next start
//! ```

pub(super) mod access_file;
pub(super) mod archive;
pub(super) mod catalog_file;
pub(super) mod checksummed_json;
pub(super) mod files;
pub(super) mod gossip_state;
pub(super) mod keys;
pub(super) mod lineage_files;
pub(super) mod log_folder;
#[cfg(unix)]
pub(super) mod ownership;
#[cfg(unix)]
mod permissions;
pub(super) mod recovered_shards;
pub(super) mod rejoin_file;
pub(super) mod shard_folders;

use super::access::signing_key;
use super::error::Error;
use archive::{
    BEGUN, FORMATION, LEFT, LOCK, LOG, NODE_KEY, RECOVERED, finish_leaving, finish_log_reset, finish_recovery,
    refuse_unfinished_restore,
};
use files::{at, create_dir, private_open_options, read, write};
use quorate_certs::ClusterId;
use quorate_node::bootstrap::Record;
use quorate_node::checkpoint::{RejectedCheckpoint, Store};
use quorate_node::node::{KnownPeer, LogReset};
use quorate_node::start::RecoveredStorage;
use quorate_protocol::log;
use quorate_raft::NodeId;
use quorate_raft::wal::{self, DamagedRange, Disk, Meta, Opened, OsDisk, ScrubCursor};
use quorate_transport::{NodeKey, Secrets};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// At startup, a single-member cluster reads back its log to detect corruption. The three `STARTUP_SCRUB_*` constants
/// limit the total bytes, the duration and the step size of that scan. Half a second at startup costs less than finding
/// corruption later.
const STARTUP_SCRUB_BYTES: u64 = 512 << 20;
const STARTUP_SCRUB_TIME: Duration = Duration::from_millis(500);
const STARTUP_SCRUB_STEP_BYTES: u64 = 4 << 20;

/// How long to retry the directory lock, and at which interval. A short retry suffices to outlast a process that only
/// checks whether the directory is in use, because such a process holds the lock for microseconds.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// An open data directory. The lock is held until it is dropped.
#[derive(Debug)]
pub(super) struct DataDir {
    path: PathBuf,
    _lock: File,
    key: NodeKey,
    /// QUIC keys that let peers detect a restart immediately.
    pub(super) secrets: Secrets,
}

impl DataDir {
    /// Opens and locks the directory, creating it and its keys if needed.
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let lock = lock(path)?;
        refuse_unfinished_restore(path)?;
        if let Some(time) = read(&path.join(LEFT))? {
            signing_key::remove(path)?;
            finish_leaving(path, &String::from_utf8_lossy(&time))?;
        }
        if let Some(time) = read(&path.join(RECOVERED))? {
            finish_recovery(path, &String::from_utf8_lossy(&time))?;
        }
        if read(&path.join(BEGUN))?.is_some() {
            finish_log_reset(path)?;
        }
        let key = keys::node_key(path, path.join(LOG).exists())?;
        let secrets = keys::secrets(path)?;
        Ok(Self { path: path.into(), _lock: lock, key, secrets })
    }

    /// Removes the permissions of other users from the keys in `identity/`, which the agent has written itself.
    pub(super) fn restrict_identity(&self) -> Result<(), Error> {
        #[cfg(unix)]
        permissions::restrict_identity(&self.path.join(archive::IDENTITY))?;
        Ok(())
    }

    /// Returns the node id derived from the node key.
    pub(super) fn node(&self) -> NodeId {
        self.key.node()
    }

    /// Loads another copy of the node key, for the transport to own.
    pub(super) fn node_key(&self) -> Result<NodeKey, Error> {
        keys::node_key(&self.path, true)
    }

    /// Opens the log, creating it if it does not exist.
    pub(super) fn open_log(&self, cluster: ClusterId, seed: u64) -> Result<Opened, Error> {
        let path = self.path.join(LOG);
        let disk = OsDisk::open(&path).map_err(at("open", &path))?;
        let disk: Arc<dyn Disk> = Arc::new(disk);
        let node = self.node();
        if !wal::exists(&disk).map_err(|e| Error::from_wal(&path, e))? {
            let meta = Meta::new(cluster.to_bytes(), node);
            wal::create(&disk, meta).map_err(|e| Error::from_wal(&path, e))?;
        }
        let options = log_folder::wal_options(disk.as_ref(), seed);
        let opened = wal::open(disk, options).map_err(|e| Error::from_wal(&path, e))?;
        if opened.meta.node != node {
            return Err(Error::Foreign {
                path,
                what: format!("belongs to node {}, but {NODE_KEY} is the key of node {node}", opened.meta.node),
                next: "restore the matching key; or, if the other voters have a quorum, move the data directory away on this machine to join as a new node",
            });
        }
        refuse_other_cluster(path, &opened.meta, cluster)?;
        Ok(opened)
    }

    /// Reads the persisted state that the node needs at startup.
    pub(super) fn read(
        &self,
        opened: Opened,
        checkpoint_store: Result<&Store, &RejectedCheckpoint>,
    ) -> Result<RecoveredStorage, Error> {
        RecoveredStorage::read(opened, checkpoint_store).map_err(|error| Error::from_wal(&self.path.join(LOG), error))
    }

    /// Fails on corruption that cannot be repaired because no other member has a copy of the log.
    ///
    /// Opening a log does not read all of it. For a single-member cluster, this method therefore also verifies as much
    /// of the log as it can in a short time.
    pub(super) fn refuse_unrepairable(&self, persisted: &RecoveredStorage) -> Result<(), Error> {
        let is_alone = log_folder::refuse_lost_state(&self.path, persisted, || self.cached_peers().is_empty())?;
        if !is_alone {
            return Ok(());
        }
        let (opened, path) = (&persisted.opened, self.path.join(LOG));
        let begun = Instant::now();
        let (mut cursor, mut bytes) = (Some(ScrubCursor::default()), 0);
        while let Some(from) = cursor.filter(|_| bytes < STARTUP_SCRUB_BYTES && begun.elapsed() < STARTUP_SCRUB_TIME) {
            let step = opened.reader.scrub(from, STARTUP_SCRUB_STEP_BYTES).map_err(|e| Error::from_wal(&path, e))?;
            bytes += step.bytes;
            cursor = step.next;
        }
        match opened.reader.damaged().into_iter().next() {
            None => Ok(()),
            Some(DamagedRange { file, at, what, first, last }) => {
                Err(Error::Unrepairable { path, file, offset: at, what, first: first.0, last: last.0 })
            }
        }
    }

    /// Returns the cached peer addresses. An unreadable cache counts as empty.
    pub(super) fn cached_peers(&self) -> Vec<KnownPeer> {
        gossip_state::read_peers(&self.path)
    }

    /// Returns the promises that this node has made to other agents in the bootstrap protocol.
    ///
    /// An unreadable file must not be treated as "no promise". If the node has no log yet, the promises still matter
    /// and cannot be reconstructed, so the directory is unusable.
    pub(super) fn bootstrap_record(&self, has_log: bool) -> Result<Record, Error> {
        let path = self.path.join(FORMATION);
        let Some(bytes) = read(&path)? else { return Ok(Record::default()) };
        match Record::decode(&bytes) {
            Ok((node, bootstrap_record)) if node == self.key.node() => Ok(bootstrap_record),
            Ok(_) => {
                log::warn!("{} belongs to another node, whose key is gone; the file is ignored", path.display());
                Ok(Record::default())
            }
            Err(error) if has_log => {
                log::warn!("{}: {error}; the file is ignored, because this agent has a log already", path.display());
                Ok(Record::default())
            }
            Err(error) => Err(Error::Foreign {
                path,
                what: format!("cannot be read ({error})"),
                next: "this node may have voted to bootstrap a log, and the record of that vote is lost; if the other voters have a quorum, move the data directory away on this machine to join as a new node",
            }),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the log with an empty one that starts at a snapshot.
    pub(super) fn reset_log(self, reset: &LogReset) -> Result<(), Error> {
        log_folder::reset(&self.path, reset)
    }

    /// Moves the node's files into the archive directory `left-TIME/`, so that the next start creates a new node.
    /// Returns the archive's path.
    ///
    /// If a crash interrupts the move, the next start completes it. A node that has left never returns with its old
    /// key.
    pub(super) fn archive(self, time: &str) -> Result<PathBuf, Error> {
        write(&self.path, LEFT, time.as_bytes())?;
        signing_key::remove(&self.path)?;
        finish_leaving(&self.path, time)
    }
}

/// Creates the directory if it is missing, locks it, and removes the permissions of other users. The lock is held until the
/// returned file is closed.
pub(super) fn lock(path: &Path) -> Result<File, Error> {
    create_dir(path).map_err(|error| at("create data directory", path)(explain_create_error(path, error)))?;
    #[cfg(unix)]
    permissions::reject_world_writable(path)?;
    let lock_path = path.join(LOCK);
    let lock = loop {
        let lock =
            private_open_options().create(true).truncate(false).open(&lock_path).map_err(at("open", &lock_path))?;
        acquire_lock(&lock).map_err(|error| match error {
            // Read-only tools take a shared lock, whereas an agent takes an exclusive one.
            fs::TryLockError::WouldBlock if lock.try_lock_shared().is_ok() => Error::BeingRead { path: path.into() },
            fs::TryLockError::WouldBlock => Error::InUse { path: path.into() },
            fs::TryLockError::Error(source) => at("lock", &lock_path)(source),
        })?;
        // Retry if the lock file was removed in the meantime, because a lock on a removed file excludes no other
        // process. This can happen when a restore fails: the restore removes the lock file and only then releases its
        // lock.
        if lock_path.exists() {
            break lock;
        }
    };
    #[cfg(unix)]
    permissions::restrict_permissions(path)?;
    #[cfg(unix)]
    ownership::log_if_root(path);
    Ok(lock)
}

/// Fails if the log at `path` does not belong to the cluster of the agent's certificate.
pub(super) fn refuse_other_cluster(path: PathBuf, meta: &Meta, cluster: ClusterId) -> Result<(), Error> {
    let owner = ClusterId::from_bytes(meta.cluster);
    if owner == cluster {
        return Ok(());
    }
    Err(Error::Foreign {
        path,
        what: format!("belongs to cluster {owner}, but the certificate belongs to cluster {cluster}"),
        next: "use the certificates of that cluster, or another --data",
    })
}

/// Explains why a directory could not be created, in cases where the OS only reports that the path exists.
fn explain_create_error(path: &Path, error: io::Error) -> io::Error {
    match (fs::metadata(path), fs::read_link(path)) {
        (Ok(_), _) => io::Error::new(io::ErrorKind::NotADirectory, "a file has this name"),
        // The link target may be mounted later, so use an error kind that lets a supervisor retry.
        (Err(_), Ok(to)) => io::Error::other(format!("it is a link to {}, which does not exist", to.display())),
        _ => error,
    }
}

/// Acquires the data directory lock, retrying briefly. A process that only checks whether the directory is in use
/// releases the lock after a moment, whereas another agent holds it until it exits.
fn acquire_lock(lock: &File) -> Result<(), fs::TryLockError> {
    let started_at = Instant::now();
    loop {
        match lock.try_lock() {
            Err(fs::TryLockError::WouldBlock) if started_at.elapsed() < LOCK_TIMEOUT => {
                std::thread::sleep(LOCK_RETRY_INTERVAL)
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::wal::{Batch, Start};
    use quorate_raft::{HardState, LogIndex, Position, Term};
    use std::assert_matches;

    #[test]
    fn data_dir_keeps_node_id_and_is_locked_exclusively() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(dir.path()).unwrap();
        let node = first.node();
        assert_eq!(DataDir::open(dir.path()).unwrap_err().exit_code(), 75);
        drop(first);
        let again = DataDir::open(dir.path()).unwrap();
        assert_eq!(again.node(), node);
        let of_shards = [archive::SHARDS, archive::CATALOG, archive::CATALOG_COPY];
        of_shards.iter().for_each(|name| write(dir.path(), name, b"").unwrap());
        let left = again.archive("now").unwrap();
        assert!(left.join(NODE_KEY).exists() && of_shards.iter().all(|name| left.join(name).exists()));
        assert_ne!(DataDir::open(dir.path()).unwrap().node(), node, "who left comes back as a new node");
    }

    #[test]
    fn leave_interrupted_by_crash_is_completed_at_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let node = DataDir::open(dir.path()).unwrap().node();
        fs::create_dir(dir.path().join(LOG)).unwrap();
        write(dir.path(), LEFT, b"then").unwrap();
        assert_ne!(DataDir::open(dir.path()).unwrap().node(), node);
        assert!(
            dir.path().join("left-then").join(LOG).exists() && dir.path().join("left-then").join(NODE_KEY).exists()
        );
        assert!(!dir.path().join(LEFT).exists());
    }

    /// A vote cast just before the reset must carry over to the new log, so that the node cannot vote twice in one
    /// term.
    #[test]
    fn log_reset_requires_closed_writer_and_preserves_vote() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = ClusterId::random().unwrap();
        let position = Position { index: LogIndex(100), term: Term(3) };
        let reset = LogReset { log_id: [7; 16], start: Start { position, chain: 5, next_offset: 90 } };
        let data = DataDir::open(dir.path()).unwrap();
        let mut log = data.open_log(cluster, 1).unwrap();
        assert!(data.reset_log(&reset).is_err(), "the old log is still written");
        let voted = HardState { term: Term(9), vote: NodeId::new(5) };
        log.writer.write(&Batch { hard_state: Some(voted), ..Batch::default() }).unwrap();
        log.writer.set_has_shards().unwrap();
        drop(log);
        DataDir::open(dir.path()).unwrap().reset_log(&reset).unwrap();
        let new = DataDir::open(dir.path()).unwrap().open_log(cluster, 1).unwrap();
        assert_eq!((new.meta.hard_state, new.meta.start, new.meta.log_id), (voted, reset.start, Some(reset.log_id)));
        assert!(new.writer.has_shards());
    }

    /// A tool such as `quorate verify` eventually releases the lock, so the error is transient if a tool holds it.
    /// Another agent may hold the lock forever.
    #[test]
    fn lock_error_distinguishes_read_only_tool_from_agent() {
        let dir = tempfile::tempdir().unwrap();
        drop(DataDir::open(dir.path()).unwrap());
        let tool = File::open(dir.path().join(LOCK)).unwrap();
        tool.try_lock_shared().unwrap();
        let error = DataDir::open(dir.path()).unwrap_err();
        assert!(matches!(error, Error::BeingRead { .. }) && error.is_passing(), "{error}");
        drop(tool);
        let agent = DataDir::open(dir.path()).unwrap();
        assert_matches!(DataDir::open(dir.path()), Err(Error::InUse { .. }));
        drop(agent);
    }

    /// When it cannot create a directory, the OS reports only "File exists" for both a file and a dangling symlink. The
    /// agent's error must say which one it is.
    #[cfg(unix)]
    #[test]
    fn open_error_explains_that_path_is_a_file_or_dangling_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
        fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink(dir.path().join("disk/quorate"), &link).unwrap();
        let error = DataDir::open(&file).unwrap_err();
        assert!(error.exit_code() == 78 && error.to_string().contains("a file has this name"), "{error}");
        let error = DataDir::open(&link).unwrap_err();
        assert!(error.exit_code() == 1 && error.to_string().contains("disk/quorate, which does not exist"), "{error}");
        fs::create_dir_all(dir.path().join("disk/quorate")).unwrap();
        drop(DataDir::open(&link).unwrap());
    }

    #[test]
    fn log_without_node_key_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(LOG)).unwrap();
        assert_matches!(DataDir::open(dir.path()), Err(Error::Foreign { .. }));
    }
}
