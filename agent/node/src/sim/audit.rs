//! Checks that data is really in synced sectors once a process has been notified that the data is durable.
//!
//! The check uses a disk image without any unsynced writes, and does not modify the disk.

use super::invariant::Invariant;
use super::logs::{Durable, LogName};
use super::shard_files;
use super::world::World;
use quorate_raft::LogIndex;
use quorate_raft::wal::{self, Disk};
use std::sync::Arc;

impl World {
    /// Simulates a worst-case power loss on a copy of the disk and checks that the durable data of all logs survives.
    pub(super) fn audit(&mut self, machine: usize) {
        let m = &self.machines[machine];
        // Skip the logs whose synced data was destroyed or discarded on purpose.
        if m.corrupted {
            return;
        }
        let image = m.disk.fork();
        image.heal();
        image.crash_keeping(|_| false);
        let shards = m.shards.iter().filter(|(key, folder)| folder.was_opened && shard_files::exists(&m.disk, **key));
        let shards = shards.map(|(key, folder)| (LogName::Shard(*key), &folder.log));
        for (log, stored) in shards.chain([(LogName::Main, &m.main)]).filter(|(_, s)| s.pending_reset.is_none()) {
            let name = log.on(machine);
            let what = match first_lost(log.folder(&image), &stored.durable) {
                Ok(None) => continue,
                Ok(Some(what)) => format!("{what} counts as durable on the disk of {name}, but was never synced"),
                Err(error) => format!("the disk of {name} would not open after a power loss now: {error}"),
            };
            self.checker.report_violation(Invariant::SyncedIsSynced, what);
        }
    }
}

/// Names the first part of `durable` that the log in `folder` lacks, if any.
fn first_lost(folder: Arc<dyn Disk>, durable: &Durable) -> Result<Option<String>, wal::Error> {
    if !wal::exists(&folder)? && durable.log.is_empty() {
        return Ok(None);
    }
    let opened = wal::open(folder, wal::Options::default())?;
    let trimmed = opened.meta.start.position.index;
    let entries = opened.reader.read(trimmed.next(), LogIndex(u64::MAX - 1), usize::MAX)?;
    let differs = |(at, (_, chain)): &(usize, &(_, u64))| entries.get(*at).map(|e| e.header().chain) != Some(*chain);
    let retained = durable.log.iter().skip(trimmed.0 as usize);
    let entry = retained.enumerate().find(differs).map(|(at, _)| trimmed.0 as usize + at + 1);
    let term = opened.meta.hard_state.term < durable.hard_state.term;
    Ok(entry.map(|index| format!("entry {index}")).or(term.then(|| "the term".to_owned())))
}
