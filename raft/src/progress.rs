//! The leader's view of each peer's replication progress, and the heartbeat schedule.
//!
//! `matched` advances only on responses, never when entries are sent.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::peer_delays::PeerDelays;
use crate::pipeline::PipelineLimits;
use crate::window::{SendLimits, Window};
use crate::{LogIndex, Mono, mutant};

/// How a node stays in contact with a peer.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Contact {
    /// By the group's own heartbeats.
    #[default]
    Heartbeats,
    /// By pulses, of which the last arrived at this time.
    Pulses(Mono),
    /// Not at all. The caller will report when the peer's host can be reached again.
    Unreachable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProgressState {
    /// The leader does not know up to which index the peer's log matches its own. It sends one append, and then only
    /// heartbeats until the peer responds.
    Probe { sent: bool },
    /// The logs match up to `next - 1` unless messages were lost. The leader pipelines appends.
    Replicate,
    /// The peer needs compacted entries. It receives only heartbeats until it has caught up by other means.
    Behind,
}

#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// Index of the configuration entry that added this peer. The peer's responses must echo this index, which rules
    /// out responses from before the peer was removed and added again.
    pub(crate) admitted: LogIndex,
    /// The last index that is durable on the peer and matches the leader's log.
    pub(crate) matched: LogIndex,
    /// The last index that the peer acknowledged before its restart. The field is reset to zero once the peer
    /// acknowledges that index again.
    pub(crate) acked_before_restart: LogIndex,
    /// Whether the peer has reported, since its restart, a log that ends before `acked_before_restart`.
    pub(crate) has_lost_entries: bool,
    /// The next index to send.
    pub(crate) next: LogIndex,
    pub(crate) mode: ProgressState,
    /// Time of the peer's last response in this term.
    pub(crate) last_response: Option<Mono>,
    pub(crate) contact: Contact,
    /// Time of the last pulse that counts as contact with the peer.
    pub(crate) last_pulse: Option<Mono>,
    /// The commit index in the last heartbeat. Unlike a commit update, a heartbeat gets a response.
    pub(crate) heartbeat_commit: LogIndex,
    /// The latest ReadIndex round that the peer has confirmed.
    pub(crate) read_round: u64,
    /// The last commit index sent to the peer.
    pub(crate) commit_sent: LogIndex,
    /// Whether a heartbeat is due.
    pub(crate) heartbeat_due: bool,
    /// Time at which the last heartbeat was sent.
    pub(crate) heartbeat_sent: Mono,
    /// Last time that a heartbeat was sent late or its response arrived late.
    pub(crate) last_stall: Option<Mono>,
    /// The last index of each unacknowledged append, in `Replicate` mode.
    pub(crate) inflight: VecDeque<LogIndex>,
    /// Approximate start of the wait for the oldest unacknowledged append. Reset whenever `matched` advances.
    pub(crate) inflight_since: Mono,
    /// The last index of the newest append whose entries the caller had to read from disk.
    pub(crate) last_uncached: LogIndex,
    pub(crate) pipeline: PipelineLimits,
    /// The adaptive send window, or `None` if the window is fixed.
    pub(crate) window: Option<Window>,
    pub(crate) delays: PeerDelays,
    /// Whether the peer's disk is full, so that it accepts only no-op and configuration entries.
    pub(crate) disk_full: bool,
    /// For a removed peer: the index of its removal and a deadline. Replication continues until the peer knows that the
    /// removal is committed, or until the deadline.
    pub(crate) departing: Option<(LogIndex, Mono)>,
}

/// Sets the threshold for detecting a stall. The threshold is the idle heartbeat interval divided by this number. A
/// heartbeat or response that is late by at least that much indicates a stall.
const STALL_DIVISOR: u32 = 4;
/// How long the leader keeps the short heartbeat interval after a stall, as a multiple of the maximum election timeout.
const STALL_MEMORY_TIMEOUTS: u32 = 20;
/// The heartbeat interval for a peer in contact by pulses that cannot accept the entries it lacks, as a multiple of the
/// maximum election timeout.
const BLOCKED_PEER_TIMEOUTS: u32 = 2;

/// Chooses the heartbeat interval for each peer.
///
/// Idle peers get a longer interval. With that interval, a shorter stall on either side is enough to cause an election.
/// The idle interval is therefore used only if no stall was seen recently, so a CPU-starved machine gets the short
/// interval.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeartbeatSchedule {
    /// The leader's last log index.
    pub(crate) last: LogIndex,
    pub(crate) committed: LogIndex,
    /// The latest ReadIndex round.
    pub(crate) read_round: u64,
    /// Heartbeat interval for a peer that lacks entries or has not responded.
    pub(crate) busy_interval: Duration,
    /// Heartbeat interval for a peer that is caught up and has responded.
    pub(crate) idle_interval: Duration,
    /// The shortest interval for a peer that is in contact by pulses, or presumed down.
    pub(crate) probe_interval_min: Duration,
    /// A peer that has not responded for this long is presumed down. It then gets heartbeats only at the longer
    /// `idle_interval`.
    pub(crate) down_after: Duration,
    /// Time at which this node became leader. It counts as the last contact for peers that have not responded yet.
    pub(crate) leader_since: Mono,
}

impl HeartbeatSchedule {
    /// Returns when the next heartbeat to `peer` is due, or `None` if the peer rests.
    pub(crate) fn next(&self, peer: &Progress) -> Option<Mono> {
        let has_confirmed = || peer.has_responded() && peer.read_round >= self.read_round;
        match peer.contact {
            Contact::Unreachable => None,
            Contact::Pulses(_) if self.committed == self.last && has_confirmed() => {
                if peer.mode == ProgressState::Replicate && peer.matched.min(peer.heartbeat_commit) == self.last {
                    return None;
                }
                let is_blocked = peer.matched < self.last && (peer.disk_full || peer.mode == ProgressState::Behind);
                let blocked_due = peer.heartbeat_sent.after(self.down_after * BLOCKED_PEER_TIMEOUTS);
                Some(if is_blocked { blocked_due.max(self.due(peer)) } else { self.due(peer) })
            }
            Contact::Pulses(_) | Contact::Heartbeats => Some(self.due(peer)),
        }
    }

    /// Returns when the next heartbeat to a peer that is awake is due. If the last heartbeat has had no response, for
    /// example because a message was lost, the short interval applies.
    fn due(&self, peer: &Progress) -> Mono {
        // A peer with a full disk receives all updates, including the commit index, only through heartbeats. Such a
        // peer therefore never counts as idle, which would lengthen its heartbeat interval.
        let is_caught_up = peer.mode == ProgressState::Replicate && peer.matched == self.last && !peer.disk_full;
        let is_down = peer.heartbeat_sent.since(peer.last_heard().unwrap_or(self.leader_since)) >= self.down_after;
        let is_on_time =
            peer.last_stall.is_none_or(|at| peer.heartbeat_sent.since(at) >= self.down_after * STALL_MEMORY_TIMEOUTS);
        let is_idle = is_caught_up && peer.has_responded() && is_on_time || is_down;
        let interval = if is_idle { self.idle_interval } else { self.busy_interval };
        let is_probe = is_down || matches!(peer.contact, Contact::Pulses(_));
        peer.heartbeat_sent.after(if is_probe { interval.max(self.probe_interval_min) } else { interval })
    }

    /// Returns whether a delay is long enough to indicate that the leader or the peer stalled.
    pub(crate) fn indicates_stall(&self, delay: Duration) -> bool {
        delay >= self.idle_interval / STALL_DIVISOR
    }
}

impl Progress {
    /// Creates the progress for a peer whose log is unknown. Probing starts at `next`.
    pub(crate) fn new(admitted: LogIndex, next: LogIndex) -> Self {
        Self {
            admitted,
            matched: LogIndex::ZERO,
            acked_before_restart: LogIndex::ZERO,
            has_lost_entries: false,
            next,
            mode: ProgressState::Probe { sent: false },
            last_response: None,
            contact: Contact::Heartbeats,
            last_pulse: None,
            heartbeat_commit: LogIndex::ZERO,
            read_round: 0,
            commit_sent: LogIndex::ZERO,
            heartbeat_due: true,
            heartbeat_sent: Mono::default(),
            last_stall: None,
            inflight: VecDeque::new(),
            inflight_since: Mono::default(),
            last_uncached: LogIndex::ZERO,
            pipeline: PipelineLimits::UNMEASURED,
            window: None,
            delays: PeerDelays::default(),
            disk_full: false,
            departing: None,
        }
    }

    /// Returns the time from which the peer counts as silent, if this node has led since `leader_since`.
    pub(crate) fn silent_from(&self, leader_since: Mono) -> Mono {
        let round_trip = if mutant!(LeaderIgnoresRoundTrip) { Duration::ZERO } else { self.delays.round_trip() };
        self.last_heard().unwrap_or(leader_since).after(round_trip)
    }

    /// Returns the time of the last response or pulse.
    pub(crate) fn last_heard(&self) -> Option<Mono> {
        self.last_response.max(self.last_pulse)
    }

    /// Returns whether the peer has responded since the last heartbeat.
    fn has_responded(&self) -> bool {
        self.last_response.is_some_and(|heard| heard >= self.heartbeat_sent)
    }

    pub(crate) fn limits(&self) -> SendLimits {
        self.window.as_ref().map_or(SendLimits::NONE, Window::limits)
    }

    /// Handles a successful append response: the peer's log matches up to `verified` and is durable up to `matched`.
    pub(crate) fn on_ack(&mut self, matched: LogIndex, verified: LogIndex) {
        self.matched = self.matched.max(matched);
        if self.matched >= self.acked_before_restart {
            self.acked_before_restart = LogIndex::ZERO;
            self.has_lost_entries = false;
        }
        let known = self.matched.max(verified);
        while self.inflight.front().is_some_and(|&last| last <= self.matched) {
            self.inflight.pop_front();
        }
        match self.mode {
            ProgressState::Replicate => self.next = self.next.max(known.next()),
            ProgressState::Probe { .. } | ProgressState::Behind => {
                // The probe succeeded. Start replicating after the verified index, regardless of what was sent earlier.
                self.next = known.next();
                self.mode = ProgressState::Replicate;
                self.inflight.clear();
            }
        }
    }

    /// Records whether the peer's disk is full. A peer with a full disk drops the appends in flight, so `next` is
    /// rewound.
    pub(crate) fn set_full(&mut self, disk_full: bool, verified: LogIndex) {
        self.disk_full = disk_full;
        if disk_full {
            self.next = self.matched.max(verified).next();
            self.clear_inflight();
        }
    }

    /// Records that an append was cut short: it ends at index `last` instead of `planned`, and the appends after it
    /// were not sent.
    pub(crate) fn shorten(&mut self, planned: LogIndex, last: LogIndex) {
        let Some(at) = self.inflight.iter().position(|batch| *batch == planned) else { return };
        self.inflight.truncate(at);
        self.inflight.push_back(last);
        self.next = last.next();
    }

    /// Switches to probing whether the peer's log matches up to index `point`. The later entries are sent again once
    /// the peer confirms the match.
    pub(crate) fn probe_after(&mut self, point: LogIndex) {
        self.next = point.max(self.matched).next();
        self.mode = ProgressState::Probe { sent: false };
        self.inflight.clear();
        self.delays.discard_sample();
    }

    /// Resets the match index after the peer restarted. A disk that was rolled back or ignored fsync may have lost
    /// acknowledged entries.
    pub(crate) fn on_peer_restart(&mut self) {
        self.acked_before_restart = self.acked_before_restart.max(self.matched);
        self.matched = LogIndex::ZERO;
        self.has_lost_entries = false;
        self.disk_full = false;
        if self.acked_before_restart > LogIndex::ZERO {
            self.next = self.acked_before_restart.next();
        }
    }

    /// Returns to probing after the connection was lost or established, because in-flight appends will get no response.
    pub(crate) fn reset(&mut self, link_is_up: bool) {
        if self.matched > LogIndex::ZERO {
            self.next = self.matched.next();
        }
        self.mode = ProgressState::Probe { sent: !link_is_up };
        self.clear_inflight();
        self.heartbeat_due |= link_is_up;
    }

    /// Forgets the appends in flight. Also discards the pending measurement of their delay, because their loss says
    /// nothing about the speed of the network.
    pub(crate) fn clear_inflight(&mut self) {
        self.inflight.clear();
        self.delays.discard_sample();
        if let Some(window) = &mut self.window {
            window.discard_sample();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicating(matched: u64, next: u64) -> Progress {
        let (matched, next) = (LogIndex(matched), LogIndex(next));
        let batches = [next.prev()].into();
        Progress {
            matched,
            mode: ProgressState::Replicate,
            inflight: batches,
            heartbeat_due: false,
            ..Progress::new(LogIndex(1), next)
        }
    }

    /// Shortening an append discards the later appends in flight and leaves the earlier ones unchanged.
    #[test]
    fn shortening_append_discards_later_inflight_appends() {
        let mut peer = replicating(2, 12);
        peer.inflight = [5, 8, 11].map(LogIndex).into();
        peer.shorten(LogIndex(10), LogIndex(9));
        assert_eq!((peer.inflight.len(), peer.next), (3, LogIndex(12)), "there is no such append");
        peer.shorten(LogIndex(11), LogIndex(9));
        assert_eq!((peer.inflight.clone(), peer.next), ([5, 8, 9].map(LogIndex).into(), LogIndex(10)));
        peer.shorten(LogIndex(5), LogIndex(4));
        assert_eq!((peer.inflight.clone(), peer.next), ([LogIndex(4)].into(), LogIndex(5)));
    }

    /// The index acknowledged before a restart is remembered until the peer reports it as durable again.
    #[test]
    fn pre_restart_ack_is_remembered_until_peer_acks_it_again() {
        let mut peer = replicating(9, 12);
        peer.on_peer_restart();
        assert_eq!((peer.matched, peer.acked_before_restart, peer.next), (LogIndex::ZERO, LogIndex(9), LogIndex(10)));
        peer.has_lost_entries = true;
        peer.on_ack(LogIndex(8), LogIndex(11));
        assert_eq!((peer.acked_before_restart, peer.has_lost_entries), (LogIndex(9), true), "one entry is still owed");
        peer.on_peer_restart();
        assert_eq!(
            (peer.acked_before_restart, peer.has_lost_entries),
            (LogIndex(9), false),
            "the higher acknowledged index is kept"
        );
        peer.on_ack(LogIndex(9), LogIndex(9));
        assert_eq!(
            (peer.acked_before_restart, peer.has_lost_entries, peer.matched),
            (LogIndex::ZERO, false, LogIndex(9))
        );
    }

    /// A restart of a peer that never acknowledged anything leaves its next index unchanged.
    #[test]
    fn restart_of_peer_without_acks_keeps_next_index() {
        let mut peer = replicating(0, 12);
        peer.on_peer_restart();
        assert_eq!((peer.acked_before_restart, peer.next), (LogIndex::ZERO, LogIndex(12)));
        peer.reset(true);
        assert_eq!(
            (peer.next, peer.mode, peer.heartbeat_due),
            (LogIndex(12), ProgressState::Probe { sent: false }, true)
        );
    }

    /// When a connection is established, the leader probes the peer's log immediately. When a connection is lost, the
    /// leader waits for the next heartbeat to probe. In both cases, it resends the entries that were in flight.
    #[test]
    fn connection_change_restarts_probing_after_match_index() {
        for (link_is_up, was_due) in [(true, false), (true, true), (false, false), (false, true)] {
            let mut peer = Progress { heartbeat_due: was_due, ..replicating(7, 12) };
            peer.reset(link_is_up);
            assert_eq!((peer.next, peer.matched, peer.inflight.len()), (LogIndex(8), LogIndex(7), 0));
            assert_eq!(peer.mode, ProgressState::Probe { sent: !link_is_up });
            assert_eq!(peer.heartbeat_due, was_due || link_is_up);
        }
    }

    #[test]
    fn probe_interval_applies_only_if_no_election_timer_needs_the_heartbeat() {
        let schedule = HeartbeatSchedule {
            last: LogIndex(8),
            committed: LogIndex(7),
            read_round: 0,
            busy_interval: Duration::from_millis(50),
            idle_interval: Duration::from_millis(100),
            probe_interval_min: Duration::from_secs(2),
            down_after: Duration::from_millis(500),
            leader_since: Mono(0),
        };
        let sent = Mono(1_000_000);
        let lagging = Progress { last_response: Some(sent), heartbeat_sent: sent, ..replicating(7, 8) };
        let interval_ms = |peer: Progress| schedule.next(&peer).expect("a heartbeat is due").since(sent).as_millis();
        assert_eq!(interval_ms(Progress { contact: Contact::Pulses(sent), ..lagging.clone() }), 2_000);
        assert_eq!(interval_ms(Progress { last_response: None, ..lagging.clone() }), 2_000);
        assert_eq!(interval_ms(lagging), 50);
    }

    #[test]
    fn peer_in_contact_by_pulses_gets_heartbeats_only_while_it_lacks_something() {
        let ms = Duration::from_millis;
        let schedule = HeartbeatSchedule {
            last: LogIndex(9),
            committed: LogIndex(9),
            read_round: 1,
            busy_interval: ms(10),
            idle_interval: ms(50),
            probe_interval_min: ms(100),
            down_after: ms(300),
            leader_since: Mono::default(),
        };
        let at = |time| Some(Mono::default().after(ms(time)));
        let resting = || Progress {
            contact: Contact::Pulses(Mono::default()),
            last_response: at(1),
            read_round: 1,
            heartbeat_commit: LogIndex(9),
            ..replicating(9, 10)
        };
        let lagging = || Progress { matched: LogIndex(8), ..resting() };
        let cases = [
            ("it has everything", resting(), None),
            ("it lacks the commit index", Progress { heartbeat_commit: LogIndex(8), ..resting() }, at(100)),
            ("it lacks the read round", Progress { read_round: 0, ..resting() }, at(100)),
            ("it has not responded", Progress { last_response: None, ..resting() }, at(100)),
            ("it lacks an entry", lagging(), at(100)),
            ("its disk is full", Progress { disk_full: true, ..lagging() }, at(600)),
            ("it needs a snapshot", Progress { mode: ProgressState::Behind, ..lagging() }, at(600)),
            ("it is not blocked", Progress { disk_full: true, heartbeat_commit: LogIndex(8), ..resting() }, at(100)),
            ("it is unreachable", Progress { contact: Contact::Unreachable, ..lagging() }, None),
        ];
        for (case, peer, due) in cases {
            assert_eq!(schedule.next(&peer), due, "{case}");
        }
        assert_eq!(HeartbeatSchedule { committed: LogIndex(8), ..schedule }.next(&resting()), at(100));
    }

    /// The short heartbeat interval applies to peers that lack entries or missed a heartbeat, but not to peers presumed
    /// down.
    #[test]
    fn heartbeat_interval_is_shorter_for_lagging_peers() {
        let ms = |n: u64| Mono(n * 1_000);
        let [busy, idle_interval, down_after] = [50, 100, 500].map(Duration::from_millis);
        let schedule = HeartbeatSchedule {
            probe_interval_min: Duration::ZERO,
            last: LogIndex(7),
            committed: LogIndex(7),
            read_round: 0,
            busy_interval: busy,
            idle_interval,
            down_after,
            leader_since: ms(900),
        };
        let healthy = Progress { last_response: Some(ms(1_000)), heartbeat_sent: ms(1_000), ..replicating(7, 8) };
        let cases = [
            ("has all, has answered", healthy.clone(), 100),
            ("lacks an entry", Progress { matched: LogIndex(6), ..healthy.clone() }, 50),
            ("has no disk space", Progress { disk_full: true, ..healthy.clone() }, 50),
            ("is probed", Progress { mode: ProgressState::Probe { sent: true }, ..healthy.clone() }, 50),
            (
                "has stalled of late",
                Progress {
                    last_stall: Some(ms(0)),
                    heartbeat_sent: ms(9_999),
                    last_response: Some(ms(9_999)),
                    ..healthy.clone()
                },
                9_049,
            ),
            (
                "has stalled long ago",
                Progress {
                    last_stall: Some(ms(0)),
                    heartbeat_sent: ms(10_000),
                    last_response: Some(ms(10_000)),
                    ..healthy.clone()
                },
                9_100,
            ),
            ("has not answered the last one", Progress { last_response: Some(ms(999)), ..healthy.clone() }, 50),
            (
                "has not answered for long, but for less than that",
                Progress { last_response: Some(ms(501)), ..healthy.clone() },
                50,
            ),
            ("is gone", Progress { last_response: Some(ms(500)), ..healthy.clone() }, 100),
            ("has never answered", Progress { last_response: None, ..healthy.clone() }, 50),
            (
                "has never answered, for long",
                Progress { last_response: None, heartbeat_sent: ms(1_400), ..healthy.clone() },
                500,
            ),
        ];
        for (what, peer, after) in cases {
            assert_eq!(schedule.due(&peer), ms(1_000 + after), "{what}");
        }
    }

    /// A response removes the appends up to the peer's durable index from the in-flight window. A stale response never
    /// lowers the match index or the next index.
    #[test]
    fn ack_frees_window_and_never_lowers_match_index() {
        let mut peer = replicating(3, 12);
        peer.inflight = [LogIndex(5), LogIndex(8), LogIndex(11)].into();
        peer.on_ack(LogIndex(8), LogIndex(11));
        assert_eq!((peer.matched, peer.next), (LogIndex(8), LogIndex(12)));
        assert_eq!(peer.inflight, [LogIndex(11)]);
        peer.on_ack(LogIndex(5), LogIndex(5));
        assert_eq!((peer.matched, peer.next), (LogIndex(8), LogIndex(12)));
        peer.on_ack(LogIndex(11), LogIndex(20));
        assert_eq!((peer.matched, peer.next, peer.inflight.len()), (LogIndex(11), LogIndex(21), 0));
        // After a successful probe, replication resumes after the last index that the peer reported as matching, even
        // if later entries were already sent.
        peer.probe_after(LogIndex(2));
        assert_eq!(
            (peer.next, peer.mode),
            (LogIndex(12), ProgressState::Probe { sent: false }),
            "never below what matches"
        );
        peer.next = LogIndex(30);
        peer.on_ack(LogIndex(11), LogIndex(15));
        assert_eq!((peer.next, peer.mode), (LogIndex(16), ProgressState::Replicate));
    }
}
