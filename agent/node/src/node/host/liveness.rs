//! Tracks how long each member has been up or down, as observed by this agent.
//!
//! Every agent tracks this, so that a new leader already knows how long a member has been up or down. The tracker has
//! its own clock. That clock stops while the process is paused, because nothing is observed then.

use super::flaps::FlapCounter;
use super::peers::Peers;
use crate::node::host::MemberId;
use crate::node::io::Peer;
use crate::node::message::StabilityReport;
use quorate_membership::Event;
use quorate_raft::{Mono, NodeId, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum amount by which one tick advances the tracker's clock. A longer gap between ticks means that the process
/// was paused and observed nothing.
const TICK_ELAPSED_MAX: Duration = Duration::from_secs(1);
/// The maximum number of tracked agents, equal to the default member limit of gossip.
const WATCHED_MAX: usize = 16_384;
/// How long another member's report of an unreachable peer stays valid. Members repeat the report every two seconds.
const DOWN_REPORT_TTL: Duration = Duration::from_secs(6);

/// This agent's observations of one other agent. All times are on the `LivenessTracker` clock.
#[derive(Debug, Default)]
struct Observations {
    /// The time since which gossip has continuously reported the agent alive.
    alive: Option<Duration>,
    /// The last time at which the local agent, as leader, found the observed agent unresponsive.
    unresponsive_at: Option<Duration>,
}

/// This agent's observations of the liveness of all members.
#[derive(Debug, Default)]
pub(crate) struct LivenessTracker {
    clock: Duration,
    last_tick: Option<Mono>,
    seen: BTreeMap<NodeId, Observations>,
    /// The time since which each member has been down: failed in gossip, not connected, and silent in Raft.
    down_since: BTreeMap<NodeId, Duration>,
    /// The time of each report that an agent is down, by that agent and the reporting member.
    down_reports: BTreeMap<(NodeId, NodeId), Duration>,
    flaps: FlapCounter,
}

impl LivenessTracker {
    /// Advances the tracker's clock and expires old reports.
    pub(crate) fn tick(&mut self, now: Mono) {
        let elapsed = self.last_tick.map_or(Duration::ZERO, |before| now.since(before));
        self.last_tick = Some(now);
        self.clock += elapsed.min(TICK_ELAPSED_MAX);
        let clock = self.clock;
        self.down_reports.retain(|_, at| clock - *at <= DOWN_REPORT_TTL);
    }

    /// Records a gossip membership event.
    pub(crate) fn observe(&mut self, event: &Event) {
        let (member, alive) = match event {
            Event::Joined(m) | Event::Recovered(m) | Event::Restarted(m) => (m, true),
            Event::Failed(m) | Event::Left(m) => (m, false),
            Event::Reaped(member) => return self.forget(member.id()),
            _ => return,
        };
        if self.seen.len() >= WATCHED_MAX && !self.seen.contains_key(&member.id()) {
            return;
        }
        let clock = self.clock;
        let seen = self.seen.entry(member.id()).or_default();
        seen.alive = alive.then_some(clock);
        if alive {
            self.flaps.on_returned(clock, member.id());
        } else if matches!(event, Event::Failed(_)) {
            self.flaps.on_failed(clock, member);
        }
    }

    /// Discards the observations of a node that has left permanently.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.seen.remove(&node);
        self.flaps.forget(node);
        self.down_since.remove(&node);
        self.down_reports.retain(|(about, _), _| *about != node);
    }

    /// Records whether this agent has contact with the cluster, and how often peers have declared this process failed.
    pub(crate) fn observe_self(&mut self, now: Mono, has_contact: bool, renewals: u64) {
        self.flaps.observe_contact(self.clock, now, has_contact);
        self.flaps.observe_renewals(self.clock, renewals);
    }

    /// Updates the count that `own_flaps` returns.
    pub(crate) fn count_own_flaps(&mut self, window: Duration, peers: &Peers) {
        self.flaps.count_own(self.clock, window, peers);
    }

    /// Records what a connected agent reports.
    pub(crate) fn record_report(&mut self, peer: &Peer, report: StabilityReport) {
        if self.seen.len() < WATCHED_MAX || self.seen.contains_key(&peer.node) {
            self.seen.entry(peer.node).or_default();
            self.flaps.on_report(peer.node, peer.boot, report);
        }
    }

    /// Returns what a connected agent has last reported.
    pub(crate) fn report_of(&self, peer: &Peer) -> StabilityReport {
        self.flaps.report_of(peer.node, peer.boot)
    }

    /// Records that a member is not responding to this leader.
    pub(crate) fn mark_unresponsive(&mut self, node: NodeId) {
        let clock = self.clock;
        self.seen.entry(node).or_default().unresponsive_at = Some(clock);
    }

    /// Replaces the set of members that are currently down. Every node not in `down` is either up or not a member.
    pub(crate) fn down(&mut self, down: &BTreeSet<NodeId>) {
        let since = |node: &NodeId| (*node, self.down_since.get(node).copied().unwrap_or(self.clock));
        self.down_since = down.iter().map(since).collect();
    }

    pub(crate) fn record_down_report(&mut self, node: NodeId, by: NodeId) {
        if self.seen.contains_key(&node) || self.down_since.contains_key(&node) {
            self.down_reports.insert((node, by), self.clock);
        }
    }

    /// Returns the current time on the tracker's clock.
    pub(crate) fn clock(&self) -> Duration {
        self.clock
    }

    /// Returns the time elapsed on the tracker's clock since `then`.
    pub(crate) fn since(&self, then: Duration) -> Duration {
        self.clock.saturating_sub(then)
    }

    /// Returns how long `node` has been continuously up.
    pub(crate) fn stable_for(&self, node: NodeId) -> Duration {
        let Some(seen) = self.seen.get(&node) else { return Duration::ZERO };
        let Some(alive) = seen.alive else { return Duration::ZERO };
        if mutant!(StabilityWaived) {
            return Duration::MAX;
        }
        self.clock.saturating_sub(seen.unresponsive_at.map_or(alive, |unresponsive_at| unresponsive_at.max(alive)))
    }

    /// Returns how long `node` has been down, or `None` if it is not down.
    pub(crate) fn down_for(&self, node: NodeId) -> Option<Duration> {
        self.down_since.get(&node).map(|at| self.since(*at))
    }

    /// Returns whether member `by` currently reports `node` as down.
    pub(crate) fn is_reported_down_by(&self, node: NodeId, by: NodeId) -> bool {
        self.down_reports.contains_key(&(node, by))
    }

    /// Returns how often this agent has seen `node` fail and recover within the window `within`.
    pub(crate) fn flaps(&self, node: NodeId, within: Duration) -> u32 {
        self.flaps.observed(self.clock, node, within)
    }

    /// Returns how often this agent itself failed and recovered within `flap_window`.
    pub(crate) fn own_flaps(&self) -> u32 {
        self.flaps.own()
    }

    /// Returns the time since this agent itself last recovered from a failure.
    pub(crate) fn since_own_flap(&self) -> Option<Duration> {
        self.flaps.last_own().map(|at| self.since(at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;
    use quorate_membership::State;
    use quorate_membership::{Member, Tags};

    fn member(node: NodeId) -> Member {
        Member {
            node: node.get(),
            name: "b".into(),
            addr: "127.0.0.1:1".parse().unwrap(),
            epoch: 1,
            boot: 1,
            state: State::Alive,
            tags: Tags::default(),
            version: String::new().into(),
            since: quorate_membership::Mono(0),
            since_wall_us: 0,
            lamport: 0,
            proven: true,
            connected: true,
        }
    }

    fn run(watch: &mut LivenessTracker, from_ms: u64, to_ms: u64) {
        (from_ms..=to_ms).step_by(100).for_each(|ms| watch.tick(Mono(ms * 1000)));
    }

    #[test]
    fn process_pause_does_not_count_as_uptime_or_downtime() {
        let (mut watch, node) = (LivenessTracker::default(), NodeId::new(2).unwrap());
        run(&mut watch, 0, 0);
        watch.observe(&Event::Joined(member(node_id(2))));
        watch.down(&[node].into());
        run(&mut watch, 100, 3_000);
        assert_eq!(watch.stable_for(node_id(2)), Duration::from_secs(3));
        watch.tick(Mono(3_600_000_000));
        assert_eq!(watch.stable_for(node_id(2)), Duration::from_secs(4), "an hour asleep is one turn");
        assert_eq!(watch.down_for(node_id(2)), Some(Duration::from_secs(4)));
        watch.down(&BTreeSet::new());
        assert_eq!(watch.down_for(node_id(2)), None);
    }

    #[test]
    fn recovery_counts_as_flap_and_resets_stable_time() {
        let mut watch = LivenessTracker::default();
        run(&mut watch, 0, 0);
        watch.observe(&Event::Joined(member(node_id(2))));
        for at in 1..=4 {
            run(&mut watch, at * 10_000, at * 10_000 + 900);
            watch.observe(&Event::Failed(member(node_id(2))));
            assert_eq!(watch.stable_for(node_id(2)), Duration::ZERO);
            watch.observe(&Event::Recovered(member(node_id(2))));
        }
        run(&mut watch, 41_000, 42_000);
        assert_eq!(watch.flaps(node_id(2), Duration::from_mins(10)), 4);
        assert!(watch.flaps(node_id(2), Duration::from_secs(3)) < 4);
        watch.observe(&Event::Restarted(member(node_id(2))));
        assert_eq!(
            watch.flaps(node_id(2), Duration::from_mins(10)),
            4,
            "an undetected restart does not count as a flap"
        );
        watch.observe(&Event::Reaped(member(node_id(2))));
        assert_eq!(watch.flaps(node_id(2), Duration::from_mins(10)), 0);
    }

    #[test]
    fn peer_down_report_expires_unless_repeated() {
        let (mut watch, node) = (LivenessTracker::default(), NodeId::new(2).unwrap());
        run(&mut watch, 0, 0);
        watch.down(&[node].into());
        watch.record_down_report(node_id(2), node_id(3));
        assert!(
            watch.is_reported_down_by(node_id(2), node_id(3)) && !watch.is_reported_down_by(node_id(2), node_id(4))
        );
        run(&mut watch, 100, 5_000);
        assert!(watch.is_reported_down_by(node_id(2), node_id(3)));
        run(&mut watch, 5_100, 7_000);
        assert!(!watch.is_reported_down_by(node_id(2), node_id(3)));
    }
}
