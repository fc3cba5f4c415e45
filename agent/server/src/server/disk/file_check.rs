//! Checks periodically that the files of an open log still exist and have their lengths.
//!
//! A thousand idle logs must cost next to nothing, so a directory is listed only after its time of modification has
//! changed.

use super::checkpoints::Checkpoints;
use super::open_log::OpenLog;
use crate::server::data_dir::archive::NODE_KEY;
use crate::server::data_dir::keys::HeldNodeKey;
use quorate_protocol::log;
use quorate_raft::wal::{LengthCursor, OsDisk};
use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::time::{Duration, SystemTime};

/// The interval between two checks of a log.
pub(super) const INTERVAL: Duration = Duration::from_secs(15);

/// Where the files of a log are.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct LogPaths {
    pub(in crate::server) log: PathBuf,
    pub(in crate::server) checkpoints: PathBuf,
    /// The data directory that contains both.
    pub(in crate::server) data: PathBuf,
}

/// The checks of one log.
pub(super) struct FileCheck {
    log: Directory,
    checkpoints: Directory,
    data: PathBuf,
    /// The node key is checked together with the main log.
    node_key: Option<HeldNodeKey>,
    lengths: LengthCursor,
    store: Weak<Checkpoints>,
    /// Asks the writer to restore the deleted files that are still open.
    restore_files: Box<dyn Fn() + Send>,
}

impl FileCheck {
    pub(super) fn new(
        paths: LogPaths,
        node_key: Option<HeldNodeKey>,
        store: Weak<Checkpoints>,
        restore_files: Box<dyn Fn() + Send>,
    ) -> Self {
        let LogPaths { log, checkpoints, data } = paths;
        let (log, checkpoints) = (Directory::new(log), Directory::new(checkpoints));
        Self { log, checkpoints, data, node_key, lengths: LengthCursor::default(), store, restore_files }
    }

    /// Reports lost entries and checkpoints to the node, and has the writer restore the files that are still open.
    pub(super) fn run(&mut self, log: &OpenLog) {
        if self.node_key.as_ref().is_some_and(HeldNodeKey::is_deleted) {
            (self.restore_files)();
        }
        log.reader.check_lengths(&mut self.lengths);
        if self.log.may_have_changed(&self.data) {
            match log.reader.check_names() {
                Ok(false) => {}
                Ok(true) => {
                    self.log.forget();
                    (self.restore_files)();
                }
                Err(error) => log::warn!("cannot look for deleted files of the log: {error}"),
            }
        }
        log.report_damage();
        if self.checkpoints.may_have_changed(&self.data) {
            self.store.upgrade().inspect(|store| store.report_deleted());
        }
    }
}

/// A directory, with the times of modification that the last two checks have seen.
#[derive(Debug)]
struct Directory {
    path: PathBuf,
    seen: [Option<SystemTime>; 2],
}

impl Directory {
    fn new(path: PathBuf) -> Self {
        Self { path, seen: [None; 2] }
    }

    /// Returns whether a file may have been deleted since the last call. Creates the directory if it was deleted.
    fn may_have_changed(&mut self, data: &Path) -> bool {
        let modified = std::fs::metadata(&self.path).and_then(|metadata| metadata.modified()).ok();
        // Without its node key, the whole data directory was moved or wiped. A part of it would keep the next agent from
        // starting.
        if modified.is_none() && data.join(NODE_KEY).exists() {
            // If this fails, so does the restoration of the files, which is reported.
            let _ = OsDisk::open(&self.path);
        }
        // The times are coarse, so a change just after a check can leave the time as that check saw it.
        let is_unchanged = modified.is_some() && self.seen == [modified; 2];
        self.seen = [self.seen[1], modified];
        !is_unchanged
    }

    /// Makes the next check list the directory.
    fn forget(&mut self) {
        self.seen = [None; 2];
    }
}
