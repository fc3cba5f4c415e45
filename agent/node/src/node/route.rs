//! Dispatches peer messages, client requests and internal signals to the components of the node.

use super::broadcast::ClientQuery;
use super::context::{NodeSignal, ReplicaSignal, Requester, Signal};
use super::failures::{not_applied, not_leading, unlisted_variant};
use super::io::{Output, Peer, Reply, Request};
use super::log_ref::LogRef;
use super::message::{LeaderRequest, LeaderResponse, LogMessage, PeerMessage};
use super::replica::PeerRequest;
use super::signing_io::SigningInput;
use super::{Node, lineage, namesakes, report};
use quorate_protocol::api::{AutopilotRequest, Code, RequestKind, ResponseKind};
use quorate_protocol::events::UserEvent;
use quorate_protocol::listing::Listing;
use quorate_protocol::topics::{TopicFilter, TopicRequest, TopicResponse, TopicState};
use quorate_raft::{Mono, NodeId, Now};

impl Node {
    /// Processes the outputs of the Raft and gossip cores and dispatches signals, until none are left.
    #[inline]
    pub(super) fn process_pending(&mut self, now: Now) {
        // Fast path: this runs several times per append, and usually has nothing to do.
        if self.replica.cx.raft.has_output() || self.host.members.has_output() || self.replica.cx.effects.has_signal() {
            self.process_all_pending(now);
        }
    }

    fn process_all_pending(&mut self, now: Now) {
        loop {
            self.replica.drain(&self.host, now);
            if self.host.members.has_output() {
                self.links.drain(&mut self.host, &mut self.replica.cx, now);
            }
            let Some(signal) = self.replica.cx.effects.next_signal() else { return };
            match signal {
                Signal::Replica(signal) => self.replica_signal(now, signal),
                Signal::Node(signal) => self.node_signal(now, signal),
            }
        }
    }

    /// Passes a signal to the replica of the main log, and to the components that depend on that log.
    fn replica_signal(&mut self, now: Now, signal: ReplicaSignal) {
        let (host, cx) = (&mut self.host, &mut self.replica.cx);
        match signal {
            ReplicaSignal::Ended { ticket, outcome } if self.autopilot.on_outcome(cx, now, ticket, outcome) => {}
            ReplicaSignal::RoleChanged => {
                if self.replica.handle_role_change(host, now).is_some_and(|change| !change.leads) {
                    self.operations.leadership_lost(host, &mut self.replica.cx);
                }
            }
            ReplicaSignal::Applied { control } => {
                host.gossip(now, quorate_membership::Input::Witness { lamport: cx.applied.lamport });
                self.replica.handle_applied(host, now, control);
                if control {
                    self.broadcast.names_changed();
                    self.publisher.registry_changed();
                }
            }
            signal => self.replica.handle_signal(host, now, signal),
        }
    }

    fn node_signal(&mut self, now: Now, signal: NodeSignal) {
        let (host, cx) = (&mut self.host, &mut self.replica.cx);
        match signal {
            NodeSignal::AccessConfirmation { ticket, is_confirmed } => {
                self.access.on_confirmation(cx, now, ticket, is_confirmed);
            }
            NodeSignal::JoinedLog => self.formation.joined_log(),
            NodeSignal::RequestLeader { requester, deadline, request } => {
                self.route_to_leader(now, requester, deadline, request)
            }
            NodeSignal::Answered { requester, result } => {
                self.operations.handle_response(host, cx, now, requester, result)
            }
            NodeSignal::Connect { node } => self.links.connect(host, cx, now, node),
            NodeSignal::Member(event) => self.broadcast.on_member_event(host, cx, *event),
            NodeSignal::SeedsWanted => self.formation.retry_seeds_soon(),
            NodeSignal::LeaveAnnounced => self.operations.leave_announced(cx),
            NodeSignal::Stopped => {
                self.shards.checkpoint_all(host, cx, now);
                cx.emit(Output::Stopped);
            }
        }
    }

    // Peer connections and messages.

    pub(super) fn peer_up(&mut self, now: Now, peer: Peer) {
        let (host, cx, node) = (&mut self.host, &mut self.replica.cx, peer.node);
        if node == host.me {
            return;
        }
        lineage::peer_up(cx, &peer);
        self.links.peer_up(host, cx, now, peer);
        self.broadcast.peer_up(host, cx, now, node);
        self.operations.peer_up(cx, now, node);
        self.autopilot.connection_changed(node);
        self.access.connection_changed(node);
        cx.request_tick_for(host, now, node);
        self.replica.handle_peer_up(host, now, node);
        self.shards.peer_up(host, now, node);
    }

    pub(super) fn peer_down(&mut self, now: Now, node: NodeId) {
        if let Some(peer) = self.host.peers.get(node) {
            self.replica.cx.boots.forget_answer(node, peer.start());
        }
        if self.links.peer_down(&mut self.host, now, node) {
            self.replica.handle_peer_down(&self.host, now, node);
            self.access.connection_changed(node);
            self.shards.peer_down(&mut self.host, now, node);
            self.operations.peer_lost(&mut self.replica.cx, node);
        }
    }

    /// Handles the loss of one of several connections to `node`.
    pub(super) fn frames_lost(&mut self, now: Now, node: NodeId) {
        self.links.frames_lost(node);
        self.autopilot.connection_changed(node);
        self.access.connection_changed(node);
        self.replica.handle_frames_lost(&self.host, now, node);
        self.shards.frames_lost(&self.host, now, node);
        self.operations.peer_lost(&mut self.replica.cx, node);
    }

    /// Counts the packets to `node`, and lets all logs react if the link has become lossy or has recovered.
    pub(super) fn count_packets(&mut self, now: Now, node: NodeId, packets: (u64, u64)) {
        if self.host.peers.count_packets(node, packets) {
            self.quiet_ticks = 0;
            self.replica.cx.request_tick(now);
            self.shards.link_changed(&self.host, now, node);
        }
    }

    pub(super) fn peer_message(&mut self, now: Now, node: NodeId, message: PeerMessage) {
        let (host, cx) = (&mut self.host, &mut self.replica.cx);
        match message {
            PeerMessage::Log(LogRef::Main, message) => self.main_log_message(now, node, message),
            PeerMessage::Log(LogRef::Shard(seed), message) => {
                self.shards.handle_log_message(host, now, node, seed, message)
            }
            PeerMessage::Lineage(message) => self.lineage.handle_message(cx, node, message),
            PeerMessage::Stability(report) => {
                if let Some(peer) = host.peers.get(node) {
                    host.liveness.record_report(peer, report);
                }
            }
            PeerMessage::View(view) => {
                self.links.view_received(host, cx, now, node, view);
                host.lifecycle.has_second_log = cx.is_second_log;
            }
            PeerMessage::Joined { log_id } => self.links.peer_joined(host, cx, now, node, log_id),
            PeerMessage::Missed { seed, nodes } => {
                super::autopilot::on_unreachable_report(host, cx, node, seed, &nodes)
            }
            PeerMessage::Founding(report) => self.formation.on_bootstrap_report(host, cx, now, node, report),
            PeerMessage::News(message) => self.broadcast.on_message(host, cx, now, node, *message),
            PeerMessage::Access(message) => {
                self.access.handle_message(host, cx, now, node, *message);
                self.host.access = self.access.table().cloned();
            }
            PeerMessage::SigningKey(message) => self.access.handle_key_message(host, cx, now, node, *message),
            PeerMessage::Shards(message) => self.shards.handle_message(host, cx, now, node, *message),
        }
    }

    fn main_log_message(&mut self, now: Now, node: NodeId, message: LogMessage) {
        let (host, cx) = (&self.host, &mut self.replica.cx);
        match message {
            // A leader may have added this agent to its group before the agent restarted as a light one.
            LogMessage::Raft(_) if host.is_light => {}
            // An agent that has voted for a bootstrap proposal ignores Raft messages from any log until that proposal
            // is decided.
            LogMessage::Raft(_) if self.formation.is_bound() && cx.log_id.is_none() => {}
            LogMessage::Answered { id, ref result } if self.operations.handle_tags_response(cx, node, id, result) => {}
            LogMessage::Answered { id, .. } if namesakes::on_response(cx, node, id) => {}
            message => {
                if let Some(request) = self.replica.handle_message(host, now, node, message) {
                    self.peer_request(now, node, request);
                }
            }
        }
    }

    /// Handles a request from a peer, addressed either to the leader or to this agent specifically.
    fn peer_request(&mut self, now: Now, node: NodeId, PeerRequest { requester, deadline, request }: PeerRequest) {
        let (host, cx) = (&mut self.host, &mut self.replica.cx);
        match request {
            LeaderRequest::Remove { node: which } if which != node => {
                let body = "an agent may only ask for its own removal";
                cx.respond(requester, Err(not_applied(Code::NotAuthorised, body, "")));
            }
            LeaderRequest::Drained => self.operations.drained(cx, now, node),
            LeaderRequest::Tags(change) => self.operations.change_tags(host, cx, now, requester, &change),
            request => self.handle_as_leader(now, requester, deadline, request),
        }
    }

    // Client requests.

    pub(super) fn request(&mut self, now: Now, request: Request) {
        let Request { id, deadline, what: body, .. } = request;
        if let Some(ask) = self.replica.request(&self.host, now, (id, deadline), body) {
            self.agent_request(now, (id, deadline), ask);
        }
    }

    pub(super) fn signing_input(&mut self, now: Now, input: SigningInput) {
        match input {
            SigningInput::Start(boot) => {
                self.host.is_provisional = boot.founding.is_some();
                self.access.start_signing(*boot);
            }
            SigningInput::ClusterTokens(tokens) => self.access.set_cluster_tokens(tokens),
            SigningInput::Saved(result) => {
                self.access.signing_keys_saved(&self.host, &mut self.replica.cx, now, result)
            }
            SigningInput::PeerKey { node, key } => self.host.peers.set_key(node, key),
            SigningInput::Enrol { id, deadline, call, agent } => {
                let cx = &self.replica.cx;
                let leader = cx.reachable_leader(&self.host).and_then(|leader| self.host.peers.get(leader));
                let request = match agent.filter(|_| leader.is_none_or(|leader| lineage::is_offered_by(cx, leader))) {
                    Some(agent) => LeaderRequest::Join(Box::new(call), agent),
                    None => LeaderRequest::Enrol(Box::new(call)),
                };
                self.route_to_leader(now, Requester::Operator(id), deadline, request);
            }
        }
    }

    /// Serves the request of a client whose stream is bound to the shard `seed`.
    pub(super) fn shard_request(&mut self, now: Now, seed: u64, request: Request) {
        let (id, deadline) = (request.id, request.deadline);
        let ask = self.shards.request(&self.host, &mut self.replica.cx, now, seed, request);
        let Some((ask, replica)) = ask.zip(self.shards.replica(seed)) else { return };
        let (parts, tolerance) = (self.parts_of(replica, now), replica.tolerance());
        let reply = match ask {
            RequestKind::Members => Reply::Answer(ResponseKind::Members(report::members(parts))),
            RequestKind::MemberListing => Reply::Members(Listing::new(report::members(parts), self.host.completeness)),
            RequestKind::Status => Reply::Answer(ResponseKind::Status(Box::new(report::status(parts, tolerance)))),
            RequestKind::Overview => Reply::Overview(Box::new(report::overview(parts, tolerance, &[]))),
            ask => return self.agent_request(now, (id, deadline), ask),
        };
        self.replica.cx.reply(id, Ok(reply));
    }

    /// Serves a request that concerns the whole agent or cluster.
    fn agent_request(&mut self, now: Now, (id, deadline): (u64, Mono), ask: RequestKind) {
        let operator = Requester::Operator(id);
        // Unlike a drained agent, one with a second log would give operators wrong answers.
        if self.host.lifecycle.has_second_log
            && matches!(ask, RequestKind::Topics { .. } | RequestKind::Access { .. })
            && let Some(failure) = self.replica.cx.refusal_for_clients(&self.host)
        {
            return self.replica.cx.reply(id, Err(failure));
        }
        match ask {
            RequestKind::Members => {
                let members = report::members(self.parts(now));
                self.replica.cx.answer(id, Ok(ResponseKind::Members(members)));
            }
            RequestKind::MemberListing => {
                self.update_completeness(now);
                let listing = Listing::new(report::members(self.parts(now)), self.host.completeness);
                self.replica.cx.reply(id, Ok(Reply::Members(listing)));
            }
            RequestKind::Status => {
                let status = self.status(now);
                self.replica.cx.answer(id, Ok(ResponseKind::Status(Box::new(status))));
            }
            RequestKind::Facts { others } => {
                let diagnostics =
                    report::diagnostics(self.parts(now), self.replica.tolerance(), self.replica.recent(), others);
                self.replica.cx.answer(id, Ok(ResponseKind::Facts(Box::new(diagnostics))));
            }
            RequestKind::Event { name, payload, coalesce } => {
                let event = UserEvent { name, payload, coalesce, ..Default::default() };
                self.broadcast.send_event(&self.host, &mut self.replica.cx, now, id, event);
            }
            RequestKind::SharedFacts { change } => {
                self.broadcast.on_facts_request(&self.host, &mut self.replica.cx, now, id, change)
            }
            RequestKind::Overview => {
                let mut overview =
                    report::overview(self.parts(now), self.replica.tolerance(), self.broadcast.services());
                overview.shards = self.shards.metrics(&self.host, now);
                overview.tables = self.host.shards.tables().chain(self.shards.tables()).cloned().collect();
                self.replica.cx.emit(Output::Answer { request: id, result: Ok(Reply::Overview(Box::new(overview))) });
            }
            // The server handles these requests on a dedicated stream, so they should never reach the node. Reject such
            // a request if it arrives anyway.
            RequestKind::Watch { .. }
            | RequestKind::Monitor { .. }
            | RequestKind::Control { .. }
            | RequestKind::ServiceListing { .. }
            | RequestKind::ChangeInstances { .. } => {
                let body = "watching needs a stream of its own";
                self.replica.cx.answer(id, Err(not_applied(Code::Invalid, body, "")));
            }
            RequestKind::Query { name, payload, members, .. } => {
                self.broadcast.send_query(
                    &self.host,
                    &mut self.replica.cx,
                    now,
                    (id, deadline),
                    ClientQuery { name, payload, members },
                );
            }
            RequestKind::Leave { .. } => self.operations.leave(&mut self.host, &mut self.replica.cx, now, id, deadline),
            RequestKind::Tags { name, change, .. } => {
                self.operations.handle_tags_request(
                    &mut self.host,
                    &mut self.replica.cx,
                    now,
                    (id, deadline),
                    name,
                    change,
                );
            }
            RequestKind::Operate { name, verb, .. } => {
                self.operations.forward_command(&self.host, &mut self.replica.cx, now, (id, deadline), name, verb);
            }
            RequestKind::Topics { request, .. } => self.request_topics(now, (id, deadline), request),
            RequestKind::Access { call, .. } => {
                self.route_to_leader(now, operator, deadline, LeaderRequest::Access(call))
            }
            RequestKind::Forget { name, .. } => {
                self.route_to_leader(now, operator, deadline, LeaderRequest::Forget { name })
            }
            RequestKind::Autopilot { ask, .. } => {
                self.route_to_leader(now, operator, deadline, LeaderRequest::Autopilot(ask))
            }
            // A replica serves the requests about its log.
            RequestKind::Barrier
            | RequestKind::Await { .. }
            | RequestKind::Streams(_)
            | RequestKind::SavedState
            | RequestKind::Keep { .. }
            | RequestKind::Consume { .. }
            | RequestKind::Open { .. }
            | RequestKind::Producers { .. }
            | RequestKind::Machine { .. }
            | RequestKind::Keys { .. }
            | RequestKind::Workers { .. }
            | RequestKind::Transfer { .. } => self.replica.cx.answer(id, Err(unlisted_variant())),
        }
    }

    /// Lists topics from this agent's own knowledge where that is good enough, and passes all else to the leader.
    fn request_topics(&mut self, now: Now, (id, deadline): (u64, Mono), request: TopicRequest) {
        if let TopicRequest::List { filter, from_leader: false } = &request {
            let (host, cx) = (&self.host, &self.replica.cx);
            let catalog = std::cmp::max_by_key(host.shards.catalog(), &cx.state.catalog, |catalog| catalog.version());
            let listed = report::topics(host, catalog.content(), filter);
            // The leader may know a topic that was just created. In a large cluster, only it gets all reports.
            let mut shards = listed.iter().flat_map(|it| &it.topics).flat_map(|it| &it.shards);
            let lacks_reports = host.members.is_sparse() && shards.any(|shard| shard.leader.is_none());
            let is_found = listed.as_ref().is_ok_and(|it| it.topics.iter().all(|it| it.state != TopicState::Deleting));
            let is_in_doubt = lacks_reports || !is_found && *filter != TopicFilter::All;
            let is_ignorant = !is_found && !catalog.is_enabled() && !cx.raft.is_leader();
            let can_ask = cx.reachable_leader(host).is_some() && cx.leader(host).is_some();
            if !(is_in_doubt && can_ask || is_ignorant) {
                let is_removed = host.lifecycle.has_left || report::is_permanently_removed(self.parts(now));
                return self.replica.cx.reply(id, listed.map(|it| Reply::Topics(TopicResponse { is_removed, ..it })));
            }
        }
        self.route_to_leader(now, Requester::Operator(id), deadline, LeaderRequest::Topics(request));
    }

    // Requests to the leader.

    /// Serves a request here if this agent leads, and otherwise forwards it to the leader.
    fn route_to_leader(&mut self, now: Now, requester: Requester, deadline: Mono, request: LeaderRequest) {
        if let Some(request) = self.replica.route_to_leader(&self.host, now, (requester, deadline), request) {
            self.handle_as_leader(now, requester, deadline, request);
        }
    }

    /// Handles a request about the cluster that only the leader of the main log can serve.
    fn handle_as_leader(&mut self, now: Now, requester: Requester, deadline: Mono, request: LeaderRequest) {
        let (host, cx) = (&self.host, &mut self.replica.cx);
        match request {
            LeaderRequest::Autopilot(request @ (AutopilotRequest::State | AutopilotRequest::Explain { .. })) => {
                let answer = if cx.is_ready_leader() {
                    self.autopilot.answer(host, cx, now, &request)
                } else {
                    Err(not_leading())
                };
                cx.respond(requester, answer.map(|answer| LeaderResponse::Autopilot(Box::new(answer))));
            }
            LeaderRequest::Enrol(call) => self.access.enrol(cx, now, (requester, deadline), *call, None),
            LeaderRequest::Join(call, agent) => self.access.enrol(cx, now, (requester, deadline), *call, Some(agent)),
            LeaderRequest::Access(call) => self.access.request(host, cx, now, (requester, deadline), call),
            request => self.operations.handle_as_leader(host, cx, now, requester, deadline, request),
        }
    }
}
