//! Finds the checkpoint, the bases and the lost offsets of a stopped log, in one pass that continues after damage.

use super::stopped_dir::checkpoint_store;
use quorate_node::checkpoint::{Checkpoint, RejectedCheckpoint, Store};
use quorate_node::machine::internal_command::{self, InternalCommand};
use quorate_node::machine::retention::RetentionState;
use quorate_node::machine::round_step::RoundStep;
use quorate_node::machine::{ApplyContext, Machine};
use quorate_raft::LogIndex;
use quorate_raft::wal::{Entry, EntryHeader, EntryKind, Meta};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

/// The readable entries of one round of compaction.
#[derive(Clone, Debug, Default)]
pub(super) struct Carried {
    /// The offset at which the last of them ends.
    pub(super) until: u64,
    /// The offsets before that which none of them covers.
    gaps: Vec<Range<u64>>,
    records: u64,
    is_sealed: bool,
}

#[derive(Debug)]
pub(super) struct Survey {
    pub(super) meta: Meta,
    /// The last entry and the retention state of each checkpoint that has not matched yet.
    unmatched: Vec<(EntryHeader, RetentionState)>,
    unreadable: Vec<RejectedCheckpoint>,
    /// The last entry of the newest checkpoint that matches the log.
    pub(super) checkpoint: Option<EntryHeader>,
    /// The retention state after the last entry, if it follows from that checkpoint.
    pub(super) retention: Option<RetentionState>,
    /// The last readable entry.
    pub(super) last: Option<EntryHeader>,
    /// The offsets of each run of unreadable entries before it. A range is empty if they had no records.
    pub(super) gaps: Vec<Range<u64>>,
    /// The rounds, by the index of their marker.
    pub(super) rounds: BTreeMap<LogIndex, Carried>,
    /// Whether an entry has contradicted its predecessors. No later one can be trusted.
    has_ended: bool,
}

impl Survey {
    /// Reads the checkpoints in `folder`, whose log has the metadata `meta`.
    pub(super) fn new(folder: &Path, meta: Meta) -> Self {
        let (mut unmatched, mut unreadable) = (Vec::new(), Vec::new());
        for read in checkpoint_store(folder).iter().flat_map(Store::read_all) {
            match read {
                Ok(Checkpoint { cluster, node, last, .. }) if (cluster, node) != (meta.cluster, meta.node) => {
                    unreadable.push(rejected(&last, "it belongs to another node or cluster"));
                }
                Ok(checkpoint) => unmatched.push((checkpoint.last, checkpoint.state.keep)),
                Err(rejected) => unreadable.push(rejected),
            }
        }
        let (checkpoint, retention, last, gaps, rounds) = Default::default();
        Self { meta, unmatched, unreadable, checkpoint, retention, last, gaps, rounds, has_ended: false }
    }

    /// Accounts for the next readable entry.
    pub(super) fn observe(&mut self, entry: &Entry) {
        let (header, start) = (entry.header(), self.meta.start);
        let (index, offset) =
            self.last.map_or((start.position.index, start.next_offset), |last| (last.index, last.next_offset()));
        let is_after_gap = header.index > index.next();
        let is_later = |last: EntryHeader| header.term >= last.term && header.time >= last.time;
        self.has_ended |= !match self.last {
            _ if is_after_gap => header.base_offset >= offset && self.last.is_none_or(is_later),
            Some(last) => entry.follows(&last).is_ok(),
            None => entry.chains_to(start.chain).is_ok(),
        };
        if self.has_ended {
            return;
        }
        if is_after_gap {
            self.gaps.push(offset..header.base_offset);
            self.retention = None;
            // The chain hash still identifies a checkpoint whose own last entry is damaged.
            self.match_checkpoint(|last| entry.follows(last).is_ok());
        }
        self.retention.take_if(|retention| retention.apply(&ApplyContext { level: 0 }, entry).is_err());
        self.match_checkpoint(|last| last == header);
        if header.kind == EntryKind::Normal && header.count == 0 {
            let commands = internal_command::decode(&entry.payload()).map(|(_, commands)| commands);
            commands.into_iter().flatten().for_each(|command| self.observe_command(command));
        }
        self.last = Some(*header);
    }

    fn match_checkpoint(&mut self, is_match: impl Fn(&EntryHeader) -> bool) {
        if let Some(at) = self.unmatched.iter().position(|(last, _)| is_match(last)) {
            let (last, retention) = self.unmatched.remove(at);
            (self.checkpoint, self.retention) = (Some(last), Some(retention));
        }
    }

    fn observe_command(&mut self, command: InternalCommand) {
        if let InternalCommand::Round(RoundStep::Seal { marker, .. }) = command {
            self.rounds.entry(marker).or_default().is_sealed = true;
        } else if let InternalCommand::Round(RoundStep::Carry(carry)) = command {
            let round = self.rounds.entry(carry.marker).or_default();
            if carry.from > round.until {
                round.gaps.push(round.until..carry.from);
            }
            if carry.from >= round.until {
                (round.until, round.records) = (carry.next, round.records + carry.size.records);
            }
        }
    }

    /// Returns the checkpoints that an agent would ignore.
    pub(super) fn unusable_checkpoints(&self) -> Vec<RejectedCheckpoint> {
        let unmatched =
            self.unmatched.iter().map(|(last, _)| rejected(last, "it matches no readable entry of the log"));
        self.unreadable.iter().cloned().chain(unmatched).collect()
    }

    /// Returns the offsets from `first` on that neither `base` nor the records after it cover, in ascending order.
    pub(super) fn lost_offsets(&self, base: &Carried, first: u64) -> Vec<Range<u64>> {
        let trimmed = 0..self.meta.start.next_offset;
        let later = [&trimmed].into_iter().chain(&self.gaps).map(|gap| gap.start.max(base.until)..gap.end);
        let all = base.gaps.iter().cloned().chain(later).map(|gap| gap.start.max(first)..gap.end);
        all.filter(|gap| !gap.is_empty()).collect()
    }

    /// Returns the base with which the fewest offsets from `first` on are lost, and its marker. Among equals, that is the
    /// newest sealed one. The result is empty if the log has no base, or still has the records that a damaged one copies.
    pub(super) fn best_base(&self, first: u64) -> (LogIndex, Carried) {
        let none = Carried { is_sealed: true, ..Carried::default() };
        let all = self.rounds.iter().rev().chain([(&LogIndex::ZERO, &none)]);
        let best = all.min_by_key(|(_, base)| (count(&self.lost_offsets(base, first)), !base.is_sealed));
        best.map(|(marker, base)| (*marker, base.clone())).unwrap_or_default()
    }

    /// Returns the number of readable records in the current base and after it, or `None` if the log has no base.
    pub(super) fn compacted_records(&self) -> Option<u64> {
        let (_, base) = self.rounds.range(self.meta.start.position.index.next()..).rfind(|(_, base)| base.is_sealed)?;
        Some(self.records_with(base, base.until))
    }

    /// Returns the number of readable records in `base`, and after it from the offset `first` on.
    pub(super) fn records_with(&self, base: &Carried, first: u64) -> u64 {
        let from = base.until.max(first);
        let later = self.last.map_or(0, |last| last.next_offset().saturating_sub(from));
        base.records + later.saturating_sub(count(&self.lost_offsets(base, from)))
    }
}

fn count(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}

fn rejected(last: &EntryHeader, why: &str) -> RejectedCheckpoint {
    RejectedCheckpoint { name: format!("{}-{}.ckpt", last.index, last.term), why: why.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_node::machine::round_step::Carry;
    use quorate_raft::NodeId;
    use quorate_raft::wal::Start;

    /// Returns the survey of a log that starts at the offset `start`, and has these steps.
    fn survey(start: u64, steps: impl IntoIterator<Item = RoundStep>) -> Survey {
        let start = Start { next_offset: start, ..Start::default() };
        let meta = Meta { start, ..Meta::new([1; 16], NodeId::new(1).unwrap()) };
        let mut survey = Survey::new(tempfile::tempdir().unwrap().path(), meta);
        steps.into_iter().for_each(|step| survey.observe_command(InternalCommand::Round(step)));
        survey
    }

    fn carry(marker: u64, from: u64, next: u64) -> RoundStep {
        RoundStep::Carry(Carry { marker: LogIndex(marker), from, next, ..Carry::default() })
    }

    fn seal(marker: u64) -> RoundStep {
        RoundStep::Seal { marker: LogIndex(marker), tombstones: Vec::new() }
    }

    fn best(survey: &Survey) -> (u64, Vec<(u64, u64)>) {
        let (marker, base) = survey.best_base(0);
        (marker.0, survey.lost_offsets(&base, 0).iter().map(|range| (range.start, range.end)).collect())
    }

    #[test]
    fn damaged_base_is_used_only_if_its_sources_are_gone() {
        let damaged = || [carry(7, 0, 10), carry(7, 20, 30), seal(7)];
        assert_eq!(best(&survey(30, damaged())), (7, vec![(10, 20)]));
        assert_eq!(best(&survey(0, damaged())), (0, vec![]));
        assert_eq!(best(&survey(5, [carry(3, 0, 5), seal(3)].into_iter().chain(damaged()))), (3, vec![]));
    }

    #[test]
    fn unsealed_base_is_used_only_if_it_loses_less() {
        let steps = [carry(3, 0, 5), seal(3), carry(7, 0, 10), carry(7, 0, 10), carry(7, 10, 30)];
        let mut survey = survey(5, steps);
        assert_eq!(best(&survey), (3, vec![]));
        survey.gaps.push(12..14);
        assert_eq!(best(&survey), (7, vec![]));
    }
}
