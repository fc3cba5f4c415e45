//! The probes of a large cluster, which replace the ring probe and foca's random probes.
//!
//! In each interval, a node probes its first connected neighbour, and one other that has been silent for long. A probe
//! escalates through the stages of [`Stage`], and ends with any message from its target.

use crate::in_flight::{NeighbourProbe, Stage};
use crate::member;
use crate::membership::Membership;
use crate::timers::TimerKind;
use foca::{Member, Message, State};

/// How long an unconnected neighbour may take to answer the caller's dial, in probe periods.
const DIAL_PERIODS: u32 = 3;
/// The number of partners that are asked for an indirect probe. Each may have to dial the target.
const INDIRECT_PROBERS: usize = 2;

impl Membership {
    /// Escalates the probes that have timed out, and starts those that are due.
    pub(crate) fn tick_neighbour_probes(&mut self) {
        let now = self.now.mono;
        for (node, probe) in std::mem::take(&mut self.neighbour_probes.pending) {
            // A former neighbour is no longer dialled. Other probes continue, because a member that stands in for an
            // unconnected neighbour ceases to be one when it fails.
            let is_sent = self.may_probe(node) || !matches!(probe.stage, Stage::Dial);
            if now < probe.deadline {
                self.neighbour_probes.pending.insert(node, probe);
            } else if is_sent && self.roster.get(node).and_then(|it| it.swim) == Some(probe.target) {
                self.escalate(node, probe);
            }
        }
        if now >= self.neighbour_probes.next_round {
            self.neighbour_probes.next_round = now.after(self.health.scale(self.options.watch_interval));
            self.start_round();
        }
        self.schedule_neighbour_probes();
    }

    fn start_round(&mut self) {
        let (now, neighbours) = (self.now.mono, self.neighbours().to_vec());
        let heard = &mut self.neighbour_probes.heard;
        *heard = neighbours.iter().map(|node| (*node, heard.get(node).copied().unwrap_or(now))).collect();
        let silence_max = self.options.watch_interval * neighbours.len() as u32;
        let silent = heard.iter_mut().filter(|(_, at)| now.since(**at) >= silence_max).min_by_key(|(_, at)| **at);
        let silent = silent.map(|(node, at)| {
            // Otherwise a dead neighbour would take every turn.
            *at = now;
            *node
        });
        let mut is_first = true;
        for node in neighbours {
            if !self.roster.get(node).is_some_and(|entry| entry.connected) {
                self.probe_neighbour(node, Stage::Dial);
            } else if std::mem::take(&mut is_first) || Some(node) == silent {
                self.probe_neighbour(node, Stage::Datagram);
            }
        }
    }

    /// Starts a stage of a probe, unless the neighbour is being probed or has failed a probe already.
    pub(crate) fn probe_neighbour(&mut self, node: u64, stage: Stage) {
        let Some(target) = self.roster.get(node).filter(|it| it.is_present()).and_then(|it| it.swim) else { return };
        let has_failed = self.suspicions.get(&node).is_some_and(|it| it.own_probe_failed && it.suspected == target);
        if has_failed || self.neighbour_probes.pending.contains_key(&node) {
            return;
        }
        let timeout = match &stage {
            Stage::Dial if bug!(self, UnansweredDialIgnored) => return,
            Stage::Dial => self.options.probe_period * DIAL_PERIODS,
            Stage::Datagram => {
                self.ping(node);
                self.options.probe_timeout
            }
            Stage::Stream => {
                self.stream_probe(node, false);
                self.options.probe_timeout
            }
            Stage::Indirect { silent } => {
                for prober in silent {
                    self.send_bare(*prober, Message::PingReq { target: target.identity, probe_number: 0 });
                }
                self.options.probe_period - self.options.probe_timeout
            }
        };
        let deadline = self.now.mono.after(self.health.scale(timeout));
        self.neighbour_probes.pending.insert(node, NeighbourProbe { target, stage, deadline });
        self.schedule_neighbour_probes();
    }

    fn escalate(&mut self, node: u64, NeighbourProbe { target, stage, .. }: NeighbourProbe) {
        let missed_nacks = match stage {
            Stage::Datagram => {
                self.counters.probes_repeated += 1;
                self.on_datagram_lost(node);
                return self.probe_neighbour(node, Stage::Stream);
            }
            Stage::Dial | Stage::Stream if target.liveness == State::Alive && !bug!(self, NoIndirectProbes) => {
                // The choice is not random, so that the probers keep their connections if one path stays broken.
                let is_alive = |it: &u64| self.state_of(*it) == Some(member::State::Alive);
                let probers = self.partners().into_iter().filter(|it| *it != node && is_alive(it));
                return self
                    .probe_neighbour(node, Stage::Indirect { silent: probers.take(INDIRECT_PROBERS).collect() });
            }
            Stage::Dial | Stage::Stream => 0,
            Stage::Indirect { silent } => silent.len(),
        };
        self.health.degrade(missed_nacks);
        let effects = self.swim.apply(vec![Member::new(target.identity, target.incarnation, State::Suspect)], true);
        self.apply_effects(effects);
        self.own_probe_failed(target.identity, target.incarnation);
    }

    /// Handles a message or a new connection from `node`. It is an ack if `node` is probed, and a nack if it was asked for
    /// an indirect probe.
    pub(crate) fn on_neighbour_heard(&mut self, node: u64) {
        self.neighbour_probes.heard.entry(node).and_modify(|at| *at = self.now.mono);
        for probe in self.neighbour_probes.pending.values_mut() {
            if let Stage::Indirect { silent } = &mut probe.stage {
                silent.retain(|prober| *prober != node);
            }
        }
        match self.neighbour_probes.pending.remove(&node).map(|probe| probe.stage) {
            None => return,
            Some(Stage::Datagram | Stage::Stream) => self.health.improve(),
            Some(Stage::Dial) => {}
            // The target was only slow. Longer timeouts avoid the handshakes of more indirect probes, which would add to
            // an overload.
            Some(Stage::Indirect { .. }) => self.health.degrade(1),
        }
        self.schedule_neighbour_probes();
    }

    /// Handles an ack of `node` that the peer `by` has forwarded.
    pub(crate) fn on_forwarded_ack(&mut self, by: u64, node: u64) {
        let is_awaited = |probe: &NeighbourProbe| matches!(probe.stage, Stage::Indirect { .. });
        if self.neighbour_probes.pending.get(&node).is_some_and(is_awaited) && self.partners().contains(&by) {
            self.neighbour_probes.pending.remove(&node);
            self.health.improve();
        }
    }

    fn schedule_neighbour_probes(&mut self) {
        let deadlines = self.neighbour_probes.pending.values().map(|probe| probe.deadline);
        self.timers.set(TimerKind::RingProbe, deadlines.fold(self.neighbour_probes.next_round, Ord::min));
    }
}
