//! A model of producer epochs, conditional commits and deleted records, which shares no logic with the agents.

use crate::machine::internal_command::InternalCommand;
use quorate_protocol::api::ConsumerRequest;
use std::collections::BTreeMap;

/// The consumer that the simulated coordinators commit to.
pub(super) const GROUP: &str = "group";

/// The state of [`GROUP`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GroupState {
    pub(super) token: u64,
    pub(super) counter: u64,
    /// The fence that admits commits, identified by its index in [`FenceModel::history`].
    pub(super) fence: Option<usize>,
    pub(super) position: Option<u64>,
}

/// The state after the committed entries of one log.
#[derive(Debug, Default)]
pub(super) struct FenceModel {
    /// The epoch in which the producer has sent each batch, by the batch's first value.
    pub(super) batch_epochs: BTreeMap<u64, usize>,
    pub(super) newest_epoch: usize,
    /// Every state of [`GROUP`], oldest first.
    pub(super) history: Vec<GroupState>,
    /// The fence for which the agents have returned each commit epoch.
    pub(super) fences: BTreeMap<u64, usize>,
    /// The offsets of each stream's records.
    pub(super) streams: BTreeMap<String, Vec<u64>>,
    /// The log's first offset when it reached feature level 11. Earlier trims count as no loss.
    pub(super) tracked_from: u64,
    /// The offset up to which leaders have reported deleted records.
    pub(super) reported_until: u64,
}

impl FenceModel {
    pub(super) fn group(&self) -> GroupState {
        self.history.last().copied().unwrap_or_default()
    }

    /// Returns the offset after the last record that `stream` has lost if the log starts at `first`, or 0.
    pub(super) fn deleted_end(&self, stream: &str, first: u64) -> u64 {
        let offsets = self.streams.get(stream).map_or(&[][..], Vec::as_slice);
        let deleted = &offsets[..offsets.partition_point(|offset| *offset < first)];
        deleted.last().filter(|last| **last >= self.tracked_from).map_or(0, |last| last + 1)
    }

    pub(super) fn apply(&mut self, command: InternalCommand) {
        match command {
            InternalCommand::Open(opening) => {
                let epoch = opening.name.split('/').nth(2).and_then(|epoch| epoch.parse().ok());
                self.newest_epoch = self.newest_epoch.max(epoch.unwrap_or(0));
            }
            InternalCommand::Consume(request) if request.name() == Some(GROUP) => {
                self.history.push(self.after(request))
            }
            InternalCommand::DeletionReport(report) => self.reported_until = self.reported_until.max(report.until),
            _ => {}
        }
    }

    fn after(&self, request: ConsumerRequest) -> GroupState {
        let state = self.group();
        match request {
            ConsumerRequest::Fence { token, .. } if token >= state.token => {
                let (token, counter) = (token, 0).max((state.token, state.counter));
                GroupState { token, counter, fence: Some(self.history.len()), ..state }
            }
            ConsumerRequest::FencedCommit(commit)
                if commit.counter > state.counter && self.fences.get(&commit.epoch) == state.fence.as_ref() =>
            {
                GroupState { counter: commit.counter, position: Some(commit.position), ..state }
            }
            ConsumerRequest::Seek { position, .. } => {
                GroupState { fence: None, position: state.position.and(Some(position)), ..state }
            }
            ConsumerRequest::Drop { .. } => GroupState::default(),
            _ => state,
        }
    }
}
