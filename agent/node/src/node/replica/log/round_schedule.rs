//! Decides when a round of compaction is due, and which checkpoint marker becomes its boundary.

use crate::machine::retention::{Progress, TrimPoint};
use crate::machine::round_step::{RoundPlan, TombstoneGroup, Trigger};
use crate::node::context::Context;
use crate::node::host::Host;
use quorate_protocol::compaction::Compaction;
use quorate_raft::mutant;
use std::time::Duration;

/// A round is due when the log has grown by its live size and this much.
const GROWTH_BYTES_MIN: u64 = 1 << 20;
/// Tombstones are purged in at most this many groups within their retention, because each purge takes a round.
const GROUPS_PER_RETENTION: u64 = 4;

/// What compaction needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    Nothing,
    Marker,
    /// A round is due, but a pin or a backup protects its records.
    Protected,
    Round(RoundPlan),
}

/// The schedule of one shard at one reading of the lease clock.
#[derive(Clone, Copy)]
pub(super) struct Schedule<'a> {
    pub(super) host: &'a Host,
    pub(super) cx: &'a Context,
    pub(super) settings: Compaction,
    pub(super) clock_us: u64,
    /// No record was applied after this reading.
    pub(super) idle_since_us: u64,
}

impl Schedule<'_> {
    pub(super) fn due(self) -> Due {
        let retention = &self.cx.state.keep;
        if retention.awaits_markers() && !mutant!(NoMarkersAfterRound) {
            return Due::Marker;
        }
        // Growth is measured from the first marker on.
        let Some(newest) = retention.places().next_back() else { return Due::Marker };
        if self.trigger(retention.progress(self.clock_us)).is_none() {
            return Due::Nothing;
        }
        if self.trigger(newest.into()).is_none() || retention.compaction.requested > Some(newest.index()) {
            return Due::Marker;
        }
        let protected_from = retention.protected_from(self.cx.state.pins.clamp(u64::MAX), self.clock_us);
        let candidates = retention.places().rev().map_while(|point| Some((point, self.trigger(point.into())?)));
        let mut due = Due::Nothing;
        for (point, trigger) in candidates.filter(|(point, _)| self.has_min_lag(point)) {
            if point.next_offset <= protected_from {
                return Due::Round(RoundPlan { marker: point.index(), trigger, purge_before: self.purge_before() });
            }
            due = Due::Protected;
        }
        due
    }

    /// Returns why a round up to `point` is due, if it is.
    fn trigger(self, point: Progress) -> Option<Trigger> {
        let (state, first) = (&self.cx.state.keep.compaction, self.cx.state.keep.first());
        if point.index <= state.settled_until() || point.offset <= first {
            return None;
        }
        let last = state.last;
        let has_changed = point.offset > last.marker.offset || first > last.first || state.postponed_since_us.is_some();
        let lag_since_us = state.postponed_since_us.unwrap_or(last.marker.lease_clock_us);
        let is_requested = state.requested.is_some_and(|request| has_changed || request < point.index);
        let is_full = self.cx.leading.no_space.is_some() && !mutant!(FullDisksStopRounds);
        let growth_min = last.live.bytes + GROWTH_BYTES_MIN.min(self.host.options.checkpoint_bytes);
        if is_requested || self.purge_before() > state.base.plan.purge_before {
            Some(Trigger::Required)
        } else if has_changed && (is_full || self.has_passed(self.settings.max_lag, lag_since_us)) {
            Some(Trigger::Overdue)
        } else {
            (point.bytes.saturating_sub(last.marker.bytes) >= growth_min).then_some(Trigger::Size)
        }
    }

    fn has_min_lag(self, point: &TrimPoint) -> bool {
        self.has_passed(self.settings.min_lag, point.running_us.min(self.idle_since_us)) || mutant!(MinLagIgnored)
    }

    fn has_passed(self, duration: Duration, since_us: u64) -> bool {
        Duration::from_micros(self.clock_us.saturating_sub(since_us)) >= duration
    }

    /// Returns the offset before which the retention of all tombstones has ended.
    fn purge_before(self) -> u64 {
        let state = &self.cx.state.keep.compaction;
        let groups = state.tombstones.iter();
        let expired = groups.take_while(|group| self.has_passed(self.settings.tombstone_retention, group.since_us));
        expired.map(|group| group.end).fold(state.base.plan.purge_before, u64::max)
    }

    /// Returns the groups of tombstones after a round that ends now. `end` is the offset after its last tombstone.
    pub(super) fn tombstones_after(self, plan: RoundPlan, end: u64) -> Vec<TombstoneGroup> {
        let state = &self.cx.state.keep.compaction;
        let mut groups = state.tombstones.clone();
        groups.retain(|group| group.end > plan.purge_before && end > plan.purge_before);
        if end > state.base.boundary {
            let period_us = (self.settings.tombstone_retention.as_micros() / u128::from(GROUPS_PER_RETENTION)).max(1);
            groups.pop_if(|last| u128::from(last.since_us) / period_us == u128::from(self.clock_us) / period_us);
            groups.push(TombstoneGroup { end, since_us: self.clock_us });
        }
        groups
    }
}
