//! Applies the effects of calls into foca, the SWIM library, and turns changes in the roster (the member table) into
//! outputs.
//!
//! Input validation happens earlier, in `receive` and `table_merge`.

use crate::broadcast::Priority;
use crate::entry::SwimState;
use crate::identity::Identity;
use crate::io::{Event, Output};
use crate::membership::Membership;
use crate::packet;
use crate::swim::Effects;
use crate::timers::FocaTimer;
use foca::Message;

impl Membership {
    /// Applies the effects of a call into foca, the SWIM library: sets its timers, sends its packets, and copies
    /// changes in its member list to this crate's member table.
    pub(crate) fn apply_effects(&mut self, effects: Effects) {
        let mut failed = Vec::new();
        for (after, timer) in effects.timers {
            let after = match timer {
                // Replace foca's fixed suspicion timeout with one that depends on confirmations from other members.
                FocaTimer::ChangeSuspectToDown { member_id, incarnation, .. } => {
                    failed.push((member_id, incarnation));
                    continue;
                }
                FocaTimer::ProbeRandomMember(_) | FocaTimer::SendIndirectProbe { .. } => self.health.scale(after),
                _ => after,
            };
            self.timers.push_foca(self.now.mono.after(after), timer);
        }
        if effects.renewed {
            self.on_identity_renewed();
        }
        let (changed, forgotten) = (&effects.changed, &self.forgotten);
        if effects.changed_any || !changed.is_empty() {
            let is_changed = |seen: &SwimState| effects.changed_any || changed.contains(&seen.identity.node);
            let is_changed = |seen: &SwimState| is_changed(seen) && !forgotten.contains(&seen.identity.node);
            let mut seen: Vec<_> = self.swim.members().filter(is_changed).collect();
            seen.sort_unstable_by_key(|seen| seen.identity.node);
            for seen in seen {
                self.roster.observe(seen, self.now);
            }
        }
        let me = self.roster.get(self.me).and_then(|entry| entry.swim);
        if me != Some(self.swim.me()) {
            if me.is_some_and(|me| self.swim.incarnation() > me.incarnation) {
                self.on_refuted();
            }
            self.roster.observe(self.swim.me(), self.now);
        }
        if let Some(result) = effects.probe_result {
            self.handle_probe_result(&result);
        }
        for (identity, incarnation) in failed {
            self.own_probe_failed(identity, incarnation);
        }
        for (header, mut foca) in effects.packets {
            let mut to = header.dst.node;
            if header.message == Message::Gossip
                && let Some(partner) = self.redirect_gossip(to)
                && let Some(readdressed) = packet::readdress(&foca, partner)
            {
                (to, foca) = (partner.node, readdressed);
            }
            let foca = self.without_unconfirmed(to, foca);
            // An indirect probe request can name any target, so send only to known members.
            let Some(entry) = self.roster.get(to).filter(|entry| entry.swim.is_some()) else { continue };
            let addr = entry.addr();
            let present = entry.is_present();
            // Every ping to a suspected member carries the suspicion, so that the member can refute it (Lifeguard's
            // buddy system). Add it even if foca had no space for the update.
            let is_ping = matches!(header.message, Message::Ping(_) | Message::IndirectPing { .. });
            let with_suspicion = entry.swim.filter(|_| is_ping).and_then(|seen| packet::with_suspicion(&foca, &seen));
            let mut foca = with_suspicion.unwrap_or(foca);
            if let Some(urgent) = self.broadcasts.urgent_bytes().filter(|_| present)
                && let Some(shorter) = packet::free_space(&foca, urgent + 2)
            {
                foca = shorter;
            }
            let mut bytes = packet::wrap(&foca);
            if header.message == Message::Announce {
                if let Some(with_suspicion) = self.roster.get(self.me).and_then(|entry| entry.record_to_gossip()) {
                    packet::append(&mut bytes, &with_suspicion.to_bytes());
                }
            } else if present {
                self.broadcasts.fill(&mut bytes);
            }
            self.counters.datagrams_sent += 1;
            self.outbox.push_back(Output::Datagram { to, addr, bytes });
        }
    }

    /// Sends a member a datagram without updates, bypassing foca.
    pub(crate) fn send_bare(&mut self, to: u64, message: Message<Identity>) {
        let Some(entry) = self.roster.get(to) else { return };
        if let Some(bytes) = entry.swim.and_then(|seen| self.swim.bare(seen.identity, message)) {
            self.counters.datagrams_sent += 1;
            self.outbox.push_back(Output::Datagram { to, addr: entry.addr(), bytes: packet::wrap(&bytes) });
        }
    }

    /// Turns pending changes in the member table into outputs.
    pub(crate) fn emit_events(&mut self) {
        for node in self.roster.take_suspected() {
            // Probe the suspect over a stream, since it may only have lost some datagrams.
            self.on_suspected(node);
        }
        for event in self.roster.drain_events() {
            if let Event::Left(member) = &event
                && !self.departed
            {
                // Rebroadcast the member's announcement that it is leaving. The SWIM update that marks the member as
                // down is gossiped for longer than the announcement. A peer that receives only that update would report
                // a failure instead of a leave.
                self.broadcast_record(member.node, Priority::Urgent);
            }
            self.outbox.push_back(Output::Event(event));
        }
        if self.roster.take_addresses_changed() {
            self.outbox.push_back(Output::SaveMembers);
        }
        self.swim.resize(self.audience(), &self.options);
    }
}
