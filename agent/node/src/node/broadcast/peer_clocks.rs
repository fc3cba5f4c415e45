//! Relates the monotonic clock of each peer to this agent's, so that the time of an event survives any number of hops.
//!
//! Each agent counts time from its own start. A message carries a reading of its sender's clock, and cannot arrive
//! before it was sent. The message that arrived soonest therefore gives the best estimate of when the sender started. A
//! frame that was delayed, for example while this agent was paused, is dated by that estimate and not by its arrival.
//! Wall clocks are not used, because they may be wrong by any amount.

use crate::node::broadcast_message::{ClockReading, Uptime};
use quorate_raft::{NodeId, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// Two clocks are assumed to drift apart by at most one part in this many. NTP slews a clock by at most half as much.
const DRIFT_DIVISOR: u32 = 1000;
/// The minimum interval between two probes of one clock.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// What this agent knows of the clock of one process. All times are on this agent's clock.
#[derive(Debug)]
struct PeerClock {
    boot: u64,
    /// The process is known to have run at this time. Unlike `origin`, it never moves forward, so a process that was
    /// suspended with its clock is still owed the events of that time.
    started: Uptime,
    /// The time at which the process's clock read zero, and when that was estimated. `None` until it has sent a reading.
    origin: Option<(Uptime, Uptime)>,
    probed_at: Option<Uptime>,
    /// Whether the process has responded to a probe on this connection.
    has_responded: bool,
}

impl PeerClock {
    /// Returns the latest time at which the process's clock can have read zero, allowing for drift.
    fn origin(&self, now: Uptime) -> Option<Uptime> {
        self.origin.map(|(origin, estimated_at)| origin.after(now.since(estimated_at) / DRIFT_DIVISOR))
    }
}

/// The clocks of the peers that this agent has been connected to, by node id.
#[derive(Debug, Default)]
pub(super) struct PeerClocks(BTreeMap<NodeId, PeerClock>);

impl PeerClocks {
    /// Records a new connection to the process `boot` of `node`.
    pub(super) fn peer_up(&mut self, node: NodeId, boot: u64, now: Uptime) {
        let started = self.0.get(&node).filter(|known| known.boot == boot).map_or(now, |known| known.started);
        self.0.insert(node, PeerClock { boot, started, origin: None, probed_at: None, has_responded: false });
    }

    /// Records a reading that has just arrived from `node`. If it responds to a probe, `probed_at` is when this agent
    /// sent that. Returns the time at which the peer's clock read zero.
    pub(super) fn observe(
        &mut self,
        node: NodeId,
        reading: ClockReading,
        probed_at: Option<Uptime>,
        now: Uptime,
    ) -> Uptime {
        let latest = now.minus(reading.uptime);
        let Some(clock) = self.0.get_mut(&node).filter(|clock| clock.boot == reading.boot) else { return latest };
        clock.started = clock.started.min(latest);
        clock.has_responded |= probed_at.is_some();
        // The peer read its clock after the probe was sent, which also limits the origin from below.
        let earliest = probed_at.map(|at| at.minus(reading.uptime));
        let is_plausible = |known: &Uptime| *known < latest && earliest.is_none_or(|earliest| earliest <= *known);
        if let Some(known) = clock.origin(now).filter(|known| is_plausible(known) && !mutant!(DelayedEventLooksNew)) {
            return known;
        }
        clock.origin = Some((latest, now));
        latest
    }

    /// Returns whether the clock of `node` may be probed now, and if so records the probe.
    pub(super) fn start_probe(&mut self, node: NodeId, now: Uptime) -> bool {
        let is_due = |clock: &&mut PeerClock| clock.probed_at.is_none_or(|at| now.since(at) >= PROBE_INTERVAL);
        self.0.get_mut(&node).filter(is_due).map(|clock| clock.probed_at = Some(now)).is_some()
    }

    /// Returns whether `node` is known to have more than this agent's first reading, which may have been delayed.
    pub(super) fn has_responded(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|clock| clock.has_responded)
    }

    /// Returns the boot id of the process of `node` and the time at which it started, once it has sent a reading.
    pub(super) fn start_of(&self, node: NodeId) -> Option<ClockReading> {
        let clock = self.0.get(&node).filter(|clock| clock.origin.is_some())?;
        Some(ClockReading { boot: clock.boot, uptime: clock.started })
    }

    /// Forgets the clocks of the nodes for which `is_member` returns `false`.
    pub(super) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, _| is_member(*node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;

    fn ms(ms: i64) -> Uptime {
        Uptime(ms * 1000)
    }

    fn reading(uptime_ms: i64) -> ClockReading {
        ClockReading { boot: 7, uptime: ms(uptime_ms) }
    }

    /// Returns the clocks of an agent that has learned at 10 s that node 1 started at 4 s.
    fn connected() -> PeerClocks {
        let mut clocks = PeerClocks::default();
        clocks.peer_up(node_id(1), 7, ms(10_000));
        assert_eq!(clocks.start_of(node_id(1)), None);
        assert_eq!(clocks.observe(node_id(1), reading(6_000), None, ms(10_000)), ms(4_000));
        clocks
    }

    #[test]
    fn delayed_message_is_dated_by_earlier_readings() {
        let mut clocks = connected();
        assert_eq!(clocks.observe(node_id(1), reading(7_000), None, ms(20_000)), ms(4_010), "only the drift is added");
        assert!(clocks.start_probe(node_id(1), ms(20_000)));
        assert!(!clocks.start_probe(node_id(1), ms(20_001)) && !clocks.has_responded(node_id(1)));
        assert_eq!(clocks.observe(node_id(1), reading(16_001), Some(ms(20_000)), ms(20_002)), ms(4_001));
        assert!(clocks.has_responded(node_id(1)));
    }

    #[test]
    fn probe_corrects_a_clock_that_stood_still_but_not_the_start_of_its_process() {
        let mut clocks = connected();
        assert_eq!(clocks.observe(node_id(1), reading(7_000), Some(ms(69_990)), ms(70_000)), ms(63_000));
        clocks.peer_up(node_id(1), 7, ms(80_000));
        clocks.observe(node_id(1), reading(17_000), None, ms(80_000));
        assert_eq!(clocks.start_of(node_id(1)), Some(reading(4_000)));
    }

    #[test]
    fn reading_of_an_earlier_process_is_ignored() {
        let mut clocks = connected();
        clocks.observe(node_id(1), ClockReading { boot: 6, uptime: ms(900_000) }, None, ms(10_001));
        assert_eq!(clocks.start_of(node_id(1)), Some(reading(4_000)));
    }
}
