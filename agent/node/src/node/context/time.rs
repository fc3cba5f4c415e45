//! The time according to the clocks of the Raft group, and the skew of this agent's clock.

use super::Context;
use super::clocks::{Clocks, TrueTime, format_skew, is_skewed};
use crate::node::host::Host;
use quorate_raft::{Configuration, NodeId, Now, Wall};
use std::collections::BTreeSet;

/// How far the leader's clock may be behind before timestamps follow the other voters, in microseconds.
const BEHIND_MAX_US: i64 = 100_000;

impl Context {
    /// Returns the median of the voters' clocks, or `None` without readings from a majority. During joint consensus,
    /// returns the lower of the two medians, so that the smaller configuration cannot decide alone.
    pub(crate) fn median_clock(&self, host: &Host, now: Now) -> Option<Wall> {
        let Configuration { voters, outgoing, .. } = self.raft.configuration();
        let median = |set: &BTreeSet<NodeId>| self.clocks.median(now, host.me, set.iter().copied());
        let next = median(voters)?;
        if outgoing.is_empty() { Some(next) } else { Some(next.min(median(outgoing)?)) }
    }

    /// Returns the bounds of true time, or `None` without readings from a majority. During joint consensus, they hold
    /// for both configurations.
    pub(super) fn true_time(&self, host: &Host, now: Now) -> Option<TrueTime> {
        let Configuration { voters, outgoing, .. } = self.raft.configuration();
        let bounds = |set: &BTreeSet<NodeId>| self.clocks.true_time(now, host.me, set.iter().copied());
        let next = bounds(voters)?;
        let old = if outgoing.is_empty() { next } else { bounds(outgoing)? };
        Some(TrueTime { earliest: next.earliest.min(old.earliest), latest: next.latest.max(old.latest) })
    }

    /// Returns the time at which the age of records is measured, or `None` without readings from a majority. It is not
    /// ahead of true time while a majority's clocks are right, and excludes a step that the log does not record yet.
    pub(crate) fn present(&self, host: &Host, now: Now) -> Option<Wall> {
        let earliest = self.true_time(host, now)?.earliest;
        Some(self.reported_until(now.mono).map_or(earliest, |until| earliest.min(until)))
    }

    /// Returns the timestamp for an entry that follows one with the timestamp `previous`.
    pub(crate) fn timestamp(&self, host: &Host, now: Now, previous: Option<Wall>) -> Wall {
        let (median, continued) = (self.median_clock(host, now), self.continued_time(now.mono));
        let time = Clocks::log_time(now.wall, median, previous);
        let is_behind = median.max(continued).is_some_and(|other| other.0.saturating_sub(now.wall.0) > BEHIND_MAX_US);
        let Some(TrueTime { earliest, latest }) = is_behind.then(|| self.true_time(host, now)).flatten() else {
            return time;
        };
        // If the known clocks disagree, time continues at its normal rate, as far as another voter's clock confirms it.
        let is_confirmed = latest > now.wall && self.raft.configuration().outgoing.is_empty();
        time.max(continued.filter(|_| is_confirmed).map_or(earliest, |time| time.min(latest).max(earliest)))
    }

    /// Returns how far the local clock is ahead, in microseconds. A leader compares with the voters' median, and a
    /// follower with the leader's clock.
    pub(crate) fn own_skew(&self, host: &Host, now: Now) -> Option<i64> {
        if !self.in_raft(host) {
            return None;
        }
        if !self.raft.is_leader() {
            let leader = self.raft.leader()?;
            return self.clocks.ahead(leader, now).map(i64::saturating_neg);
        }
        self.median_clock(host, now).map(|median| now.wall.0.saturating_sub(median.0))
    }

    /// Returns this agent's time, corrected by its offset from the leader or the voters.
    pub(crate) fn cluster_time(&self, host: &Host, now: Now) -> Wall {
        Wall(now.wall.0.saturating_sub(self.own_skew(host, now).unwrap_or(0)))
    }

    /// Returns the current time for evaluating the age limits of stream policies, which hide old records from readers.
    /// Like [`present`](Self::present), it does not rely on the clock of one agent.
    pub(crate) fn stream_time(&self, host: &Host, now: Now) -> Wall {
        let cluster_time = self.cluster_time(host, now);
        // A follower knows only its own clock and the leader's, which need not be a majority.
        let recorded = self.state.keep.recorded_stream_time(self.lease_clock.us()).map(|time| time.min(cluster_time));
        if let Some(present) = self.present(host, now) {
            return recorded.filter(|_| !self.raft.is_leader()).map_or(present, |time| time.max(present));
        }
        // Hidden records stay hidden, so only a reported step or a leader's clock takes the time back.
        let last = self.clock_watch.stream_time.filter(|(_, us)| *us == self.state.keep.timeline.stepped_us());
        let last = last.map(|(time, _)| self.own_skew(host, now).map_or(time, |_| time.min(cluster_time)));
        recorded.max(last).unwrap_or(Wall(i64::MIN))
    }

    /// Remembers the [time of stream policies](Self::stream_time), in case the quorum is lost before the next tick.
    pub(crate) fn remember_stream_time(&mut self, host: &Host, now: Now) {
        let is_needed = !self.state.keep.streams().is_empty();
        self.clock_watch.stream_time =
            is_needed.then(|| (self.stream_time(host, now), self.state.keep.timeline.stepped_us()));
    }

    /// Describes the skew between a voter's clock and the voters' median, if it exceeds the limit.
    pub(crate) fn skew_of(&self, host: &Host, now: Now, node: NodeId) -> Option<String> {
        let theirs = now.wall.0.saturating_add(self.clocks.ahead(node, now)?);
        let ahead = theirs.saturating_sub(self.median_clock(host, now)?.0);
        is_skewed(ahead).then(|| format_skew(ahead))
    }
}
