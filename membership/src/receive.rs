//! Validates received datagrams and filters them before they reach foca, the SWIM library.
//!
//! The only thing known for certain about a datagram is its sender: the authenticated peer of its connection.

use crate::dropped::Verdict;
use crate::entry::SwimState;
use crate::io::Output;
use crate::membership::Membership;
use crate::packet::{self, FocaPacket};
use crate::swim::Channel;
use crate::trust::{Credibility, is_implausible};
use crate::violation::ProtocolViolation;
use foca::{Message, State};
use quorate_primitives::Backoff;
use std::collections::BTreeSet;
use std::time::Duration;

/// The backoff between two rejoins under a new SWIM identity, after this node was declared failed. It is reset once its
/// maximum has passed without a rejoin.
const RENEW_WAITS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));

impl Membership {
    /// Handles a gossip datagram, received directly or over a stream.
    pub(crate) fn handle_datagram(&mut self, from: u64, bytes: &[u8], channel: Channel) {
        if self.departed {
            return;
        }
        let mut packet = match packet::decode(bytes) {
            Ok(packet) => packet,
            Err(malformed) => return self.raise_alarm(from, malformed.0, malformed.violation()),
        };
        let src = packet.foca.header.src;
        if src.node != from {
            let what = "a datagram whose sender differs from the connection's peer";
            return self.raise_alarm(from, what, Some(ProtocolViolation::OtherNode));
        }
        let contact = self.roster.get(from).and_then(|entry| entry.contact());
        match contact.map(|contact| src.run.cmp(&contact.run)) {
            Some(std::cmp::Ordering::Equal) => {}
            Some(std::cmp::Ordering::Greater) => {
                return self.alarm(from, "a datagram with a later boot id than its connection has authenticated");
            }
            // A late datagram from before the peer restarted, or a datagram from a peer that did not fit in the member
            // table.
            Some(std::cmp::Ordering::Less) | None => {
                self.counters.refused += 1;
                return;
            }
        }
        self.counters.datagrams_received += 1;
        let incarnation = packet.foca.header.src_incarnation;
        self.handle_self_report(from, &SwimState { identity: src, incarnation, liveness: State::Alive });
        // Merge the member records first, because they carry the names. A member then already has its name when foca,
        // the SWIM library, reports it as up.
        for record in std::mem::take(&mut packet.records) {
            self.handle_record(from, record, true);
        }
        let Some(changed) = self.filter_updates(from, &mut packet.foca) else { return };
        let encoded;
        let foca_bytes = if changed {
            let Ok(bytes) = packet.foca.encode() else { return };
            encoded = bytes;
            encoded.as_slice()
        } else {
            packet::foca_bytes(bytes)
        };
        let known = self.roster.get(from).and_then(|entry| entry.swim);
        let header = &packet.foca.header;
        let mut changed: BTreeSet<u64> = packet.foca.members.iter().map(|member| member.id().node).collect();
        if known != Some(SwimState { identity: src, incarnation: header.src_incarnation, liveness: State::Alive }) {
            changed.insert(from);
        }
        let mut effects = self.swim.handle_packet(&packet.foca, foca_bytes, channel);
        effects.changed.append(&mut changed);
        self.on_message_from(from);
        match header.message {
            Message::Ack(_) if channel == Channel::Datagram => self.on_datagram_acked(from),
            // Lifeguard's nack acknowledges the request, whatever the result of the indirect probe.
            Message::PingReq { .. } if self.is_alive(from) => self.send_bare(from, Message::Gossip),
            Message::ForwardedAck { origin, .. } => self.on_forwarded_ack(from, origin.node),
            _ => {}
        }
        self.apply_effects(effects);
    }

    /// Removes the updates that must not reach foca. Returns whether the packet changed, or `None` if the whole packet
    /// must be dropped.
    fn filter_updates(&mut self, from: u64, packet: &mut FocaPacket) -> Option<bool> {
        let me = *self.swim.identity();
        if packet.header.message == Message::TurnUndead && packet.header.dst == me && !self.may_renew() {
            return None;
        }
        let mut changed = self.filter_third_party_updates(from, packet);
        let count = packet.members.len();
        let (mut impostor, mut renewal, mut implausible) = (false, None, false);
        let (now, mut names_dropped_member) = (self.now.mono, false);
        let (may_renew, myself) = (self.may_renew(), self.swim.me());
        let (roster, forgotten, mut quota) = (&self.roster, &self.forgotten, self.roster.quota());
        packet.members.retain(|member| {
            let id = member.id();
            let update = SwimState { identity: *id, incarnation: member.incarnation(), liveness: member.state() };
            if id.node == me.node {
                impostor |= id.run > me.run;
                renewal = renewal.max((id.run == me.run && id.renewal > me.renewal).then_some(id.renewal));
                // This update is about this node. Pass it to foca, the SWIM library, only if it concerns this node's
                // current identity, because foca must refute such an update. foca would treat this node's earlier
                // identities as other members.
                if is_implausible(&myself, &update) {
                    implausible = true;
                    return false;
                }
                return *id == me && (member.state() != State::Down || may_renew);
            }
            if roster.is_contradicted(id.node, id.run) || forgotten.contains(&id.node) {
                return false;
            }
            let entry = roster.get(id.node);
            if entry.is_some_and(|entry| entry.swim.is_some()) {
                return true;
            }
            // Ignore down updates for unknown members. A down update, unlike a push/pull row, does not say how long ago
            // the member departed. If such updates were accepted, nodes that had already removed the member would keep
            // reintroducing it to each other.
            if member.state() == State::Down {
                return false;
            }
            if roster.dropped.validate(&update, now) != Verdict::Accept {
                names_dropped_member = true;
                return false;
            }
            let fits = entry.is_some() || quota > 0;
            quota = quota.saturating_sub(usize::from(entry.is_none()));
            fits
        });
        // A comparison of tables corrects the peer.
        self.roster.needs_sync |= names_dropped_member;
        if impostor {
            self.alarm(
                from,
                "another process uses the id of this node with a later start; its data directory may be in use twice",
            );
        }
        if implausible {
            self.alarm(from, "an update about this node with an impossibly large incarnation");
            self.send_correction(from);
        } else if let Some(renewal) = renewal {
            self.supersede_renewal(renewal);
        }
        changed |= packet.members.len() != count;
        Some(changed)
    }

    /// Downgrades or drops third-party updates about known members, according to their credibility. Returns whether any
    /// update changed.
    fn filter_third_party_updates(&mut self, from: u64, packet: &mut FocaPacket) -> bool {
        let (mut changed, mut implausible) = (false, false);
        let mut accepted = Vec::with_capacity(packet.members.len());
        for member in packet.members.drain(..) {
            let update =
                SwimState { identity: *member.id(), incarnation: member.incarnation(), liveness: member.state() };
            self.revive_if_refuted(&update);
            let credibility =
                if update.identity.node == self.me { Credibility::Accept } else { self.credibility(from, &update) };
            changed |= credibility != Credibility::Accept;
            match credibility {
                Credibility::Accept => accepted.push(member),
                Credibility::Suspect if self.is_sparse() => accepted.extend(self.defer_failure(&update)),
                Credibility::Suspect => accepted.extend(self.suspect(&update)),
                Credibility::Ignore => {}
                Credibility::Implausible => implausible = true,
            }
        }
        packet.members = accepted;
        if implausible {
            self.alarm(from, "an update about a member with an impossibly large incarnation");
        }
        changed
    }

    /// Raises this node's renewal count (the number of rejoins in its SWIM identity) above a forged count that peers
    /// have accepted. Those peers would otherwise ignore this node's real identity as outdated.
    pub(crate) fn supersede_renewal(&mut self, renewal: u32) {
        if self.now.mono >= self.supersede_from && renewal > self.swim.identity().renewal {
            self.supersede_from = self.now.mono.after(RENEW_WAITS.pause());
            let effects = self.swim.supersede_renewal(renewal);
            self.apply_effects(effects);
        }
    }

    pub(crate) fn may_renew(&self) -> bool {
        self.now.mono >= self.renew_from
    }

    /// Announces this node's new SWIM identity to connected peers. The node takes a new identity to rejoin after being
    /// declared failed. foca, the SWIM library, cannot make this announcement, because it does not know which peers are
    /// connected.
    pub(crate) fn on_identity_renewed(&mut self) {
        self.counters.renewals += 1;
        self.on_refuted();
        let was_quiet = self.now.mono >= self.renew_from.after(RENEW_WAITS.max());
        self.rejoins = if was_quiet { 1 } else { self.rejoins.saturating_add(1) };
        self.renew_from = self.now.mono.after(RENEW_WAITS.after(self.rejoins - 1));
        self.roster.observe(self.swim.me(), self.now);
        let connected = self.roster.visible().filter(|entry| entry.connected && entry.node != self.me);
        let identities = connected.filter_map(|entry| entry.swim).map(|seen| seen.identity);
        let identities: Vec<_> = identities.take(self.options.fanout * 2).collect();
        for identity in identities {
            let effects = self.swim.announce(identity);
            self.apply_effects(effects);
        }
    }

    /// Repeats an unanswered datagram probe over a stream. The ack returns on the same stream.
    pub(crate) fn repeat_probe(&mut self, timer: &crate::timers::FocaTimer) {
        if let Some((target, ping)) = self.swim.unanswered(timer) {
            let ping = ping.to_vec();
            self.repeat_ping(target.node, &ping);
        }
    }

    pub(crate) fn repeat_ping(&mut self, node: u64, ping: &[u8]) {
        let Some(entry) = self.roster.get(node).filter(|entry| entry.is_present()) else { return };
        let ping = self.without_unconfirmed(node, ping.to_vec());
        let ping = entry.swim.and_then(|seen| packet::with_suspicion(&ping, &seen)).unwrap_or(ping);
        let bytes = crate::stream_message::datagram(&packet::wrap(&ping));
        let addr = entry.addr();
        self.counters.probes_repeated += 1;
        self.outbox.push_back(Output::Exchange { to: node, addr, bytes });
    }
}
