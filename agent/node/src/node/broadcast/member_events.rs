//! Turns the changes in gossip into member events, in an order that lets a script keep a true list by name or address.
//!
//! - A member that moves fails at its old address before it joins at the new one.
//! - A member that takes over the address of a listed one joins only after that one has failed.
//! - After a departure, a member with the same name or address joins again (see `list_keys`).

use super::list_keys::{MemberKeys, members_to_restore};
use crate::node::context::Context;
use crate::node::host::{Host, MemberId};
use crate::node::io::Output;
use quorate_membership::{Event as Gossip, Member, State, Text};
use quorate_protocol::events::{Event, EventMember, MemberChange};
use quorate_raft::{NodeId, mutant};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a join waits for the failure of the previous holder of its address, in suspicion timeouts: a minute on a
/// local network. Both are reported as present after that, because two live agents can advertise one address.
const JOIN_DELAY_SUSPICIONS: u32 = 30;

/// The name and address under which a member was reported as present.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Listing {
    name: Text,
    addr: SocketAddr,
}

impl Listing {
    fn keys(&self) -> MemberKeys<'_> {
        (self.name.as_str(), self.addr)
    }
}

/// The members as local listeners know them.
#[derive(Debug, Default)]
pub(super) struct MemberEvents {
    listed: BTreeMap<NodeId, Listing>,
    /// The members whose joins are delayed, each with the start of the delay on the clock of `Host::liveness`.
    delayed: BTreeMap<NodeId, Duration>,
    has_ticked: bool,
    /// This agent's advertised address at the time of the last member event about itself, or `None` before the first
    /// such event.
    advertised: Option<SocketAddr>,
}

impl MemberEvents {
    /// Returns whether events about the services of `node` may be emitted. They name its agent, and follow its join.
    pub(super) fn is_introduced(&self, host: &Host, cx: &Context, node: NodeId) -> bool {
        if node == host.me {
            return true;
        }
        if let Some(listing) = self.listed.get(&node) {
            // Gossip may know the new address of a restarted member a moment before it reports the restart.
            let has_moved =
                |it: Member| it.state.is_present() && !it.addr.ip().is_unspecified() && it.addr != listing.addr;
            // Once this agent has left, gossip ignores restarts, and would never report a new address.
            let has_left = host.members.state_of(host.me) == Some(State::Left);
            let is_outdated = |it: &Member| has_left && cx.boots.of(node).is_some_and(|(epoch, _)| it.epoch < epoch);
            return !host.members.member(node).is_some_and(|it| is_outdated(&it) || has_moved(it));
        }
        let has_name = cx.known_name(host, node).is_some();
        !host.members.is_alive(node) && has_name || !has_name && mutant!(ServiceEventNamesId)
    }

    /// Handles an event of gossip. Suspicions are not reported, because most suspected members still respond.
    pub(super) fn on_gossip(&mut self, host: &Host, cx: &mut Context, event: Gossip) {
        let (change, member) = match event {
            Gossip::Joined(member) | Gossip::Recovered(member) => (MemberChange::Joined, member),
            Gossip::Updated(member) | Gossip::Restarted(member) => (MemberChange::Updated, member),
            Gossip::Failed(member) => (MemberChange::Failed, member),
            Gossip::Left(member) => (MemberChange::Left, member),
            Gossip::Reaped(member) => (MemberChange::Reaped, member),
            Gossip::Suspected(_) => return cx.counts.suspected(),
            _ => return,
        };
        // The first event about this agent is its join, which a tick reports.
        if member.id() == host.me && self.advertised.is_none() {
            return;
        }
        let member = with_usable_addr(host, member);
        match change {
            MemberChange::Joined | MemberChange::Updated => self.report_present(host, cx, change, member),
            _ => self.report_departure(host, cx, change, member),
        }
        self.report_delayed(host, cx);
    }

    /// Runs one tick. Returns whether a delayed join was reported.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context) -> bool {
        self.report_self(host, cx);
        self.report_delayed(host, cx)
    }

    /// Reports this agent's own join, and each later change of its address.
    fn report_self(&mut self, host: &Host, cx: &mut Context) {
        let advertised = host.options.advertise;
        // The first tick runs before any input arrives. At that point, an agent that listens on a wildcard address does
        // not know its real address yet.
        let is_too_early = !std::mem::replace(&mut self.has_ticked, true) && advertised.ip().is_unspecified();
        let local = host.local_address.filter(|_| advertised.ip().is_unspecified());
        let advertised = local.map_or(advertised, |ip| SocketAddr::new(ip, advertised.port()));
        if is_too_early || self.advertised == Some(advertised) {
            return;
        }
        let Some(me) = host.members.member(host.me) else { return };
        self.advertised = Some(advertised);
        if self.listed.get(&me.id()).is_none_or(|listing| listing.addr != me.addr) {
            self.report_present(host, cx, MemberChange::Updated, with_usable_addr(host, me));
        }
    }

    /// Reports a live member. A new address is also reported as a join, because scripts often ignore updates.
    fn report_present(&mut self, host: &Host, cx: &mut Context, change: MemberChange, member: Member) {
        // Gossip reports an update once it knows the name.
        if member.name.is_empty() {
            return;
        }
        let listing = Listing { name: member.name.clone(), addr: member.addr };
        if self.listed.get(&member.id()) == Some(&listing) {
            return cx.emit_event(member_event(change, member));
        }
        let previous = self.listed.remove(&member.id());
        if let Some(previous) = previous.clone().filter(|_| !mutant!(OldAddressStaysListed)) {
            let moved = Member { name: previous.name.clone(), addr: previous.addr, ..member.clone() };
            // The metrics do not count this as a failure.
            cx.emit(Output::Event(member_event(MemberChange::Failed, moved)));
            self.restore_keys(host, cx, &previous);
        }
        if self.must_wait(host, &member) {
            self.delayed.entry(member.id()).or_insert(host.liveness.clock());
            return;
        }
        self.delayed.remove(&member.id());
        self.listed.insert(member.id(), listing);
        cx.emit_event(member_event(MemberChange::Joined, member.clone()));
        if previous.is_some() {
            cx.emit_event(member_event(MemberChange::Updated, member));
        }
    }

    /// Returns whether the join of `member` must wait for the failure of another member with the same address.
    fn must_wait(&self, host: &Host, member: &Member) -> bool {
        let delay_max = host.options.membership.suspicion * JOIN_DELAY_SUSPICIONS;
        let is_overdue = self.delayed.get(&member.id()).is_some_and(|since| host.liveness.since(*since) >= delay_max);
        let is_exempt = member.id() == host.me || member.addr.ip().is_unspecified() || is_overdue;
        !is_exempt && self.listed.values().any(|other| other.addr == member.addr) && !mutant!(SuccessorReportedFirst)
    }

    /// Reports the delayed joins that need not wait any more, and returns whether there were any.
    fn report_delayed(&mut self, host: &Host, cx: &mut Context) -> bool {
        let delayed: Vec<NodeId> = self.delayed.keys().copied().collect();
        for node in &delayed {
            // Gossip may have changed further than the events so far show. A departure ends the delay with its event.
            if let Some(member) = host.members.member(*node).filter(|member| member.state.is_present()) {
                self.report_present(host, cx, MemberChange::Joined, with_usable_addr(host, member));
            }
        }
        self.delayed.len() < delayed.len()
    }

    fn report_departure(&mut self, host: &Host, cx: &mut Context, change: MemberChange, member: Member) {
        self.delayed.remove(&member.id());
        let listing = self.listed.remove(&member.id());
        let listing = listing.unwrap_or_else(|| Listing { name: member.name.clone(), addr: member.addr });
        if listing.name.is_empty() {
            return;
        }
        cx.emit_event(member_event(change, Member { name: listing.name.clone(), addr: listing.addr, ..member }));
        self.restore_keys(host, cx, &listing);
    }

    /// Reports the join of members again that share a key with `departed`.
    fn restore_keys(&self, host: &Host, cx: &mut Context, departed: &Listing) {
        let listed = self.listed.iter().map(|(node, listing)| (listing.keys(), (*node, listing)));
        for (node, Listing { name, addr }) in members_to_restore([departed.keys()], [], listed) {
            let Some(member) = host.members.member(node) else { continue };
            cx.emit_event(member_event(MemberChange::Joined, Member { name: name.clone(), addr: *addr, ..member }));
        }
    }
}

/// Replaces a wildcard address by the one that a connection shows.
fn with_usable_addr(host: &Host, mut member: Member) -> Member {
    if member.addr.ip().is_unspecified() {
        member.addr = host.member_addr(&member);
    }
    member
}

fn member_event(change: MemberChange, member: Member) -> Event {
    let member = EventMember {
        name: member.name.into(),
        id: member.node,
        addr: member.addr.to_string(),
        version: member.version.into(),
        tags: member.tags.as_map().clone(),
    };
    Event::Member { change, member }
}
