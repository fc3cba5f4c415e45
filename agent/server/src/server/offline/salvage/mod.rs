//! Plans the recovery of a log whose readable beginning does not suffice: it has no checkpoint, or it is compacted and
//! has records after its damage.
//!
//! The new log begins at the *cut*, the offset after the last lost record. A compacted shard gets a base with the readable
//! records before the cut, because only a base can have gaps. Any other log loses them, as in a trim. The state is that
//! of the newest checkpoint and all readable entries after it.

mod writer;

use super::log_scan::{LogScan, Progress, each_entry};
use super::losses::{Losses, LostOffsets, LostState};
use super::stopped_dir::OfflineDataDir;
use super::survey::Survey;
use crate::server::error::Error;
use quorate_node::machine::State;
use quorate_node::machine::old_levels;
use quorate_node::machine::registry::Command;
use quorate_raft::wal::{Entry, EntryHeader, Start};
use quorate_raft::{LogIndex, NodeId};

/// How the readable entries of a log become a new one.
#[derive(Debug)]
pub(super) struct Salvage {
    /// The state after the entry `last`.
    state: State,
    last: EntryHeader,
    boots: Vec<(NodeId, u64, u64)>,
    record_bytes_max: u64,
    /// The first readable offset of the new log.
    first: u64,
    cut: u64,
    /// The last readable entry before the cut, or else the first one.
    before_cut: EntryHeader,
    /// The marker of the base that is copied, and the offset at which its readable entries end.
    base_marker: LogIndex,
    base_end: u64,
    /// The offset before which any tombstone may be missing.
    purged_end: u64,
    /// Whether the new log has records that the old one's base has replaced, or that the new base should not have.
    needs_round: bool,
    pub(super) losses: Losses,
    /// The number of kept records.
    pub(super) records: u64,
}

/// Applies the readable entries after a checkpoint.
struct Replay {
    scan: LogScan,
    state: State,
    /// The last entry that `state` includes.
    applied: LogIndex,
    lost_state: Option<LostState>,
    is_compacted: bool,
    cut: u64,
    before_cut: Option<EntryHeader>,
}

impl Salvage {
    /// Returns the plan and a description of the kept entries, or `None` if the disk lacks what a new log needs.
    ///
    /// `shard_level` is the feature level for a shard without a checkpoint. The main log cannot do without one.
    pub(super) fn plan(
        dir: &OfflineDataDir,
        survey: &Survey,
        is_compacted: bool,
        shard_level: Option<u32>,
        progress: Progress<'_>,
    ) -> Result<Option<(Self, LogScan)>, Error> {
        let (start, mut scan, mut state, mut boots) = (survey.meta.start, LogScan::default(), State::default(), vec![]);
        match (dir.checkpoints().into_iter().find(|it| Some(it.last) == survey.checkpoint), shard_level) {
            (Some(checkpoint), _) => {
                scan.adopt_settings(&checkpoint);
                (state, boots) = (checkpoint.state, checkpoint.boots);
            }
            (None, Some(level)) => state.registry.command(Command::RaiseLevel { level }),
            (None, None) => return Ok(None),
        }
        if !old_levels::has_checkpoint_markers(state.registry.level()) {
            return Ok(None);
        }
        let (base_marker, base) = survey.best_base(state.keep.first());
        let applied = survey.checkpoint.map_or(LogIndex::ZERO, |last| last.index);
        let state_end = state.log.next_offset();
        let gaps = survey.gaps.iter().filter(|gap| !gap.is_empty() && (is_compacted || gap.end <= state_end));
        let cut = gaps.map(|gap| gap.end).fold(start.next_offset.max(base.until), u64::max);
        let mut replay = Replay { scan, state, applied, lost_state: None, is_compacted, cut, before_cut: None };
        each_entry(dir, progress, &mut |entry| {
            replay.visit(entry, survey).map_err(|why| Error::Foreign {
                path: dir.path().into(),
                what: format!("has the entry {}, which contradicts its state ({why})", entry.header().index),
                next: "recover it with the version that its agent ran, recover another replica, or restore a backup",
            })
        })?;
        let Replay { mut scan, state, lost_state, cut, before_cut, .. } = replay;
        let (Some(last), Some(before_cut), Some(record_bytes_max)) = (scan.last, before_cut, scan.record_bytes_max)
        else {
            return Ok(None);
        };
        // An entry with valid checksums but a malformed payload ends the replay earlier than the survey.
        if last.index < applied || is_compacted && Some(last) != survey.last {
            return Ok(None);
        }
        scan.adopt_state(&state);

        let old_first = state.keep.first();
        let (first, lost, records) = if is_compacted {
            let lost = survey.lost_offsets(&base, old_first);
            (old_first, lost, survey.records_with(&base, old_first))
        } else {
            // Without a checkpoint, the trim that deleted the records before the start may be unknown.
            let lost_from = if survey.checkpoint.is_some() { old_first } else { old_first.max(start.next_offset) };
            let first = old_first.max(cut);
            (first, std::iter::once(lost_from..first).collect(), last.next_offset().saturating_sub(first))
        };
        let is_current = state.keep.base().is_none_or(|current| current.plan.marker == base_marker);
        // Only the state knows which tombstones the rounds have purged, and only up to its own base.
        let is_known = is_current && state.keep.base().is_some() && lost_state != Some(LostState::All);
        let unknown_end = if is_known { 0 } else { base.until };
        let purged_end = lost.last().filter(|_| is_compacted).map_or(0, |range| range.end).max(unknown_end);
        let losses = Losses { offsets: LostOffsets::of(&lost), state: lost_state };
        let base_end = base.until;
        let needs_round = is_compacted && (base_end.max(first) < cut || !is_current);
        let salvage = Self {
            state,
            last,
            boots,
            record_bytes_max,
            first,
            cut,
            before_cut,
            base_marker,
            base_end,
            purged_end,
            needs_round,
            losses,
            records,
        };
        Ok(Some((salvage, scan)))
    }

    /// Returns where the new log starts. It continues the indexes of the old one, because the state refers to those.
    pub(super) fn start(&self) -> Start {
        let mut position = self.last.position();
        position.term = self.before_cut.term;
        Start { position, chain: self.last.chain, next_offset: self.cut }
    }
}

impl Replay {
    fn visit(&mut self, entry: &Entry, survey: &Survey) -> Result<(), String> {
        let header = entry.header();
        let is_first = self.scan.last.is_none();
        let is_after_gap = header.index > self.applied.next();
        // Nothing can represent a gap after the cut of a log that is not compacted.
        let ends = is_after_gap && !self.is_compacted && !is_first;
        if ends || self.scan.last == survey.last || self.scan.keep(entry).is_none() {
            self.scan.discard(entry);
            return Ok(());
        }
        if is_after_gap && is_first {
            self.lost_state = Some(LostState::All);
            self.cut = self.cut.max(header.base_offset);
        } else if is_after_gap {
            self.lost_state.get_or_insert(LostState::Changes);
        }
        if header.base_offset < self.cut || is_first {
            self.before_cut = Some(*header);
        }
        // The entries of an unfinished base can end in the middle of an append.
        if header.base_offset < self.cut {
            self.cut = self.cut.max(header.next_offset());
        }
        if header.index <= self.applied {
            return Ok(());
        }
        self.applied = header.index;
        if self.lost_state.is_some() { self.state.apply_after_loss(entry) } else { self.state.apply(entry) }
    }
}
