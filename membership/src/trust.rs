//! Decides how far to trust a third party's update about a member.
//!
//! A single peer's report never marks a connected member as failed. The report becomes a suspicion, which the member
//! can refute. Data from a member's own connection overrides gossip about that member.

use crate::entry::SwimState;
use crate::failure_report::FailureReport;
use crate::identity::Identity;
use crate::member;
use crate::membership::Membership;
use crate::timers::TimerKind;
use foca::{Member, State};
use std::time::Duration;

/// Maximum plausible increase of a member's renewal count. The count grows each time the member rejoins after being
/// declared failed. Genuine rejoins are at least a second apart, so this limit allows 18 hours of continuous rejoining.
const RENEWAL_JUMP_MAX: u32 = 1 << 16;
/// Maximum plausible increase of a member's incarnation, which a correct member increments once per suspicion.
const INCARNATION_JUMP_MAX: u16 = 1 << 12;
/// Sets how long a suspect has to refute before a peer's failure report is accepted. That time is the suspicion timeout
/// divided by this value.
const REFUTE_WINDOW_DIVISOR: u32 = 2;
/// Minimum interval between unsolicited corrections. This node sends a correction to a peer that holds forged state
/// about this node.
const CORRECTION_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether `update` is implausibly far ahead of `known` in the member's incarnation or renewal count (number of
/// rejoins). Only states of the same process are compared, so an update from after a restart is never implausible.
pub(crate) fn is_implausible(known: &SwimState, update: &SwimState) -> bool {
    let (known_id, id) = (known.identity, update.identity);
    known_id.run == id.run
        && (id.renewal > known_id.renewal.saturating_add(RENEWAL_JUMP_MAX)
            || (id.renewal == known_id.renewal
                && update.incarnation > known.incarnation.saturating_add(INCARNATION_JUMP_MAX)))
}

/// How to treat a third party's update about a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Credibility {
    /// Apply the update unchanged.
    Accept,
    /// Downgrade the update to a suspicion of the known identity.
    Suspect,
    /// Ignore the update.
    Ignore,
    /// Reject the update, because its incarnation or renewal count is impossibly far ahead.
    Implausible,
}

impl Membership {
    /// Decides how to treat an update from peer `from` about a known member.
    pub(crate) fn credibility(&self, from: u64, update: &SwimState) -> Credibility {
        let node = update.identity.node;
        let Some(entry) = self.roster.get(node) else { return Credibility::Accept };
        let Some(known) = entry.swim else { return Credibility::Accept };
        if node == from {
            return Credibility::Accept;
        }
        if is_implausible(&known, update) {
            return Credibility::Implausible;
        }
        let is_authenticated = entry.connected && entry.contact().is_some_and(|c| c.run == update.identity.run);
        // A member of a mesh may still be waiting for its turn to be dialled.
        let is_relayed = self.is_sparse() || !self.may_probe(node);
        if update.liveness != State::Down || known.liveness == State::Down || !is_authenticated && !is_relayed {
            return Credibility::Accept;
        }
        if is_authenticated && update.identity.renewal > known.identity.renewal {
            // The update claims that the member failed under a newer SWIM identity than the known one. The member is
            // connected, so if that identity were real, the member would have announced it directly.
            return Credibility::Ignore;
        }
        if is_relayed {
            return self.credibility_of_failure(entry, &known, update);
        }
        // Accept the report if the member itself sent a leave intent, or has already had time to refute a suspicion.
        let could_refute = self.now.mono.since(entry.since) >= self.min_suspicion_timeout() / REFUTE_WINDOW_DIVISOR;
        match entry.state {
            member::State::Leaving if entry.has_direct_leave_intent() => Credibility::Accept,
            member::State::Suspect if could_refute && !self.failure_reports.contains_key(&node) => Credibility::Accept,
            _ => Credibility::Suspect,
        }
    }

    /// Converts a peer's unconfirmed failure report into a suspicion. Also starts a local timer, within which the
    /// member must refute the report.
    pub(crate) fn suspect(&mut self, update: &SwimState) -> Option<Member<Identity>> {
        let node = update.identity.node;
        let known = self.roster.get(node)?.swim?;
        let incarnation = known.incarnation.max(update.incarnation);
        let suspected = SwimState { incarnation, liveness: State::Suspect, ..known };
        if self.failure_reports.get(&node).is_none_or(|report| report.suspected != suspected) {
            if self.roster.get(node)?.state == member::State::Leaving {
                // Only third parties have reported that the member is leaving, so ask the member itself. Marking a
                // member as suspect normally triggers this query. A leaving member is never marked as suspect, so send
                // the query here.
                self.exchange_rows(node, &[node]);
            }
            let until = self.now.mono.after(self.min_suspicion_timeout());
            self.failure_reports.insert(node, FailureReport { suspected, until });
            self.timers.set_at_latest(TimerKind::FailureReport, until);
        }
        Some(Member::new(known.identity, incarnation, State::Suspect))
    }

    /// Declares a member failed if it has not refuted a peer's failure report in time.
    pub(crate) fn expire_failure_reports(&mut self) {
        let now = self.now.mono;
        let expired: Vec<FailureReport> =
            self.failure_reports.values().filter(|report| report.until <= now).copied().collect();
        self.failure_reports.retain(|_, report| report.until > now);
        if let Some(next) = self.failure_reports.values().map(|report| report.until).min() {
            self.timers.set_at_latest(TimerKind::FailureReport, next);
        }
        for FailureReport { suspected, .. } in expired {
            let SwimState { identity, incarnation, .. } = suspected;
            let known = self.roster.get(identity.node).and_then(|entry| entry.swim);
            if known == Some(suspected) {
                let effects = self.swim.apply(vec![Member::new(identity, incarnation, State::Down)], true);
                self.apply_effects(effects);
            }
        }
    }

    /// Handles the SWIM state that a member reports about itself. If the stored state is implausibly far ahead of the
    /// reported state, the stored state must have been forged and is replaced.
    pub(crate) fn handle_self_report(&mut self, from: u64, reported: &SwimState) {
        let Some(known) = self.roster.get(from).and_then(|entry| entry.swim) else { return };
        if reported.identity.node == from && is_implausible(reported, &known) {
            let effects = self.swim.replace(known.identity, Member::alive(reported.identity));
            self.apply_effects(effects);
        }
    }

    /// Sends this node's own row of the member table to a peer that holds forged state about this node. Rate-limited.
    pub(crate) fn send_correction(&mut self, to: u64) {
        if self.now.mono >= self.correct_from {
            self.correct_from = self.now.mono.after(CORRECTION_INTERVAL);
            self.exchange_rows(to, &[]);
        }
    }
}
