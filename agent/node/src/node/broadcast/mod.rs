//! Cluster-wide broadcast outside the log: events, queries, facts (gossiped key-value pairs) and services.
//!
//! None of it needs a leader or a quorum. Each agent stores the facts on its disk; everything else is in memory only.

mod directory;
mod disseminator;
mod fact_sync;
mod leader_events;
mod list_keys;
mod map_sync;
mod member_events;
mod offer_echo;
mod origins;
mod owners;
mod peer_clocks;
mod queries;
mod reorder;
mod replay_buffer;
mod replies;
mod seen;
mod service_list;
mod service_map;
mod services;
mod unsaved_facts;

pub use list_keys::{MemberKeys, members_to_restore, services_to_restore};
pub(crate) use queries::ClientQuery;

use super::broadcast_message::{BroadcastItem, BroadcastKind, BroadcastMessage};
use super::context::Context;
use super::failures::not_applied;
use super::io::{Output, QueryId, QueryResponse, Reply};
use crate::node::host::Host;
use disseminator::{Disseminator, Relay};
use fact_sync::FactSync;
use leader_events::LeaderWatch;
use member_events::MemberEvents;
use queries::Queries;
use quorate_membership::Event as Gossip;
use quorate_protocol::api::Code;
use quorate_protocol::events::{self, Event, Notification, QueryEvent, UserEvent};
use quorate_protocol::services::Service;
use quorate_protocol::services::registration::Registration;
use quorate_protocol::shared_facts::Facts;
use quorate_raft::{Mono, NodeId, Now};
use replies::Replies;
use services::ServiceSync;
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
    members: MemberEvents,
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
            members: MemberEvents::default(),
        }
    }

    /// Returns whether this agent has synchronized with its peers, so that it receives every event from now on.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn is_settled(&self) -> bool {
        self.disseminator.is_settled()
    }

    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn retains_event(&self, name: &str) -> bool {
        self.disseminator.retains_event(name)
    }

    /// Starts synchronizing with a newly connected peer.
    pub(crate) fn peer_up(&mut self, host: &Host, cx: &mut Context, now: Now, node: NodeId) {
        if let Some(peer) = host.peers.get(node) {
            self.disseminator.peer_up(host, cx, now, peer);
            // Connections on demand are frequent in a large cluster, and no sign that this agent has missed anything.
            let is_on_demand = host.members.is_sparse() && !host.members.is_neighbour(node);
            self.fact_sync.peer_up(cx, node, is_on_demand);
            self.services.peer_up(cx, node, is_on_demand);
        }
    }

    /// Marks the service list as outdated, because the member registry may now assign a member name to a different node
    /// (data directory).
    pub(crate) fn names_changed(&mut self) {
        self.services.members_changed();
    }

    /// Marks the service list as outdated, because a member may be listed at another address.
    pub(crate) fn addresses_changed(&mut self) {
        self.services.members_changed();
    }

    /// Reports a change in gossip to local listeners.
    pub(crate) fn on_member_event(&mut self, host: &Host, cx: &mut Context, event: Gossip) {
        self.services.members_changed();
        self.members.on_gossip(host, cx, event);
    }

    pub(crate) fn on_message(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        from: NodeId,
        message: BroadcastMessage,
    ) {
        match message {
            BroadcastMessage::CarryDated { items, pass_on, clock, recipient_start } => {
                let relay = Relay { from, pass_on };
                let items = self.disseminator.on_events(host, cx, now, relay, (clock, recipient_start), items);
                self.deliver_locally(host, cx, now, items);
            }
            BroadcastMessage::Clock { clock, asks, request } => {
                self.disseminator.on_clock(host, cx, now, (from, clock), asks, request)
            }
            BroadcastMessage::Compare(progress) => self.disseminator.on_progress(host, cx, now, from, &progress),
            BroadcastMessage::Reply { boot, seq, answer: response } => {
                if boot == host.boot() {
                    self.queries.on_response(host, cx, from, seq, QueryResponse::Complete(response));
                }
            }
            BroadcastMessage::PartialReply { boot, seq, output, error, is_truncated } => {
                if boot == host.boot() {
                    let response = QueryResponse::Partial { output, error, is_truncated };
                    self.queries.on_response(host, cx, from, seq, response);
                }
            }
            BroadcastMessage::FactsHash { hash } => self.fact_sync.on_hash(cx, from, hash),
            BroadcastMessage::FactsHeld { keys } => self.fact_sync.on_key_hashes(cx, from, &keys),
            BroadcastMessage::FactsWanted { keys } => self.fact_sync.send_facts(cx, &[from], keys, true),
            BroadcastMessage::Facts { facts, pass_on } => self.fact_sync.on_facts(cx, from, facts, pass_on),
            BroadcastMessage::ServicesHash { .. } => offer_echo::send(host, cx, from, message),
            BroadcastMessage::ServicesHeld { asks: true, next } => {
                offer_echo::send(host, cx, from, BroadcastMessage::ServicesHeld { asks: false, next })
            }
            BroadcastMessage::ServicesHeld { asks: false, .. } | BroadcastMessage::Services { .. } => {}
            BroadcastMessage::Registrations(message) => self.services.on_message(host, cx, from, message),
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
        self.deliver_locally(host, cx, now, [item]);
        cx.emit(Output::Answer { request, result: Ok(Reply::Notification(notification)) });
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
        let item = self.queries.start(host, cx, &mut self.disseminator, now, requester, query);
        self.deliver_locally(host, cx, now, item);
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

    pub(crate) fn register(&mut self, host: &Host, cx: &mut Context, sequence: u64, changed: Vec<Registration>) {
        self.services.register(host, cx, sequence, changed);
    }

    /// Returns the number of this agent's own instances.
    pub(crate) fn own_service_count(&self, host: &Host) -> usize {
        self.services.own_count(host)
    }

    #[cfg(test)]
    pub(crate) fn directory(&self) -> Option<&quorate_protocol::services::directory::Directory> {
        self.services.directory.as_ref().map(|builder| &*builder.published)
    }

    #[cfg(test)]
    pub(crate) fn lists_services(&self) -> bool {
        self.services.list.services().is_some()
    }

    /// Withdraws the services of this agent, which is stopping.
    pub(crate) fn withdraw_services(&mut self, host: &Host) {
        self.services.withdraw_all(host);
    }

    /// Returns whether the service list has all that the connected peers have announced since this agent started.
    pub(crate) fn has_services_of_peers(&self, host: &Host, cx: &Context) -> bool {
        self.services.has_services_of_peers(host, cx)
    }

    /// Returns the cluster's services, as known to this agent.
    pub(crate) fn services(&self) -> &[Service] {
        self.services.listed()
    }

    /// Sends this agent's response to a query. The response is empty if the agent has no handler for it.
    pub(crate) fn respond_to_query(&mut self, host: &Host, cx: &mut Context, id: QueryId, response: QueryResponse) {
        if id.node == host.me {
            return self.queries.on_response(host, cx, id.node, id.seq, response);
        }
        self.replies.respond(host, cx, id, response);
    }

    /// Runs one tick of every broadcast component.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        if self.members.tick(host, cx) {
            self.services.members_changed();
        }
        self.group.tick(host, cx, now);
        let overdue = self.disseminator.tick(host, cx, now);
        self.deliver_locally(host, cx, now, overdue);
        self.fact_sync.tick(host, cx, &mut self.disseminator, now);
        self.services.tick(host, cx, &mut self.disseminator, &self.members, now);
        self.queries.tick(host, cx, now);
        self.replies.tick(host, cx, now.mono);
    }

    /// Sends the messages that were batched during this iteration of the event loop.
    pub(crate) fn flush(&mut self, host: &Host, cx: &mut Context, now: Now) {
        self.disseminator.flush(host, cx, now);
        self.fact_sync.flush(host, cx, &mut self.disseminator);
        self.services.flush(host, cx, &mut self.disseminator);
    }

    /// Delivers events and queries to this agent's local listeners.
    fn deliver_locally(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        items: impl IntoIterator<Item = BroadcastItem>,
    ) {
        for item in items {
            let from = self.disseminator.sender_of(host, cx, &item);
            let BroadcastItem { node, boot, seq, ltime, name, payload, kind, .. } = item;
            match kind {
                BroadcastKind::Event { coalesce } => {
                    let event = UserEvent { name, payload, ltime, from, coalesce, offset: None };
                    cx.emit_event(Event::User(event));
                }
                BroadcastKind::Query { timeout_ms, only } => {
                    if timeout_ms > 0 && (only.is_empty() || only.contains(&host.me)) {
                        let query = QueryEvent { name, payload, ltime, from, timeout_ms };
                        let (id, timeout) = (QueryId { node, boot, seq }, Duration::from_millis(timeout_ms.into()));
                        self.replies.on_query(host, now.mono, id, timeout, only.is_empty());
                        cx.emit(Output::Asked { id, query });
                    }
                }
            }
        }
    }
}
