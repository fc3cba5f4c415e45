//! Keeps a node from spreading an outdated member table after a long pause or isolation.
//!
//! Such a node still lists members as live that the others have long dropped. A peer that never knew them would take
//! them for new members. The node therefore omits each live member from what it sends, until that member or a peer's
//! table has confirmed it. If the member turns out to be gone, its departure dates from the start of the silence.

use crate::identity::Identity;
use crate::membership::Membership;
use crate::packet;
use crate::reaper::UNVERIFIED_TIMEOUT;
use crate::timers::TimerKind;
use crate::types::Mono;
use foca::{Member, State};
use std::time::Duration;

/// The time without any message after which the table counts as outdated. No peer can drop a member in less.
const SILENCE_MIN: Duration = Duration::from_secs(UNVERIFIED_TIMEOUT.as_secs() / 2);
/// How long after a pause messages confirm nothing, because they may have waited in a queue since the pause began.
const QUEUE_DRAIN_TIME: Duration = Duration::from_secs(2);
/// The interval at which tables are compared while members are unconfirmed, in probe periods.
const SYNC_PERIODS: u32 = 2;
/// After this many probe periods without a further confirmation, a large cluster's unconfirmed members have failed.
const CONFIRMATION_PERIODS: u32 = 30;

impl Membership {
    /// Marks the live members as unconfirmed if this node has heard nothing for too long. `previous` is the time of
    /// the previous input.
    pub(crate) fn detect_silence(&mut self, previous: Mono) {
        let (now, silence) = (self.now.mono, &mut self.silence);
        if now.since(previous) >= SILENCE_MIN {
            silence.trusted_from = now.after(QUEUE_DRAIN_TIME);
        }
        if now.since(silence.heard_at) < SILENCE_MIN || std::mem::replace(&mut silence.is_silent, true) {
            return;
        }
        if silence.unconfirmed.is_empty() {
            silence.began_at = silence.heard_at;
        }
        silence.progress_at = None;
        self.distrust_live_members();
    }

    fn distrust_live_members(&mut self) {
        if !bug!(self, OutdatedMembersSpread) {
            self.silence.unconfirmed.extend(self.roster.others().map(|entry| entry.node));
        }
    }

    /// Records that a message from `node` or a peer's table has shown it to be alive.
    pub(crate) fn confirm_alive(&mut self, node: u64) {
        if self.now.mono >= self.silence.trusted_from && self.silence.unconfirmed.remove(&node) {
            self.silence.progress_at = Some(self.now.mono);
        }
    }

    /// Removes the updates that would introduce an unconfirmed member to `to` from an outgoing foca packet.
    pub(crate) fn without_unconfirmed(&self, to: u64, foca: Vec<u8>) -> Vec<u8> {
        let unconfirmed = &self.silence.unconfirmed;
        if unconfirmed.is_empty() {
            return foca;
        }
        let is_withheld = |update: &Member<Identity>| {
            let node = update.id().node;
            node != to && update.state() != State::Down && unconfirmed.contains(&node)
        };
        packet::without_updates(&foca, is_withheld).unwrap_or(foca)
    }

    /// Updates the unconfirmed members after an input. `sender` is the peer that the input came from, if any.
    pub(crate) fn track_silence(&mut self, sender: Option<u64>) {
        let now = self.now.mono;
        if now < self.silence.trusted_from {
            self.distrust_live_members();
        } else if let Some(sender) = sender {
            (self.silence.heard_at, self.silence.is_silent) = (now, false);
            self.silence.progress_at.get_or_insert(now);
            self.confirm_alive(sender);
        }
        let (roster, silence) = (&mut self.roster, &mut self.silence);
        silence.unconfirmed.retain(|node| {
            let is_live = roster.get(*node).is_some_and(|entry| entry.is_present());
            if !is_live {
                roster.backdate(*node, now.since(silence.began_at), self.now);
            }
            is_live
        });
        if !silence.unconfirmed.is_empty() && silence.progress_at.is_some() {
            self.timers.set_at_latest(TimerKind::Silence, now.after(self.options.probe_period * SYNC_PERIODS));
        }
    }

    /// Compares tables with a peer to confirm members, or declares those failed that no peer confirms.
    pub(crate) fn tick_silence(&mut self) {
        let Some(progress_at) = self.silence.progress_at.filter(|_| !self.silence.unconfirmed.is_empty()) else {
            return;
        };
        // In a mesh, this node probes every member itself.
        if self.is_sparse() && self.now.mono.since(progress_at) >= self.options.probe_period * CONFIRMATION_PERIODS {
            let states = self.silence.unconfirmed.iter().filter_map(|node| self.roster.get(*node)?.swim);
            let failures = states.map(|seen| Member::new(seen.identity, seen.incarnation, State::Down)).collect();
            let effects = self.swim.apply(failures, false);
            return self.apply_effects(effects);
        }
        for partner in self.choose(self.partners(), 1) {
            self.exchange_with(partner);
        }
    }
}
