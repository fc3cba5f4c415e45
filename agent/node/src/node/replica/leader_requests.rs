//! Pending requests other than appends: linearizable reads, waits for an offset, and requests forwarded to the leader.

use super::confirmations::Waiter;
use crate::node::context::{Context, Requester, Timer};
use crate::node::failures::{QUERY_BEFORE_RETRY, REPEAT_HINT, not_applied, not_leading, unknown_outcome};
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::message::{LeaderRequest, LeaderResponse, LogMessage};
use quorate_protocol::api::{Code, ConsumerRequest, Effect, Failure, ResponseKind, RetentionRequest};
use quorate_raft::{LogIndex, Mono, NodeId, Now, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum amount by which a forwarded request's timeout is shortened, to leave time for the response to arrive.
const RESPONSE_MARGIN_MAX: Duration = Duration::from_millis(250);
/// The maximum number of pending requests, in total and per peer.
const WAITING_MAX: usize = 16_384;
const WAITING_PER_AGENT_MAX: usize = 4_096;
/// How long a replaced leader is given to answer the requests forwarded to it. The time is short because a live former
/// leader answers as soon as it learns of its successor.
const OLD_LEADER_TIMEOUT: Duration = Duration::from_millis(150);
/// How long a replaced leader is given to answer a forwarded request for a leadership transfer. The time is longer than
/// for other requests for two reasons: the answer is sent only after the leader has changed, and the request cannot be
/// retried.
const OLD_LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
struct PendingRequest {
    requester: Requester,
    deadline: Mono,
}

/// A request that was forwarded to the leader.
#[derive(Clone, Copy, Debug)]
struct Forwarded {
    pending: PendingRequest,
    leader: NodeId,
    class: RequestClass,
    /// The time at which this agent stops waiting for the response. Set only while the known leader differs from the
    /// agent that the request was sent to.
    abandon_at: Option<Mono>,
}

/// The effect that a forwarded request may have had if its response never arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestClass {
    Read,
    Write,
    /// A command for a state machine, which a retry could apply twice.
    Command,
    Transfer,
}

impl RequestClass {
    fn of(leader_request: &LeaderRequest) -> Self {
        match leader_request {
            LeaderRequest::Barrier
            | LeaderRequest::Keep(RetentionRequest::Show)
            | LeaderRequest::Consume(ConsumerRequest::List { .. } | ConsumerRequest::ListUpTo { .. }) => Self::Read,
            LeaderRequest::Machine(request) if request.is_query => Self::Read,
            LeaderRequest::Access(call) if call.is_query() => Self::Read,
            LeaderRequest::Keys(request) if request.is_read() => Self::Read,
            LeaderRequest::Machine(_) | LeaderRequest::Keys(_) => Self::Command,
            LeaderRequest::Autopilot(leader_request) if !leader_request.changes() => Self::Read,
            LeaderRequest::Transfer { .. } => Self::Transfer,
            _ => Self::Write,
        }
    }
}

/// The pending reads, waits for an offset, and requests forwarded to the leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderRequests {
    /// The reads that cannot start because no leader is known.
    leaderless: Vec<PendingRequest>,
    /// The reads that wait for a confirmation of the leader, by its ticket.
    reading: BTreeMap<u64, PendingRequest>,
    /// The requests that wait for an offset to become readable, by that offset.
    awaiting: BTreeMap<u64, Vec<PendingRequest>>,
    /// The requests forwarded to a leader, by request id.
    forwarded: BTreeMap<u64, Forwarded>,
    count: usize,
    /// The number of pending requests from each peer.
    count_by_agent: BTreeMap<NodeId, usize>,
}

impl LeaderRequests {
    /// Returns whether all pending requests wait for an offset, which an input or their deadline ends.
    pub(super) fn only_await_offsets(&self) -> bool {
        self.leaderless.is_empty() && self.reading.is_empty() && self.forwarded.is_empty()
    }

    /// Registers a pending request. If a limit is reached, rejects the request and returns `None`.
    fn register(&mut self, cx: &mut Context, requester: Requester, deadline: Mono) -> Option<PendingRequest> {
        let agent_count = match requester {
            Requester::Agent { node, .. } => self.count_by_agent.get(&node).copied().unwrap_or(0),
            _ => 0,
        };
        if self.count >= WAITING_MAX || agent_count >= WAITING_PER_AGENT_MAX {
            cx.respond(requester, Err(not_applied(Code::Busy, "too many requests are pending", "retry later")));
            return None;
        }
        self.count += 1;
        if let Requester::Agent { node, .. } = requester {
            *self.count_by_agent.entry(node).or_default() += 1;
        }
        cx.timers.wake(Timer::LeaderRequests, deadline);
        Some(PendingRequest { requester, deadline })
    }

    fn complete(&mut self, cx: &mut Context, pending: PendingRequest, result: Result<LeaderResponse, Failure>) {
        self.count = self.count.saturating_sub(1);
        if let Requester::Agent { node, .. } = pending.requester
            && let Some(count) = self.count_by_agent.get_mut(&node)
        {
            *count -= 1;
            if *count == 0 {
                self.count_by_agent.remove(&node);
            }
        }
        cx.respond(pending.requester, result);
    }

    // Linearizable reads.

    /// Starts a linearizable read. It returns an offset that covers all records committed before the request arrived.
    pub(crate) fn read(&mut self, host: &Host, cx: &mut Context, now: Now, requester: Requester, deadline: Mono) {
        if let Some(pending) = self.register(cx, requester, deadline) {
            self.begin_read(host, cx, now, pending);
        }
    }

    fn begin_read(&mut self, host: &Host, cx: &mut Context, now: Now, pending: PendingRequest) {
        let in_raft = cx.in_raft(host);
        if in_raft && cx.raft.leader().is_some() {
            self.reading.insert(cx.confirm_leader(now, Waiter::Read), pending);
            return;
        }
        match cx.reachable_leader(host).filter(|_| !in_raft) {
            Some(leader) => self.send(cx, now, leader, pending, LeaderRequest::Barrier),
            None => self.leaderless.push(pending),
        }
    }

    /// Redirects a read to another agent if this one cannot receive the entry at `index` until disk space is freed.
    pub(crate) fn check_read_index(&mut self, host: &Host, cx: &mut Context, ticket: u64, index: LogIndex) {
        if cx.disk.is_low()
            && index > cx.raft.last().index
            && let Some(pending) = self.reading.remove(&ticket)
        {
            cx.confirmations.remove(ticket);
            self.fail_as_lagging(host, cx, pending);
        }
    }

    /// Answers a confirmed read. A read that Raft has rejected is retried until its deadline.
    pub(crate) fn on_confirmation(&mut self, cx: &mut Context, ticket: u64, is_confirmed: bool) {
        let Some(pending) = self.reading.remove(&ticket) else { return };
        if is_confirmed {
            self.complete(cx, pending, Ok(LeaderResponse::Readable { next: cx.state.log.next_offset() }));
        } else {
            self.leaderless.push(pending);
        }
    }

    /// Completes the requests whose offset has become readable.
    pub(crate) fn complete_awaits(&mut self, host: &Host, cx: &mut Context) {
        let next = readable(host, cx);
        while let Some(entry) = self.awaiting.first_entry()
            && *entry.key() <= next
        {
            for pending in entry.remove() {
                self.complete(cx, pending, Ok(LeaderResponse::Readable { next }));
            }
        }
    }

    /// Responds to a client once all records before offset `next` are readable through this agent.
    pub(crate) fn await_offset(&mut self, host: &Host, cx: &mut Context, request: u64, deadline: Mono, next: u64) {
        let readable = readable(host, cx);
        if readable >= next || mutant!(AwaitEndsEarly) {
            return cx.answer(request, Ok(ResponseKind::Readable { next: readable }));
        }
        if let Some(pending) = self.register(cx, Requester::Client(request), deadline) {
            self.awaiting.entry(next).or_default().push(pending);
        }
    }

    // Requests forwarded to the leader.

    pub(crate) fn request(
        &mut self,
        cx: &mut Context,
        now: Now,
        leader: NodeId,
        (requester, deadline): (Requester, Mono),
        request: LeaderRequest,
    ) {
        if let Some(pending) = self.register(cx, requester, deadline) {
            self.send(cx, now, leader, pending, request);
        }
    }

    fn send(&mut self, cx: &mut Context, now: Now, leader: NodeId, pending: PendingRequest, request: LeaderRequest) {
        let id = cx.token();
        // Give the leader a shorter timeout, so that its timeout error arrives before this agent's deadline. That error
        // says what the leader was waiting for.
        let left = pending.deadline.since(now.mono);
        let left = left - (left / 4).min(RESPONSE_MARGIN_MAX);
        let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1);
        self.forwarded.insert(id, Forwarded { pending, leader, class: RequestClass::of(&request), abandon_at: None });
        // Values can be large, and must not delay heartbeats.
        let class = if matches!(request, LeaderRequest::Keys(_)) { Class::Bulk } else { Class::Peer };
        cx.send_to_replica(leader, class, LogMessage::Ask { id, timeout_ms, ask: request });
    }

    pub(crate) fn handle_response(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        id: u64,
        result: Result<LeaderResponse, Failure>,
    ) {
        if self.forwarded.get(&id).is_none_or(|forwarded| forwarded.leader != node) {
            return;
        }
        let Some(Forwarded { pending, .. }) = self.forwarded.remove(&id) else { return };
        let may_retry = result.as_ref().is_err_and(|f| f.code == Code::NoQuorum && f.effect != Effect::Unknown);
        match pending.requester {
            Requester::Client(_) if may_retry => self.leaderless.push(pending),
            _ => self.complete(cx, pending, result),
        }
    }

    /// Abandons the requests forwarded to a disconnected peer. Client reads are retried with the next leader.
    pub(crate) fn peer_lost(&mut self, cx: &mut Context, node: NodeId) {
        self.abandon(cx, "the connection to the leader was lost before it answered", |one| one.leader == node);
    }

    /// After a leader change, limits how long this agent waits for the former leader to answer forwarded requests.
    /// Without this limit, a request to a crashed leader would wait for the connection to time out, which takes
    /// seconds.
    pub(crate) fn leader_changed(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let Some(leader) = cx.followed_leader(host) else { return };
        for forwarded in self.forwarded.values_mut() {
            if forwarded.leader == leader {
                forwarded.abandon_at = None;
                continue;
            }
            let is_transfer = forwarded.class == RequestClass::Transfer;
            let timeout = if is_transfer { OLD_LEADER_TRANSFER_TIMEOUT } else { OLD_LEADER_TIMEOUT };
            cx.timers.wake(Timer::LeaderRequests, *forwarded.abandon_at.get_or_insert(now.mono.after(timeout)));
        }
    }

    /// Stops waiting for the selected forwarded requests. This agent retries linearizable reads itself. Other requests
    /// fail with a temporary error, because only their sender knows whether a retry is safe.
    fn abandon(&mut self, cx: &mut Context, why: &str, selects: impl Fn(&Forwarded) -> bool) {
        let ids: Vec<u64> =
            self.forwarded.iter().filter(|(_, forwarded)| selects(forwarded)).map(|(id, _)| *id).collect();
        for id in ids {
            let Some(Forwarded { pending, class, .. }) = self.forwarded.remove(&id) else { continue };
            match pending.requester {
                Requester::Client(_) => self.leaderless.push(pending),
                Requester::Operator(_) | Requester::RetriedCommand(_) => {
                    self.complete(cx, pending, Err(unanswered(class, why)))
                }
                Requester::Agent { .. } | Requester::Leave | Requester::KeyReads(_) => {
                    self.complete(cx, pending, Err(not_leading()))
                }
            }
        }
    }

    // The periodic tick.

    /// Retries reads that found no leader, and times out expired requests.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        // On every tick, check the requests that wait for an offset. Checking only after applying entries would not
        // suffice: an agent outside the Raft group applies none, and learns the log's end only from the leader's `View`
        // messages.
        self.complete_awaits(host, cx);
        let is_abandoned = |forwarded: &Forwarded| forwarded.abandon_at.is_some_and(|at| at <= now.mono);
        self.abandon(cx, "the leader was replaced before it answered", is_abandoned);
        let is_late_command =
            |forwarded: &Forwarded| forwarded.class == RequestClass::Command && forwarded.pending.deadline <= now.mono;
        self.abandon(cx, "the leader did not respond in time", is_late_command);
        let is_late = |pending: &PendingRequest| pending.deadline <= now.mono;
        for pending in std::mem::take(&mut self.leaderless) {
            if is_late(&pending) {
                self.fail_with_timeout(host, cx, pending)
            } else {
                self.begin_read(host, cx, now, pending)
            }
        }
        let reads: Vec<_> =
            self.reading.iter().filter(|(_, it)| is_late(it)).map(|(ticket, it)| (*ticket, *it)).collect();
        for (ticket, pending) in reads {
            self.reading.remove(&ticket);
            match cx.confirmations.remove(ticket) {
                Some((_, true)) => self.fail_as_lagging(host, cx, pending),
                _ => self.fail_with_timeout(host, cx, pending),
            }
        }
        let mut late: Vec<PendingRequest> = Vec::new();
        let mut take = |pending: &PendingRequest| {
            late.extend(is_late(pending).then_some(*pending));
            !is_late(pending)
        };
        self.forwarded.retain(|_, forwarded| take(&forwarded.pending));
        self.awaiting.values_mut().for_each(|waiting| waiting.retain(&mut take));
        self.awaiting.retain(|_, waiting| !waiting.is_empty());
        late.into_iter().for_each(|pending| self.fail_with_timeout(host, cx, pending));
        cx.timers.rearm(Timer::LeaderRequests, self.next_deadline());
    }

    fn next_deadline(&self) -> Option<Mono> {
        let deep = self.awaiting.values().flatten();
        let forwarded_requests = self.forwarded.values().map(|forwarded| &forwarded.pending);
        let all = self.leaderless.iter().chain(deep).chain(forwarded_requests).chain(self.reading.values());
        all.map(|pending| pending.deadline)
            .chain(self.forwarded.values().filter_map(|forwarded| forwarded.abandon_at))
            .min()
    }

    /// Fails a read that the leader confirmed, because this agent has not applied all the entries that the read must
    /// observe.
    fn fail_as_lagging(&mut self, host: &Host, cx: &mut Context, pending: PendingRequest) {
        let why = if cx.disk.is_low() {
            cx.disk.shortage(&host.options)
        } else {
            format!("it has applied {} of {} entries", cx.applied.index, cx.raft.committed())
        };
        let failure = Failure {
            code: Code::Unavailable,
            effect: Effect::None,
            what: format!("this agent does not have the requested data yet ({why})"),
            hint: "ask another agent".into(),
        };
        self.complete(cx, pending, Err(failure));
    }

    fn fail_with_timeout(&mut self, host: &Host, cx: &mut Context, pending: PendingRequest) {
        let changes = matches!(pending.requester, Requester::Operator(_) | Requester::RetriedCommand(_));
        let (effect, hint) = match changes {
            true => (Effect::Unknown, REPEAT_HINT),
            false => (Effect::None, "retry when `quorate status` shows a leader"),
        };
        let failure = Failure { code: Code::NoQuorum, effect, what: cx.why_no_leader(host), hint: hint.into() };
        self.complete(cx, pending, Err(failure));
    }
}

/// Returns the end offset of the records that can be read through this agent. An agent outside the Raft group forwards
/// reads to the leader.
fn readable(host: &Host, cx: &Context) -> u64 {
    let of_leader = cx.outside_view(host).filter(|_| cx.reachable_leader(host).is_some()).map_or(0, |view| view.next);
    cx.state.log.next_offset().max(of_leader)
}

/// Builds the failure for a forwarded request whose response will never arrive.
fn unanswered(class: RequestClass, why: &str) -> Failure {
    if class == RequestClass::Read {
        return not_applied(Code::NoQuorum, why, "retry when `quorate status` shows a leader");
    }
    let check =
        "check with `quorate status` and `quorate members` whether it was done, then repeat the command if needed";
    unknown_outcome(why, if class == RequestClass::Command { QUERY_BEFORE_RETRY } else { check })
}
