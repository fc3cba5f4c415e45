//! Requests from operators and leaving agents. Each is forwarded to the leader, validated there, written to the log,
//! executed by the autopilot, and then answered.

mod draining;
mod forwarded;
mod leaving;
mod operation;
mod own_tags;
mod pending;
mod stopping;
mod validators;

use std::collections::BTreeMap;

pub(crate) use leaving::REMOVED;
pub(crate) use own_tags::OwnTags;

use super::context::{Context, Requester};
use super::failures::not_leading;
use super::group::Group;
use super::message::{LeaderRequest, LeaderResponse};
use crate::machine::registry::Command;
use crate::node::host::Host;
use draining::Draining;
use forwarded::ForwardedCommands;
use leaving::Leaving;
use pending::PendingOperations;
use quorate_protocol::api::{AutopilotRequest, Failure, TagsChange, Verb};
use quorate_raft::{Mono, NodeId, Now};
use stopping::Stopping;
use validators::kafka::Deletions;

/// The components that handle operator requests and this agent's leave, drain and shutdown.
#[derive(Debug)]
pub(crate) struct Operations {
    pending: PendingOperations,
    deletions: Deletions,
    forwarded: ForwardedCommands,
    leaving: Leaving,
    draining: Draining,
    stopping: Stopping,
    tags: OwnTags,
}

impl Operations {
    pub(crate) fn new(tags: OwnTags) -> Self {
        Self {
            pending: PendingOperations::default(),
            deletions: Deletions::default(),
            forwarded: ForwardedCommands::default(),
            leaving: Leaving::default(),
            draining: Draining::default(),
            stopping: Stopping::default(),
            tags,
        }
    }

    // Requests to this agent.

    /// Starts an operator's command that changes an agent's role, such as a drain, promotion or removal.
    pub(crate) fn forward_command(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        request: (u64, Mono),
        name: String,
        verb: Verb,
    ) {
        self.forwarded.begin(host, cx, now, request, name, verb);
    }

    /// Handles a client's request that this agent leave the cluster.
    pub(crate) fn leave(&mut self, host: &mut Host, cx: &mut Context, now: Now, request: u64, deadline: Mono) {
        self.leaving.handle_request(host, cx, now, request, deadline);
    }

    /// Starts a graceful shutdown.
    pub(crate) fn stop(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        self.stopping.begin(host, cx, now);
    }

    /// Handles an operator's request to read or change an agent's tags.
    pub(crate) fn handle_tags_request(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        now: Now,
        request: (u64, Mono),
        name: Option<String>,
        change: TagsChange,
    ) {
        self.tags.handle_request(host, cx, now, request, name, change);
    }

    /// Handles a change to this agent's tags that another agent forwarded for an operator.
    pub(crate) fn change_tags(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        now: Now,
        requester: Requester,
        change: &TagsChange,
    ) {
        self.tags.change(host, cx, now, requester, change);
    }

    pub(crate) fn configure_tags(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        now: Now,
        tags: BTreeMap<String, String>,
    ) {
        self.tags.reconfigure(host, cx, now, tags);
    }

    pub(crate) fn tags_saved(&mut self, cx: &mut Context, id: u64, result: Result<(), String>) {
        self.tags.saved(cx, id, result);
    }

    // Requests to the leader.

    /// Queues a request on the leader for validation. Fails it if this node is not ready to lead.
    pub(crate) fn handle_as_leader(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        requester: Requester,
        deadline: Mono,
        request: LeaderRequest,
    ) {
        if !cx.is_ready_leader() {
            return cx.respond(requester, Err(not_leading()));
        }
        let who = (requester, deadline);
        match request {
            LeaderRequest::Operate { name, node, verb } => self.pending.operate(host, cx, now, who, (name, node), verb),
            LeaderRequest::Remove { node } => self.pending.leave(cx, now, who, node),
            LeaderRequest::Forget { name } => self.pending.forget(host, cx, now, who, name),
            LeaderRequest::Autopilot(AutopilotRequest::Config { set }) => {
                self.pending.configure(host, cx, now, who, set)
            }
            LeaderRequest::Topics(request) => self.pending.topics(host, cx, now, who, request),
            _ => cx.respond(requester, Err(not_leading())),
        }
    }

    /// Records that a drained agent has finished all its client requests.
    pub(crate) fn drained(&mut self, cx: &mut Context, now: Now, node: NodeId) {
        self.pending.drained(cx, now, node);
    }

    /// Ends all pending operations after this node has lost leadership.
    pub(crate) fn leadership_lost(&mut self, host: &Host, cx: &mut Context) {
        self.pending.leadership_lost(host, cx);
    }

    /// Returns the next member registry command to propose for a deleted Kafka name, a pending operation or an agent whose
    /// replicas have moved, with a description for operators.
    pub(crate) fn next_command(&mut self, host: &Host, cx: &Context, now: Now) -> Option<(Command, String)> {
        let command = self.deletions.next_command(&cx.state.kafka, now.mono).or_else(|| self.pending.next_command());
        command.or_else(|| validators::retirement::next_departure(&Group::new(host, cx, now)))
    }

    // Responses and connection events.

    /// Handles the leader's response to a request that this agent made for itself or for an operator.
    pub(crate) fn handle_response(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        now: Now,
        requester: Requester,
        result: Result<LeaderResponse, Failure>,
    ) {
        match requester {
            Requester::RetriedCommand(request) => self.forwarded.handle_response(cx, now, request, result),
            Requester::Leave => self.leaving.handle_response(host, cx, now, result),
            Requester::Client(_) | Requester::Operator(_) | Requester::Agent { .. } | Requester::KeyReads(_) => {}
        }
    }

    /// Handles a peer's response if it answers a forwarded tags request, and returns whether it did.
    pub(crate) fn handle_tags_response(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        id: u64,
        result: &Result<LeaderResponse, Failure>,
    ) -> bool {
        self.tags.handle_response(cx, node, id, result)
    }

    /// Completes this agent's departure from the cluster, once gossip has announced it to enough members.
    pub(crate) fn leave_announced(&mut self, cx: &mut Context) {
        self.leaving.finish(cx);
    }

    pub(crate) fn peer_up(&mut self, cx: &mut Context, now: Now, node: NodeId) {
        self.tags.peer_up(cx, now, node);
    }

    pub(crate) fn peer_lost(&mut self, cx: &mut Context, node: NodeId) {
        self.tags.peer_lost(cx, node);
    }

    /// Runs the periodic tick of all operations. `is_idle` means that no append is pending on this agent.
    pub(crate) fn tick(&mut self, host: &mut Host, cx: &mut Context, now: Now, is_idle: bool) {
        self.draining.tick(host, cx, now, is_idle);
        self.forwarded.tick(host, cx, now);
        self.pending.tick(host, cx, now);
        self.tags.tick(cx, now);
        self.leaving.tick(host, cx, now, &self.pending.leaving());
        if self.leaving.is_removed() {
            self.forwarded.removed(host, cx, now);
        }
        self.stopping.tick(host, cx, now, is_idle);
    }
}
