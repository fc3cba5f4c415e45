//! Operations on a folder that holds `log/`, `checkpoints/` and `streams/`: the data directory itself for the main log,
//! or the folder of a shard.

use super::archive::{BEGUN, CHECKPOINTS, LOG, LOG_RESET_STAGING, STREAMS, finish_log_reset, remove_dir};
use super::files::{at, write};
use crate::server::disk::file_check::LogPaths;
use crate::server::disk::index::{BLOCK_BYTES, StreamIndex};
use crate::server::error::Error;
use quorate_node::checkpoint::{RejectedCheckpoint, Store};
use quorate_node::node::LogReset;
use quorate_node::start::RecoveredStorage;
use quorate_raft::wal::{self, Disk, OsDisk, Start};
use std::path::Path;
use std::sync::Arc;

/// Returns the options for a log on `disk`. `seed` must be random.
pub(super) fn wal_options(disk: &dyn Disk, seed: u64) -> wal::Options {
    let mut options = wal::Options { seed, ..wal::Options::default() };
    // A trim frees space only by deleting whole segment files, so keep the segments small enough that several fit on a
    // small file system.
    if let Ok(space) = disk.space() {
        options.segment_bytes = options.segment_bytes.min((space.total / 8).max(options.prepare_bytes));
    }
    options
}

/// Opens the checkpoint store, or returns the reason why it is unavailable.
pub(in crate::server) fn checkpoint_store(folder: &Path) -> Result<Store, RejectedCheckpoint> {
    let path = folder.join(CHECKPOINTS);
    OsDisk::open(&path).map(|disk| Store::new(Arc::new(disk))).map_err(|error| RejectedCheckpoint {
        name: path.display().to_string(),
        why: format!("cannot open the checkpoint directory {}: {error}", path.display()),
    })
}

/// Returns the paths of the log in `folder`, which belongs to the data directory `data`.
pub(in crate::server) fn paths(data: &Path, folder: &Path) -> LogPaths {
    LogPaths { log: folder.join(LOG), checkpoints: folder.join(CHECKPOINTS), data: data.into() }
}

pub(in crate::server) fn stream_index(folder: &Path) -> StreamIndex {
    StreamIndex::open(folder.join(STREAMS), BLOCK_BYTES)
}

/// Fails if the state or the end of the log is lost, and no other member has a copy. Otherwise returns whether this node
/// is the log's only member.
///
/// The log entries that list the members may themselves be corrupt. `seems_alone` decides in that case.
pub(super) fn refuse_lost_state(
    folder: &Path,
    persisted: &RecoveredStorage,
    seems_alone: impl FnOnce() -> bool,
) -> Result<bool, Error> {
    let RecoveredStorage { opened, checkpoints, control, .. } = persisted;
    let begun = checkpoints.checkpoint.as_ref().map(|checkpoint| &checkpoint.configuration.1);
    let others = quorate_node::node::others_in(begun, control, opened.meta.node);
    let is_alone = others.map_or_else(seems_alone, |(members, _)| members == 0);
    let lacks_state = checkpoints.checkpoint.is_none() && opened.meta.start != Start::default();
    if lacks_state && others.is_some_and(|(members, _)| members == 0) {
        let why = checkpoints.passed_over.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        let why = if why.is_empty() { "there is none".to_owned() } else { why };
        return Err(Error::StateLost { path: folder.into(), why });
    }
    let is_sole_voter = is_alone || others.is_some_and(|(_, voters)| voters == 0);
    if let Some(tail) = opened.recovered.suspect_tail.as_ref().filter(|_| is_sole_voter) {
        return Err(Error::Unrepairable {
            path: folder.join(LOG),
            file: tail.file.clone(),
            offset: tail.at,
            what: tail.what.clone(),
            first: opened.recovered.last.map_or(1, |last| last.index.0 + 1),
            last: tail.up_to.index.0,
        });
    }
    Ok(is_alone)
}

/// Replaces the log with an empty one that starts at a snapshot.
///
/// The node's identity, term and vote are preserved. The term and vote are copied from the old log, which is up to date
/// because it is closed.
pub(super) fn reset(folder: &Path, reset: &LogReset) -> Result<(), Error> {
    let (log, staged) = (folder.join(LOG), folder.join(LOG_RESET_STAGING));
    let old_disk = OsDisk::open_read_only(&log).map_err(at("open", &log))?;
    let old = wal::peek_at_rest(&old_disk).map_err(|error| Error::from_wal(&log, error))?;
    let has_shards = wal::peek_has_shards(&old_disk).map_err(|error| Error::from_wal(&log, error))?;
    remove_dir(&staged)?;
    let disk = OsDisk::open(&staged).map_err(at("open", &staged))?;
    // The data directory lock already excludes other processes.
    let disk: Arc<dyn Disk> = Arc::new(disk.guarded_otherwise());
    let meta = old.after_reset(reset.log_id, reset.start);
    wal::create_marked(&disk, meta, has_shards).map_err(|error| Error::from_wal(&staged, error))?;
    write(folder, BEGUN, b"")?;
    finish_log_reset(folder)
}
