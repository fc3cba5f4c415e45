//! The I/O handles of one open log, which is the main log or a shard. Executes the node's outputs for that log.

use super::disk::Disk;
use super::disk::checkpoints::CheckpointCommand;
use super::disk::readers::Fetch;
use super::disk::writer::WriteJob;
use super::feed::Feeder;
use super::rpc::diagnostics::leader_status::LeaderStatusCache;
use quorate_node::node::{Published, StorageOutput};
use quorate_raft::LogIndex;
use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::watch;

/// The storage of one log, and the state that its readers watch.
pub(super) struct Replica {
    pub(super) disk: Disk,
    pub(super) published: watch::Sender<Arc<Published>>,
    pub(super) feeder: Feeder,
    /// The cached status of this log's leader, used when another agent is the leader.
    pub(super) leader_status: LeaderStatusCache,
    /// The entry whose commit is being timed, and when it was written.
    timed: Cell<Option<(LogIndex, Instant)>>,
}

impl Replica {
    pub(super) fn new(disk: Disk, leader_status: LeaderStatusCache) -> Self {
        Self {
            disk,
            published: watch::Sender::default(),
            feeder: Feeder::default(),
            leader_status,
            timed: Cell::default(),
        }
    }

    /// Passes an action to this log's disk threads.
    pub(super) fn execute(&self, output: StorageOutput) {
        let checkpoints = |command| self.disk.send_checkpoint_command(command);
        match output {
            StorageOutput::Write { ticket, batch } => {
                if self.timed.get().is_none() || batch.truncate_from.is_some() {
                    self.timed.set(batch.append.last().map(|entry| (entry.header().index, Instant::now())));
                }
                self.feeder.write(&batch);
                self.disk.write(WriteJob { ticket, batch });
            }
            StorageOutput::Fetch { token, from, to, bytes_max, whom } => {
                self.disk.fetch(Fetch { token, from, to, bytes_max, whom });
            }
            StorageOutput::Compact { token, job } => self.disk.compact(token, job),
            StorageOutput::Repair { id, entries } => self.disk.repair(id, entries),
            StorageOutput::Trim(start) => self.disk.advance_start(start),
            StorageOutput::ForbidOlder => self.disk.forbid_older_versions(),
            StorageOutput::BeginSegment => self.disk.begin_segment(),
            StorageOutput::BeginSegmentsAtMarkers => self.disk.begin_segments_at_markers(),
            StorageOutput::FindErasable { first } => self.disk.find_erasable(first),
            StorageOutput::Checkpoint(checkpoint) => checkpoints(CheckpointCommand::Save(checkpoint)),
            StorageOutput::ReadState { token, index, at, bytes_max } => {
                checkpoints(CheckpointCommand::Read { token, index, at, bytes_max });
            }
            StorageOutput::CheckState { id, bytes } => checkpoints(CheckpointCommand::Validate { id, bytes }),
            StorageOutput::ForgetStates => checkpoints(CheckpointCommand::Discard),
            StorageOutput::MarkState { is_confirmed } => checkpoints(CheckpointCommand::SetConfirmed { is_confirmed }),
        }
    }

    /// Makes a new state of this log visible to its readers.
    pub(super) fn publish(&self, published: Arc<Published>) {
        if let Some((_, written_at)) = self.timed.get().filter(|(index, _)| *index <= published.readable_index) {
            self.timed.set(None);
            self.disk.record_commit(written_at);
        }
        // The feed comes first, so that it has every offset that a reader can learn from the channel.
        self.feeder.publish(&published);
        self.published.send_replace(published);
    }

    /// If this agent has no usable copy of the log, returns the address of the replica that serves reads on its behalf.
    pub(super) fn upstream(&self) -> Option<SocketAddr> {
        let published = self.published.borrow();
        published.replicas.first().copied().filter(|_| !published.has_log)
    }
}
