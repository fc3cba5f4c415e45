//! Writes one log with group commit. The main log has a thread of its own, and the shards share a `pool`.

use super::completion::DiskEvent;
use super::fatal::fatal;
use super::open_log::OpenLog;
use super::space::{self, SpaceMonitor};
use super::workers::{JobQueue, Pace, Workers};
use super::{segment_removal, segment_repair};
use crate::server::data_dir::keys::HeldNodeKey;
use quorate_node::machine::internal_command::is_carry;
use quorate_node::node::{RepairFailed, StorageInput};
use quorate_protocol::log;
use quorate_raft::wal::{Batch, Error, Options, Proven, Queue, Start, WriteBlocked, Writer};
use quorate_raft::{HardState, PersistTicket};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{RecvTimeoutError, TryRecvError};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// Maximum number of writes that share one fsync.
const GROUP_MAX: usize = 1024;
/// After this long without writes, the log makes an extra write to record how far it is durable. The delay is long
/// enough that a busy log never makes this extra write.
const IDLE: Duration = Duration::from_millis(100);
/// A load that is spread over many shards writes to each of them rarely. Their delay therefore grows with their number,
/// or the extra write, which costs more than a sync, would follow most writes.
const IDLE_PER_REPLICA: Duration = Duration::from_millis(20);
const IDLE_MAX: Duration = Duration::from_secs(5);
/// Delay between retries of a write that failed because the disk is full.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A log write can be blocked by an unreadable entry. The write waits this long for that entry's repair, and then the
/// agent aborts. Aborting is safe, because the next start reads every entry that Raft might still truncate. The agent
/// therefore detects the corruption before it follows a leader.
const REPAIR_TIMEOUT: Duration = Duration::from_mins(1);
/// Minimum interval between two reports of a shard's size.
const SIZE_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The least number of segments that fit into a replica's even share of the disk. Retention deletes only whole segments,
/// so the expired records of all shards take at most a sixteenth of the disk.
const SEGMENTS_PER_REPLICA: u64 = 16;

/// A write to be made durable.
#[derive(Debug)]
pub(in crate::server) struct WriteJob {
    pub(in crate::server) ticket: PersistTicket,
    pub(in crate::server) batch: Batch,
}

#[derive(Debug)]
pub(super) enum WriterCommand {
    Write(WriteJob),
    /// Closes the active segment so that it can be repaired.
    EndSegment {
        done: mpsc::Sender<Result<(), RepairFailed>>,
    },
    /// Makes the next write start a segment.
    BeginSegment,
    /// Makes each checkpoint marker of the next write start a segment.
    BeginSegmentsAtMarkers,
    /// Finds the segments whose records all precede this offset.
    FindErasable {
        first: u64,
    },
    /// Restores the files that were deleted while they were open.
    RestoreFiles,
    /// Installs a repaired segment that has been verified.
    InstallRepair {
        id: u64,
        verified: Proven,
    },
    /// Advances the log start.
    AdvanceStart(Start),
    /// Marks the log as unreadable by older versions.
    ForbidOlderVersions,
    /// Marks the log as that of an agent with a catalog of shards.
    SetHasShards {
        done: mpsc::Sender<()>,
    },
    /// Closes the log, although handles to it remain.
    Close,
}

/// What a writer needs after a [`LogWriter::step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Another step, because more commands may be queued.
    Step,
    /// A step when a command arrives, or at its [`deadline`](LogWriter::deadline).
    Wait,
    /// A call of [`LogWriter::close`].
    Close,
    /// Nothing, because the log has refused a write. Later writes would leave a gap.
    Stop,
}

/// The writing side of an open log.
pub(super) struct LogWriter {
    writer: Writer,
    /// The shard's number, or `None` for the main log.
    shard: Option<u32>,
    commands: mpsc::Receiver<WriterCommand>,
    queue: Queue,
    log: Arc<OpenLog>,
    pace: Arc<Pace>,
    space: Arc<SpaceMonitor>,
    /// Bytes of entries queued since the last fsync.
    unsynced: u64,
    /// Whether an entry of a base was written.
    has_base: bool,
    /// The queue of the thread that removes obsolete log files.
    removals: JobQueue,
    /// When to retry the first queued write, if it is blocked.
    retry_at: Option<Instant>,
    /// The time since which the first queued write has been waiting for the repair of a corrupt entry. Not set while
    /// the write waits for free space.
    awaiting_repair_since: Option<Instant>,
    /// When the log counts as idle, unless it already does.
    idle_at: Option<Instant>,
    /// Whether a write was waiting for space at the last report.
    reported_waits: Option<bool>,
    /// For a shard, the last reported size and the earliest time for the next report.
    size: Option<(u64, Instant)>,
    /// For the main log, the key that is restored together with its files.
    node_key: Option<HeldNodeKey>,
    /// Dropped after the log's files, which ends a wait for the [`Ended`] of this writer.
    _running: mpsc::Sender<()>,
}

/// Waits for the end of a [`LogWriter`].
#[derive(Debug)]
pub(in crate::server) struct Ended(mpsc::Receiver<()>);

impl Ended {
    /// Blocks until the writer has closed its files.
    pub(super) fn wait(self) {
        let _ = self.0.recv();
    }
}

impl LogWriter {
    pub(super) fn new(
        writer: Writer,
        shard: Option<u32>,
        log: Arc<OpenLog>,
        workers: &Workers,
        space: Arc<SpaceMonitor>,
        node_key: Option<HeldNodeKey>,
    ) -> (Self, mpsc::Sender<WriterCommand>, Ended) {
        let (sender, commands) = mpsc::channel();
        let (running, ended) = mpsc::channel();
        let writer = Self {
            writer,
            shard,
            commands,
            queue: Queue::default(),
            log,
            pace: Arc::clone(&workers.pace),
            space,
            unsynced: 0,
            has_base: false,
            removals: workers.removals.clone(),
            retry_at: None,
            awaiting_repair_since: None,
            idle_at: None,
            reported_waits: None,
            size: shard.map(|_| (0, Instant::now())),
            node_key,
            _running: running,
        };
        (writer, sender, Ended(ended))
    }

    /// Writes the log on the calling thread until it is closed.
    pub(super) fn run(mut self) {
        self.report_space();
        loop {
            let timeout = self.deadline().map(|at| at.saturating_duration_since(Instant::now()));
            let received = self.commands.recv_timeout(timeout.unwrap_or(space::IDLE_CHECK_INTERVAL));
            let received = received.map_err(|error| match error {
                RecvTimeoutError::Timeout => TryRecvError::Empty,
                RecvTimeoutError::Disconnected => TryRecvError::Disconnected,
            });
            match self.step_with(received) {
                Next::Wait if timeout.is_none() && self.deadline().is_none() => self.space.maintain_reserve(),
                Next::Step | Next::Wait => {}
                Next::Close => return self.close(),
                Next::Stop => return,
            }
        }
    }

    /// Performs at most one group commit, and the work that is due. Never waits for a command or for free space.
    pub(super) fn step(&mut self) -> Next {
        self.step_with(self.commands.try_recv())
    }

    /// Returns when the next step is due if no command arrives.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let size = self.size.filter(|(reported, _)| *reported != self.log.reader.bytes_on_disk());
        [self.retry_at.or(self.idle_at), size.map(|(_, not_before)| not_before)].into_iter().flatten().min()
    }

    /// Closes the log. That shows the next start that all writes were durable, so any damage found then is corruption
    /// and not an interrupted write. If closing fails, the next start recovers as after a crash.
    pub(super) fn close(mut self) {
        // A file that was deleted since the last check would be lost for good.
        if self.log.reader.check_names().unwrap_or(false) || self.node_key.as_ref().is_some_and(HeldNodeKey::is_deleted)
        {
            self.restore_files();
        }
        if let Err(error) = self.writer.close() {
            log::warn!("the log could not be closed: {error}");
        }
    }

    fn step_with(&mut self, received: Result<WriterCommand, TryRecvError>) -> Next {
        let next = match received {
            // Writes still waiting for free space were never acknowledged, so they can be dropped at shutdown.
            Err(TryRecvError::Disconnected) => return Next::Close,
            Err(TryRecvError::Empty) if self.queue.is_empty() => {
                if self.idle_at.take_if(|at| *at <= Instant::now()).is_some() {
                    self.writer.mark_idle();
                }
                Next::Wait
            }
            received => self.write_group(received.ok()),
        };
        self.report_space();
        self.report_size();
        next
    }

    /// Writes the batches that have arrived with one fsync, and executes the maintenance command that follows them.
    fn write_group(&mut self, mut received: Option<WriterCommand>) -> Next {
        let mut count = 0;
        while let Some(WriterCommand::Write(job)) = received.take_if(|it| matches!(it, WriterCommand::Write(_))) {
            self.push(job);
            count += 1;
            received = if count < GROUP_MAX { self.commands.try_recv().ok() } else { None };
        }
        if let Err(why) = self.flush() {
            self.log.done.input(StorageInput::WriteRefused { why });
            return Next::Stop;
        }
        self.idle_at = Some(Instant::now() + self.idle_delay());
        match received {
            Some(WriterCommand::Close) => Next::Close,
            Some(command) => {
                self.handle_maintenance(command);
                Next::Step
            }
            None if count == GROUP_MAX => Next::Step,
            None if self.retry_at.is_some() && self.log.is_stopping() => Next::Close,
            None => Next::Wait,
        }
    }

    /// Returns the time without writes after which the log counts as idle.
    fn idle_delay(&self) -> Duration {
        let replicas = self.shard.map_or(0, |_| self.pace.replicas.load(Ordering::Relaxed));
        IDLE_PER_REPLICA.saturating_mul(u32::try_from(replicas).unwrap_or(u32::MAX)).clamp(IDLE, IDLE_MAX)
    }

    fn push(&mut self, WriteJob { ticket, batch }: WriteJob) {
        for entry in &batch.append {
            // A base does not count as growth, because that would raise its own rate limit.
            if is_carry(entry) {
                self.has_base = true;
            } else {
                self.unsynced += entry.bytes().len() as u64;
            }
        }
        self.queue.push(ticket, batch);
    }

    /// Writes and fsyncs the queued batches. If the batches are blocked, writes only their Raft term and vote, so that
    /// the node can still vote. Returns the reason if the log rejects a write.
    fn flush(&mut self) -> Result<(), String> {
        if self.retry_at.is_none_or(|at| at <= Instant::now()) {
            return self.write();
        }
        match self.queue.overtake(&mut self.writer) {
            Ok(ahead) => self.report_hard_state(ahead),
            Err(error) => fatal("write term and vote", &error),
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), String> {
        let (waited, awaiting_repair_since) = (self.retry_at.take().is_some(), self.awaiting_repair_since.take());
        let group = self.queue.write_group(&mut self.writer);
        if let Some(WriteBlocked::Failed(error)) = &group.held {
            fatal("write the log", error);
        }
        if let Some(shard) = self.shard.filter(|_| self.queue.take_missed_segment()) {
            log::warn!(
                "the disk is full, so the next round of compaction may leave replaced records of shard {shard} on it; \
                 to erase them, free space and run `quorate topic compact` once more"
            );
        }
        // If a write is blocked or rejected, sync the writes before it now, so that they do not have to wait.
        self.make_durable(group.newest());
        self.report_hard_state(group.ahead);
        let (mut damage_may_have_changed, mut refused) = (group.has_truncated(), None);
        match group.held {
            Some(WriteBlocked::NoSpace(error)) => {
                if !waited {
                    log::error!("{error}; the agent retries until the write succeeds, and can vote meanwhile");
                }
                self.retry_at = Some(Instant::now() + DISK_FULL_RETRY_INTERVAL);
            }
            Some(WriteBlocked::Unreadable(error)) => {
                let since = awaiting_repair_since.unwrap_or_else(Instant::now);
                if since.elapsed() >= REPAIR_TIMEOUT {
                    fatal("write the log", &error);
                }
                damage_may_have_changed = true;
                self.awaiting_repair_since = Some(since);
                self.retry_at = Some(Instant::now() + DISK_FULL_RETRY_INTERVAL);
            }
            Some(WriteBlocked::Refused(error) | WriteBlocked::Failed(error)) => refused = Some(error.to_string()),
            None => {}
        }
        if damage_may_have_changed {
            // The write may have discovered an unreadable entry, or removed one by truncating the log.
            self.log.report_damage();
        }
        refused.map_or(Ok(()), Err)
    }

    /// Reports that the Raft term and vote of the blocked writes are durable, although their entries are still waiting.
    fn report_hard_state(&mut self, ahead: Option<(PersistTicket, HardState)>) {
        if let Some((ticket, _)) = ahead {
            self.log.done.input(StorageInput::HardStateWritten { ticket });
            // The agent sets aside disk space so that it can vote on a full disk, and writing this vote may have
            // released that space. Allocate the space again before the blocked writes consume it.
            self.space.maintain_reserve();
        }
    }

    /// Syncs all completed writes with one fsync, and only then reports them as durable.
    fn make_durable(&mut self, newest: Option<PersistTicket>) {
        let Some(newest) = newest else { return };
        let started_at = Instant::now();
        if let Err(error) = self.writer.sync() {
            fatal("sync the log", &error);
        }
        self.pace.throttle.record_sync(started_at, started_at.elapsed(), std::mem::take(&mut self.unsynced));
        self.log.done.send(DiskEvent::Written(newest));
    }

    /// Executes a maintenance command between two groups of writes.
    fn handle_maintenance(&mut self, command: WriterCommand) {
        match command {
            WriterCommand::Write(job) => self.push(job),
            WriterCommand::BeginSegment => self.queue.begin_segment(),
            WriterCommand::BeginSegmentsAtMarkers => self.queue.begin_segments_at_configurations(),
            WriterCommand::FindErasable { first } => match self.writer.find_erasable(first) {
                Ok(found) => self.log.done.input(StorageInput::Erasable(found)),
                Err(error) => fatal("close a segment of the log", &error),
            },
            WriterCommand::RestoreFiles => self.restore_files(),
            WriterCommand::EndSegment { done } => {
                let ended = self.writer.end_segment();
                let _ = done.send(ended.map_err(|error| segment_repair::repair_failure(&error)));
            }
            WriterCommand::InstallRepair { id, verified } => {
                let result = self.writer.put_in_place(verified).map_err(|error| segment_repair::repair_failure(&error));
                self.log.report_damage();
                self.log.done.input(StorageInput::Repaired { id, result });
            }
            WriterCommand::AdvanceStart(start) => match self.writer.begin(start) {
                Ok(files) => {
                    let (shard, first) = (self.shard, start.position.index.next());
                    log::info!(shard, "the log on this disk begins at entry {first} from now on");
                    let log = Arc::clone(&self.log);
                    // Up to half of the bytes of a compacted log are bases.
                    let speed = if self.has_base { 2 } else { 1 };
                    self.removals.push(move |pace| {
                        log.with_files(|| segment_removal::remove(&log, files, &pace.removal, speed));
                    });
                }
                Err(error @ Error::Refused(_)) => log::error!("old entries of the log were not removed: {error}"),
                Err(error) => fatal("remove old entries of the log", &error),
            },
            WriterCommand::ForbidOlderVersions => {
                if let Err(error) = self.writer.forbid_older() {
                    fatal("write the meta file of the log", &error);
                }
            }
            WriterCommand::SetHasShards { done } => {
                if let Err(error) = self.writer.set_has_shards() {
                    fatal("write the meta file of the log", &error);
                }
                let _ = done.send(());
            }
            WriterCommand::Close => {}
        }
    }

    /// Restores the files that were deleted while they were open. A failure is retried after the next check of the files.
    fn restore_files(&mut self) {
        for restored in self.node_key.iter().flat_map(HeldNodeKey::restore) {
            self.log
                .done
                .input(StorageInput::FileRestored(restored.map(str::to_owned).map_err(|error| error.to_string())));
        }
        loop {
            match self.writer.restore_file() {
                Ok(Some(name)) => self.log.done.input(StorageInput::FileRestored(Ok(name))),
                Ok(None) => return,
                Err(error) if error.is_retriable() => {
                    return self.log.done.input(StorageInput::FileRestored(Err(error.to_string())));
                }
                Err(error) => fatal("restore a deleted file of the log", &error),
            }
        }
    }

    /// Reports the size of a shard to the event loop if it has changed.
    fn report_size(&mut self) {
        let Some((reported, _)) = self.size.filter(|(_, not_before)| *not_before <= Instant::now()) else { return };
        let bytes = self.log.reader.bytes_on_disk();
        if bytes != reported {
            self.size = Some((bytes, Instant::now() + SIZE_REPORT_INTERVAL));
            self.log.done.send(DiskEvent::Size(bytes));
        }
    }

    /// Reports a significant change of the free space, or that a write has begun or ceased to wait for space. Also
    /// adapts the size of a shard's segments to the disk.
    fn report_space(&mut self) {
        let waits = self.retry_at.is_some() && self.awaiting_repair_since.is_none();
        let is_urgent = self.reported_waits.replace(waits) != Some(waits);
        let (space, has_changed) = self.space.check(is_urgent);
        // The monitor of the shards reports a change itself, once for all of them.
        if is_urgent || has_changed && self.shard.is_none() {
            self.log.done.input(StorageInput::Space { free: space.free, total: space.total, waits });
        }
        if self.shard.is_some() {
            let share = space.total / SEGMENTS_PER_REPLICA / self.pace.replicas.load(Ordering::Relaxed).max(1);
            self.writer.set_segment_bytes(share.min(Options::default().segment_bytes));
        }
    }
}
