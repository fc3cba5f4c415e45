//! Tracks suspicions and their confirmations, and declares members failed (Lifeguard, section IV).
//!
//! This module declares a member failed only after one of this node's own probes has failed. When a peer reports a
//! suspicion, the report counts as one confirmation by that peer. A malicious peer can therefore add only one
//! confirmation. That confirmation has no effect until this node's own probe has failed too.

use crate::entry::SwimState;
use crate::identity::Identity;
use crate::io::Output;
use crate::member;
use crate::membership::Membership;
use crate::packet;
use crate::stream_message;
use crate::suspicion::{CONFIRMATIONS, NOTIFIED_MAX, Suspicion};
use crate::swim::{Channel, ProbeResult};
use crate::timers::TimerKind;
use crate::trust::is_implausible;
use foca::{Member, Message, State};
use std::time::Duration;

/// Number of peers asked to confirm a suspicion. Two confirmations suffice, but some of the peers may have failed too.
const CONFIRMERS_ASKED: usize = 8;
/// Number of the suspect's neighbours that are asked at a time in a large cluster, where each request costs a handshake.
const NEIGHBOURS_ASKED: usize = 3;
/// Maximum number of pending probes over streams. A limit is needed because a partition makes many members unresponsive
/// at once. The regular SWIM probes detect the failures beyond the limit.
const STREAM_PROBES_MAX: usize = 64;

impl Membership {
    /// Returns the minimum suspicion timeout for the current cluster size.
    pub(crate) fn min_suspicion_timeout(&self) -> Duration {
        self.options.suspicion_among(self.roster.present())
    }

    /// Returns the timeout of a probe over a stream: half the probe period, lengthened if this node's own health score
    /// is poor.
    fn stream_probe_timeout(&self) -> Duration {
        self.health.scale(self.options.probe_period / 2)
    }

    /// Counts the members that could confirm a suspicion of `node`, up to the number needed. Only live, authenticated
    /// members count, because a malicious peer may have invented the unauthenticated ones.
    fn eligible(&self, node: u64) -> usize {
        self.confirmers(node).take(CONFIRMATIONS).count()
    }

    fn confirmers(&self, node: u64) -> impl Iterator<Item = u64> {
        self.roster.others().filter(move |entry| entry.node != node && entry.is_authenticated()).map(|entry| entry.node)
    }

    /// Sends a ping by datagram, in addition to the regular probes of foca, the SWIM library.
    pub(crate) fn ping(&mut self, node: u64) {
        let Some(entry) = self.roster.get(node).filter(|entry| entry.is_present()) else { return };
        let (Some(seen), addr) = (entry.swim, entry.addr()) else { return };
        let Some(ping) = self.swim.ping(&seen) else { return };
        self.counters.datagrams_sent += 1;
        self.outbox.push_back(Output::Datagram { to: node, addr, bytes: packet::wrap(&ping) });
    }

    /// Pings a member over a stream. If the member is suspected, the ping notifies it of the suspicion. If
    /// `track_timeout` is set, a missing ack counts as a failure of this node's own probe.
    pub(crate) fn stream_probe(&mut self, node: u64, track_timeout: bool) {
        let Some(entry) = self.roster.get(node).filter(|entry| entry.is_present()) else { return };
        let (Some(seen), addr) = (entry.swim, entry.addr()) else { return };
        let Some(ping) = self.swim.ping(&seen) else { return };
        self.counters.questions += 1;
        let bytes = stream_message::datagram(&packet::wrap(&ping));
        self.outbox.push_back(Output::Exchange { to: node, addr, bytes });
        if !track_timeout {
            return;
        }
        let pending = self.suspicions.values().filter(|suspicion| suspicion.probe_deadline.is_some()).count();
        let until = self.now.mono.after(self.stream_probe_timeout());
        let suspicion = self.suspicion_of(seen);
        if pending < STREAM_PROBES_MAX && suspicion.probe_deadline.is_none() && !suspicion.own_probe_failed {
            suspicion.probe_deadline = Some(until);
            self.timers.set_at_latest(TimerKind::Suspicion, until);
        }
    }

    /// Resends pending probes to a newly connected member. Probes that were sent before the connection existed may have
    /// been lost.
    pub(crate) fn resend_probes(&mut self, node: u64) {
        if self.suspicions.get(&node).is_some_and(|suspicion| suspicion.probe_deadline.is_some()) {
            self.stream_probe(node, false);
        }
        if let Some(ping) = self.swim.unanswered_by(node) {
            self.repeat_ping(node, &ping);
        }
    }

    /// Returns the suspicion for this member state, starting a new one if the identity or incarnation has changed.
    fn suspicion_of(&mut self, seen: SwimState) -> &mut Suspicion {
        let now = self.now.mono;
        let suspected = SwimState { liveness: State::Suspect, ..seen };
        let node = seen.identity.node;
        let suspicion = self.suspicions.entry(node).or_insert_with(|| Suspicion::new(suspected, now));
        if suspicion.suspected != suspected {
            *suspicion = Suspicion::new(suspected, now);
        }
        suspicion
    }

    /// Records that a message was received from `node`, which completes any pending stream probe.
    pub(crate) fn on_message_from(&mut self, node: u64) {
        self.reset_ring_probe(node);
        self.on_neighbour_heard(node);
        if let Some(suspicion) = self.suspicions.get_mut(&node)
            && suspicion.probe_deadline.take().is_some()
            && !suspicion.own_probe_failed
        {
            self.suspicions.remove(&node);
        }
    }

    /// Handles a failed probe: the member answered neither directly, indirectly, nor over a stream.
    pub(crate) fn own_probe_failed(&mut self, identity: Identity, incarnation: u16) {
        let suspected = SwimState { identity, incarnation, liveness: State::Suspect };
        let known = self.roster.get(identity.node).and_then(|entry| entry.swim);
        // The member may have refuted the suspicion since the probe began.
        if known == Some(suspected) {
            self.confirm_locally(suspected, true);
        }
    }

    /// Records that this node's own probe of the suspect has failed, and notifies peers. `unprompted` means that this
    /// node raised the suspicion itself, not in response to a peer's report.
    fn confirm_locally(&mut self, suspected: SwimState, unprompted: bool) {
        let node = suspected.identity.node;
        let delay = self.is_sparse().then(|| self.confirmation_delay(unprompted));
        let suspicion = self.suspicion_of(suspected);
        suspicion.probe_deadline = None;
        suspicion.own_probe_failed = true;
        if let Some(delay) = delay {
            if !std::mem::replace(&mut suspicion.confirmations_requested, true) {
                suspicion.request_at = Some(suspicion.since.after(delay));
            }
        } else if unprompted && !suspicion.confirmations_requested {
            suspicion.confirmations_requested = true;
            self.select_confirmers(node);
        }
        let suspicion = self.suspicion_of(suspected);
        let recipients: Vec<u64> = suspicion.to_notify.difference(&suspicion.notified).copied().collect();
        for peer in recipients {
            self.send_suspicion_report(peer, suspected);
        }
        self.schedule_suspicion(node);
    }

    /// Returns how long a suspicion in a large cluster must last before this node dials for confirmations. Most are
    /// refuted sooner. A node that did not raise the suspicion asks only if the one that did has not succeeded.
    fn confirmation_delay(&self, unprompted: bool) -> Duration {
        let min_timeout = self.min_suspicion_timeout();
        if unprompted { min_timeout / 2 } else { min_timeout + self.options.probe_period * 2 }
    }

    /// Asks more of the suspect's neighbours for confirmation, if that is due and still necessary.
    fn request_confirmations(&mut self, node: u64) {
        let (now, interval) = (self.now.mono, self.health.scale(self.options.probe_period));
        let Some(suspicion) = self.suspicions.get_mut(&node) else { return };
        if suspicion.request_at.take_if(|at| *at <= now).is_none() || suspicion.confirmed_by.len() >= CONFIRMATIONS {
            return;
        }
        let mut peers = self.neighbours_of(node);
        peers.retain(|peer| self.state_of(*peer) == Some(member::State::Alive));
        let Some(suspicion) = self.suspicions.get_mut(&node) else { return };
        peers.retain(|peer| !suspicion.notified.contains(peer));
        if !suspicion.notified.is_empty() {
            // The suspect's neighbours may be dead or fabricated, so connected members are next.
            peers.sort_by_key(|peer| !self.roster.get(*peer).is_some_and(|entry| entry.connected));
        }
        suspicion.request_at = (peers.len() > NEIGHBOURS_ASKED).then(|| now.after(interval));
        let suspected = suspicion.suspected;
        for peer in peers.into_iter().take(NEIGHBOURS_ASKED) {
            self.send_suspicion_report(peer, suspected);
        }
    }

    /// Selects random peers to ask for confirmation of the suspicion.
    fn select_confirmers(&mut self, node: u64) {
        let confirmers = self.confirmers(node).collect();
        let confirmers = self.choose(confirmers, CONFIRMERS_ASKED);
        if let Some(suspicion) = self.suspicions.get_mut(&node) {
            suspicion.to_notify.extend(confirmers);
        }
    }

    /// Sends this node's suspicion report to a peer, at most once.
    fn send_suspicion_report(&mut self, peer: u64, suspected: SwimState) {
        let Some(suspicion) = self.suspicions.get_mut(&suspected.identity.node) else { return };
        if !suspicion.notified.insert(peer) {
            return;
        }
        let Some(addr) = self.roster.get(peer).map(|entry| entry.addr()) else { return };
        self.outbox.push_back(Output::Exchange { to: peer, addr, bytes: stream_message::suspicion_report(&suspected) });
    }

    /// Handles a peer's report that a member did not answer the peer's probe. This node then probes the member too. The
    /// report counts as a confirmation only once this node's probe has also failed.
    pub(crate) fn handle_suspicion_report(&mut self, from: u64, reported: &SwimState) {
        let node = reported.identity.node;
        if node == self.me || node == from || self.departed {
            return;
        }
        let Some(known) = self.roster.get(node).filter(|entry| entry.is_present()).and_then(|entry| entry.swim) else {
            return;
        };
        if is_implausible(&known, reported) {
            return self.alarm(from, "an update about a member with an impossibly large incarnation");
        }
        if known.identity != reported.identity || reported.incarnation < known.incarnation {
            // The report is stale: the member has since refuted the suspicion.
            return;
        }
        if reported.incarnation > known.incarnation {
            let newer = Member::new(known.identity, reported.incarnation, State::Suspect);
            let effects = self.swim.apply(vec![newer], true);
            self.apply_effects(effects);
        }
        let Some(seen) = self.roster.get(node).and_then(|entry| entry.swim) else { return };
        let suspicion = self.suspicion_of(seen);
        let suspected = suspicion.suspected;
        if suspicion.to_notify.len() < NOTIFIED_MAX {
            suspicion.to_notify.insert(from);
            suspicion.confirmed_by.insert(from);
        }
        if suspicion.own_probe_failed {
            self.confirm_locally(suspected, false);
        } else if suspicion.probe_deadline.is_none() && (self.is_sparse() || self.may_probe(node)) {
            self.stream_probe(node, true);
        }
    }

    /// Probes a member that has just become suspect, and notifies it of the suspicion. In a large cluster, only its
    /// neighbours or a random sample of nodes do this.
    pub(crate) fn on_suspected(&mut self, node: u64) {
        let is_responsible = self.may_probe(node) && (self.is_sparse() || self.is_sampled());
        if self.departed || !is_responsible && !bug!(self, AllProbeTheSuspect) {
            return;
        }
        self.stream_probe(node, true);
        // Also compare this node's table row for the suspect with the suspect's own row. The suspect then learns of any
        // forged state that this node holds about it.
        self.exchange_rows(node, &[node]);
    }

    /// Sets the timer for the next step of the suspicion of `node`.
    fn schedule_suspicion(&mut self, node: u64) {
        let (min_timeout, eligible) = (self.min_suspicion_timeout(), self.eligible(node));
        let Some(suspicion) = self.suspicions.get(&node) else { return };
        let at = suspicion.probe_deadline.unwrap_or_else(|| {
            let end = suspicion.ends_at(min_timeout, eligible);
            if suspicion.final_probe_sent { end } else { end.before(self.final_probe_lead(min_timeout)) }
        });
        self.timers.set_at_latest(TimerKind::Suspicion, suspicion.request_at.map_or(at, |other| other.min(at)));
    }

    /// Returns how long before a suspicion expires to send the final probe. That probe gives a suspect that was only
    /// paused a last chance to respond.
    fn final_probe_lead(&self, min_timeout: Duration) -> Duration {
        self.stream_probe_timeout().min(min_timeout / 2)
    }

    /// Advances all suspicions whose timers have expired.
    pub(crate) fn tick_suspicions(&mut self) {
        let nodes: Vec<u64> = self.suspicions.keys().copied().collect();
        for node in nodes {
            self.tick_suspicion(node);
        }
    }

    fn tick_suspicion(&mut self, node: u64) {
        let now = self.now.mono;
        let (min_timeout, eligible) = (self.min_suspicion_timeout(), self.eligible(node));
        let known = self.roster.get(node).filter(|entry| entry.is_present()).and_then(|entry| entry.swim);
        let Some(suspicion) = self.suspicions.get_mut(&node) else { return };
        let suspected = suspicion.suspected;
        let is_same =
            |seen: SwimState| seen.identity == suspected.identity && seen.incarnation == suspected.incarnation;
        if !known.is_some_and(is_same) {
            // The member has refuted the suspicion, failed, or restarted.
            self.suspicions.remove(&node);
            return;
        }
        match suspicion.probe_deadline {
            Some(until) if now < until => {}
            Some(_) => {
                let reported_by_peers = !suspicion.to_notify.is_empty();
                let effects = {
                    let suspect = Member::new(suspected.identity, suspected.incarnation, State::Suspect);
                    self.swim.apply(vec![suspect], true)
                };
                let was_suspect = known.is_some_and(|seen| seen.liveness == State::Suspect);
                if !was_suspect {
                    // The suspicion timeout starts when the member is marked as suspect.
                    self.suspicion_of(suspected).since = now;
                }
                // Record the failed probe first. Applying the effects emits the event that the member is suspect, and
                // that event would otherwise trigger another probe.
                self.confirm_locally(suspected, !reported_by_peers && !was_suspect);
                self.apply_effects(effects);
            }
            None if !suspicion.own_probe_failed => {
                self.suspicions.remove(&node);
                return;
            }
            None if now >= suspicion.ends_at(min_timeout, eligible) => {
                return self.declare_failed(suspected);
            }
            None => {
                let last = suspicion.ends_at(min_timeout, eligible).before(self.final_probe_lead(min_timeout));
                if let Some(suspicion) = self.suspicions.get_mut(&node)
                    && now >= last
                    && !suspicion.final_probe_sent
                {
                    suspicion.final_probe_sent = true;
                    self.stream_probe(node, false);
                }
            }
        }
        self.request_confirmations(node);
        self.schedule_suspicion(node);
    }

    /// Declares the suspect failed after its timeout, and notifies it in case it is still reachable.
    fn declare_failed(&mut self, suspected: SwimState) {
        let SwimState { identity, incarnation, .. } = suspected;
        self.suspicions.remove(&identity.node);
        let effects = self.swim.apply(vec![Member::new(identity, incarnation, State::Down)], true);
        self.apply_effects(effects);
        self.send_bare(identity.node, Message::TurnUndead);
    }

    /// Applies the result of a regular SWIM probe. The result updates this node's health score and its record of
    /// whether datagrams reach the probed member.
    pub(crate) fn handle_probe_result(&mut self, result: &ProbeResult) {
        match result.answered {
            Some(channel) => {
                self.health.improve();
                if channel == Channel::Stream {
                    self.on_datagram_lost(result.target);
                }
            }
            None if result.relayed => self.health.improve(),
            // The probe failed. Each peer that was asked to probe indirectly should at least have sent a nack. A
            // missing nack suggests that this node is the unreachable one, so each worsens this node's health score. If
            // no peers were asked, the failure itself worsens the score, because this node may be at fault
            // (memberlist's rule).
            None => self.health.degrade(result.missed_nacks.unwrap_or(1)),
        }
    }

    /// Worsens this node's health score after the node had to refute a suspicion or a failure report. This happens at
    /// most once per probe period. A worse score slows this node's probes, so without the limit a peer could slow them
    /// by suspecting this node repeatedly.
    pub(crate) fn on_refuted(&mut self) {
        if self.now.mono >= self.refute_penalty_from {
            self.refute_penalty_from = self.now.mono.after(self.options.probe_period);
            self.health.degrade(1);
        }
    }

    /// Postpones all suspicion deadlines by the duration for which this process was stalled.
    pub(crate) fn postpone_suspicions(&mut self, by: Duration) {
        for suspicion in self.suspicions.values_mut() {
            suspicion.postpone(by);
        }
        for report in self.failure_reports.values_mut() {
            report.until = report.until.after(by);
        }
        for probe in self.neighbour_probes.pending.values_mut() {
            probe.deadline = probe.deadline.after(by);
        }
        self.neighbour_probes.next_round = self.neighbour_probes.next_round.after(by);
        self.ring_probe.restart(self.now.mono);
    }
}
