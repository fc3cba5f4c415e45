//! Delivers this agent's replies to queries. In a large cluster, it must first connect to the agent that asked.

use super::disseminator::send_message;
use crate::node::broadcast_message::BroadcastMessage;
use crate::node::context::{Context, NodeSignal, Timer};
use crate::node::host::Host;
use crate::node::io::{QueryId, QueryResponse};
use quorate_raft::{Mono, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of queries whose replies can wait for a connection. Beyond it, a reply is sent only if there is one,
/// and the client otherwise lists this agent as silent.
const PENDING_MAX: usize = 1024;
/// The shortest interval between requests for a connection. The pool adds its backoff after a failed dial.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
struct Pending {
    deadline: Mono,
    dial_at: Mono,
    /// `None` while the handler runs.
    response: Option<QueryResponse>,
}

/// The queries of other agents that this one has not replied to yet.
#[derive(Debug, Default)]
pub(super) struct Replies(BTreeMap<QueryId, Pending>);

impl Replies {
    pub(super) fn on_query(&mut self, host: &Host, now: Mono, id: QueryId, timeout: Duration, is_for_all: bool) {
        if id.node != host.me && self.0.len() < PENDING_MAX {
            let spread = if is_for_all { host.dial_spread().min(timeout / 2) } else { Duration::ZERO };
            let dial_at = now.after(host.random_delay(spread, id.seq));
            self.0.insert(id, Pending { deadline: now.after(timeout), dial_at, response: None });
        }
    }

    pub(super) fn respond(&mut self, host: &Host, cx: &mut Context, id: QueryId, response: QueryResponse) {
        if host.peers.is_up(id.node) {
            self.0.remove(&id);
            send(cx, id, response);
        } else if let Some(pending) = self.0.get_mut(&id) {
            pending.response = Some(response);
            cx.timers.wake(Timer::Queries, pending.dial_at);
        }
    }

    /// Sends the replies whose connection is up, and keeps dialling for the others until their deadlines.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Mono) {
        self.0.retain(|id, pending| {
            if let Some(response) = pending.response.take_if(|_| host.peers.is_up(id.node)) {
                send(cx, *id, response);
                return false;
            }
            if pending.response.is_some() {
                if pending.dial_at <= now {
                    let wait = RETRY_INTERVAL + host.random_delay(host.dial_spread() / 2, now.0);
                    pending.dial_at = if mutant!(ReplyDialledOnce) { pending.deadline } else { now.after(wait) };
                    cx.signal(NodeSignal::Connect { node: id.node });
                }
                cx.timers.rearm(Timer::Queries, Some(pending.dial_at));
            }
            now < pending.deadline
        });
    }
}

fn send(cx: &mut Context, QueryId { node, boot, seq }: QueryId, response: QueryResponse) {
    let message = match response {
        QueryResponse::Partial { output, error, is_truncated } => {
            BroadcastMessage::PartialReply { boot, seq, output, error, is_truncated }
        }
        QueryResponse::Complete(answer) => BroadcastMessage::Reply { boot, seq, answer },
    };
    cx.signal(NodeSignal::Connect { node });
    send_message(cx, node, message);
}
