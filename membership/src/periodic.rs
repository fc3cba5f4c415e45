//! Timer-driven work: gossip, push/pull, reconnection, leaving and reaping.
//!
//! A timer is set only while it has work to do, which avoids needless wake-ups.

use crate::compact_addr::is_dialable;
use crate::identity::Identity;
use crate::io::Output;
use crate::member::State;
use crate::membership::Membership;
use crate::options::EXCHANGE_WAIT_MIN;
use crate::push_pull::EXCHANGE_TIMEOUT;
use crate::status::Phase;
use crate::stream_message::Row;
use crate::timers::TimerKind;
use rand::RngExt;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of failed members dialled at once while this node has no live peers.
const REDIALS_MAX: usize = 8;
/// Up to this many live members, a failed member is dialled every time the reconnect timer fires. In larger clusters,
/// the probability of a dial is the number of failed members divided by the number of live members, as in Serf.
const REDIAL_ALWAYS: usize = 10;
/// Maximum number of push/pull exchanges to start at once when member records are missing or after this process has
/// stalled. A few suffice, because each response also describes members other than the responder.
const SYNC_PEERS_MAX: usize = 3;
/// Maximum number of members tried in one round of periodic push/pull, until one responds.
const EXCHANGE_TRIES: u32 = 3;
/// Maximum number of permanently removed node ids that are remembered. The limit is ample, because operators remove
/// nodes one at a time.
const FORGOTTEN_MAX: usize = 4096;
/// Number of members that a leaving node notifies directly over a stream.
const LEAVE_NOTICES_MAX: usize = 3;
/// In a large cluster, gossip sends an extra round of packets for each of this many queued updates, up to a maximum.
const UPDATES_PER_ROUND: usize = 64;
const EXTRA_ROUNDS_MAX: usize = 4;
/// The numbers of queued updates that indicate continuous changes, and fit into one packet with their records.
const BATCHED_UPDATES: std::ops::RangeInclusive<usize> = 2..=8;

impl Membership {
    /// Postpones the failure detection timers if this process was stalled, so that acks received in the meantime are
    /// handled before any probe times out.
    pub(crate) fn compensate_for_stall(&mut self) {
        let now = self.now.mono;
        let Some(first) = self.timers.next_detection_deadline() else { return };
        let late = now.since(first);
        if late <= self.options.probe_timeout {
            return;
        }
        self.health.degrade(1);
        let is_stall = late > (self.options.probe_period * 2).max(Duration::from_secs(1));
        // Rate-limit short postponements, so that a process that is always slightly late still detects failures
        // eventually.
        if !is_stall && now < self.last_stall_compensation.after(self.options.probe_period * 2) {
            return;
        }
        self.last_stall_compensation = now;
        let by = late + self.options.probe_timeout;
        self.timers.postpone_detection(by);
        self.postpone_suspicions(by);
        if is_stall {
            self.counters.stalls += 1;
            // Sync with a few peers, to learn of and refute any suspicion that arose during the stall.
            for node in self.choose(self.partners(), SYNC_PEERS_MAX) {
                self.exchange_with(node);
            }
        }
    }

    /// Runs all expired timers.
    pub(crate) fn run_timers(&mut self) {
        while let Some(timer) = self.timers.pop_foca(self.now.mono) {
            let Some(timer) = self.withhold_random_probe(timer) else { continue };
            self.repeat_probe(&timer);
            let mut effects = self.swim.timer(timer);
            if self.swim.probed().is_some_and(|node| !self.may_probe(node)) {
                self.swim.cancel_probe(&mut effects);
            }
            self.apply_effects(effects);
        }
        while let Some(kind) = self.timers.pop_own(self.now.mono) {
            match kind {
                TimerKind::Gossip => self.gossip(),
                TimerKind::Exchange => self.exchange_with_random(0),
                TimerKind::ExchangeRetry => self.retry_exchange(),
                TimerKind::Reconnect => self.reconnect(),
                TimerKind::OverdueJoins => self.emit_overdue_joins(),
                TimerKind::Leave => self.advance_leave(),
                TimerKind::Fetch => self.fetch_tags(),
                TimerKind::FailureReport => self.expire_failure_reports(),
                TimerKind::Suspicion => self.tick_suspicions(),
                TimerKind::RingProbe if self.is_sparse() => self.tick_neighbour_probes(),
                TimerKind::RingProbe => self.tick_ring_probe(),
                TimerKind::Neighbours => self.update_neighbours(),
                TimerKind::Sync => self.sync_with_partner(),
                TimerKind::Paths => self.tick_paths(),
                TimerKind::Silence => self.tick_silence(),
                TimerKind::Reap => self.reap(),
            }
        }
    }

    /// Sets the timers that have work to do, and clears the others.
    pub(crate) fn arm_timers(&mut self) {
        let now = self.now.mono;
        if self.phase == Phase::Left {
            self.timers.clear_all();
            return;
        }
        let alone = self.is_alone();
        let has_broadcasts = self.swim.backlog() > 0 || !self.broadcasts.is_empty();
        if !has_broadcasts || alone {
            self.timers.clear(TimerKind::Gossip);
        } else if !self.timers.is_set(TimerKind::Gossip) {
            // While members keep joining a large cluster, half as many packets can carry the same updates.
            let is_batching = self.is_sparse() && BATCHED_UPDATES.contains(&self.swim.backlog());
            let interval = self.options.gossip_interval * if is_batching { 2 } else { 1 };
            let next = self.last_gossip.map_or(now, |last| last.after(interval).max(now));
            self.timers.set(TimerKind::Gossip, next);
        }
        if alone || self.departed {
            self.timers.clear(TimerKind::RingProbe);
        } else if !self.timers.is_set(TimerKind::RingProbe) {
            self.timers.set(TimerKind::RingProbe, now);
        }
        if alone || self.departed {
            self.timers.clear(TimerKind::Exchange);
            self.push_pull.periodic = None;
            self.exchange_wait = EXCHANGE_WAIT_MIN;
        } else if !self.timers.is_set(TimerKind::Exchange) {
            let wait = self.exchange_wait.min(self.options.exchange_period(self.roster.present()));
            let at = now.after(self.jitter(wait));
            self.timers.set(TimerKind::Exchange, at);
            self.exchange_wait = wait * 2;
        }
        self.arm_sync();
        if self.push_pull.periodic.is_none() {
            self.timers.clear(TimerKind::ExchangeRetry);
        }
        if self.departed || !(alone || self.roster.failed() > 0) {
            self.timers.clear(TimerKind::Reconnect);
        } else if !self.timers.is_set(TimerKind::Reconnect) {
            let at = now.after(self.jitter(self.options.reconnect_interval));
            self.timers.set(TimerKind::Reconnect, at);
        }
        if let Some(at) = self.roster.take_join_deadline() {
            self.timers.set_at_latest(TimerKind::OverdueJoins, at);
        }
        if self.roster.take_has_reapable() {
            // No entry can expire sooner than this. When the timer fires, the reaper computes the exact deadline.
            let soonest = self.options.tombstone_timeout.min(crate::reaper::PLACEHOLDER_TIMEOUT);
            self.timers.set_at_latest(TimerKind::Reap, now.after(soonest));
        }
        if self.phase == Phase::Leaving {
            let sent = if self.departed { !has_broadcasts } else { !self.broadcasts.contains(self.me) };
            if sent || alone || self.unconfirmed_leave_peers.as_ref().is_some_and(BTreeSet::is_empty) {
                self.timers.set_at_latest(TimerKind::Leave, now);
            }
        }
    }

    /// Returns `period` with a random jitter of up to 20% in either direction.
    pub(crate) fn jitter(&mut self, period: Duration) -> Duration {
        let us = u64::try_from(period.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(us - us / 5 + self.rng.random_range(0..=us / 5 * 2))
    }

    fn gossip(&mut self) {
        self.last_gossip = Some(self.now.mono);
        // After a mass failure or a partition, refutations must not wait in the queue until the suspicions expire.
        let extra = if self.is_sparse() { (self.swim.backlog() / UPDATES_PER_ROUND).min(EXTRA_ROUNDS_MAX) } else { 0 };
        for _ in 0..=extra {
            let effects = self.swim.gossip();
            self.apply_effects(effects);
        }
    }

    /// Returns up to `count` of the nodes, chosen at random.
    pub(crate) fn choose(&mut self, mut nodes: Vec<u64>, count: usize) -> Vec<u64> {
        let count = count.min(nodes.len());
        for i in 0..count {
            let j = self.rng.random_range(i..nodes.len());
            nodes.swap(i, j);
        }
        nodes.truncate(count);
        nodes
    }

    /// Emits join events for members whose records have not arrived in time, and requests records from some of them.
    fn emit_overdue_joins(&mut self) {
        let (mut unknown, next) = self.roster.emit_overdue_joins(self.now);
        // In a large cluster, the comparisons with neighbours fetch the records without a handshake.
        unknown.retain(|_| !self.is_sparse());
        for node in self.choose(unknown, SYNC_PEERS_MAX) {
            self.exchange_with(node);
        }
        if let Some(at) = next {
            self.timers.set_at_latest(TimerKind::OverdueJoins, at);
        }
    }

    /// Starts a push/pull exchange with a random member. `unanswered` is the number of failed attempts in this round.
    fn exchange_with_random(&mut self, unanswered: u32) {
        let unresponsive = self.push_pull.periodic.map(|(node, _)| node).filter(|_| unanswered > 0);
        // A random partner heals partitions, but is not worth a handshake in the frequent rounds after joining.
        let is_regular = self.exchange_wait >= self.options.exchange_period(self.roster.present()) * 2;
        let mut others = match self.is_sparse() && is_regular && unanswered == 0 {
            true => self.roster.others().map(|entry| entry.node).collect(),
            false => self.partners(),
        };
        others.retain(|node| Some(*node) != unresponsive);
        for node in self.choose(others, 1) {
            self.exchange_with(node);
            self.push_pull.periodic = Some((node, unanswered));
            self.timers.set(TimerKind::ExchangeRetry, self.now.mono.after(EXCHANGE_TIMEOUT));
        }
    }

    /// Retries an unanswered periodic push/pull with another member. The next round may be minutes away, and members
    /// missed by gossip would stay unknown until then.
    fn retry_exchange(&mut self) {
        match self.push_pull.periodic {
            Some((_, unanswered)) if unanswered + 1 < EXCHANGE_TRIES => self.exchange_with_random(unanswered + 1),
            _ => self.push_pull.periodic = None,
        }
    }

    /// Returns the failed members that may be reachable. If a live member has taken the address of one, a dial would
    /// only replace the connection to that live member.
    fn failed_to_retry(&self) -> Vec<u64> {
        let in_state = |state| self.roster.visible().filter(move |entry| entry.state == state);
        let taken: BTreeSet<_> = in_state(State::Alive).map(|entry| entry.addr()).collect();
        let reachable = in_state(State::Failed).filter(|entry| entry.connected || !taken.contains(&entry.addr()));
        reachable.map(|entry| entry.node).collect()
    }

    fn reconnect(&mut self) {
        if self.is_alone() {
            self.outbox.push_back(Output::SeedsWanted);
            let failed = self.failed_to_retry();
            for node in self.choose(failed, REDIALS_MAX) {
                self.retry_failed(node);
            }
            return;
        }
        let (failed, present) = (self.roster.failed(), self.roster.present());
        if failed > 0 && (present <= REDIAL_ALWAYS || self.rng.random_range(0..present) < failed) {
            let failed = self.failed_to_retry();
            for node in self.choose(failed, 1) {
                self.retry_failed(node);
            }
        }
    }

    /// Tries to reach a member that this node considers failed.
    pub(crate) fn retry_failed(&mut self, node: u64) {
        let Some(entry) = self.roster.get(node) else { return };
        let (connected, addr) = (entry.connected, entry.addr());
        if connected && let Some(seen) = entry.swim {
            // The connection works, but one side considers the other dead. To resolve that, announce this node to the
            // member. Also exchange the two member table rows that describe this node and the member.
            let effects = self.swim.announce(seen.identity);
            self.apply_effects(effects);
            self.exchange_rows(node, &[node]);
        } else if is_dialable(addr) {
            self.outbox.push_back(Output::Reconnect { node, addr });
        }
    }

    /// Starts a graceful leave. The leave intent is broadcast first, so that peers do not mistake the departure for a
    /// failure.
    pub(crate) fn leave(&mut self) {
        if self.phase != Phase::Member {
            return;
        }
        self.phase = Phase::Leaving;
        self.publish(|record| record.leaving = true);
        if self.is_alone() {
            return self.advance_leave();
        }
        self.send_leave_notices();
        self.timers.set(TimerKind::Leave, self.now.mono.after(self.options.leave_patience));
    }

    fn send_leave_notices(&mut self) {
        let present: Vec<u64> = self.roster.others().map(|entry| entry.node).collect();
        self.unconfirmed_leave_peers = (present.len() <= LEAVE_NOTICES_MAX).then(|| present.iter().copied().collect());
        let recipients = if self.unconfirmed_leave_peers.is_some() { present } else { self.partners() };
        for node in self.choose(recipients, LEAVE_NOTICES_MAX) {
            self.exchange_rows(node, &[]);
        }
    }

    /// Checks whether a peer's response confirms this node's leave. In a small cluster every peer is notified directly,
    /// so the leave can finish as soon as all have confirmed.
    pub(crate) fn handle_leave_confirmation(&mut self, from: u64, rows: &[Row]) {
        let Some(awaited) = &mut self.unconfirmed_leave_peers else { return };
        let me = rows.iter().find(|row| row.swim.identity.node == self.me);
        let is_confirmed = me.is_some_and(|row| match self.departed {
            true => row.swim.liveness == foca::State::Down,
            false => row.record.as_ref().is_some_and(|record| record.leaving),
        });
        if is_confirmed {
            awaited.remove(&from);
        }
    }

    fn advance_leave(&mut self) {
        if self.phase != Phase::Leaving {
            return;
        }
        if !self.departed && !self.is_alone() {
            self.departed = true;
            let effects = self.swim.leave();
            self.apply_effects(effects);
            self.send_leave_notices();
            self.timers.set(TimerKind::Leave, self.now.mono.after(self.options.leave_patience));
            return;
        }
        if !self.departed {
            self.departed = true;
            let effects = self.swim.leave();
            self.apply_effects(effects);
        }
        self.phase = Phase::Left;
        self.outbox.push_back(Output::LeaveDone);
    }

    /// Removes a node id permanently. Other members' tables still contain the id, so this node remembers it and ignores
    /// gossip about it.
    pub(crate) fn forget(&mut self, node: u64) {
        if node == self.me || self.forgotten.len() >= FORGOTTEN_MAX || self.forgotten.contains(&node) {
            return;
        }
        if let Some(seen) = self.roster.get(node).and_then(|entry| entry.swim) {
            // Mark the member as down first: foca, the SWIM library, removes only members that are down.
            let down = foca::Member::new(seen.identity, seen.incarnation, foca::State::Down);
            let effects = self.swim.apply(vec![down], false);
            self.apply_effects(effects);
        }
        // From here on, updates about this node id are ignored.
        self.forgotten.insert(node);
        if let Some(identity) = self.roster.forget(node) {
            let effects = self.swim.forget(identity);
            self.apply_effects(effects);
        }
        self.broadcasts.remove(node);
    }

    fn reap(&mut self) {
        let (forget, next): (Vec<Identity>, _) =
            self.roster.reap(self.now, self.options.tombstone_timeout, self.silence.heard_at);
        for identity in forget {
            if bug!(self, DroppedMembersForgotten) {
                self.roster.dropped.remove(identity.node);
            }
            let effects = self.swim.forget(identity);
            self.apply_effects(effects);
            self.broadcasts.remove(identity.node);
        }
        if let Some(at) = next {
            self.timers.set(TimerKind::Reap, at);
        }
    }
}
