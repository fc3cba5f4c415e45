//! The disk threads. One thread writes the log with group commit. Two threads read entries that are no longer in
//! memory: one for this agent, and one for large reads by other members. Segment repair, scrubbing, segment removal and
//! checkpoints have one thread each. Every log has its own writer thread, and all shards share one set of the others.
//!
//! These threads make no decisions. A failed write or fsync of a file in use aborts the process. The disk contents are
//! then unknown, and only a restart reads what is really there.

pub(super) mod checkpoints;
pub(super) mod completion;
pub(super) mod fatal;
pub(super) mod index;
mod open_log;
mod pace;
pub(super) mod readers;
mod scrubber;
pub(super) mod search;
mod segment_removal;
mod segment_repair;
mod thread_priority;
pub(super) mod workers;

use checkpoints::{CheckpointCommand, CheckpointJob, Checkpoints};
use completion::{Completions, DiskEvent};
use fatal::fatal;
use index::StreamIndex;
use open_log::OpenLog;
use quorate_node::checkpoint::Store;
use quorate_node::node::{FetchFor, Input, RepairFailed};
use quorate_protocol::api::ScrubState;
use quorate_protocol::log;
use quorate_raft::wal::{
    Batch, Entry, Error, Options, Proven, Queue, Reader, RepairProgress, Repaired, Repairer, Space, Start,
    WriteBlocked, Writer,
};
use quorate_raft::{HardState, PersistTicket};
use readers::Fetch;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};
use workers::{JobQueue, Pace, Workers};

/// Maximum number of writes that share one fsync.
const GROUP_MAX: usize = 1024;
/// After this long without writes, the log makes an extra write to record how far it is durable. The delay is long
/// enough that a busy log never makes this extra write.
const IDLE: Duration = Duration::from_millis(100);
/// Delay between retries of a write that failed because the disk is full.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A log write can be blocked by an unreadable entry. The write waits this long for that entry's repair, and then the
/// agent aborts. Aborting is safe, because the next start reads every entry that Raft might still truncate. The agent
/// therefore detects the corruption before it follows a leader.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum interval between two reports of a shard's size.
const SIZE_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between free space checks on an idle disk, which another process may fill.
const IDLE_SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between free space checks on a busy disk. The agent leaves enough space free for what the fastest
/// disk can write in this time.
const MIN_SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Smallest change in free space that is reported to the event loop.
const SPACE_REPORT_THRESHOLD_BYTES: u64 = 1 << 20;
/// The least number of segments that fit into a replica's even share of the disk. Retention deletes only whole segments,
/// so the expired records of all shards take at most a sixteenth of the disk.
const SEGMENTS_PER_REPLICA: u64 = 16;

/// The amount of disk space that is set aside in advance. The space is released when a copy-on-write file system is
/// full, so that the node can still vote and start. ZFS accepts a write only if about 30 times its size is free,
/// although the write uses less.
const RESERVE_BYTES: u64 = 8 << 20;
/// The agent sets aside disk space (`RESERVE_BYTES`) so that it can still vote on a full disk. A file system snapshot
/// may pin that space, and releasing it would then free nothing. So while free space is below this threshold, the space
/// is allocated afresh after `RESERVE_MAX_AGE`, or whenever free space has halved.
const RESERVE_REFRESH_BELOW_BYTES: u64 = 1 << 30;
const RESERVE_MAX_AGE: Duration = Duration::from_secs(300);

/// A write to be made durable.
#[derive(Debug)]
pub(super) struct WriteJob {
    pub(super) ticket: PersistTicket,
    pub(super) batch: Batch,
}

#[derive(Debug)]
enum WriterCommand {
    Write(WriteJob),
    /// Closes the active segment so that it can be repaired.
    EndSegment {
        done: mpsc::Sender<Result<(), RepairFailed>>,
    },
    /// Makes the next write start a segment.
    BeginSegment,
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

/// The files of a log that was opened.
#[derive(Debug)]
pub(super) struct LogFiles {
    pub(super) writer: Writer,
    pub(super) reader: Reader,
    /// The checkpoint store, or the reason why it is unavailable.
    pub(super) store: Result<Store, String>,
    pub(super) streams: StreamIndex,
}

/// A handle to the disk threads, for one log.
#[derive(Debug, Clone)]
pub(super) struct Disk {
    log: Arc<OpenLog>,
    jobs: mpsc::Sender<WriterCommand>,
    workers: Workers,
    checkpoints: Arc<Checkpoints>,
    repairer: Arc<Mutex<Repairer>>,
}

impl Disk {
    /// Starts the writer thread of the main log, or of the shard with the number `shard`. The thread closes the log and
    /// exits when every handle is dropped.
    pub(super) fn start(
        LogFiles { writer, reader, store, streams }: LogFiles,
        shard: Option<u32>,
        workers: Workers,
        done: Completions,
    ) -> std::io::Result<(Self, thread::JoinHandle<()>)> {
        let (jobs, commands) = mpsc::channel();
        let log = Arc::new(OpenLog::new(reader, streams, done, workers.pace.scrub_rate));
        let pace = Arc::clone(&workers.pace);
        let repairer = writer.repairer().with_pause(move |bytes| pace.repair.record_and_wait(bytes));
        let writing = WriterThread {
            writer,
            shard,
            queue: Queue::default(),
            log: Arc::clone(&log),
            pace: Arc::clone(&workers.pace),
            unsynced: 0,
            removals: workers.removals.clone(),
            retry_at: None,
            awaiting_repair_since: None,
            reported: None,
            space_checked_at: None,
            reserve: None,
            size: shard.map(|_| (0, Instant::now())),
        };
        let name = shard.map_or_else(|| "disk".into(), |number| format!("disk-{number}"));
        let thread = thread::Builder::new().name(name).spawn(move || write_loop(writing, &commands))?;
        let checkpoints = Arc::new(Checkpoints::new(Arc::clone(&log), store));
        let _ = workers.checkpoints.send(CheckpointJob::Maintain(Arc::downgrade(&checkpoints)));
        let _ = workers.scrubs.send(Arc::downgrade(&log));
        Ok((Self { log, jobs, workers, checkpoints, repairer: Arc::new(Mutex::new(repairer)) }, thread))
    }

    pub(super) fn streams(&self) -> Arc<StreamIndex> {
        Arc::clone(&self.log.streams)
    }

    pub(super) fn scrub_state(&self) -> ScrubState {
        self.log.scrub_state().clone()
    }

    /// Returns the size of the log's segments.
    pub(super) fn bytes(&self) -> u64 {
        self.log.reader.bytes_on_disk()
    }

    /// Queues a repair.
    pub(super) fn repair(&self, id: u64, entries: Vec<Entry>) {
        let (log, repairer, writer) = (Arc::clone(&self.log), Arc::clone(&self.repairer), self.jobs.clone());
        self.workers.repairs.push(move |_| {
            let mut repairer = repairer.lock().unwrap_or_else(PoisonError::into_inner);
            let end_segment = || {
                let (done, ended) = mpsc::channel();
                let _ = writer.send(WriterCommand::EndSegment { done });
                // If the writer thread has stopped, it has already reported the reason.
                ended.recv().unwrap_or_else(|_| Err(RepairFailed::NoRoom("the log accepts no more writes".into())))
            };
            let report = |result| log.done.input(Input::Repaired { id, result });
            log.with_files(|| match segment_repair::prepare(&mut repairer, &entries, end_segment) {
                Ok(RepairProgress::Proven(verified)) => {
                    drop(writer.send(WriterCommand::InstallRepair { id, verified }))
                }
                Ok(RepairProgress::Wants(next)) => report(Ok(Repaired::Wants(next))),
                Ok(RepairProgress::Unsealed) => {
                    report(Err(RepairFailed::Unfit("the damaged range has changed".into())))
                }
                Err(failure) => report(Err(failure)),
            });
        });
    }

    /// Signals shutdown. A write that is waiting for free space is abandoned, which is safe because it was never
    /// acknowledged.
    pub(super) fn stop(&self) {
        self.log.stop();
    }

    /// Closes the log, and blocks until no thread uses its files. Queued writes are performed, and all other queued
    /// work is dropped. `writer` is the thread that [`start`](Self::start) returned.
    pub(super) fn close(self, writer: thread::JoinHandle<()>) {
        // A repair in progress needs the writer thread, so that thread ends last.
        self.log.close();
        let _ = self.jobs.send(WriterCommand::Close);
        let _ = writer.join();
    }

    /// Queues a write.
    pub(super) fn write(&self, job: WriteJob) {
        // The writer thread lives as long as this handle. If it has died, the process is about to exit.
        let _ = self.jobs.send(WriterCommand::Write(job));
    }

    /// Reports the latency of one commit to the throttle of background work.
    pub(super) fn record_commit(&self, written_at: Instant) {
        self.workers.pace.throttle.record_commit(written_at, written_at.elapsed());
    }

    /// Queues a command to advance the log start to just after the entry in `start`.
    pub(super) fn advance_start(&self, start: Start) {
        let _ = self.jobs.send(WriterCommand::AdvanceStart(start));
    }

    /// Queues a command to start a segment with the next write.
    pub(super) fn begin_segment(&self) {
        let _ = self.jobs.send(WriterCommand::BeginSegment);
    }

    /// Queues a command to mark the log as unreadable by older versions.
    pub(super) fn forbid_older_versions(&self) {
        let _ = self.jobs.send(WriterCommand::ForbidOlderVersions);
    }

    /// Marks the log as that of an agent with a catalog of shards, and blocks until the mark is durable. Returns false
    /// if the log accepts no more writes.
    pub(super) fn set_has_shards(&self) -> bool {
        let (done, is_set) = mpsc::channel();
        self.jobs.send(WriterCommand::SetHasShards { done }).is_ok() && is_set.recv().is_ok()
    }

    pub(super) fn send_checkpoint_command(&self, command: CheckpointCommand) {
        let _ = self.workers.checkpoints.send(CheckpointJob::Execute(Arc::clone(&self.checkpoints), command));
    }

    /// Queues a read of entries for the node.
    pub(super) fn fetch(&self, fetch: Fetch) {
        let queue = match fetch.whom {
            FetchFor::Itself => &self.workers.reads,
            FetchFor::CatchUp | FetchFor::Repair => &self.workers.bulk_reads,
        };
        let log = Arc::clone(&self.log);
        queue.push(move |pace| readers::fetch(&log, fetch, &pace.peer_reads));
    }

    /// Queues other disk work for the reader thread, which keeps such work in order and does not delay log writes.
    pub(super) fn run_in_order(&self, work: impl FnOnce() + Send + 'static) {
        self.workers.reads.push(move |_| work());
    }

    /// Runs a client read on a blocking thread, so that the node never waits for clients' reads.
    pub(super) async fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Reader) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let Ok(permit) = Arc::clone(&self.workers.searches).acquire_owned().await else { return Err(Error::Missing) };
        // The task may outlast the agent, so it must not own a handle that keeps the disk threads running.
        let log = Arc::clone(&self.log);
        let searched = tokio::task::spawn_blocking(move || {
            let result = log.with_files(|| read(&log.reader)).unwrap_or(Err(Error::Missing));
            drop(permit);
            // Report any corruption to the node before responding, so that a corrupt entry is not mistaken for a
            // nonexistent one.
            log.report_damage();
            result
        });
        searched.await.unwrap_or(Err(Error::Missing))
    }
}

struct WriterThread {
    writer: Writer,
    /// The shard's number, or `None` for the main log.
    shard: Option<u32>,
    queue: Queue,
    log: Arc<OpenLog>,
    pace: Arc<Pace>,
    /// Bytes of entries queued since the last fsync.
    unsynced: u64,
    /// The queue of the thread that removes obsolete log files.
    removals: JobQueue,
    /// When to retry the first queued write, if it is blocked.
    retry_at: Option<Instant>,
    /// The time since which the first queued write has been waiting for the repair of a corrupt entry. Not set while
    /// the write waits for free space.
    awaiting_repair_since: Option<Instant>,
    /// The last space report sent to the event loop (disk space, and whether a write is waiting), and the time of the
    /// last check.
    reported: Option<(Space, bool)>,
    space_checked_at: Option<Instant>,
    /// When this process last allocated the disk space that is set aside for votes, and the free bytes at that time.
    reserve: Option<(Instant, u64)>,
    /// For a shard, the last reported size and the earliest time for the next report.
    size: Option<(u64, Instant)>,
}

fn write_loop(mut state: WriterThread, commands: &mpsc::Receiver<WriterCommand>) {
    let mut idle = true;
    loop {
        state.report_space();
        state.report_size();
        let timeout = match (state.retry_at, idle) {
            (Some(_), _) => DISK_FULL_RETRY_INTERVAL,
            (None, false) => IDLE,
            (None, true) => IDLE_SPACE_CHECK_INTERVAL,
        };
        let first = match commands.recv_timeout(timeout) {
            Ok(first) => Some(first),
            Err(mpsc::RecvTimeoutError::Timeout) if state.queue.is_empty() => {
                if !std::mem::replace(&mut idle, true) {
                    state.writer.mark_idle();
                } else {
                    state.maintain_reserve();
                }
                continue;
            }
            Err(mpsc::RecvTimeoutError::Timeout) => None,
            // Writes still waiting for free space were never acknowledged, so they can be dropped at shutdown.
            Err(mpsc::RecvTimeoutError::Disconnected) => break,
        };
        idle = false;
        let mut maintenance = None;
        // Group commit: all writes that arrived during the last fsync share the next one.
        for command in first.into_iter().chain(commands.try_iter().take(GROUP_MAX)) {
            match command {
                WriterCommand::Write(job) => state.push(job),
                other => {
                    maintenance = Some(other);
                    break;
                }
            }
        }
        if let Err(why) = state.flush() {
            // The log has rejected a write, so stop writing. Later writes would leave a gap in the log.
            state.log.done.input(Input::WriteRefused { why });
            return;
        }
        let is_closing = matches!(maintenance, Some(WriterCommand::Close));
        if let Some(command) = maintenance {
            state.handle_maintenance(command);
        }
        if is_closing || state.retry_at.is_some() && state.log.is_stopping() {
            break;
        }
    }
    // A clean close shows the next start that all writes were durable, so any damage found then is corruption and not
    // an interrupted write. If closing fails, the next start recovers as after a crash.
    if let Err(error) = state.writer.close() {
        log::warn!("the log could not be closed: {error}");
    }
}

impl WriterThread {
    fn push(&mut self, WriteJob { ticket, batch }: WriteJob) {
        self.unsynced += batch.append.iter().map(|entry| entry.bytes().len() as u64).sum::<u64>();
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
        // If a write is blocked or rejected, sync the writes before it now, so that they do not have to wait.
        self.make_durable(group.newest());
        self.report_hard_state(group.ahead);
        let (mut damage_may_have_changed, mut refused) = (group.has_truncated(), None);
        match group.held {
            Some(WriteBlocked::Room(error)) => {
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
            self.log.done.input(Input::HardStateWritten { ticket });
            // The agent sets aside disk space so that it can vote on a full disk, and writing this vote may have
            // released that space. Allocate the space again before the blocked writes consume it.
            self.maintain_reserve();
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
            WriterCommand::EndSegment { done } => {
                let ended = self.writer.end_segment();
                let _ = done.send(ended.map_err(|error| segment_repair::repair_failure(&error)));
            }
            WriterCommand::InstallRepair { id, verified } => {
                let result = self.writer.put_in_place(verified).map_err(|error| segment_repair::repair_failure(&error));
                self.log.report_damage();
                self.log.done.input(Input::Repaired { id, result });
            }
            WriterCommand::AdvanceStart(start) => match self.writer.begin(start) {
                Ok(files) => {
                    let (shard, first) = (self.shard, start.position.index.next());
                    log::info!(shard, "the log on this disk begins at entry {first} from now on");
                    let log = Arc::clone(&self.log);
                    self.removals.push(move |pace| {
                        log.with_files(|| segment_removal::remove(&log, files, &pace.removal));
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

    /// Allocates or refreshes the disk space that is set aside so that the node can vote on a full disk. This takes a
    /// few milliseconds, so call this method only when the delay cannot hold up a write.
    fn maintain_reserve(&mut self) {
        let free = self.reported.map_or(u64::MAX, |(space, _)| space.free);
        let is_old = self.reserve.is_none_or(|(made, then)| made.elapsed() >= RESERVE_MAX_AGE || free < then / 2);
        match self.writer.keep_ballast(RESERVE_BYTES, is_old && free < RESERVE_REFRESH_BELOW_BYTES) {
            Ok(true) => self.reserve = Some((Instant::now(), free)),
            Ok(false) => {}
            Err(error) => log::debug!("cannot reserve disk space for votes: {error}"),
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

    /// Reports the free disk space to the event loop if it has changed significantly, and adapts the size of a shard's
    /// segments to the disk.
    fn report_space(&mut self) {
        let waits = self.retry_at.is_some() && self.awaiting_repair_since.is_none();
        let changed = self.reported.is_none_or(|(_, reported)| reported != waits);
        if !changed && self.space_checked_at.is_some_and(|at| at.elapsed() < MIN_SPACE_CHECK_INTERVAL) {
            return;
        }
        self.space_checked_at = Some(Instant::now());
        // Even if the OS does not report free space, a blocked write must still be reported.
        let unknown = Space { free: u64::MAX, total: u64::MAX };
        let space = self.writer.space().unwrap_or(unknown);
        if self.shard.is_some() {
            let share = space.total / SEGMENTS_PER_REPLICA / self.pace.replicas.load(Ordering::Relaxed).max(1);
            self.writer.set_segment_bytes(share.min(Options::default().segment_bytes));
        }
        let is_significant = |reported: Space| {
            reported.total != space.total || reported.free.abs_diff(space.free) >= SPACE_REPORT_THRESHOLD_BYTES
        };
        if changed || self.reported.is_none_or(|(reported, _)| is_significant(reported)) {
            self.reported = Some((space, waits));
            self.log.done.input(Input::Space { free: space.free, total: space.total, waits });
        }
    }
}

#[cfg(test)]
mod tests;
