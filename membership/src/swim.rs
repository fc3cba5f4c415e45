//! A wrapper around foca, the SWIM library, that returns the effects of each call: packets to send, timers to set and
//! changed members.
//!
//! It does no I/O, has no timers and is unaware of member records. `Membership` applies the effects.

use crate::codec::PacketCodec;
use crate::entry::SwimState;
use crate::identity::Identity;
use crate::options::Options;
use crate::packet::{self, FocaPacket};
use crate::timers::FocaTimer;
use foca::{Foca, Header, Incarnation, Member, Message, NoCustomBroadcast, Notification, State};
use rand::rngs::SmallRng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of SWIM updates queued for gossip in foca, the SWIM library. An update takes at most 50 bytes, so the
/// queue takes at most 50 KiB. At most one update is queued per member. Alive updates may use only half of the queue,
/// to leave space for suspect and down updates.
///
/// foca has no limit of its own, and scans the whole queue for each packet. A full queue takes a minute to send.
/// Dropped updates still spread by push/pull.
pub(crate) const UPDATES_MAX: usize = 1024;

/// Maximum size of one update: an identity with an IPv6 address, an incarnation and a state.
pub(crate) const UPDATE_BYTES_MAX: usize = 50;

/// The effects of one call into foca.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) packets: Vec<(Header<Identity>, Vec<u8>)>,
    pub(crate) timers: Vec<(Duration, FocaTimer)>,
    /// The nodes whose state in foca may have changed.
    pub(crate) changed: BTreeSet<u64>,
    /// If set, the state of every node may have changed, including nodes that are not listed in `changed`.
    pub(crate) changed_any: bool,
    /// The result of a probe that has finished.
    pub(crate) probe_result: Option<ProbeResult>,
    /// Whether this node was declared failed and has rejoined under a new SWIM identity.
    pub(crate) renewed: bool,
}

impl foca::Runtime<Identity> for Effects {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        match notification {
            Notification::Rejoin(_) => self.renewed = true,
            Notification::MemberUp(id) | Notification::MemberDown(id) | Notification::Rename(_, id) => {
                self.changed.insert(id.node);
            }
            _ => {}
        }
    }

    fn send_to(&mut self, _to: Identity, data: &[u8]) {
        if let Some(header) = packet::own_header(data) {
            self.packets.push((header, data.to_vec()));
        }
    }

    fn submit_after(&mut self, event: FocaTimer, after: Duration) {
        self.timers.push((after, event));
    }
}

/// The transport on which a message arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Channel {
    Datagram,
    Stream,
}

/// The result of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProbeResult {
    pub(crate) target: u64,
    /// The channel on which the target acknowledged the probe directly, if it did.
    pub(crate) answered: Option<Channel>,
    /// Whether an ack arrived through an indirect probe.
    pub(crate) relayed: bool,
    /// Number of indirect probers that sent nothing back, or `None` if none was asked.
    pub(crate) missed_nacks: Option<usize>,
}

/// The probe in flight, reconstructed from foca's packets because foca does not expose it.
#[derive(Debug)]
struct Probe {
    target: Identity,
    number: u8,
    packet: Vec<u8>,
    answered: Option<Channel>,
    relayed: bool,
    /// The members that were asked for an indirect probe. The flag says whether the member has sent this node any
    /// message since the request.
    indirect_probers: BTreeMap<u64, bool>,
}

impl Probe {
    fn new(target: Identity, number: u8, packet: Vec<u8>) -> Self {
        Self { target, number, packet, answered: None, relayed: false, indirect_probers: BTreeMap::new() }
    }

    fn handle_packet(&mut self, header: &Header<Identity>, channel: Channel) {
        if let Some(responded) = self.indirect_probers.get_mut(&header.src.node) {
            *responded = true;
        }
        match &header.message {
            Message::Ack(number) if *number == self.number && header.src == self.target => {
                self.answered.get_or_insert(channel);
            }
            Message::ForwardedAck { origin, probe_number } => {
                self.relayed |= *probe_number == self.number && *origin == self.target;
            }
            _ => {}
        }
    }

    fn end(&self) -> ProbeResult {
        let silent = self.indirect_probers.values().filter(|responded| !**responded).count();
        ProbeResult {
            target: self.target.node,
            answered: self.answered,
            relayed: self.relayed,
            missed_nacks: (!self.indirect_probers.is_empty()).then_some(silent),
        }
    }
}

pub(crate) struct Swim {
    foca: Foca<Identity, PacketCodec, SmallRng, NoCustomBroadcast>,
    /// This node's incarnation, read from outgoing packets because foca does not expose it.
    incarnation: Incarnation,
    probe: Option<Probe>,
    /// The number of members that foca is configured for.
    sized_for: usize,
    left: bool,
    /// Number of new updates that were not forwarded to other members because the gossip queue was full.
    dropped: u64,
}

impl std::fmt::Debug for Swim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Swim").field("identity", self.foca.identity()).finish_non_exhaustive()
    }
}

impl Swim {
    pub(crate) fn new(identity: Identity, options: &Options, rng: SmallRng) -> Self {
        let foca = Foca::new(identity, options.foca(1), rng, PacketCodec);
        Self { foca, incarnation: 0, probe: None, sized_for: 1, left: false, dropped: 0 }
    }

    pub(crate) fn identity(&self) -> &Identity {
        self.foca.identity()
    }

    /// Returns this node's own SWIM state.
    pub(crate) fn me(&self) -> SwimState {
        let liveness = if self.left { State::Down } else { State::Alive };
        SwimState { identity: *self.foca.identity(), incarnation: self.incarnation, liveness }
    }

    /// Iterates over the SWIM states of all other members that foca knows.
    pub(crate) fn members(&self) -> impl Iterator<Item = SwimState> {
        self.foca.iter_membership_state().map(|member| SwimState {
            identity: *member.id(),
            incarnation: member.incarnation(),
            liveness: member.state(),
        })
    }

    pub(crate) fn backlog(&self) -> usize {
        self.foca.updates_backlog()
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }

    fn known(&self, node: u64) -> Option<&Member<Identity>> {
        self.foca.iter_membership_state().find(|member| member.id().node == node)
    }

    /// Applies one update, and queues it for gossip if `broadcast` is set and the queue has capacity.
    fn apply_update(
        &mut self,
        update: Member<Identity>,
        broadcast: bool,
        effects: &mut Effects,
    ) -> Result<(), foca::Error> {
        let limit = if update.state() == State::Alive { UPDATES_MAX / 2 } else { UPDATES_MAX };
        if !broadcast || self.backlog() < limit {
            return self.foca.apply_many(std::iter::once(update), broadcast, effects);
        }
        let node = update.id().node;
        let before = self.known(node).cloned();
        let result = self.foca.apply_many(std::iter::once(update), false, effects);
        self.dropped += u64::from(self.known(node) != before.as_ref());
        result
    }

    /// Runs one call into foca, the SWIM library. Reads this node's incarnation and the current probe from the packets
    /// that foca sends.
    fn run(&mut self, call: impl FnOnce(&mut Self, &mut Effects) -> Result<(), foca::Error>) -> Effects {
        let mut effects = Effects::default();
        let before = *self.foca.identity();
        if call(self, &mut effects).is_err() {
            // foca should never fail on validated input. If it does, it may have changed some members already, so mark
            // all members as possibly changed.
            effects.changed_any = true;
        }
        if before != *self.foca.identity() {
            self.incarnation = 0;
            self.probe = None;
            // After this node's identity changes, foca considers itself disconnected. It stops its timers until the
            // next message arrives, and that message may never come. Apply an empty list of updates, so that foca
            // notices that it still has members.
            let nothing = std::iter::empty();
            let _ = self.foca.apply_many(nothing, false, &mut effects);
        }
        for (header, packet) in &effects.packets {
            if header.src == *self.foca.identity() {
                self.incarnation = self.incarnation.max(header.src_incarnation);
            }
            match header.message {
                Message::Ping(number) => self.probe = Some(Probe::new(header.dst, number, packet.clone())),
                Message::PingReq { .. } => {
                    if let Some(probe) = &mut self.probe {
                        probe.indirect_probers.insert(header.dst.node, false);
                    }
                }
                _ => {}
            }
        }
        effects
    }

    /// Passes a decoded and validated packet to foca.
    pub(crate) fn handle_packet(&mut self, packet: &FocaPacket, bytes: &[u8], channel: Channel) -> Effects {
        let header = &packet.header;
        if let Some(probe) = &mut self.probe {
            probe.handle_packet(header, channel);
        }
        let is_for_me = header.dst == *self.foca.identity();
        if !is_for_me || self.backlog() + packet.members.len() < UPDATES_MAX / 2 {
            return self.run(|swim, effects| swim.foca.handle_data(bytes, effects));
        }
        // If foca handled the whole packet, it would queue every new update for gossip, and the queue could exceed
        // `UPDATES_MAX`. So apply the parts one by one, in foca's own order. First mark the sender as alive. Then apply
        // the packet's updates, unless the sender is down. Finally pass foca the message without its updates.
        let without_updates = FocaPacket { header: header.clone(), members: Vec::new() }.encode();
        self.run(|swim, effects| {
            swim.apply_update(Member::new(header.src, header.src_incarnation, State::Alive), true, effects)?;
            let is_sender_active = |known: &Member<Identity>| *known.id() == header.src && known.state() != State::Down;
            if swim.known(header.src.node).is_some_and(is_sender_active) {
                for member in &packet.members {
                    swim.apply_update(member.clone(), true, effects)?;
                }
            }
            swim.foca.handle_data(without_updates.as_deref().unwrap_or(bytes), effects)
        })
    }

    pub(crate) fn timer(&mut self, timer: FocaTimer) -> Effects {
        let probed = if let FocaTimer::ProbeRandomMember(_) = timer { self.probe.take() } else { None };
        let mut effects = self.run(|swim, effects| swim.foca.handle_timer(timer, effects));
        if let Some(probed) = probed {
            if self.probe.is_none() {
                // The timer was stale and started no new probe, so the current one continues.
                self.probe = Some(probed);
            } else {
                effects.changed.insert(probed.target.node);
                effects.probe_result = Some(probed.end());
            }
        }
        effects
    }

    /// Builds a packet with exactly these updates, bypassing foca.
    fn build_packet(
        &self,
        dst: Identity,
        message: Message<Identity>,
        members: Vec<Member<Identity>>,
    ) -> Option<Vec<u8>> {
        let header = Header { src: *self.foca.identity(), src_incarnation: self.incarnation, dst, message };
        packet::FocaPacket { header, members }.encode().ok()
    }

    /// Builds a ping outside foca's probe cycle. A ping to a suspected member includes the suspicion, so that the
    /// member can refute it in its ack.
    pub(crate) fn ping(&self, target: &SwimState) -> Option<Vec<u8>> {
        let suspicion = (target.liveness == State::Suspect)
            .then(|| Member::new(target.identity, target.incarnation, State::Suspect))
            .into_iter()
            .collect();
        self.build_packet(target.identity, Message::Ping(0), suspicion)
    }

    /// Builds a packet without updates.
    pub(crate) fn bare(&self, to: Identity, message: Message<Identity>) -> Option<Vec<u8>> {
        self.build_packet(to, message, Vec::new())
    }

    /// Returns the member that foca is probing.
    pub(crate) fn probed(&self) -> Option<u64> {
        self.probe.as_ref().map(|probe| probe.target.node)
    }

    /// Cancels the probe that `effects` would start. foca has no call for that, so it is given an ack, whose
    /// incarnation is too low to change the target's state.
    pub(crate) fn cancel_probe(&mut self, effects: &mut Effects) {
        let Some(Probe { target, number, .. }) = self.probe.take() else { return };
        effects.packets.retain(|(header, _)| header.message != Message::Ping(number));
        let header = Header { src: target, src_incarnation: 0, dst: *self.identity(), message: Message::Ack(number) };
        if let Ok(ack) = (FocaPacket { header, members: Vec::new() }).encode() {
            effects.changed_any |= self.foca.handle_data(&ack, &mut *effects).is_err();
        }
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns the target and packet of the current ping, if this timer is its timeout and no ack has arrived.
    pub(crate) fn unanswered(&self, timer: &FocaTimer) -> Option<(Identity, &[u8])> {
        match (timer, &self.probe) {
            (FocaTimer::SendIndirectProbe { probed_id, .. }, Some(probe))
                if probe.target == *probed_id && probe.answered.is_none() =>
            {
                Some((probe.target, &probe.packet))
            }
            _ => None,
        }
    }

    /// Returns the ping in flight to this member, if it has not been acknowledged.
    pub(crate) fn unanswered_by(&self, node: u64) -> Option<Vec<u8>> {
        let probe = self.probe.as_ref()?;
        (probe.target.node == node && probe.answered.is_none()).then(|| probe.packet.clone())
    }

    pub(crate) fn apply(&mut self, updates: Vec<Member<Identity>>, broadcast: bool) -> Effects {
        let changed: BTreeSet<u64> = updates.iter().map(|update| update.id().node).collect();
        let mut effects = self.run(|swim, effects| {
            updates.into_iter().try_for_each(|update| swim.apply_update(update, broadcast, effects))
        });
        effects.changed.extend(changed);
        effects
    }

    /// Replaces a member's state with one that foca, the SWIM library, would not accept as an update, because `known` is
    /// forged and ranks as newer, or is down.
    pub(crate) fn replace(&mut self, known: Identity, member: Member<Identity>) -> Effects {
        let mut effects = self.run(|swim, effects| {
            let down = std::iter::once(Member::down(known));
            swim.foca.apply_many(down, false, &mut *effects)?;
            swim.foca.handle_timer(FocaTimer::RemoveDown(known), &mut *effects)?;
            swim.foca.apply_many(std::iter::once(member), true, effects)
        });
        effects.changed.insert(known.node);
        effects
    }

    /// Gives this node a new SWIM identity whose renewal count (number of rejoins) is above `renewal`. `renewal` is a
    /// forged count that a peer holds for this node.
    pub(crate) fn supersede_renewal(&mut self, renewal: u32) -> Effects {
        let next = Identity { renewal: renewal.saturating_add(1), ..*self.foca.identity() };
        let mut effects = self.run(|swim, effects| swim.foca.change_identity(next, effects));
        effects.renewed = true;
        effects
    }

    pub(crate) fn announce(&mut self, to: Identity) -> Effects {
        self.run(|swim, effects| swim.foca.announce(to, effects))
    }

    pub(crate) fn gossip(&mut self) -> Effects {
        self.run(|swim, effects| swim.foca.gossip(effects))
    }

    pub(crate) fn leave(&mut self) -> Effects {
        let effects = self.run(|swim, effects| swim.foca.leave_cluster(effects));
        self.left = true;
        effects
    }

    /// Removes a member that is down from foca.
    pub(crate) fn forget(&mut self, identity: Identity) -> Effects {
        self.timer(FocaTimer::RemoveDown(identity))
    }

    /// Reconfigures foca when the cluster has grown or shrunk by a factor of 1.5 since the last configuration. Probe
    /// timing and packet size never change.
    pub(crate) fn resize(&mut self, members: usize, options: &Options) {
        let (old_size, new_size) = (self.sized_for.max(1), members.max(1));
        if (new_size * 2 >= old_size * 3 || old_size * 2 >= new_size * 3)
            && self.foca.set_config(options.foca(new_size)).is_ok()
        {
            self.sized_for = new_size;
        }
    }
}
