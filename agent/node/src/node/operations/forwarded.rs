//! Forwards operator commands to the current leader, and retries until they succeed, are rejected or time out.
//!
//! The commands are idempotent: each names a node id, and a node is drained, promoted or removed only once. A leader
//! change therefore delays a command but never changes its outcome.

use super::pending::unfinished;
use crate::node::context::{Context, NodeSignal, Requester, Timer};
use crate::node::failures::{LEADER_TIMEOUT, REPEAT_HINT, not_applied, unknown_outcome};
use crate::node::host::Host;
use crate::node::message::{LeaderRequest, LeaderResponse};
use quorate_protocol::api::{Code, Failure, Operated, ResponseKind, Verb, WriteEffect};
use quorate_raft::{Mono, NodeId, Now};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of commands that one agent forwards concurrently.
const FORWARDED_MAX: usize = 64;
/// The delay between attempts to forward a command, which gives a newly elected leader time to become ready.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The leader is given an earlier deadline than this agent's own, by at most this margin. The leader should time out
/// first, because its timeout error is more informative.
const MARGIN_MAX: Duration = Duration::from_millis(150);

#[derive(Clone, Debug)]
struct ForwardedCommand {
    name: String,
    /// The node id that the target's name referred to when the operator sent the command. A node is one data directory,
    /// so the name can later pass to another node.
    node: Option<NodeId>,
    verb: Verb,
    since: Mono,
    deadline: Mono,
    /// The time of the next attempt.
    next: Mono,
    is_in_flight: bool,
    /// The deadline that the leader was given for the last attempt.
    answer_by: Mono,
    tries: u32,
    /// The effect of the attempts that have failed.
    effect: WriteEffect,
    last: Option<Failure>,
}

/// The commands that are being forwarded, by client request id.
#[derive(Debug, Default)]
pub(super) struct ForwardedCommands(BTreeMap<u64, ForwardedCommand>);

impl ForwardedCommands {
    pub(super) fn begin(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (request, deadline): (u64, Mono),
        name: String,
        verb: Verb,
    ) {
        if self.0.len() >= FORWARDED_MAX {
            let busy = not_applied(Code::Busy, "too many operator commands are pending at this agent", "retry later");
            return cx.answer(request, Err(busy));
        }
        let command = ForwardedCommand {
            node: cx.node_named(host, &name),
            name,
            verb,
            since: now.mono,
            deadline,
            next: now.mono,
            is_in_flight: false,
            answer_by: now.mono,
            tries: 0,
            effect: WriteEffect::NotApplied,
            last: None,
        };
        self.0.insert(request, command);
        cx.request_tick(now);
    }

    /// Times out expired commands and sends those that are due for an attempt.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let has_leader = cx.leader(host) == Some(host.me) || cx.reachable_leader(host).is_some();
        let lacks_leader = |e: &ForwardedCommand| {
            !has_leader && !e.is_in_flight && !e.effect.is_possible() && e.since.after(LEADER_TIMEOUT) <= now.mono
        };
        let late: Vec<u64> =
            self.0.iter().filter(|(_, e)| e.deadline <= now.mono || lacks_leader(e)).map(|(id, _)| *id).collect();
        for request in late {
            let Some(command) = self.0.remove(&request) else { continue };
            let failure = timeout_failure(host, cx, command);
            cx.answer(request, Err(failure));
        }
        for (request, command) in self.0.iter_mut().filter(|(_, e)| !e.is_in_flight && e.next <= now.mono) {
            command.next = now.mono.after(RETRY_DELAY);
            if !has_leader {
                continue;
            }
            command.is_in_flight = true;
            command.tries += 1;
            let left = command.deadline.since(now.mono);
            command.answer_by = now.mono.after(left - MARGIN_MAX.min(left / 4));
            let ask =
                LeaderRequest::Operate { name: command.name.clone(), node: command.node, verb: command.verb.clone() };
            cx.signal(NodeSignal::RequestLeader {
                requester: Requester::RetriedCommand(*request),
                deadline: command.answer_by,
                request: ask,
            });
        }
        let next = |e: &ForwardedCommand| if e.is_in_flight { e.deadline } else { e.next.min(e.deadline) };
        cx.timers.rearm(Timer::Operations, self.0.values().map(next).min());
    }

    /// Handles the leader's response, and either answers the client or schedules a retry.
    pub(super) fn handle_response(
        &mut self,
        cx: &mut Context,
        now: Now,
        request: u64,
        result: Result<LeaderResponse, Failure>,
    ) {
        let Some(command) = self.0.get_mut(&request) else { return };
        command.is_in_flight = false;
        let failure = match result {
            Ok(LeaderResponse::Operated(done)) => {
                let ms = u64::try_from(now.mono.since(command.since).as_millis()).unwrap_or(u64::MAX);
                // Report `changed` even if the leader found nothing to do. An earlier attempt with an unknown outcome
                // may have made the change.
                let changed = done.changed || command.effect.is_possible();
                self.0.remove(&request);
                return cx.answer(request, Ok(ResponseKind::Operated(Operated { ms, changed, ..done })));
            }
            Ok(_) => not_applied(Code::NoQuorum, "the leader sent an answer that does not belong to this command", ""),
            Err(failure) => failure,
        };
        command.effect.raise(failure.effect.into());
        // Retry if the leader was deposed or busy. Do not retry if the leader used up its whole timeout. In that case
        // the error already says what the leader was waiting for, and a retry in the little time left would reveal
        // nothing new.
        if failure.code.is_retryable() && command.answer_by > now.mono {
            command.next = now.mono.after(RETRY_DELAY);
            command.last = Some(failure);
            return cx.timers.wake(Timer::Operations, command.next);
        }
        // An earlier attempt may have started the change, even though this attempt had no effect.
        let is_begun = command.effect.is_possible() && failure.code == Code::Late;
        let failure = if is_begun { unfinished(&command.name, &failure.what) } else { command.effect.report(failure) };
        self.0.remove(&request);
        cx.answer(request, Err(failure));
    }

    /// Completes the commands that requested this agent's own removal. The agent knows that it was removed, so it needs
    /// no response from the leader.
    pub(super) fn removed(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let me = host.me;
        let is_own = |e: &ForwardedCommand| e.node == Some(me) && matches!(e.verb, Verb::Remove { .. });
        let done: Vec<u64> = self.0.iter().filter(|(_, e)| is_own(e)).map(|(id, _)| *id).collect();
        for request in done {
            let voters = cx.names_of(host, &cx.raft.configuration().voters);
            let (name, raft) = (host.options.name.clone(), "none".into());
            let done =
                Operated { name, node: me.get(), raft, changed: true, present: true, voters, ..Operated::default() };
            self.handle_response(cx, now, request, Ok(LeaderResponse::Operated(done)));
        }
    }
}

fn timeout_failure(host: &Host, cx: &Context, command: ForwardedCommand) -> Failure {
    let what = match command.last {
        Some(failure) if cx.leader(host).is_some() => failure.what,
        _ => cx.why_no_leader(host),
    };
    if command.effect.is_possible() || command.is_in_flight {
        let what = format!("it is unknown whether the {} has begun: {what}", command.verb.word());
        return unknown_outcome(&what, REPEAT_HINT);
    }
    let hint = if command.tries == 0 { "retry when `quorate status` shows a leader" } else { "retry" };
    not_applied(Code::NoQuorum, what, hint)
}
