//! The checkpoint thread: saves this agent's checkpoints, and reads and validates snapshots that members transfer to
//! each other.
//!
//! A large state takes seconds to process, so log reads and writes never wait for this thread.

use super::open_log::OpenLog;
use super::pace::RateLimiter;
use quorate_node::checkpoint::{Checkpoint, RejectedCheckpoint, Store, check, read_range};
use quorate_node::node::StorageInput;
use quorate_protocol::log;
use quorate_raft::LogIndex;
use quorate_raft::wal::File;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak, mpsc};
use std::time::{Duration, Instant};

pub(in crate::server) enum CheckpointCommand {
    /// Saves a checkpoint.
    Save(Box<Checkpoint>),
    /// Reads a chunk of a stored checkpoint for another member.
    Read { token: u64, index: LogIndex, at: u64, bytes_max: usize },
    /// Decodes and validates a snapshot received from another member.
    Validate { id: u64, bytes: Vec<u8> },
    /// Renames the stored checkpoints to `.broken`, so that they are never loaded. Used when they are invalid.
    Discard,
    /// Records whether a majority has confirmed the received snapshot.
    SetConfirmed { is_confirmed: bool },
}

/// Interval at which all stored checkpoints are scrubbed for corruption.
const SCRUB_INTERVAL: Duration = Duration::from_hours(24);
/// A checkpoint file stays open during a snapshot transfer, and is closed after no member has read it for this long.
/// Otherwise removing the file would not free its space.
const TRANSFER_IDLE_TIMEOUT: Duration = Duration::from_mins(2);
/// The shortest interval between two passes over the checkpoints of all logs.
const MAINTENANCE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The stored checkpoints of one log.
pub(super) struct Checkpoints {
    log: Arc<OpenLog>,
    store: Result<Store, String>,
    activity: Mutex<Activity>,
    /// The checkpoints that were on the disk after the last change. Locked during each change.
    expected: Mutex<Vec<LogIndex>>,
}

impl fmt::Debug for Checkpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checkpoints").finish_non_exhaustive()
    }
}

struct Activity {
    scrubbed_at: Instant,
    /// The files stay open during a transfer, because newer checkpoints may replace them in the meantime.
    open_transfers: BTreeMap<LogIndex, (Arc<dyn File>, Instant)>,
}

pub(super) enum CheckpointJob {
    /// Includes these checkpoints in the periodic maintenance.
    Maintain(Weak<Checkpoints>),
    Execute(Arc<Checkpoints>, CheckpointCommand),
}

/// Executes jobs until the channel closes. `pace` limits the rate of snapshot reads for other members, and `scrubs`
/// enables periodic scrubbing.
pub(super) fn serve(jobs: &mpsc::Receiver<CheckpointJob>, pace: &RateLimiter, scrubs: bool) {
    let mut maintained: Vec<Weak<Checkpoints>> = Vec::new();
    let mut maintained_at = Instant::now();
    loop {
        if maintained_at.elapsed() >= MAINTENANCE_INTERVAL_MIN {
            maintained.retain(|checkpoints| checkpoints.strong_count() > 0);
            maintained.iter().filter_map(Weak::upgrade).for_each(|checkpoints| checkpoints.maintain(scrubs));
            maintained_at = Instant::now();
        }
        match jobs.recv_timeout(TRANSFER_IDLE_TIMEOUT) {
            Ok(CheckpointJob::Maintain(checkpoints)) => maintained.push(checkpoints),
            Ok(CheckpointJob::Execute(checkpoints, command)) => {
                let Some(event) = checkpoints.log.with_files(|| checkpoints.execute(command)).flatten() else {
                    continue;
                };
                let sent_bytes = match &event {
                    StorageInput::StateRead { found: Some((_, bytes)), .. } => bytes.len() as u64,
                    _ => 0,
                };
                checkpoints.log.done.input(event);
                if sent_bytes > 0 {
                    pace.record_and_wait(sent_bytes);
                }
            }
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            Err(mpsc::RecvTimeoutError::Disconnected) => return,
        }
    }
}

impl Checkpoints {
    pub(super) fn new(log: Arc<OpenLog>, store: Result<Store, String>) -> Self {
        Self {
            log,
            expected: Mutex::new(list(&store)),
            store,
            activity: Mutex::new(Activity { scrubbed_at: Instant::now(), open_transfers: BTreeMap::new() }),
        }
    }

    fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `change`, which may add or remove checkpoints.
    fn change<T>(&self, change: impl FnOnce() -> T) -> T {
        let mut expected = self.expected.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change();
        *expected = list(&self.store);
        result
    }

    /// Reports the checkpoints that another program has deleted, so that the node saves a new one.
    pub(super) fn report_deleted(&self) {
        // A change in progress replaces what was deleted.
        let Ok(mut expected) = self.expected.try_lock() else { return };
        let kept = list(&self.store);
        let missing = |index: &LogIndex| RejectedCheckpoint { name: index.to_string(), why: "it was deleted".into() };
        let damaged: Vec<_> = expected.iter().filter(|index| !kept.contains(index)).map(missing).collect();
        expected.clone_from(&kept);
        if !damaged.is_empty() {
            self.log.done.input(StorageInput::StatesDamaged { kept, damaged });
        }
    }

    /// Closes the files of idle transfers, and scrubs the checkpoints if that is due.
    fn maintain(&self, scrubs: bool) {
        let mut activity = self.activity();
        activity.open_transfers.retain(|_, (_, read_at)| read_at.elapsed() < TRANSFER_IDLE_TIMEOUT);
        if scrubs && activity.scrubbed_at.elapsed() >= SCRUB_INTERVAL {
            activity.scrubbed_at = Instant::now();
            let scrub = || self.change(|| self.store.as_ref().ok().and_then(scrub));
            if let Some(event) = self.log.with_files(scrub).flatten() {
                self.log.done.input(event);
            }
        }
    }

    /// Executes a command, and returns its result if the node expects one.
    fn execute(&self, command: CheckpointCommand) -> Option<StorageInput> {
        let store = self.store.as_ref().map_err(Clone::clone);
        match command {
            CheckpointCommand::Save(checkpoint) => {
                let result = store.and_then(|store| {
                    self.change(|| store.save(&checkpoint)).map_err(|save_error| save_error.to_string())
                });
                if let Ok(written) = result {
                    log::debug!("wrote the checkpoint of entry {}, {} bytes", checkpoint.index(), written.bytes);
                }
                Some(StorageInput::Checkpointed { index: checkpoint.index(), result })
            }
            CheckpointCommand::Read { token, index, at, bytes_max } => {
                let open_transfers = &mut self.activity().open_transfers;
                let file =
                    open_transfers.remove(&index).map(|(file, _)| file).or_else(|| store.ok()?.open(index).ok()?);
                let chunk = file.as_ref().and_then(|file| read_range(file.as_ref(), at, bytes_max).ok());
                // A thousand shards may each have a transfer, so the last chunk closes the file.
                let has_more = chunk.as_ref().is_some_and(|(len, bytes)| at + (bytes.len() as u64) < *len);
                open_transfers.extend(file.filter(|_| has_more).map(|file| (index, (file, Instant::now()))));
                Some(StorageInput::StateRead { token, found: chunk })
            }
            CheckpointCommand::Validate { id, bytes } => Some(StorageInput::StateChecked { id, result: check(&bytes) }),
            CheckpointCommand::SetConfirmed { is_confirmed } => {
                if let Err(error) =
                    store.and_then(|store| store.set_confirmed(is_confirmed).map_err(|error| error.to_string()))
                {
                    log::warn!("cannot record whether the copied state is confirmed: {error}; check the disk");
                }
                None
            }
            CheckpointCommand::Discard => {
                if let Err(error) =
                    store.and_then(|store| self.change(|| store.set_aside()).map_err(|error| error.to_string()))
                {
                    log::error!("cannot archive the checkpoints: {error}; remove them before the next start");
                }
                None
            }
        }
    }
}

fn list(store: &Result<Store, String>) -> Vec<LogIndex> {
    store.as_ref().ok().and_then(|store| store.list().ok()).unwrap_or_default()
}

/// Scrubs the stored checkpoints, and returns a report if any are corrupt.
fn scrub(store: &Store) -> Option<StorageInput> {
    match store.scrub() {
        Ok((_, damaged)) if damaged.is_empty() => None,
        Ok((intact, damaged)) => Some(StorageInput::StatesDamaged { kept: intact, damaged }),
        Err(error) => {
            log::warn!("cannot read the checkpoints to look for damage: {error}");
            None
        }
    }
}
