//! Cluster-wide broadcast outside the log: events, queries, facts (gossiped key-value pairs) and services.
//!
//! None of it needs a leader or a quorum. Each agent stores the facts on its disk; everything else is in memory only.

mod disseminator;
mod fact_sync;
mod leader_events;
mod queries;
mod reorder;
mod replay_buffer;
mod replies;
mod seen;
mod service_list;
mod service_map;
mod services;

pub(crate) use queries::{ClientQuery, Response};

use super::broadcast_message::{BroadcastItem, BroadcastKind, BroadcastMessage};
use super::context::Context;
use super::failures::not_applied;
use super::io::{Output, QueryId, Reply};
use crate::node::host::Host;
use disseminator::Disseminator;
use fact_sync::FactSync;
use leader_events::LeaderWatch;
use queries::Queries;
use quorate_membership::Event as Gossip;
use quorate_protocol::api::Code;
use quorate_protocol::events::{self, Event, MemberChange, Notification, UserEvent};
use quorate_protocol::fields;
use quorate_protocol::services::{Offer, Service};
use quorate_protocol::shared_facts::Facts;
use quorate_raft::{Mono, Now};
use replies::Replies;
use services::ServiceSync;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

/// The node's broadcast component. It sends and receives events, queries, key-value facts and services, and reports
/// membership changes to local listeners.
#[derive(Debug)]
pub(crate) struct Broadcaster {
    disseminator: Disseminator,
    queries: Queries,
    replies: Replies,
    fact_sync: FactSync,
    services: ServiceSync,
    group: LeaderWatch,
    /// The members that have been reported as failed or left.
    gone: BTreeSet<u64>,
    /// The address that was last reported to local listeners for each current member.
    addresses: BTreeMap<u64, SocketAddr>,
    has_ticked: bool,
    /// This agent's advertised address at the time of the last member event about itself, or `None` before the first
    /// such event.
    advertised: Option<SocketAddr>,
}

impl Broadcaster {
    pub(crate) fn new(seed: u64, facts: Facts, now: Mono) -> Self {
        Self {
            disseminator: Disseminator::new(seed, now),
            queries: Queries::default(),
            replies: Replies::default(),
            fact_sync: FactSync::new(facts),
            services: ServiceSync::default(),
            group: LeaderWatch::default(),
            gone: BTreeSet::new(),
            addresses: BTreeMap::new(),
            has_ticked: false,
            advertised: None,
        }
    }

    /// Returns whether this agent has synchronized with its peers, so that it receives every event from now on.
    pub(crate) fn is_settled(&self) -> bool {
        self.disseminator.is_settled()
    }

    /// Starts synchronizing with a newly connected peer, if it supports broadcasts.
    pub(crate) fn peer_up(&mut self, host: &Host, cx: &mut Context, node: u64) {
        if host.peers.get(node).is_some_and(|peer| peer.hears_news) {
            self.disseminator.peer_up(cx, node);
            // Connections on demand are frequent in a large cluster, and no sign that this agent has missed anything.
            let is_on_demand = host.members.is_sparse() && !host.members.neighbours().contains(&node);
            self.fact_sync.peer_up(cx, node, is_on_demand);
            self.services.peer_up(cx, node, is_on_demand);
        }
    }

    /// Marks the service list as outdated, because the member registry may now assign a member name to a different node
    /// (data directory).
    pub(crate) fn names_changed(&mut self) {
        self.services.members_changed();
    }

    /// Converts a gossip event to a member event for local listeners. Suspicions are not reported, because most
    /// suspected members still respond.
    pub(crate) fn on_member_event(&mut self, host: &Host, cx: &mut Context, event: Gossip) {
        self.services.members_changed();
        let (change, member) = match event {
            Gossip::Joined(member) | Gossip::Recovered(member) => (MemberChange::Joined, member),
            Gossip::Restarted(member) if self.gone.contains(&member.node) => (MemberChange::Joined, member),
            Gossip::Updated(member) | Gossip::Restarted(member) => (MemberChange::Updated, member),
            Gossip::Failed(member) => (MemberChange::Failed, member),
            Gossip::Left(member) => (MemberChange::Left, member),
            Gossip::Reaped(member) => (MemberChange::Reaped, member),
            Gossip::Suspected(_) => return cx.counts.suspected(),
            _ => return,
        };
        match change {
            MemberChange::Failed | MemberChange::Left => drop(self.gone.insert(member.node)),
            _ => drop(self.gone.remove(&member.node)),
        }
        // Skip events about this agent until a tick has reported that this agent joined. Also skip members whose name
        // is not known yet.
        if (member.node != host.me.get() || self.advertised.is_some()) && !member.name.is_empty() {
            self.report_member(host, cx, change, member);
        }
    }

    /// Reports a member change to local listeners. An address change is also reported as a join, because handler
    /// scripts that maintain a member list often ignore update events.
    fn report_member(
        &mut self,
        host: &Host,
        cx: &mut Context,
        change: MemberChange,
        mut member: quorate_membership::Member,
    ) {
        if member.addr.ip().is_unspecified() {
            member.addr = host.member_addr(&member);
        }
        let before = match change {
            MemberChange::Joined | MemberChange::Updated => self.addresses.insert(member.node, member.addr),
            _ => self.addresses.remove(&member.node),
        };
        if change == MemberChange::Updated && before.is_some_and(|before| before != member.addr) {
            cx.emit_event(member_event(MemberChange::Joined, member.clone()));
        }
        cx.emit_event(member_event(change, member));
    }

    pub(crate) fn on_message(&mut self, host: &Host, cx: &mut Context, now: Now, from: u64, message: BroadcastMessage) {
        match message {
            BroadcastMessage::Carry { items, pass_on } => {
                for item in self.disseminator.on_events(host, now, from, items, pass_on) {
                    deliver_locally(host, cx, &mut self.replies, now, item);
                }
            }
            BroadcastMessage::Compare(progress) => self.disseminator.on_progress(host, cx, now, from, &progress),
            BroadcastMessage::Reply { boot, seq, answer: response } => {
                if boot == host.boot() {
                    self.queries.on_response(host, cx, from, seq, response.into());
                }
            }
            BroadcastMessage::PartialReply { boot, seq, output, error, is_truncated } => {
                if boot == host.boot() {
                    self.queries.on_response(host, cx, from, seq, Response::Partial { output, error, is_truncated });
                }
            }
            BroadcastMessage::FactsHash { hash } => self.fact_sync.on_hash(cx, from, hash),
            BroadcastMessage::FactsHeld { keys } => self.fact_sync.on_key_hashes(cx, from, &keys),
            BroadcastMessage::FactsWanted { keys } => self.fact_sync.send_facts(cx, &[from], keys, true),
            BroadcastMessage::Facts { facts, pass_on } => self.fact_sync.on_facts(cx, from, facts, pass_on),
            BroadcastMessage::ServicesHash { hash } => self.services.on_hash(cx, from, hash),
            BroadcastMessage::ServicesHeld { asks, next } => self.services.on_versions(host, cx, from, asks, &next),
            BroadcastMessage::Services { changes, pass_on } => {
                self.services.on_changes(host, cx, from, changes, pass_on)
            }
        }
    }

    /// Handles a client's request to broadcast an event to all members.
    pub(crate) fn send_event(&mut self, host: &Host, cx: &mut Context, now: Now, request: u64, event: UserEvent) {
        let UserEvent { name, payload, coalesce, .. } = event;
        if let Err(why) = events::check(&name, &payload) {
            return cx.answer(request, Err(not_applied(Code::Invalid, format!("the event {why}"), "")));
        }
        let item = self.disseminator.send(host, now, name, payload, BroadcastKind::Event { coalesce });
        let notification = Notification::Sent { ltime: item.ltime };
        deliver_locally(host, cx, &mut self.replies, now, item);
        cx.emit(Output::Answer { request, result: Ok(Reply::Told(notification)) });
    }

    /// Handles a client's request to send a query to the members.
    pub(crate) fn send_query(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        requester: (u64, Mono),
        query: ClientQuery,
    ) {
        if let Err(why) = events::check(&query.name, &query.payload) {
            return cx.answer(requester.0, Err(not_applied(Code::Invalid, format!("the query {why}"), "")));
        }
        if let Some(item) = self.queries.start(host, cx, &mut self.disseminator, now, requester, query) {
            deliver_locally(host, cx, &mut self.replies, now, item);
        }
    }

    /// Handles a client's request to read the cluster's gossiped key-value facts, or to write one.
    pub(crate) fn on_facts_request(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        request: u64,
        change: Option<(String, Option<String>)>,
    ) {
        self.fact_sync.on_request(host, cx, &mut self.disseminator, now, request, change);
    }

    /// Handles the result of saving the key-value facts to disk (`Output::SaveFacts`).
    pub(crate) fn on_facts_saved(&mut self, cx: &mut Context, id: u64, result: Result<(), String>) {
        self.fact_sync.on_saved(cx, id, result);
    }

    /// Returns this agent's copy of the cluster's gossiped key-value facts.
    pub(crate) fn facts(&self) -> &Facts {
        self.fact_sync.facts()
    }

    pub(crate) fn update_local_service(&mut self, host: &Host, offer: Offer) {
        self.services.update_local(host, offer);
    }

    #[cfg(test)]
    pub(crate) fn lists_services(&self) -> bool {
        self.services.list.services().is_some()
    }

    /// Withdraws the services of this agent, which is stopping.
    pub(crate) fn withdraw_services(&mut self, host: &Host, now: Now) {
        self.services.withdraw_all(host, now);
    }

    /// Returns the cluster's services, as known to this agent.
    pub(crate) fn services(&self) -> &[Service] {
        self.services.listed()
    }

    /// Sends this agent's response to a query. The response is empty if the agent has no handler for it.
    pub(crate) fn respond_to_query(&mut self, host: &Host, cx: &mut Context, id: QueryId, response: Response) {
        if id.node == host.me.get() {
            return self.queries.on_response(host, cx, id.node, id.seq, response);
        }
        self.replies.respond(host, cx, id, response);
    }

    /// Runs one tick of every broadcast component.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        self.report_self(host, cx);
        self.group.tick(host, cx, now);
        for item in self.disseminator.tick(host, cx, now) {
            deliver_locally(host, cx, &mut self.replies, now, item);
        }
        self.fact_sync.tick(host, cx, &mut self.disseminator, now);
        self.services.tick(host, cx, &mut self.disseminator, now);
        self.queries.tick(host, cx, now);
        self.replies.tick(host, cx, now.mono);
    }

    /// Reports this agent's own join, and each later change of its address.
    fn report_self(&mut self, host: &Host, cx: &mut Context) {
        let advertised = host.options.advertise;
        // The first tick runs before any input arrives. At that point, an agent that listens on a wildcard address does
        // not know its real address yet.
        let is_too_early = !std::mem::replace(&mut self.has_ticked, true) && advertised.ip().is_unspecified();
        if is_too_early || self.advertised == Some(advertised) {
            return;
        }
        let Some(me) = host.members.member(host.me.get()) else { return };
        match self.advertised.replace(advertised) {
            None => self.report_member(host, cx, MemberChange::Joined, me),
            Some(_) if self.addresses.get(&me.node) != Some(&me.addr) => {
                self.report_member(host, cx, MemberChange::Updated, me)
            }
            Some(_) => {}
        }
    }

    /// Sends the messages that were batched during this iteration of the event loop.
    pub(crate) fn flush(&mut self, host: &Host, cx: &mut Context) {
        self.disseminator.flush(host, cx);
        self.fact_sync.flush(host, cx, &mut self.disseminator);
        self.services.flush(host, cx, &mut self.disseminator);
    }
}

/// Delivers an event or query to this agent's local listeners.
fn deliver_locally(host: &Host, cx: &mut Context, replies: &mut Replies, now: Now, item: BroadcastItem) {
    let BroadcastItem { node, boot, seq, ltime, name, payload, kind, .. } = item;
    let from = cx.name_of(host, node);
    match kind {
        BroadcastKind::Event { coalesce } => {
            cx.emit_event(Event::User(
                fields::UserEvent { name, payload, ltime, from, coalesce, offset: None }.build(),
            ));
        }
        BroadcastKind::Query { timeout_ms, only } => {
            if timeout_ms > 0 && (only.is_empty() || only.contains(&host.me.get())) {
                let query = fields::QueryEvent { name, payload, ltime, from, timeout_ms }.build();
                let id = QueryId { node, boot, seq };
                replies.on_query(host, now.mono, id, Duration::from_millis(timeout_ms.into()), only.is_empty());
                cx.emit(Output::Asked { id, query });
            }
        }
    }
}

pub(crate) fn member_event(change: MemberChange, member: quorate_membership::Member) -> Event {
    let member = fields::EventMember {
        name: member.name.into(),
        id: member.node,
        addr: member.addr.to_string(),
        version: member.version.into(),
        tags: member.tags.as_map().clone(),
    }
    .build();
    Event::Member { change, member }
}
