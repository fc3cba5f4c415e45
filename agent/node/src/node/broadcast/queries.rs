//! Tracks the queries that this agent's clients have sent to the members, and which members have yet to respond.

use super::disseminator::Disseminator;
use crate::node::broadcast_message::{BroadcastItem, BroadcastKind};
use crate::node::context::{Context, Timer};
use crate::node::failures::not_applied;
use crate::node::host::{Host, MemberId};
use crate::node::io::{Output, QueryResponse, Reply};
use quorate_protocol::api::{Code, Effect, Failure};
use quorate_protocol::events::{Notification, QueryEnd, QueryReply};
use quorate_raft::{Mono, NodeId, Now};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of queries in progress at once.
const OPEN_MAX: usize = 1024;

/// A client's query to the members.
#[derive(Clone, Debug)]
pub(crate) struct ClientQuery {
    pub(crate) name: String,
    pub(crate) payload: Vec<u8>,
    /// The names of the members to query. If empty, all members are queried.
    pub(crate) members: Vec<String>,
}

#[derive(Debug)]
struct OpenQuery {
    request: u64,
    deadline: Mono,
    /// The queried members that have not responded yet.
    silent: BTreeSet<NodeId>,
    unhandled: Vec<String>,
    answered: u32,
}

/// The queries in progress on this agent.
#[derive(Debug, Default)]
pub(super) struct Queries {
    /// The open queries, by the sequence number under which each was broadcast.
    open: BTreeMap<u64, OpenQuery>,
}

impl Queries {
    /// Broadcasts a query, and returns it for delivery to this agent's own handlers.
    pub(super) fn start(
        &mut self,
        host: &Host,
        cx: &mut Context,
        disseminator: &mut Disseminator,
        now: Now,
        (request, deadline): (u64, Mono),
        query: ClientQuery,
    ) -> Option<BroadcastItem> {
        match resolve_targets(host, cx, &query.members) {
            Err(failure) => {
                cx.answer(request, Err(failure));
                None
            }
            Ok(_) if self.open.len() >= OPEN_MAX => {
                let what = format!("{OPEN_MAX} queries of this agent wait for answers already");
                cx.answer(request, Err(not_applied(Code::Busy, what, "retry later, or ask through another agent")));
                None
            }
            Ok(silent) => {
                let timeout_ms = u32::try_from(deadline.since(now.mono).as_millis()).unwrap_or(u32::MAX);
                let only = if query.members.is_empty() { Vec::new() } else { silent.iter().copied().collect() };
                let kind = BroadcastKind::Query { timeout_ms, only };
                let item = disseminator.send(host, now, query.name, query.payload, kind);
                let open = OpenQuery { request, deadline, silent, unhandled: Vec::new(), answered: 0 };
                self.open.insert(item.seq, open);
                cx.timers.wake(Timer::Queries, deadline);
                Some(item)
            }
        }
    }

    /// Handles a member's response, or its notice that it has no handler for the query.
    pub(super) fn on_response(
        &mut self,
        host: &Host,
        cx: &mut Context,
        from: NodeId,
        seq: u64,
        response: QueryResponse,
    ) {
        let Some(open) = self.open.get_mut(&seq) else { return };
        if !open.silent.remove(&from) {
            return;
        }
        let name = cx.name_of(host, from);
        let reply = |payload| QueryReply { from: name.clone(), payload, is_truncated: false };
        let notification = match response {
            QueryResponse::Partial { output, error, is_truncated } => {
                Some(Notification::PartialReply { reply: reply(output), error, is_truncated })
            }
            QueryResponse::Complete(answer) => answer.map(|payload| Notification::Reply(reply(payload))),
        };
        match notification {
            None | Some(Notification::PartialReply { error: Some(_), .. }) => open.unhandled.push(name),
            Some(_) => open.answered += 1,
        }
        if let Some(notification) = notification {
            cx.emit(Output::Notification { request: open.request, notification });
        }
        if open.silent.is_empty() {
            self.end(host, cx, seq);
        }
    }

    /// Ends the queries that have timed out, or that are waiting only for members that are gone.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let is_over =
            |open: &OpenQuery| open.deadline <= now.mono || !open.silent.iter().any(|node| may_respond(host, *node));
        let over: Vec<u64> = self.open.iter().filter(|(_, open)| is_over(open)).map(|(seq, _)| *seq).collect();
        over.into_iter().for_each(|seq| self.end(host, cx, seq));
        cx.timers.rearm(Timer::Queries, self.open.values().map(|open| open.deadline).min());
    }

    fn end(&mut self, host: &Host, cx: &mut Context, seq: u64) {
        let Some(OpenQuery { request, silent, mut unhandled, answered, .. }) = self.open.remove(&seq) else { return };
        let mut silent: Vec<String> = silent.into_iter().map(|node| cx.name_of(host, node)).collect();
        silent.sort();
        unhandled.sort();
        let notification = Notification::Asked(QueryEnd { answered, silent, unhandled });
        cx.emit(Output::Answer { request, result: Ok(Reply::Notification(notification)) });
    }
}

/// Returns whether `node` may still respond to a query. This includes a connected member that gossip still lists as
/// failed. It also includes a suspected member, since most suspected members do respond.
fn may_respond(host: &Host, node: NodeId) -> bool {
    let is_present = host.members.member(node).is_some_and(|member| member.state.is_present());
    node == host.me || host.peers.is_up(node) || is_present
}

/// Resolves member names to node ids. An empty list selects all members that may respond.
fn resolve_targets(host: &Host, cx: &Context, names: &[String]) -> Result<BTreeSet<NodeId>, Failure> {
    if names.is_empty() {
        let others = host.members.members().map(|member| member.id()).filter(|node| may_respond(host, *node));
        return Ok(others.chain([host.me]).collect());
    }
    let nodes = names.iter().map(|name| cx.node_named(host, name).ok_or_else(|| cx.unknown_name(host, name)));
    nodes.collect::<Result<_, _>>().map_err(|failure| Failure { effect: Effect::NotApplied, ..failure })
}
