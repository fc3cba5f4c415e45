//! Opens a log on a machine's disk, and checks that all its durable data was recovered.
//!
//! Handling corruption is left to the log and the node.

use super::bootstrap_file;
use super::exit_reason::ExitReason;
use super::logs::{OpenLog, StoredLog};
use super::plan::Knobs;
use super::replay::{ReplayState, configuration};
use crate::checkpoint::{Checkpoint, Store};
use crate::start::RecoveredStorage;
use quorate_raft::LogIndex;
use quorate_raft::wal::{self, DamagedRange, Disk, Entry, Meta, Queue, Reader, Start, Writer};
use std::sync::Arc;

/// The simulator's part of a recovered log, while the node is restored from the rest.
pub(super) struct CheckedLog {
    epoch: u64,
    entries: Vec<Entry>,
    damaged: Vec<DamagedRange>,
    store: Store,
    replayed: ReplayState,
    resumed_at: u64,
    skipped_checkpoints: usize,
}

impl CheckedLog {
    pub(super) fn with_handles(self, writer: Writer, reader: Reader) -> OpenLog {
        let Self { epoch, entries, damaged, store, replayed, resumed_at, skipped_checkpoints } = self;
        OpenLog {
            epoch,
            repairer: writer.repairer(),
            writer,
            reader,
            published: Arc::default(),
            queue: Queue::default(),
            waits_for_space: false,
            retry_scheduled: false,
            reported_space: None,
            syncing: None,
            earlier_hard_state: None,
            written: Vec::new(),
            on_disk: entries.clone(),
            entries,
            damaged,
            store,
            replayed,
            saving: None,
            resumed_at,
            skipped_checkpoints,
        }
    }
}

/// Returns the options for opening a log during the process run that follows `start_count` earlier ones.
pub(super) fn wal_options(knobs: &Knobs, seed: u64, start_count: u64) -> wal::Options {
    wal::Options {
        segment_bytes: knobs.segment_bytes,
        prepare_bytes: 4 << 10,
        index_every_bytes: 1 << 10,
        seed,
        // Alternate between boots that verify the whole log and boots that read only as much of it as necessary.
        verify_at_open_bytes: if start_count.is_multiple_of(2) { u64::MAX } else { 0 },
    }
}

impl StoredLog {
    /// Opens the log in `folder`, and loads its checkpoint. `corrupted` is whether a fault has destroyed durable data.
    pub(super) fn recover(
        &mut self,
        folder: &Arc<dyn Disk>,
        options: wal::Options,
        corrupted: bool,
    ) -> Result<(RecoveredStorage, CheckedLog), ExitReason> {
        let opened = wal::open(folder.clone(), options).map_err(ExitReason::Log)?;
        let entries = self.verify_recovery(&opened, corrupted)?;
        let store = Store::new(folder.clone());
        let found = RecoveredStorage::read(opened, Ok(&store)).map_err(ExitReason::Log)?;
        let (opened, checkpoints) = (&found.opened, &found.checkpoints);
        let mut replayed = ReplayState::default();
        let checkpoint_index = checkpoints.checkpoint.as_ref().map_or(LogIndex::ZERO, Checkpoint::index);
        if let Some(checkpoint) = checkpoints.checkpoint.as_ref().filter(|c| c.index().0 <= entries.len() as u64) {
            replayed.advance(&entries, checkpoint_index.0);
            if let Some(part) = replayed.differs(checkpoint) {
                return Err(ExitReason::WrongCheckpoint(format!(
                    "the checkpoint of entry {checkpoint_index} differs from a replay in {part}"
                )));
            }
        }
        let checked = CheckedLog {
            epoch: opened.meta.boot_epoch,
            entries,
            damaged: opened.reader.damaged(),
            store,
            replayed,
            resumed_at: checkpoint_index.0,
            skipped_checkpoints: checkpoints.passed_over.len(),
        };
        Ok((found, checked))
    }

    /// Checks that no durable data is missing after a restart, and returns the log's entries. Opening the log also
    /// syncs the log, so all recovered entries count as durable from now on.
    fn verify_recovery(&mut self, opened: &wal::Opened, corrupted: bool) -> Result<Vec<Entry>, ExitReason> {
        let entries = self.read_all(&opened.meta, &opened.reader)?;
        // If recovery reports that the end of the log may be damaged, the log is allowed to be shorter than before.
        // Then only the recovered entries are compared.
        let checked_len = if opened.recovered.suspect.is_some() { entries.len() } else { usize::MAX };
        for (at, (_, chain)) in self.durable.log.iter().enumerate().take(checked_len).filter(|_| !corrupted) {
            if entries.get(at).is_none_or(|e| e.header().chain != *chain) {
                return Err(ExitReason::DataLost(format!(
                    "entry {} was durable, but is missing after a restart",
                    at + 1
                )));
            }
        }
        if opened.meta.hard_state.term < self.durable.hard_state.term && !corrupted {
            return Err(ExitReason::DataLost("a durable term is missing after a restart".into()));
        }
        self.durable.log = entries.iter().map(|e| (e.header().term, e.header().chain)).collect();
        if opened.meta.boot_epoch <= self.durable.boot_epoch {
            return Err(ExitReason::DataLost(format!("two starts have the boot epoch {}", opened.meta.boot_epoch)));
        }
        let (had, has) = (self.durable.hard_state, opened.meta.hard_state);
        if had.term == has.term && had.vote.is_some() && had.vote != has.vote && !corrupted {
            return Err(ExitReason::DataLost("a durable vote is missing after a restart".into()));
        }
        self.durable.boot_epoch = opened.meta.boot_epoch;
        self.durable.hard_state = opened.meta.hard_state;
        self.configurations = entries.iter().filter_map(|e| Some((e.header().index.0, configuration(e)?))).collect();
        Ok(entries)
    }

    /// Returns all entries of the log. Unreadable and trimmed entries are taken from the copies that the simulator has
    /// archived.
    fn read_all(&self, meta: &Meta, reader: &Reader) -> Result<Vec<Entry>, ExitReason> {
        let trimmed = meta.start.position.index.0 as usize;
        let mut recovered: Vec<Entry> = self.archive.iter().take(trimmed).cloned().collect();
        if recovered.last().map_or(wal::CHAIN_GENESIS, |last| last.header().chain) != meta.start.chain {
            return Err(ExitReason::DataLost(format!("the log starts after entry {trimmed}, which was never written")));
        }
        loop {
            let next = LogIndex(recovered.len() as u64 + 1);
            let (first, last) = match reader.read(next, LogIndex(u64::MAX - 1), usize::MAX) {
                Ok(entries) if entries.is_empty() => return Ok(recovered),
                Ok(entries) => {
                    recovered.extend(entries);
                    continue;
                }
                Err(wal::Error::Corrupt { entries: Some(range), .. }) => range,
                Err(error) => return Err(ExitReason::Log(error)),
            };
            for index in first.0.max(next.0)..=last.0 {
                let at = index as usize - 1;
                // Starting a new segment syncs the previous one without notifying the simulator, so more entries may be
                // durable than the simulator knows.
                let unknown = index > self.durable.log.len() as u64;
                let holds = |entry: &&Entry| unknown || self.durable.holds(index, entry.header().chain);
                let archived = self.archive.get(at).filter(holds);
                let entry = archived
                    .ok_or_else(|| ExitReason::DataLost(format!("entry {index} is corrupt and was never durable")))?;
                recovered.push(entry.clone());
            }
        }
    }

    /// Starts a log reset. This performs the server's steps in `server/data_dir/mod.rs`, up to writing the marker file
    /// that records the pending reset. `archive` has the entries up to `start`.
    pub(super) fn start_reset(
        &mut self,
        folder: &dyn Disk,
        (log_id, start): ([u8; 16], Start),
        archive: Vec<Entry>,
    ) -> Result<(), wal::Error> {
        self.pending_reset = Some(wal::peek(folder)?.after_reset(log_id, start));
        self.durable.log = archive.iter().map(|entry| (entry.header().term, entry.header().chain)).collect();
        self.configurations =
            archive.iter().filter_map(|entry| Some((entry.header().index.0, configuration(entry)?))).collect();
        self.archive = archive;
        Ok(())
    }

    /// Completes a pending log reset by replacing the old log with the new one.
    pub(super) fn finish_reset(&mut self, folder: &Arc<dyn Disk>) -> Result<(), wal::Error> {
        let Some(meta) = self.pending_reset else { return Ok(()) };
        let failed = |action, file: &str| {
            let file = file.to_owned();
            move |source| wal::Error::Io { action, file, source }
        };
        for name in folder.list().map_err(failed("list", "the data directory"))? {
            if name != bootstrap_file::NAME {
                folder.remove(&name).map_err(failed("remove", &name))?;
            }
        }
        wal::create(folder, meta)?;
        self.pending_reset = None;
        Ok(())
    }
}
