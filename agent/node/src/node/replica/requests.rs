//! Routes the requests of clients and of other agents to the components of a replica, or forwards them to the leader.

use super::Replica;
use super::appends::PEER_REQUEST_TIMEOUT_MAX;
use super::commands::Request as Command;
use crate::checkpoint::Checkpoint;
use crate::machine::streams::StreamsQuery;
use crate::node::context::Requester;
use crate::node::failures::{not_applied, unlisted_variant};
use crate::node::host::Host;
use crate::node::io::{Reply, RequestBody};
use crate::node::message::LeaderRequest;
use quorate_protocol::api::{Code, Effect, Failure, RequestKind};
use quorate_protocol::kv::request::KeysRequest;
use quorate_raft::{Mono, NodeId, Now};
use std::time::Duration;

/// A request from another agent that concerns the whole agent or cluster, and that a replica therefore does not serve.
#[derive(Debug)]
pub(crate) struct PeerRequest {
    pub(crate) requester: Requester,
    pub(crate) deadline: Mono,
    pub(crate) request: LeaderRequest,
}

impl Replica {
    /// Serves a client's request, given with its id and deadline. Returns the request if it does not concern a log, or
    /// asks for a report.
    #[inline]
    pub(crate) fn request(
        &mut self,
        host: &Host,
        now: Now,
        request: (u64, Mono),
        body: RequestBody,
    ) -> Option<RequestKind> {
        let (append, options) = match body {
            RequestBody::Append(append) => (append, None),
            RequestBody::AppendOnTerms(append, options) => (append, Some(options)),
            RequestBody::Ask(kind) => return self.other_request(host, now, request, kind),
        };
        self.appends.accept(host, &mut self.cx, now, request, append, options);
        None
    }

    fn other_request(
        &mut self,
        host: &Host,
        now: Now,
        (id, deadline): (u64, Mono),
        kind: RequestKind,
    ) -> Option<RequestKind> {
        let operator = (Requester::Operator(id), deadline);
        let is_outside = self.cx.is_outside_shard;
        let mut to_leader = |request| {
            // A replica outside the shard's group knows no leader.
            if let Some(failure) = self.cx.refusal_for_clients(host).filter(|_| is_outside) {
                return self.cx.reply(id, Err(failure));
            }
            if self.route_to_leader(host, now, operator, request).is_some() {
                self.cx.reply(id, Err(unlisted_variant()));
            }
        };
        match kind {
            RequestKind::Keep { ask, .. } => to_leader(LeaderRequest::Keep(ask)),
            RequestKind::Consume { ask, .. } => to_leader(LeaderRequest::Consume(ask)),
            RequestKind::Open { opening, .. } => to_leader(LeaderRequest::Open(opening)),
            RequestKind::Producers { lookup, .. } => to_leader(LeaderRequest::Producers(lookup)),
            RequestKind::Machine { request, .. } => to_leader(LeaderRequest::Machine(request)),
            RequestKind::Workers { request, .. } => to_leader(LeaderRequest::Workers(request)),
            RequestKind::Transfer { to, .. } => to_leader(LeaderRequest::Transfer { to }),
            RequestKind::Keys { request, .. } => self.request_keys(host, now, operator, request),
            RequestKind::Barrier | RequestKind::Await { .. }
                if self.cx.refusal_for_clients(host).is_some() || is_outside =>
            {
                let failure =
                    self.cx.refusal_for_clients(host).map(|failure| Failure { effect: Effect::None, ..failure });
                failure.into_iter().for_each(|failure| self.cx.reply(id, Err(failure)));
            }
            RequestKind::Barrier => self.read_barrier(host, now, (Requester::Client(id), deadline)),
            RequestKind::Await { next } => self.leader_requests.await_offset(host, &mut self.cx, id, deadline, next),
            // The node only clones the replicated state, which takes microseconds. The server sorts or encodes the
            // clone on another thread.
            RequestKind::Streams(ask) => {
                let now = self.cx.stream_time(host, now);
                let streams =
                    |snapshot: Checkpoint| Reply::Streams(Box::new(StreamsQuery { ask, state: snapshot.state, now }));
                let result = self.log.checkpoints.snapshot(host, &self.cx).map(streams);
                self.cx.reply(id, result);
            }
            RequestKind::SavedState => {
                let result = self.log.checkpoints.snapshot(host, &self.cx);
                self.cx.reply(id, result.map(|snapshot| Reply::State(Box::new(snapshot))));
            }
            other => return Some(other),
        }
        None
    }

    /// Serves a request from another agent, given with that agent's id, the request's id and its timeout in
    /// milliseconds. Returns the request if a replica does not serve it.
    pub(super) fn handle_peer_request(
        &mut self,
        host: &Host,
        now: Now,
        (node, id, timeout_ms): (NodeId, u64, u32),
        request: LeaderRequest,
    ) -> Option<PeerRequest> {
        let deadline = now.mono.after(Duration::from_millis(timeout_ms.into()).min(PEER_REQUEST_TIMEOUT_MAX));
        let requester = (Requester::Agent { node, id }, deadline);
        match request {
            LeaderRequest::Barrier if self.cx.raft.is_leader() => self.read_barrier(host, now, requester),
            LeaderRequest::Keys(request) => self.request_keys(host, now, requester, request),
            // The leader is transferring leadership, and will still answer the appends that were forwarded to it.
            LeaderRequest::HandingOver => self.appends.transfer_announced(now, node),
            request => {
                let request = self.serve_as_leader(host, now, requester, request)?;
                return Some(PeerRequest { requester: requester.0, deadline, request });
            }
        }
        None
    }

    /// Serves a request here if this agent leads, and otherwise forwards it to the leader. Returns the request if this
    /// agent leads, but a replica does not serve it.
    pub(crate) fn route_to_leader(
        &mut self,
        host: &Host,
        now: Now,
        requester: (Requester, Mono),
        request: LeaderRequest,
    ) -> Option<LeaderRequest> {
        if self.cx.raft.is_leader() {
            return self.serve_as_leader(host, now, requester, request);
        }
        self.forward(host, now, requester, request);
        None
    }

    fn serve_as_leader(
        &mut self,
        host: &Host,
        now: Now,
        requester: (Requester, Mono),
        request: LeaderRequest,
    ) -> Option<LeaderRequest> {
        match Command::try_from(request) {
            Ok(command) => self.commands.admit(host, &mut self.cx, now, requester, command),
            Err(LeaderRequest::Transfer { to }) => {
                self.leadership.on_transfer_request(host, &mut self.cx, now, requester, to.as_deref());
            }
            Err(LeaderRequest::Workers(request)) => {
                self.commands.serve_worker(host, &mut self.cx, now, requester.0, &request);
            }
            Err(request) => return Some(request),
        }
        None
    }

    /// Serves a request for keys, or forwards it to the leader.
    fn request_keys(&mut self, host: &Host, now: Now, requester: (Requester, Mono), request: Box<KeysRequest>) {
        let has_state = self.has_valid_state() && self.cx.in_raft(host);
        if let Some(request) = self.keys.accept(host, &mut self.cx, now, requester, request, has_state) {
            self.forward(host, now, requester, LeaderRequest::Keys(request));
        }
    }

    /// Starts a linearizable read barrier.
    pub(super) fn read_barrier(&mut self, host: &Host, now: Now, (requester, deadline): (Requester, Mono)) {
        self.leader_requests.read(host, &mut self.cx, now, requester, deadline);
    }

    /// Forwards a request to the leader. If there is no leader, the request fails with no effect, and the requester may
    /// retry.
    fn forward(&mut self, host: &Host, now: Now, (requester, deadline): (Requester, Mono), request: LeaderRequest) {
        let cx = &mut self.cx;
        match cx.reachable_leader(host) {
            Some(leader) => self.leader_requests.request(cx, now, leader, (requester, deadline), request),
            None => {
                let hint = "retry when `quorate status` shows a leader";
                let failure = not_applied(Code::NoQuorum, cx.why_no_leader(host), hint);
                cx.respond(requester, Err(failure));
            }
        }
    }
}
