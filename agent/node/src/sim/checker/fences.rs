//! Applies the committed entries to the model of fences, and checks producer epochs and recorded deletions.

use super::InvariantChecker;
use crate::checkpoint::Checkpoint;
use crate::machine::internal_command;
use crate::machine::old_levels;
use crate::sim::invariant::Invariant;
use quorate_raft::wal::{Entry, EntryKind};

impl InvariantChecker {
    pub(in crate::sim) fn is_fencing(&self) -> bool {
        self.level.is_some_and(|(level, _)| old_levels::has_fencing(level))
    }

    pub(super) fn record_fences(&mut self, entry: &Entry) {
        if !self.is_fencing() {
            self.fencing.tracked_from = self.retention.first;
        } else if entry.header().kind == EntryKind::Normal && entry.header().count == 0 {
            let (_, commands) = internal_command::decode(&entry.payload()).unwrap_or_default();
            commands.into_iter().for_each(|command| self.fencing.apply(command));
        }
    }

    /// Checks that a newly committed value does not belong to a fenced epoch.
    pub(super) fn check_epoch(&mut self, value: u64) {
        let Some(&epoch) = self.fencing.batch_epochs.get(&value) else { return };
        let newest = self.fencing.newest_epoch;
        self.check(epoch >= newest, Invariant::ProducerEpochs, || {
            format!("value {value} of epoch {epoch} is committed after epoch {newest} was opened")
        });
    }

    /// Checks that a checkpoint covers each stream's deleted records, except those that it marks as unreported.
    pub(in crate::sim) fn check_deletions_of(&mut self, checkpoint: &Checkpoint) {
        let (deletions, first) = (&checkpoint.state.keep.deletions, checkpoint.state.keep.first());
        let wrong = self.fencing.streams.keys().find_map(|stream| {
            let reported = deletions.unreported.unwrap_or(first);
            let least = match self.compaction.settings {
                Some(_) => self.compaction.end_of_needed(stream, reported),
                None => self.fencing.deleted_end(stream, reported),
            };
            let allowed = least..=first;
            let end = deletions.end(stream);
            (!allowed.contains(&end))
                .then(|| format!("the deleted records of {stream} end at {end}, not in {allowed:?}"))
        });
        if let Some(what) = wrong {
            self.report_violation(Invariant::DeletionsKnown, what);
        }
    }
}
