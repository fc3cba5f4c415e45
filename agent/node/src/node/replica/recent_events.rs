//! Records recent events for `quorate doctor`: term changes and their initiators, leader changes, clock jumps, process
//! pauses and drains.
//!
//! No decision depends on this data.

use quorate_raft::{Mono, NodeId, Now, Term};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// How long a term change is remembered. This is long enough to show a pattern, and short enough to reflect the current
/// state.
const WINDOW: Duration = Duration::from_mins(1);
/// Maximum number of remembered term changes: about four per second of the window.
const TERM_CHANGES_MAX: usize = 256;
/// Minimum wall clock change that counts as a jump, in microseconds. Smaller changes are treated as slewing.
const JUMP_MIN_US: i64 = 5_000_000;
/// Minimum gap between two ticks that counts as a process pause. Ticks are normally 100 ms apart.
const STALL_MIN: Duration = Duration::from_secs(3);

/// The recent history of this agent, as input for diagnostics.
#[derive(Debug, Default)]
pub(crate) struct RecentEvents {
    started_at: Option<Mono>,
    /// The time of the last tick, and the wall clock's offset from the monotonic clock at that time.
    last_tick: Option<(Mono, i64)>,
    term: Term,
    /// The time of the last message from the leader. On a leader that is transferring leadership, the time of the last
    /// message from any peer.
    leader_contact: Option<Mono>,
    /// The time and initiator of each term change that was not a planned transfer.
    term_changes: VecDeque<(Mono, NodeId)>,
    leader: Option<NodeId>,
    leads_since: Option<Mono>,
    last_leader: Option<NodeId>,
    leaderless: Option<Mono>,
    jumped: Option<(i64, Mono)>,
    stalled: Option<(Duration, Mono)>,
    /// For each drained node, the time at which this process first learned of the drain.
    drained: BTreeMap<NodeId, Mono>,
}

impl RecentEvents {
    pub(crate) fn new(term: Term) -> Self {
        Self { term, ..Self::default() }
    }

    /// Records a message from the leader, or any message while this leader is transferring leadership.
    pub(crate) fn record_leader_contact(&mut self, now: Mono) {
        self.leader_contact = Some(now);
    }

    /// Records that the node `by` has advanced the Raft term to `term`. A change within `transfer_window` of the last
    /// contact with the leader is assumed to be a planned transfer, and is not counted. While a quorum is in contact
    /// with the leader, a voter campaigns only for a transfer. Returns whether the term has changed by a transfer.
    pub(crate) fn observe_term(&mut self, now: Mono, term: Term, by: NodeId, transfer_window: Duration) -> bool {
        if term <= self.term {
            return false;
        }
        self.term = term;
        let is_handed_over = self.leader_contact.take().is_some_and(|contact| now.since(contact) < transfer_window);
        if !is_handed_over {
            self.term_changes.push_back((now, by));
        }
        self.evict(now);
        is_handed_over
    }

    fn evict(&mut self, now: Mono) {
        while self.term_changes.len() > TERM_CHANGES_MAX
            || self.term_changes.front().is_some_and(|(at, _)| now.since(*at) > WINDOW)
        {
            self.term_changes.pop_front();
        }
    }

    /// Runs one tick: detects clock jumps and process pauses, and tracks the current leader.
    pub(crate) fn tick(&mut self, now: Now, leader: Option<NodeId>) {
        self.started_at.get_or_insert(now.mono);
        let ahead = now.wall.0.saturating_sub(i64::try_from(now.mono.0).unwrap_or(i64::MAX));
        if let Some((last, before)) = self.last_tick {
            let jump = ahead.saturating_sub(before);
            if jump.saturating_abs() >= JUMP_MIN_US {
                self.jumped = Some((jump, now.mono));
            }
            let pause = now.mono.since(last);
            if pause >= STALL_MIN {
                self.stalled = Some((pause, now.mono));
            }
        }
        self.last_tick = Some((now.mono, ahead));
        if self.leader != leader {
            self.leads_since = leader.map(|_| now.mono);
        }
        self.leader = leader;
        self.last_leader = leader.or(self.last_leader);
        self.leaderless = if leader.is_some() { None } else { self.leaderless.or(Some(now.mono)) };
    }

    /// Sets the nodes that are currently drained.
    pub(crate) fn draining(&mut self, now: Mono, nodes: &BTreeSet<NodeId>) {
        self.drained.retain(|node, _| nodes.contains(node));
        for node in nodes {
            self.drained.entry(*node).or_insert(now);
        }
    }

    /// Returns the drained nodes, each with the time for which this agent has known of its drain.
    pub(crate) fn drained(&self, now: Mono) -> impl Iterator<Item = (NodeId, Duration)> {
        self.drained.iter().map(move |(node, since)| (*node, now.since(*since)))
    }

    /// Returns the number of term changes within `WINDOW`.
    pub(crate) fn term_change_count(&self, now: Mono) -> u64 {
        self.recent(now).count() as u64
    }

    /// Returns the nodes that caused recent term changes, with their counts, most frequent first.
    pub(crate) fn term_change_initiators(&self, now: Mono) -> Vec<(NodeId, u64)> {
        let mut counts: BTreeMap<NodeId, u64> = BTreeMap::new();
        self.recent(now).for_each(|by| *counts.entry(by).or_default() += 1);
        let mut all: Vec<_> = counts.into_iter().collect();
        all.sort_by_key(|(node, count)| (std::cmp::Reverse(*count), *node));
        all
    }

    fn recent(&self, now: Mono) -> impl Iterator<Item = NodeId> {
        self.term_changes.iter().filter(move |(at, _)| now.since(*at) <= WINDOW).map(|(_, by)| *by)
    }

    pub(crate) fn uptime(&self, now: Mono) -> Duration {
        self.started_at.map_or(Duration::ZERO, |started_at| now.since(started_at))
    }

    pub(crate) fn last_leader(&self) -> Option<NodeId> {
        self.last_leader
    }

    pub(crate) fn leads_for(&self, now: Mono) -> Option<Duration> {
        self.leads_since.map(|since| now.since(since))
    }

    pub(crate) fn leaderless_for(&self, now: Mono) -> Option<Duration> {
        self.leaderless.map(|since| now.since(since))
    }

    pub(crate) fn jumped(&self, now: Mono) -> Option<(i64, Duration)> {
        self.jumped.map(|(by, at)| (by, now.since(at)))
    }

    pub(crate) fn stalled(&self, now: Mono) -> Option<(Duration, Duration)> {
        self.stalled.map(|(pause, at)| (pause, now.since(at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;
    use quorate_raft::Wall;

    fn at(seconds: u64, wall: i64) -> Now {
        Now { mono: Mono(seconds * 1_000_000), wall: Wall(wall * 1_000_000) }
    }

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    #[test]
    fn term_change_counts_once_for_its_initiator_and_expires() {
        let mut recent = RecentEvents::new(Term(3));
        let mut observe_term = |at, term, by| recent.observe_term(Mono(at), Term(term), node(by), Duration::ZERO);
        observe_term(1, 3, 1);
        observe_term(2, 4, 2);
        observe_term(3, 4, 1);
        observe_term(4, 6, 2);
        observe_term(5, 7, 1);
        assert_eq!(
            (recent.term_change_count(Mono(6)), recent.term_change_initiators(Mono(6))),
            (3, vec![(node(2), 2), (node(1), 1)])
        );
        assert_eq!(recent.term_change_count(Mono(70_000_000)), 0);
        for term in 0..10_000 {
            recent.observe_term(Mono(6), Term(10 + term), node(1), Duration::ZERO);
        }
        assert_eq!(recent.term_changes.len(), TERM_CHANGES_MAX);
    }

    /// Repeated `quorate transfer` commands or a rolling restart must not count as election churn.
    #[test]
    fn leadership_transfer_does_not_count_as_term_churn() {
        let transfer_window = Duration::from_millis(250);
        let mut recent = RecentEvents::new(Term(1));
        for second in 1..=8 {
            recent.record_leader_contact(Mono(second * 1_000_000));
            recent.observe_term(Mono(second * 1_000_000 + 50_000), Term(1 + second), node(2), transfer_window);
        }
        assert_eq!(recent.term_change_count(Mono(9_000_000)), 0);
        recent.record_leader_contact(Mono(9_000_000));
        recent.observe_term(Mono(9_250_000), Term(10), node(2), transfer_window);
        recent.observe_term(Mono(9_300_000), Term(11), node(3), transfer_window);
        assert_eq!(recent.term_change_count(Mono(9_400_000)), 2, "one unobserved leader and one failed election");
    }

    #[test]
    fn clock_jump_is_distinguished_from_process_pause() {
        let mut recent = RecentEvents::default();
        for second in 0..10 {
            recent.tick(at(second, 1_000 + second as i64), Some(node_id(1)));
        }
        assert_eq!((recent.jumped(Mono(0)), recent.stalled(Mono(0))), (None, None));
        recent.tick(at(30, 1_030), Some(node_id(1)));
        assert_eq!(recent.jumped(Mono(0)), None);
        assert_eq!(recent.stalled(Mono(31_000_000)), Some((Duration::from_secs(21), Duration::from_secs(1))));
        recent.tick(at(31, 500), Some(node_id(1)));
        assert_eq!(recent.jumped(Mono(32_000_000)), Some((-531_000_000, Duration::from_secs(1))));
    }

    #[test]
    fn drain_duration_counts_from_first_seen_and_resets_on_undo() {
        let mut recent = RecentEvents::default();
        let known = |recent: &RecentEvents| recent.drained(Mono(9_000_000)).collect::<Vec<_>>();
        recent.draining(Mono(1_000_000), &[node_id(7)].into());
        recent.draining(Mono(4_000_000), &[7, 8].map(node_id).into());
        assert_eq!(known(&recent), [(node_id(7), Duration::from_secs(8)), (node_id(8), Duration::from_secs(5))]);
        recent.draining(Mono(5_000_000), &[node_id(8)].into());
        recent.draining(Mono(6_000_000), &[7, 8].map(node_id).into());
        assert_eq!(known(&recent), [(node_id(7), Duration::from_secs(3)), (node_id(8), Duration::from_secs(5))]);
    }

    #[test]
    fn last_leader_is_remembered_while_leaderless() {
        let mut recent = RecentEvents::default();
        recent.tick(at(1, 1), Some(node_id(7)));
        assert_eq!(
            (recent.leads_for(Mono(3_000_000)), recent.leaderless_for(Mono(3_000_000))),
            (Some(Duration::from_secs(2)), None)
        );
        recent.tick(at(4, 4), None);
        recent.tick(at(5, 5), None);
        assert_eq!((recent.last_leader(), recent.leads_for(Mono(0))), (Some(node_id(7)), None));
        assert_eq!(recent.leaderless_for(Mono(6_000_000)), Some(Duration::from_secs(2)));
    }
}
