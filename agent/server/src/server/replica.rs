//! The I/O handles of one open log, which is the main log or a shard. Executes the node's outputs for that log.

use super::disk::Disk;
use super::disk::checkpoints::CheckpointCommand;
use super::disk::completion::DiskEvent;
use super::disk::readers::Fetch;
use super::disk::writer::WriteJob;
use super::feed::Feeder;
use super::rpc::diagnostics::leader_status::LeaderStatusCache;
use quorate_node::node::{Input, Output, Published};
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

    /// Executes an output that concerns this log's storage or its readers.
    pub(super) fn execute(&self, output: Output) {
        let checkpoints = |command| self.disk.send_checkpoint_command(command);
        match output {
            Output::Write { ticket, batch } => {
                if self.timed.get().is_none() || batch.truncate_from.is_some() {
                    self.timed.set(batch.append.last().map(|entry| (entry.header().index, Instant::now())));
                }
                self.feeder.write(&batch);
                self.disk.write(WriteJob { ticket, batch });
            }
            Output::Fetch { token, from, to, bytes_max, whom } => {
                self.disk.fetch(Fetch { token, from, to, bytes_max, whom });
            }
            Output::Compact { token, job } => self.disk.compact(token, job),
            Output::Repair { id, entries } => self.disk.repair(id, entries),
            Output::Begin(start) => self.disk.advance_start(start),
            Output::ForbidOlder => self.disk.forbid_older_versions(),
            Output::BeginSegment => self.disk.begin_segment(),
            Output::BeginSegmentsAtMarkers => self.disk.begin_segments_at_markers(),
            Output::FindErasable { first } => self.disk.find_erasable(first),
            Output::Checkpoint(checkpoint) => checkpoints(CheckpointCommand::Save(checkpoint)),
            Output::ReadState { token, index, at, bytes_max } => {
                checkpoints(CheckpointCommand::Read { token, index, at, bytes_max });
            }
            Output::CheckState { id, bytes } => checkpoints(CheckpointCommand::Validate { id, bytes }),
            Output::ForgetStates => checkpoints(CheckpointCommand::Discard),
            Output::MarkState { is_confirmed } => checkpoints(CheckpointCommand::SetConfirmed { is_confirmed }),
            Output::Published(published) => {
                if let Some((_, written_at)) = self.timed.get().filter(|(index, _)| *index <= published.readable_index)
                {
                    self.timed.set(None);
                    self.disk.record_commit(written_at);
                }
                // The feed comes first, so that it has every offset that a reader can learn from the channel.
                self.feeder.publish(&published);
                self.published.send_replace(published);
            }
            // Listed, so that a new output is a compile error.
            Output::Pledge { .. }
            | Output::Send { .. }
            | Output::Datagram { .. }
            | Output::Exchange { .. }
            | Output::ExchangeReply { .. }
            | Output::DialSeed { .. }
            | Output::Keep { .. }
            | Output::Unkeep { .. }
            | Output::StopRedialling { .. }
            | Output::Dial { .. }
            | Output::Release { .. }
            | Output::CutOff { .. }
            | Output::Free(_)
            | Output::BeginAnew(_)
            | Output::Answer { .. }
            | Output::Told { .. }
            | Output::Happened(_)
            | Output::Asked { .. }
            | Output::Services(_)
            | Output::Directory(_)
            | Output::Completeness(_)
            | Output::ServiceAddress(_)
            | Output::Advertise(_)
            | Output::StoppedServices(_)
            | Output::JoinedLog { .. }
            | Output::Remember(_)
            | Output::SaveTags { .. }
            | Output::SaveFacts { .. }
            | Output::AppendFacts { .. }
            | Output::Stopped
            | Output::Departed
            | Output::Note { .. }
            | Output::Shard { .. }
            | Output::Shards(_)
            | Output::Access(_)
            | Output::SaveSigningKeys(_)
            | Output::Lineage(_)
            | Output::SendSecret { .. } => unreachable!("this output does not concern a log: {output:?}"),
        }
    }

    /// If this agent has no usable copy of the log, returns the address of the replica that serves reads on its behalf.
    pub(super) fn upstream(&self) -> Option<SocketAddr> {
        let published = self.published.borrow();
        published.replicas.first().copied().filter(|_| !published.has_log)
    }
}

/// Converts an event of the disk threads to the node's input. Returns `None` for a shard's size, which is not an input of
/// a log.
pub(super) fn input(event: DiskEvent) -> Option<Input> {
    Some(match event {
        DiskEvent::Written(ticket) => Input::Written { ticket },
        DiskEvent::Other(input) => *input,
        DiskEvent::Size(_) => return None,
    })
}
