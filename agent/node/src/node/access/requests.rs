//! The leader's queue of requests about the access table.
//!
//! Changes are proposed one at a time. A change is answered once every connected agent has confirmed it, or after a
//! second, so that the next command finds it on whichever agent it asks.

use super::validate::validate;
use super::verdict::{Pending, Request};
use crate::machine::registry::Command;
use crate::node::context::{Context, Requester, Timer};
use crate::node::failures::{REPEAT_HINT, not_applied, unknown_outcome};
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::message::LeaderResponse;
use crate::node::queue::Queue;
use crate::node::replica::confirmations::{Confirmation, Waiter};
use quorate_protocol::access::{AccessCall, AccessRequest, AccessResponse, Revoked};
use quorate_protocol::api::{Code, Failure, WriteEffect};
use quorate_protocol::codec;
use quorate_raft::{Mono, NodeId, Now};
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of pending requests. Revocations may exceed it by as many again, so that others cannot block them.
const PENDING_MAX: usize = 1_024;
/// How long the response to a change waits for confirmations. A large cluster gets more time for each member.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the response to a revocation waits for the rotation that it causes.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether a node has confirmed a version of the table.
pub(super) type HasConfirmed<'a> = &'a dyn Fn(NodeId, u64) -> bool;

/// The requests that are pending on this leader: revocations, and then the others.
#[derive(Debug, Default)]
pub(super) struct Requests {
    queue: Queue<Request>,
}

impl Requests {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns the highest version of the table for whose confirmations a request waits, or zero.
    pub(super) fn awaited_version(&self) -> u64 {
        self.queue.iter().filter_map(|it| Some(it.request.applied?.0)).max().unwrap_or(0)
    }

    pub(super) fn add(&mut self, cx: &mut Context, now: Now, from: (Requester, Mono), call: AccessCall) {
        let is_revocation = |kind: &AccessRequest| matches!(kind, AccessRequest::Revoke(_));
        self.queue.add(cx, now, from, |queue, _| {
            let kind =
                call.request().map_err(|why| not_applied(Code::Invalid, why.to_string(), "upgrade the agents"))?;
            if queue.len() >= if is_revocation(&kind) { 2 * PENDING_MAX } else { PENDING_MAX } {
                return Err(not_applied(Code::Busy, "too many requests about access are pending", "retry later"));
            }
            let confirmation = Confirmation::NotRequested;
            Ok(Request { kind, caller: call.caller, confirmation, applied: None, revoked_count: 0 })
        });
        // A revocation does not wait behind other requests.
        self.queue.sort_by_key(|it| !is_revocation(&it.request.kind));
    }

    /// Validates the requests, and answers those that are complete, refused or late.
    ///
    /// None is validated while `is_init_due`, because the table would make the cluster's authority seem an outside one.
    pub(super) fn tick(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        has_confirmed: HasConfirmed<'_>,
        is_init_due: bool,
    ) {
        if !cx.raft.is_leader() {
            let unknown = |_: &_| unknown_outcome("the leader changed before the request was finished", REPEAT_HINT);
            return self.queue.leadership_lost(cx, unknown);
        }
        let mut round = None;
        for pending in self.queue.iter_mut().filter(|it| it.request.confirmation == Confirmation::NotRequested) {
            let ticket = *round.get_or_insert_with(|| cx.confirm_leader(now, Waiter::Access));
            pending.request.confirmation = Confirmation::Requested { ticket };
        }
        let (is_ready, mut has_command) = (cx.is_ready_leader() && cx.is_applied() && !is_init_due, false);
        let advance_if_due = |cx: &mut Context, pending: &mut Pending| {
            // Changes are proposed one at a time, so validation stops at the first request that needs an entry.
            let is_due = is_ready && (!has_command || pending.is_proposed || pending.request.applied.is_some());
            let result = is_due.then(|| advance(host, cx, now, pending, has_confirmed))?;
            has_command |= pending.has_command();
            Some(result?.map(|it| LeaderResponse::Machine(codec::encode_named(&it))))
        };
        self.queue.tick(cx, (now, Timer::Access), advance_if_due, |_, pending| timed_out(pending));
        let waits = self
            .queue
            .iter()
            .filter_map(|it| Some(it.request.applied?.1.after(CONFIRMATION_TIMEOUT + host.dial_spread())));
        cx.timers.rearm(Timer::Access, waits.filter(|at| *at > now.mono).min());
    }

    pub(super) fn on_confirmation(&mut self, ticket: u64, is_confirmed: bool) {
        self.queue.iter_mut().for_each(|it| it.request.confirmation.end(ticket, is_confirmed));
    }

    /// Returns the name of a caller that waits for the rotation of the authority with this generation.
    pub(super) fn rotation_requester(&self, generation: u32) -> Option<&str> {
        let kind = AccessRequest::Rotate { generation };
        self.queue.iter().find(|it| it.is_proposed && it.request.kind == kind).map(|it| it.request.caller.as_str())
    }

    /// Records what the requests for a rotation wait for.
    pub(super) fn explain_rotation(&mut self, obstacle: &str) {
        for pending in self.queue.iter_mut().filter(|it| matches!(it.request.kind, AccessRequest::Rotate { .. })) {
            obstacle.clone_into(&mut pending.waiting_for);
        }
    }

    /// Returns the command to propose next, with a description for operators.
    pub(super) fn next_command(&mut self) -> Option<(Command, String)> {
        self.queue.next_command()
    }
}

/// Validates one request, and returns its result if it has one.
fn advance(
    host: &Host,
    cx: &mut Context,
    now: Now,
    pending: &mut Pending,
    has_confirmed: HasConfirmed<'_>,
) -> Option<Result<AccessResponse, Failure>> {
    let verdict = validate(&Group::new(host, cx, now), pending);
    let result = match pending.follow(cx, verdict)? {
        Ok(response) if pending.request.kind.is_query() => Ok(response),
        Ok(response) => Ok(confirmed(&Group::new(host, cx, now), pending, response, has_confirmed)?),
        Err(failure) if pending.is_proposed => Err(WriteEffect::Unknown.report(failure)),
        Err(failure) => Err(failure),
    };
    // Another leader may have changed the table before the request arrived.
    pending.waiting_for = "the voters to respond".into();
    (pending.request.confirmation == Confirmation::Confirmed).then_some(result)
}

/// Returns the response to an applied change, once the connected agents have confirmed it or the wait is over.
fn confirmed(
    group: &Group<'_>,
    Pending { request, deadline, .. }: &mut Pending,
    mut response: AccessResponse,
    has_confirmed: HasConfirmed<'_>,
) -> Option<AccessResponse> {
    let (host, registry, now) = (group.host, &group.state.registry, group.now.mono);
    // A later revocation of the same name extends the list, and the confirmations must cover all that is listed.
    if let AccessResponse::Revoked(Revoked { revoked, .. }) = &response
        && std::mem::replace(&mut request.revoked_count, revoked.len()) != revoked.len()
    {
        request.applied = request.applied.map(|(_, since)| (group.state.access.version(), since));
    }
    let (version, since) = *request.applied.get_or_insert((group.state.access.version(), now));
    let has_time = |timeout: Duration| now.since(since) < timeout && now < *deadline;
    let connected = group.expected_agents();
    if version > 0
        && has_time(CONFIRMATION_TIMEOUT + host.dial_spread())
        && !connected.iter().all(|node| has_confirmed(*node, version))
    {
        return None;
    }
    if let AccessResponse::Revoked(revoked) = &mut response {
        if revoked.is_rotation_due && has_time(ROTATION_TIMEOUT) {
            return None;
        }
        // An absent light agent has no data to serve, and a fleet that scales down always has some.
        let is_awaited = |node: &NodeId| !registry.is_light(*node) || registry.absences.get(*node).is_none();
        let agents: BTreeSet<NodeId> = registry.nodes().map(|it| it.node).filter(is_awaited).chain(connected).collect();
        for node in agents {
            let list = if has_confirmed(node, version) { &mut revoked.confirmed } else { &mut revoked.silent };
            list.push(group.name_of(node));
        }
        revoked.confirmed.sort();
        revoked.silent.sort();
    }
    Some(response)
}

fn timed_out(pending: &Pending) -> Failure {
    let awaited = if pending.waiting_for.is_empty() { "earlier requests" } else { &pending.waiting_for };
    let what = format!("still waiting for {awaited}");
    if pending.is_proposed {
        unknown_outcome(&format!("the request has begun, but is {what}"), REPEAT_HINT)
    } else {
        not_applied(Code::Late, what, "wait longer with --timeout")
    }
}
