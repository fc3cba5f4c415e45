//! Timer deadlines: an ordered queue for the timers of foca (the SWIM library), and one slot for each of this crate's
//! own timers.
//!
//! This module reads no clock. A timer that is not set causes no wake-up.

use crate::identity::Identity;
use crate::types::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) type FocaTimer = foca::Timer<Identity>;

/// The timers of this crate, as opposed to foca's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TimerKind {
    /// Gossip queued updates.
    Gossip,
    /// Start a push/pull exchange with a random member.
    Exchange,
    /// Retry an unanswered push/pull exchange with another member.
    ExchangeRetry,
    /// Dial failed members and request the join seeds.
    Reconnect,
    /// Emit join events for members whose records did not arrive.
    OverdueJoins,
    /// Advance to the next phase of leaving.
    Leave,
    /// Fetch tags that were too large for a datagram.
    Fetch,
    /// Declare a member failed if it has not refuted a peer's failure report in time.
    FailureReport,
    /// Advance this node's own suspicions.
    Suspicion,
    /// Probe the next member in node id order, or the neighbours in a large cluster.
    RingProbe,
    /// Recompute the neighbours.
    Neighbours,
    /// Compare tables with a connected member after a change.
    Sync,
    /// Ping the datagram paths that may be blocked.
    Paths,
    /// Confirm the members that this node has not heard of since a long pause or isolation.
    Silence,
    /// Remove failed and left members whose retention time has expired.
    Reap,
}

/// The timers whose expiry counts as a missing response from a member.
const DETECTION_TIMERS: [TimerKind; 4] =
    [TimerKind::FailureReport, TimerKind::Suspicion, TimerKind::RingProbe, TimerKind::Paths];

#[derive(Debug, Default)]
pub(crate) struct Timers {
    /// The timers of foca, the SWIM library, ordered by deadline, then by kind, then by insertion order. The order by
    /// kind matters when deadlines are equal: it sends the indirect probes before the whole probe times out.
    foca: BTreeMap<(Mono, u8, u64), FocaTimer>,
    own: BTreeMap<TimerKind, Mono>,
    sequence: u64,
}

fn rank(timer: &FocaTimer) -> u8 {
    match timer {
        foca::Timer::SendIndirectProbe { .. } => 0,
        foca::Timer::ProbeRandomMember(_) => 1,
        _ => 2,
    }
}

impl Timers {
    pub(crate) fn push_foca(&mut self, at: Mono, timer: FocaTimer) {
        self.sequence += 1;
        self.foca.insert((at, rank(&timer), self.sequence), timer);
    }

    pub(crate) fn pop_foca(&mut self, now: Mono) -> Option<FocaTimer> {
        let entry = self.foca.first_entry()?;
        (entry.key().0 <= now).then(|| entry.remove())
    }

    fn first_foca(&self) -> Option<Mono> {
        self.foca.first_key_value().map(|(key, _)| key.0)
    }

    /// Returns the earliest deadline among the failure detection timers.
    pub(crate) fn next_detection_deadline(&self) -> Option<Mono> {
        let own = DETECTION_TIMERS.iter().filter_map(|kind| self.own.get(kind).copied());
        self.first_foca().into_iter().chain(own).min()
    }

    /// Postpones all failure detection timers, to compensate for a local stall.
    pub(crate) fn postpone_detection(&mut self, by: Duration) {
        self.foca = std::mem::take(&mut self.foca)
            .into_iter()
            .map(|((at, rank, sequence), timer)| ((at.after(by), rank, sequence), timer))
            .collect();
        for kind in DETECTION_TIMERS {
            if let Some(at) = self.own.get_mut(&kind) {
                *at = at.after(by);
            }
        }
    }

    pub(crate) fn is_set(&self, kind: TimerKind) -> bool {
        self.own.contains_key(&kind)
    }

    pub(crate) fn set(&mut self, kind: TimerKind, at: Mono) {
        self.own.insert(kind, at);
    }

    /// Sets the timer to `at`, unless it is already due earlier.
    pub(crate) fn set_at_latest(&mut self, kind: TimerKind, at: Mono) {
        let slot = self.own.entry(kind).or_insert(at);
        *slot = at.min(*slot);
    }

    pub(crate) fn clear(&mut self, kind: TimerKind) {
        self.own.remove(&kind);
    }

    pub(crate) fn clear_all(&mut self) {
        self.foca.clear();
        self.own.clear();
    }

    pub(crate) fn pop_own(&mut self, now: Mono) -> Option<TimerKind> {
        let kind = self.own.iter().find(|(_, at)| **at <= now).map(|(kind, _)| *kind)?;
        self.own.remove(&kind);
        Some(kind)
    }

    pub(crate) fn next(&self) -> Option<Mono> {
        self.first_foca().into_iter().chain(self.own.values().copied()).min()
    }
}
