//! Decides when the leader writes a checkpoint marker, the log entry at which every member saves a checkpoint. One is
//! written when a checkpoint is due, when records have expired, or at an operator's request.
//!
//! The leader writes one marker at a time, and at most one per second unless a round of compaction has just ended.
//! Checkpoints are expensive, so between markers
//! retention advances the first offset with cheaper internal commands. The larger the state, the longer retention waits
//! for its next marker (see `checkpoint_cost`).

use super::checkpoints::Checkpoints;
use super::expiry::Expiry;
use super::holders::{holders, is_overridden};
use super::oldest_record;
use super::trim_requests::TrimRequests;
use crate::machine::checkpoint_marker::CheckpointMarker;
use crate::machine::internal_command::{self, InternalCommand};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Level;
use bytes::Bytes;
use quorate_protocol::retention::{HolderKind, Policy};
use quorate_raft::{LogIndex, Mono, NodeId, Now, Outcome, PeerStatus, Wall};
use std::time::Duration;

/// The delay between the previous checkpoint marker entry and a new one whose purpose is to delete expired records, in
/// microseconds. Such a marker is written only when the records cannot be deleted with an internal command, which is
/// cheaper because it triggers no checkpoint.
const EXPIRE_AFTER_US: u64 = 5_000_000;
/// The minimum interval between checkpoint markers, and between retention commands.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The time within which all members have erased the records of an operator's trim, even if they save slowly.
const TRIM_DURATION: Duration = Duration::from_secs(30);
/// While a member needs a snapshot, the leader triggers a new checkpoint this long after the last one, in microseconds.
/// It does so with a checkpoint marker entry, because the member can install only a checkpoint that a majority has
/// saved.
const SNAPSHOT_MARKER_INTERVAL_US: u64 = 10_000_000;
/// The interval grows with the state, by the time that copying it takes at this rate. A member that is saving a
/// checkpoint serves no snapshot, so more frequent markers would stall the transfer.
const SNAPSHOT_BYTES_PER_US: u64 = 4;
/// Operators are warned if age-based deletion is behind schedule by this much, in microseconds. A backlog under one
/// hour clears before an operator could react.
const OVERDUE_WARNING_US: u64 = 3_600_000_000;

/// A retention change that an operator requested.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RetentionChange {
    /// The new first offset, for a manual trim.
    pub(crate) first: Option<u64>,
    /// The new retention policy.
    pub(crate) policy: Option<Policy>,
}

/// A checkpoint marker or retention entry that is due for the leader to propose.
#[derive(Debug)]
pub(super) enum DueEntry {
    Marker(CheckpointMarker),
    /// The payload of an entry of internal commands.
    Commands(Bytes),
}

/// The offsets before which records may be deleted. They take into account the retention policy, the pins, and the
/// consumers and backups that still need records. An offset is `None` if deleting up to it would not advance the log's first offset.
#[derive(Clone, Copy, Debug, Default)]
struct Expired {
    /// The deletion cutoff, rounded down to the offset of a checkpoint marker (an entry at which all members save a
    /// checkpoint). Files can be deleted up to here.
    at_marker: Option<u64>,
    exact: Option<u64>,
}

/// The leader's scheduler for checkpoint markers and retention commands.
#[derive(Debug, Default)]
pub(crate) struct MarkerScheduler {
    pub(super) expiry: Expiry,
    pub(super) trim_requests: TrimRequests,
    pub(super) is_wanted_by_compaction: bool,
    marker_in_flight: Option<u64>,
    not_before: Mono,
    /// The files of an operator's trim are deleted regardless of the checkpoints' cost. This is when that time ends.
    follows_trim_until: Mono,
    /// If disks were full at the last marker, the time since which they had been.
    full_since: Option<Mono>,
    /// The ticket of the uncommitted retention command, and the first offset that the command sets. A checkpoint marker
    /// entry may be proposed while this command is in flight. Full disks may be unable to accept the command until a
    /// marker has freed space by trimming the log.
    command_in_flight: Option<(u64, Option<u64>)>,
    command_not_before: Mono,
    /// The lowest offset that any consumer protects from deletion, cached until `refresh_at`.
    consumed: Option<u64>,
    refresh_at: Mono,
}

impl MarkerScheduler {
    /// Returns the entry that is due, with its ticket. Ages are measured at `time`, and a new entry would get
    /// `timestamp`.
    pub(super) fn next(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (time, timestamp, checkpoints): (Wall, Wall, &Checkpoints),
        requested: Option<RetentionChange>,
    ) -> Option<(u64, DueEntry)> {
        // The old base stays on disk until the markers after a round are written.
        let is_early = now.mono < self.not_before && !(self.is_wanted_by_compaction && cx.state.keep.awaits_markers());
        if self.marker_in_flight.is_some() || is_early {
            return None;
        }
        let (retention, lease_clock_us) = (&cx.state.keep, cx.lease_clock.us());
        let uses_commands = cx.leading.no_space_since.is_none() && !cx.disk.is_low();
        let is_exact_due = if uses_commands {
            self.command_in_flight.is_none() && now.mono >= self.command_not_before
        } else {
            retention
                .places()
                .next_back()
                .is_some_and(|last| lease_clock_us.saturating_sub(last.running_us) >= EXPIRE_AFTER_US)
        };
        let is_affordable = !uses_commands || checkpoints.is_affordable(cx);
        // Files are deleted only up to a marker. A snapshot on full disks resumes at the end of the log, so it needs one
        // there.
        let snapshot_needs_marker = cx.state.pins.has_machines()
            && cx.leading.no_space_since > self.full_since
            && retention.since_milestone().is_none_or(|(_, records)| records > 0);
        let ignores_cost = now.mono < self.follows_trim_until || retention.policy().is_off();
        // An age limit is a deadline for erasing records.
        let may_erase = is_affordable || ignores_cost || retention.policy().age_us.is_some();
        let is_due = requested.is_some()
            || snapshot_needs_marker
            || self.is_wanted_by_compaction
            || checkpoints.is_due(host, cx, 1)
            || is_affordable && retention.wants_milestone(time, lease_clock_us)
            || (is_affordable || ignores_cost) && trim_needs_marker(cx)
            || may_erase && self.trim_requests.wants_marker(cx, now.mono)
            || member_needs_marker(host, cx, checkpoints.next_bytes(cx));
        let RetentionChange { first, policy } = requested.unwrap_or_default();
        // This entry may carry a new retention policy. If so, the entry must not also delete records that expired under
        // the old policy.
        let expired =
            if policy.is_some() { Expired::default() } else { self.expired(cx, now, time, is_due || is_exact_due) };
        if is_due || is_affordable && expired.at_marker.is_some() || !uses_commands && expired.exact.is_some() {
            self.full_since = cx.leading.no_space_since;
            if first.is_some() {
                self.follows_trim_until = now.mono.after(TRIM_DURATION);
            }
            let first = first.max(expired.at_marker).max(expired.exact);
            return Some(self.marker(host, cx, now, (time, timestamp), RetentionChange { first, policy }));
        }
        let first = expired.exact.max(expired.at_marker);
        if uses_commands && is_exact_due { self.build_command_entry(host, cx, now, first) } else { None }
    }

    fn expired(&mut self, cx: &Context, now: Now, time: Wall, wants_exact: bool) -> Expired {
        let (retention, lease_clock_us) = (&cx.state.keep, cx.lease_clock.us());
        let (at_marker, exact) =
            (retention.passed(time, lease_clock_us, 10), wants_exact.then(|| self.expiry.first(cx, time)));
        let ignores_holders = is_overridden(cx, now, HolderKind::Backup);
        let with = |consumed| {
            let unheld = |first: u64| match first > retention.first() {
                true if ignores_holders => Some(first),
                true => retention.clamp_to_holds(first, time, lease_clock_us, consumed),
                false => None,
            };
            // Pins apply even when disks are full.
            let deletes = |first: &u64| oldest_record::is_deleted_by(cx, *first) == Some(true);
            let allowed = |first| Some(cx.state.pins.clamp(unheld(first)?)).filter(deletes);
            Expired { at_marker: at_marker.and_then(allowed), exact: exact.and_then(allowed) }
        };
        let expired = with(self.consumed);
        if expired.at_marker.or(expired.exact).is_none() && (self.consumed.is_none() || now.mono < self.refresh_at) {
            return expired;
        }
        // Cache the result, because scanning thousands of consumers on every tick is too expensive.
        let waits = !is_overridden(cx, now, HolderKind::Consumer);
        self.consumed = cx.state.consumers.lowest_held_offset(&cx.state.log).filter(|_| waits);
        self.refresh_at = now.mono.after(MIN_INTERVAL);
        with(self.consumed)
    }

    fn marker(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (time, timestamp): (Wall, Wall),
        change: RetentionChange,
    ) -> (u64, DueEntry) {
        let lease_clock_us = cx.lease_clock.us();
        // An uncommitted retention command will be applied before this checkpoint marker entry. Both can set the log's
        // first offset, so the marker must not set a lower one than the command.
        let pending = self.command_in_flight.and_then(|(_, first)| first).unwrap_or(0);
        let marker = CheckpointMarker {
            first: change.first.map(|first| first.max(pending)),
            aged_us: cx.state.keep.next_age_cutoff(time, timestamp, lease_clock_us),
            keep: change.policy,
            ..CheckpointMarker::new(cx.record_bytes_max as u64, lease_clock_us)
        };
        warn_of_holders(host, cx, marker.first);
        if let Some(text) = overdue(cx, time) {
            cx.note(Level::Warn, format!("{text}; if the clocks are wrong, run `quorate log keep --off`"));
        }
        let ticket = cx.token();
        self.marker_in_flight = Some(ticket);
        self.not_before = now.mono.after(MIN_INTERVAL);
        (ticket, DueEntry::Marker(marker))
    }

    fn build_command_entry(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        first: Option<u64>,
    ) -> Option<(u64, DueEntry)> {
        let lease_clock_us = cx.lease_clock.us();
        let clock = cx.present(host, now).and_then(|time| cx.state.keep.due_stream_time(time, lease_clock_us));
        let requests: Vec<InternalCommand> =
            first.map(InternalCommand::Expire).into_iter().chain(clock.map(InternalCommand::Clock)).collect();
        if requests.is_empty() {
            return None;
        }
        warn_of_holders(host, cx, first);
        let ticket = cx.token();
        self.command_in_flight = Some((ticket, first));
        self.command_not_before = now.mono.after(MIN_INTERVAL);
        Some((ticket, DueEntry::Commands(internal_command::encode(lease_clock_us, &requests))))
    }

    /// Handles the outcome of a proposal, and returns whether `ticket` belongs to this scheduler. A failed proposal is
    /// not retried directly, because its cause is re-evaluated on the next tick.
    pub(crate) fn handle_outcome(&mut self, cx: &mut Context, now: Now, ticket: u64, _outcome: Outcome) -> bool {
        let is_marker = self.marker_in_flight.take_if(|own| *own == ticket).is_some();
        if is_marker {
            cx.request_tick(now);
        }
        is_marker || self.command_in_flight.take_if(|(own, _)| *own == ticket).is_some()
    }
}

/// `first` is about to become the log's first offset, so the records before it will be deleted. Logs a warning for each
/// consumer or backup that still needs any of them.
fn warn_of_holders(host: &Host, cx: &mut Context, first: Option<u64>) {
    let Some(first) = first else { return };
    let deleted = cx.state.keep.first()..first;
    for holder in holders(host, cx).iter().filter(|holder| holder.from.is_some_and(|from| deleted.contains(&from))) {
        cx.note(Level::Warn, format!("records before offset {first} are deleted, although {holder} needs them"));
    }
}

/// Returns a warning if age-based deletion is far behind the wall clock. Deletion then catches up by running faster
/// than real time. Ages are measured at `time`.
pub(crate) fn overdue(cx: &Context, time: Wall) -> Option<String> {
    let overdue = cx.state.keep.overdue_us(time, cx.lease_clock.us()).filter(|us| *us >= OVERDUE_WARNING_US)?;
    Some(format!(
        "the clocks have moved {} h further than the cluster has had a leader, so up to a day of old records is deleted each hour",
        overdue / OVERDUE_WARNING_US
    ))
}

/// Returns whether a trim needs another checkpoint to free space. Files are deleted only up to the older of the two
/// retained checkpoints.
fn trim_needs_marker(cx: &Context) -> bool {
    let retention = &cx.state.keep;
    // Check whether all records before the newest checkpoint marker are trimmed. Their files can be deleted only after
    // one more checkpoint.
    let mut offsets = retention.places().rev().map(|trim_point| trim_point.next_offset);
    let (newest, previous) = (offsets.next(), offsets.next());
    let frees_space =
        retention.first() > 0 && newest.is_some_and(|offset| offset <= retention.first()) && previous != newest;
    retention.first() > 0 && previous.is_none() && newest.is_some() || frees_space
}

/// Returns whether a member that lacks the replicated state needs a checkpoint that a majority has saved. That member's
/// log must have reached the newest marker, because a checkpoint taken sooner would be wasted.
fn member_needs_marker(host: &Host, cx: &Context, checkpoint_bytes: u64) -> bool {
    let retention = &cx.state.keep;
    let interval_us = SNAPSHOT_MARKER_INTERVAL_US.max(checkpoint_bytes / SNAPSHOT_BYTES_PER_US);
    let (since, index) =
        retention.places().next_back().map_or((0, LogIndex::ZERO), |last| (last.running_us, last.index()));
    let waits = |(node, peer): (&NodeId, &PeerStatus)| {
        cx.awaiting_snapshot.contains(node) && host.peers.is_up(*node) && peer.matched >= index
    };
    let is_time = !cx.awaiting_snapshot.is_empty() && cx.lease_clock.us().saturating_sub(since) >= interval_us;
    is_time && cx.raft.status().peers.iter().any(waits)
}
