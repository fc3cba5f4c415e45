//! Decides when to take checkpoints, and tracks the checkpoint files on disk.
//!
//! When a checkpoint is due, the leader writes a special log entry, the checkpoint marker, so that all members
//! checkpoint at the same entries. This lets them compare their states and exchange snapshots. If no marker arrives for
//! a long time, each member checkpoints on its own.
//!
//! A checkpoint is never ahead of the local log. The state is captured when the checkpoint is due, but saved only once
//! all the entries it covers are durable locally. Otherwise, a node that lost the tail of its log would start with the
//! effects of records that it does not have and that a leader may overwrite.

use super::checkpoint_cost::CheckpointCost;
use crate::checkpoint::{Checkpoint, Loaded, RejectedCheckpoint, Written};
use crate::machine::internal_command::is_carry;
use crate::machine::log::LogMachine;
use crate::machine::retention::TrimPoint;
use crate::node::context::Context;
use crate::node::failures::not_applied;
use crate::node::host::Host;
use crate::node::io::{Garbage, Level, Output, StorageOutput};
use crate::node::options::{Options, configuration_of};
use quorate_protocol::api::{Code, Failure};
use quorate_raft::wal::{Entry, EntryHeader, EntryKind};
use quorate_raft::{Configuration, LogIndex, Mono, Now, Run, mutant};
use std::time::Duration;

/// The leader normally triggers checkpoints with a marker entry in the log. If no marker arrives for this many
/// checkpoint intervals, a member takes a checkpoint on its own.
const NO_MARKER_FACTOR: u64 = 4;
/// A trim frees space only up to a checkpoint, so a small disk needs frequent checkpoints. One is due after the log has
/// grown by `1 / DISK_SHARE` of its part of the disk, or by a minimum if that is more. The minimum of a shard is lower,
/// because many shards share a disk.
const DISK_SHARE: u64 = 16;
const DISK_SHARE_BYTES_MIN: u64 = 4 << 20;
const SHARD_DISK_SHARE_BYTES_MIN: u64 = 1 << 20;
/// The number of checkpoint files that are retained.
const RETAINED_CHECKPOINTS: usize = 2;
/// Members stagger their saves of the same checkpoint. A member's delay is the duration of its own last save,
/// multiplied by the number of members that precede it. `STAGGER_EACH` caps the delay per preceding member, and
/// `STAGGER_MAX` caps the total. The caps are needed because a process that was paused during a save measures a very
/// long duration.
const STAGGER_EACH: Duration = Duration::from_secs(5);
const STAGGER_MAX: Duration = Duration::from_secs(15);
/// The delay before retrying a failed save.
const RETRY_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// The header of the last applied entry. `configuration` is the Raft configuration at that entry, and `runs` lists
    /// the first index of each term up to it.
    last: Option<EntryHeader>,
    configuration: Option<(LogIndex, Configuration)>,
    runs: Vec<Run>,
    /// The number of entries, and of bytes, applied since the last checkpoint was taken.
    entries: u64,
    bytes: u64,
    /// The last entry index of the newest saved checkpoint.
    saved: LogIndex,
    cost: CheckpointCost,
    /// The size of the keys in the checkpoint that is being saved.
    saving_key_bytes: u64,
    /// The last entry index of each checkpoint on disk, in ascending order.
    retained: Vec<LogIndex>,
    /// The duration of the last save. `save_started_at` is the start of the current one.
    last_save_duration: Duration,
    save_started_at: Mono,
    /// The earliest time at which to save the pending checkpoint, staggered after other members.
    save_at: Mono,
    /// The captured checkpoint that waits for its last entry to become durable locally.
    pending: Option<Box<Checkpoint>>,
    is_saving: bool,
    retry_at: Mono,
    /// The error of the last save, if it failed.
    save_error: Option<String>,
    /// Descriptions of the checkpoint files that were rejected.
    rejected: Vec<String>,
}

impl Checkpoints {
    /// Restores the state from the loaded checkpoint, if the checkpoint matches the log. Returns the checkpoint's index
    /// and state hash if it was taken at a checkpoint marker. All members save a checkpoint at such an entry, so they
    /// can compare their hashes. `measured` is the checkpoint's size and hash, if the loader has computed them.
    pub(crate) fn resume(
        &mut self,
        cx: &mut Context,
        loaded: Loaded,
        measured: Option<Written>,
    ) -> Option<(LogIndex, u128)> {
        self.rejected = loaded.passed_over.iter().map(ToString::to_string).collect();
        for rejected in self.rejected.clone() {
            cx.note(Level::Warn, rejected);
        }
        self.retained = loaded.kept;
        // Ignore a checkpoint that is ahead of the commit index. This case arises when the Raft core halts at startup,
        // because it then reports no committed entries.
        let checkpoint = loaded.checkpoint.filter(|checkpoint| checkpoint.index() <= cx.raft.committed())?;
        let index = checkpoint.index();
        let is_at_marker = checkpoint.state.keep.place_at(index).is_some();
        let measured = measured.unwrap_or_else(|| checkpoint.measure());
        let state_hash = is_at_marker.then_some((index, measured.state));
        // The older file was not read, so assume that it has the same size.
        for _ in 0..self.retained.len().max(1) {
            self.cost.saved(measured.bytes, checkpoint.state.keys.bytes());
        }
        self.saved = index;
        self.restore_from(cx, checkpoint);
        cx.note(Level::Info, format!("started from the checkpoint of entry {index}"));
        state_hash
    }

    /// Installs a snapshot from another member and schedules saving it as a local checkpoint.
    pub(crate) fn install_snapshot(&mut self, host: &Host, cx: &mut Context, checkpoint: Checkpoint) {
        self.restore_from(cx, checkpoint);
        self.replace_pending(host, cx);
        (self.entries, self.bytes) = (0, 0);
    }

    /// Captures the current state as the next checkpoint to save.
    fn replace_pending(&mut self, host: &Host, cx: &mut Context) {
        let captured = self.capture(host, cx).map(Box::new);
        if let Some(replaced) = std::mem::replace(&mut self.pending, captured) {
            cx.emit(Output::Free(Garbage::State(Box::new(replaced.state))));
        }
    }

    fn restore_from(&mut self, cx: &mut Context, checkpoint: Checkpoint) {
        let last = checkpoint.last;
        (cx.applied.index, cx.applied.term, cx.applied.lamport) = (last.index, last.term, checkpoint.lamport);
        cx.applied.lacks_state = false;
        cx.boots.load_checkpoint(&checkpoint);
        cx.record_bytes_max = checkpoint.record_bytes_max;
        let replaced = std::mem::replace(&mut cx.state, checkpoint.state);
        cx.emit(Output::Free(Garbage::State(Box::new(replaced))));
        self.last = Some(last);
        self.configuration = Some(checkpoint.configuration);
        self.runs = checkpoint.runs;
        cx.lease_clock.advance_to(cx.state.lease_clock_us());
    }

    /// Returns a snapshot of the currently applied state, to answer a client's request.
    pub(crate) fn snapshot(&self, host: &Host, cx: &Context) -> Result<Checkpoint, Failure> {
        let has_state = !cx.applied.lacks_state && cx.applied.halted.is_none();
        let none = || not_applied(Code::Unavailable, "this agent has no copy of the log", "ask another agent");
        self.capture(host, cx).filter(|_| has_state).ok_or_else(none)
    }

    /// Returns whether a captured checkpoint waits for its turn to be saved.
    pub(super) fn has_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns whether all checkpoints that were due are saved.
    pub(super) fn is_settled(&self) -> bool {
        self.pending.is_none() && !self.is_saving && self.save_error.is_none()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.save_error.is_some()
    }

    /// Returns the last entry index of each checkpoint on disk, in ascending order.
    pub(crate) fn retained(&self) -> &[LogIndex] {
        &self.retained
    }

    /// Records an applied entry, including any Raft configuration in it. Captures a checkpoint if the entry is a
    /// checkpoint marker, with which the leader makes all members save a checkpoint at the same index.
    pub(crate) fn applied(&mut self, host: &Host, cx: &mut Context, now: Mono, entry: &Entry) {
        let header = entry.header();
        if self.runs.last().is_none_or(|run| run.term != header.term) {
            self.runs.push(Run { first: header.index, term: header.term });
        }
        if let Some(configuration) = configuration_of(entry) {
            self.configuration = Some((header.index, configuration));
        }
        self.last = Some(*header);
        if !is_carry(entry) {
            self.entries += 1;
            self.bytes += header.encoded_len() as u64;
        }
        let is_marker = header.kind == EntryKind::Configuration
            && cx.state.keep.places().next_back().map(TrimPoint::index) == Some(header.index);
        // The old base is deleted after two checkpoints that follow its round, so the second must not replace the first.
        let is_first_after_round =
            |index| cx.state.keep.base().is_some_and(|base| (self.saved.next()..=index).contains(&base.sealed_at));
        if is_marker && !self.pending.as_ref().is_some_and(|pending| is_first_after_round(pending.index())) {
            if self.pending.is_none() {
                let members = cx.raft.configuration().members();
                let before = members.iter().take_while(|node| **node != host.me).count() as u32;
                self.save_at =
                    now.after(self.last_save_duration.min(STAGGER_EACH).saturating_mul(before).min(STAGGER_MAX));
            }
            // If an older checkpoint is still waiting to be saved, the new one replaces it and is saved at the time
            // already scheduled.
            self.replace_pending(host, cx);
            (self.entries, self.bytes) = (0, 0);
        }
    }

    /// Captures a checkpoint if one is due, and starts saving it once all its entries are durable locally.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        if self.must_save(host, cx, now.mono) && cx.applied.halted.is_none() {
            self.replace_pending(host, cx);
            (self.entries, self.bytes) = (0, 0);
        }
        if now.mono >= self.save_at {
            self.start_save(cx, now.mono);
        }
        let saving_bytes = if self.is_saving { self.cost.next_bytes(self.saving_key_bytes) } else { 0 };
        cx.disk.reserve_for_checkpoints(self.cost.reserve_bytes(cx.state.keys.bytes()), saving_bytes);
    }

    /// Estimates the size of a checkpoint of the current state.
    pub(super) fn next_bytes(&self, cx: &Context) -> u64 {
        self.cost.next_bytes(cx.state.keys.bytes())
    }

    /// Returns whether retention may cause a checkpoint that is not yet due by size.
    pub(super) fn is_affordable(&self, cx: &Context) -> bool {
        let marker_us = cx.state.keep.places().next_back().map_or(0, |newest| newest.running_us);
        self.cost.is_affordable(cx.state.keys.bytes(), self.bytes, cx.lease_clock.us().saturating_sub(marker_us))
    }

    /// Returns whether the entries applied since the last checkpoint amount to `times` checkpoint intervals. An
    /// interval is measured in entries or bytes.
    pub(crate) fn is_due(&self, host: &Host, cx: &Context, times: u64) -> bool {
        let Options { checkpoint_entries, checkpoint_bytes, .. } = &host.options;
        let least = if cx.shard.is_some() { SHARD_DISK_SHARE_BYTES_MIN } else { DISK_SHARE_BYTES_MIN };
        let of_disk = cx.disk.even_share().map_or(u64::MAX, |bytes| (bytes / DISK_SHARE).max(least));
        let checkpoint_bytes = of_disk.min(*checkpoint_bytes);
        let is_over = |value: u64, threshold: u64| value >= threshold.saturating_mul(times);
        let enough = is_over(self.entries, *checkpoint_entries) || is_over(self.bytes, checkpoint_bytes);
        enough && self.cost.is_outgrown(cx.state.keys.bytes(), self.bytes)
    }

    fn must_save(&self, host: &Host, cx: &Context, now: Mono) -> bool {
        let is_due = self.is_due(host, cx, NO_MARKER_FACTOR);
        // If a save failed or a checkpoint file was rejected as unusable, take a new checkpoint as soon as there are
        // new entries.
        let needs_replacement = self.save_error.is_some() || !self.rejected.is_empty();
        let wanted = is_due || (needs_replacement || self.keeps_old_base(cx)) && self.has_unsaved_entries();
        wanted && !self.is_saving && self.pending.is_none() && now >= self.retry_at
    }

    /// Returns whether the markers after a round have not left two checkpoints that know its base.
    #[inline]
    fn keeps_old_base(&self, cx: &Context) -> bool {
        let Some(base) = cx.state.keep.base() else { return false };
        let knowing = self.retained.iter().filter(|index| **index >= base.sealed_at);
        knowing.count() < RETAINED_CHECKPOINTS && !cx.state.keep.awaits_markers() && !cx.applied.lacks_state
    }

    fn has_unsaved_entries(&self) -> bool {
        self.last.is_some_and(|last| last.index > self.saved)
    }

    fn start_save(&mut self, cx: &mut Context, now: Mono) {
        if self.is_saving {
            return;
        }
        let durable = cx.raft.durable();
        if let Some(checkpoint) = self.pending.take_if(|c| c.index() <= durable || mutant!(CheckpointAheadOfDisk)) {
            (self.is_saving, self.save_started_at) = (true, now);
            self.saving_key_bytes = checkpoint.state.keys.bytes();
            cx.emit_storage(StorageOutput::Checkpoint(checkpoint));
        }
    }

    /// Saves the current state even though no checkpoint is due. If `durable` is set, does so only if all applied
    /// entries are already durable.
    pub(crate) fn save_soon(&mut self, host: &Host, cx: &mut Context, now: Mono, durable: bool) {
        if !self.has_unsaved_entries() || cx.applied.halted.is_some() {
            return;
        }
        let is_durable =
            self.last.is_some_and(|last| last.index <= cx.raft.durable()) || mutant!(CheckpointAheadOfDisk);
        if is_durable || !durable {
            self.replace_pending(host, cx);
        }
        self.start_save(cx, now);
    }

    /// Captures the current state. This takes microseconds, because the large tables are copy-on-write.
    fn capture(&self, host: &Host, cx: &Context) -> Option<Checkpoint> {
        let mut configuration = self.configuration.clone()?;
        if mutant!(CheckpointConfigurationTooNew) {
            configuration.1 = cx.raft.configuration().clone();
        }
        let boots = cx.boots.all().filter(|_| !mutant!(CheckpointWithoutBoots)).collect();
        let mut state = cx.state.clone();
        if mutant!(CheckpointWithoutStreams) {
            state.log = LogMachine::at(state.log.next_offset());
        }
        Some(Checkpoint {
            cluster: host.cluster,
            log_id: cx.log_id?,
            node: host.me,
            last: self.last?,
            lamport: cx.applied.lamport,
            record_bytes_max: cx.record_bytes_max,
            configuration,
            runs: self.runs.clone(),
            boots,
            state,
        })
    }

    /// Handles the result of a save. A failed save leaves the existing checkpoint files untouched.
    pub(crate) fn saved(&mut self, cx: &mut Context, now: Now, index: LogIndex, result: Result<Written, String>) {
        self.is_saving = false;
        match result {
            Ok(written) => {
                self.saved = self.saved.max(index);
                self.cost.saved(written.bytes, self.saving_key_bytes);
                self.last_save_duration = now.mono.since(self.save_started_at);
                self.retained.push(index);
                self.retained.sort_unstable();
                self.retained.dedup();
                self.retained.drain(..self.retained.len().saturating_sub(RETAINED_CHECKPOINTS));
                self.save_error = None;
                // A successful save also deletes the checkpoint files that were rejected as unusable.
                self.rejected.clear();
            }
            Err(why) => {
                self.retry_at = now.mono.after(RETRY_AFTER);
                if self.save_error.as_ref() != Some(&why) {
                    cx.note(Level::Warn, format!("{why}; the agent tries again later"));
                }
                self.save_error = Some(why);
            }
        }
    }

    /// Records corrupt checkpoint files. A replacement is saved as soon as there are new entries.
    pub(crate) fn damaged(&mut self, cx: &mut Context, retained: Vec<LogIndex>, damaged: &[RejectedCheckpoint]) {
        // If the newest file is among them, its state can be saved again without new entries.
        self.saved = retained.last().copied().unwrap_or_default();
        self.retained = retained;
        for one in damaged {
            cx.note(Level::Warn, one.to_string());
            self.rejected.push(one.to_string());
        }
    }

    /// Returns the checkpoint problems to report to operators.
    pub(crate) fn problems(&self) -> impl Iterator<Item = String> + '_ {
        let save_error = self.save_error.iter().map(|why| {
            let after = RETRY_AFTER.as_secs();
            format!("{why}; the agent tries again every {after} s; without it the next start takes longer")
        });
        save_error.chain(self.rejected.iter().cloned())
    }
}
