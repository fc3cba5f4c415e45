//! The disk threads. A writer thread appends to the log with group commit. Two threads read entries that are no longer in
//! memory: one for this agent, and one for large reads by other members. Segment repair, scrubbing, segment removal and
//! checkpoints have one thread each. The main log has its own threads. All shards share a pool of writer threads, and
//! one set of the others.
//!
//! These threads make no decisions. A failed write or fsync of a file in use aborts the process. The disk contents are
//! then unknown, and only a restart reads what is really there.

pub(super) mod checkpoints;
pub(super) mod completion;
pub(super) mod fatal;
pub(super) mod file_check;
pub(super) mod index;
mod open_log;
mod pace;
pub(super) mod pool;
pub(super) mod readers;
mod scrubber;
pub(super) mod search;
mod segment_removal;
mod segment_repair;
mod space;
mod thread_priority;
pub(super) mod workers;
pub(super) mod writer;

use super::data_dir::keys::HeldNodeKey;
use checkpoints::{CheckpointCommand, CheckpointJob, Checkpoints};
use completion::Completions;
use file_check::{FileCheck, LogPaths};
use index::StreamIndex;
use open_log::OpenLog;
use pool::{Registration, WriterPool};
use quorate_node::checkpoint::Store;
use quorate_node::compaction::Job;
use quorate_node::node::{FetchFor, RepairFailed, StorageInput};
use quorate_protocol::api::ScrubState;
use quorate_raft::wal::{Entry, Error, Reader, RepairProgress, Repaired, Repairer, Start, Writer};
use readers::Fetch;
use space::SpaceMonitor;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::Instant;
use workers::Workers;
use writer::{Ended, LogWriter, WriteJob, WriterCommand};

/// The files of a log that was opened.
#[derive(Debug)]
pub(super) struct LogFiles {
    pub(super) writer: Writer,
    pub(super) reader: Reader,
    /// The checkpoint store, or the reason why it is unavailable.
    pub(super) store: Result<Store, String>,
    pub(super) streams: StreamIndex,
    pub(super) paths: LogPaths,
}

/// A handle to the disk threads, for one log.
#[derive(Debug, Clone)]
pub(super) struct Disk {
    log: Arc<OpenLog>,
    writer: Arc<CommandSender>,
    workers: Workers,
    checkpoints: Arc<Checkpoints>,
    repairer: Arc<Mutex<Repairer>>,
}

/// Sends commands to the writer of a log, which closes the log when every sender is dropped.
#[derive(Debug)]
struct CommandSender {
    commands: mpsc::Sender<WriterCommand>,
    /// Set for a shard. It is dropped after `commands`, so that the writer's last step finds the channel closed.
    registration: Option<Registration>,
}

impl CommandSender {
    /// Queues a command. It is dropped if the writer has ended, which has then reported the reason.
    fn send(&self, command: WriterCommand) {
        let _ = self.commands.send(command);
        if let Some(registration) = &self.registration {
            registration.wake();
        }
    }
}

impl Disk {
    /// Starts the writer thread of the main log. The thread closes the log and exits when every handle is dropped.
    pub(super) fn start(
        files: LogFiles,
        workers: Workers,
        done: Completions,
    ) -> std::io::Result<(Self, thread::JoinHandle<()>)> {
        let space = Arc::new(SpaceMonitor::of_main_log(files.writer.resources().clone()));
        let mut thread = None;
        let (disk, _) = Self::new(files, None, workers, space, done, |writer| {
            thread = Some(thread::Builder::new().name("disk".into()).spawn(move || writer.run()));
            None
        });
        Ok((disk, thread.expect("the writer is always started")?))
    }

    /// Adds the log of the shard with the number `shard` to `pool`, which closes it when every handle is dropped.
    pub(super) fn start_in(
        pool: &WriterPool,
        files: LogFiles,
        shard: u32,
        workers: Workers,
        done: Completions,
    ) -> (Self, Ended) {
        Self::new(files, Some(shard), workers, pool.space(), done, |writer| Some(pool.add(writer)))
    }

    /// `start` runs the writer, and returns its registration if it does so in a pool.
    fn new(
        LogFiles { writer, reader, store, streams, paths }: LogFiles,
        shard: Option<u32>,
        workers: Workers,
        space: Arc<SpaceMonitor>,
        done: Completions,
        start: impl FnOnce(LogWriter) -> Option<Registration>,
    ) -> (Self, Ended) {
        let log = Arc::new(OpenLog::new(reader, streams, done, workers.pace.scrub_rate));
        let pace = Arc::clone(&workers.pace);
        let repairer = writer.repairer().with_pause(move |bytes| pace.repair.record_and_wait(bytes));
        let node_key = if shard.is_none() { HeldNodeKey::read(&paths.data) } else { None };
        let (writer, commands, ended) =
            LogWriter::new(writer, shard, Arc::clone(&log), &workers, space, node_key.clone());
        let checkpoints = Arc::new(Checkpoints::new(Arc::clone(&log), store));
        let _ = workers.checkpoints.send(CheckpointJob::Maintain(Arc::downgrade(&checkpoints)));
        let writer = Arc::new(CommandSender { commands, registration: start(writer) });
        // The check must not keep the log open.
        let sender = Arc::downgrade(&writer);
        let restore_files = move || sender.upgrade().into_iter().for_each(|it| it.send(WriterCommand::RestoreFiles));
        let check = FileCheck::new(paths, node_key, Arc::downgrade(&checkpoints), Box::new(restore_files));
        let _ = workers.scrubs.send((Arc::downgrade(&log), check));
        (Self { log, writer, workers, checkpoints, repairer: Arc::new(Mutex::new(repairer)) }, ended)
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
        let (log, repairer, writer) = (Arc::clone(&self.log), Arc::clone(&self.repairer), self.writer.clone());
        self.workers.repairs.push(move |_| {
            let mut repairer = repairer.lock().unwrap_or_else(PoisonError::into_inner);
            let end_segment = || {
                let (done, ended) = mpsc::channel();
                writer.send(WriterCommand::EndSegment { done });
                // If the writer thread has stopped, it has already reported the reason.
                ended.recv().unwrap_or_else(|_| Err(RepairFailed::NoSpace("the log accepts no more writes".into())))
            };
            let report = |result| log.done.input(StorageInput::Repaired { id, result });
            log.with_files(|| match segment_repair::prepare(&mut repairer, &entries, end_segment) {
                Ok(RepairProgress::Proven(verified)) => {
                    writer.send(WriterCommand::InstallRepair { id, verified });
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
    /// work is dropped. `writer` is what [`start_in`](Self::start_in) returned.
    pub(super) fn close(self, writer: Ended) {
        // A repair in progress needs the writer, so that ends last.
        self.log.close();
        self.writer.send(WriterCommand::Close);
        writer.wait();
    }

    /// Queues a write.
    pub(super) fn write(&self, job: WriteJob) {
        self.writer.send(WriterCommand::Write(job));
    }

    /// Reports the latency of one commit to the throttle of background work.
    pub(super) fn record_commit(&self, written_at: Instant) {
        self.workers.pace.throttle.record_commit(written_at, written_at.elapsed());
    }

    /// Queues a command to advance the log start to just after the entry in `start`.
    pub(super) fn advance_start(&self, start: Start) {
        self.writer.send(WriterCommand::AdvanceStart(start));
    }

    /// Queues a command to start a segment with the next write.
    pub(super) fn begin_segment(&self) {
        self.writer.send(WriterCommand::BeginSegment);
    }

    /// Queues a command to start a segment at each checkpoint marker of the next write.
    pub(super) fn begin_segments_at_markers(&self) {
        self.writer.send(WriterCommand::BeginSegmentsAtMarkers);
    }

    /// Queues the search for the segments whose records all precede the offset `first`.
    pub(super) fn find_erasable(&self, first: u64) {
        self.writer.send(WriterCommand::FindErasable { first });
    }

    /// Queues a command to mark the log as unreadable by older versions.
    pub(super) fn forbid_older_versions(&self) {
        self.writer.send(WriterCommand::ForbidOlderVersions);
    }

    /// Marks the log as that of an agent with a catalog of shards, and blocks until the mark is durable. Returns false
    /// if the log accepts no more writes.
    pub(super) fn set_has_shards(&self) -> bool {
        let (done, is_set) = mpsc::channel();
        self.writer.send(WriterCommand::SetHasShards { done });
        is_set.recv().is_ok()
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

    /// Queues one step of a round of compaction.
    pub(super) fn compact(&self, token: u64, job: Box<Job>) {
        let log = Arc::clone(&self.log);
        self.workers.bulk_reads.push(move |pace| readers::compact(&log, token, job, &pace.peer_reads));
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

#[cfg(test)]
mod tests;
