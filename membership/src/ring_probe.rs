//! The ring probe: each member monitors the next member in node id order, which bounds the failure detection time.
//!
//! The random probes of foca, the SWIM library, give no such bound. They reach each member once per period on average,
//! but there is a 3% chance that none reaches a given member within two periods. The random probes are still needed to
//! detect a member that fails together with its monitor.

use crate::in_flight::RingProbe;
use crate::membership::Membership;
use crate::roster::MANY_UNVERIFIED;
use crate::timers::TimerKind;

impl Membership {
    /// Returns the next live member in node id order. If many members have never authenticated, those members are
    /// skipped, because a malicious peer may have fabricated them.
    fn successor(&self) -> Option<u64> {
        let include_unverified = self.roster.unverified() <= MANY_UNVERIFIED;
        let mut ring = self.roster.from(self.me).filter(|entry| entry.node != self.me && entry.is_present());
        ring.find(|entry| include_unverified && self.may_probe(entry.node) || entry.is_authenticated())
            .map(|entry| entry.node)
    }

    /// Resets the ring probe if a message arrived from the monitored member.
    pub(crate) fn reset_ring_probe(&mut self, node: u64) {
        if self.ring_probe.node == node {
            self.ring_probe.restart(self.now.mono);
        }
    }

    /// Pings the monitored member if it has been silent, and escalates to a stream probe if the ping times out.
    pub(crate) fn tick_ring_probe(&mut self) {
        let now = self.now.mono;
        let successor = self.successor().unwrap_or_default();
        if successor != self.ring_probe.node {
            // It is unknown when the new target was last probed, so ping it immediately.
            let last_received = now.before(self.health.scale(self.options.watch_interval));
            self.ring_probe = RingProbe { node: successor, last_received, pinged_at: None };
        }
        if successor == 0 || self.departed {
            // There is no member to monitor, for example because none has authenticated. Check again after one
            // interval.
            return self.timers.set(TimerKind::RingProbe, now.after(self.options.watch_interval));
        }
        let timeout = self.health.scale(self.options.probe_timeout);
        let interval = self.health.scale(self.options.watch_interval);
        let next = match self.ring_probe.pinged_at {
            None if now < self.ring_probe.last_received.after(interval) => {
                self.ring_probe.last_received.after(interval)
            }
            None => {
                self.ping(successor);
                self.ring_probe.pinged_at = Some(now);
                now.after(timeout)
            }
            Some(since) if now < since.after(timeout) => since.after(timeout),
            Some(_) => {
                // The datagram may simply have been lost, so probe over a stream before suspecting the member.
                self.stream_probe(successor, true);
                self.on_datagram_lost(successor);
                self.ring_probe.restart(now);
                now.after(interval)
            }
        };
        self.timers.set(TimerKind::RingProbe, next);
    }
}
