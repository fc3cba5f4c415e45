//! The leader's queue of requests about the access table.
//!
//! Changes are proposed one at a time. A change is answered once every connected agent has confirmed it, or after a
//! second, so that the next command finds it on whichever agent it asks.

use super::validate::validate;
use super::verdict::{Pending, Verdict};
use crate::machine::access::AccessChange;
use crate::node::context::{Context, Requester, Signal, Timer, Transfer};
use crate::node::failures::{not_applied, not_leading, unknown_outcome};
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::message::LeaderResponse;
use quorate_protocol::access::{AccessCall, AccessRequest, AccessResponse, LEVEL_ACCESS, Revoked};
use quorate_protocol::api::{Code, Failure, WriteEffect};
use quorate_protocol::codec;
use quorate_raft::{Mono, NodeId, Now};
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of pending requests. Revocations may exceed it by as many again, so that others cannot block them.
const PENDING_MAX: usize = 1_024;
const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// How long the response to a change waits for confirmations.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the response to a revocation waits for the rotation that it causes.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(5);
const REPEAT_HINT: &str = "repeat the command: that is safe, even if the first one was carried out";

/// Returns whether a node has confirmed a version of the table.
pub(super) type HasConfirmed<'a> = &'a dyn Fn(u64, u64) -> bool;

/// The requests that are pending on this leader, oldest first.
#[derive(Debug, Default)]
pub(super) struct Requests {
    all: Vec<Pending>,
    /// The change that the last validation chose, with the index of its request and a description for operators.
    next: Option<(usize, AccessChange, String)>,
}

impl Requests {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn add(&mut self, host: &Host, cx: &mut Context, now: Now, from: (Requester, Mono), call: AccessCall) {
        let (requester, deadline) = (from.0, from.1.min(now.mono.after(TIMEOUT_MAX)));
        let request = match self.admit(host, cx, &call) {
            Ok(request) => request,
            Err(failure) => return cx.respond(requester, Err(failure)),
        };
        // A revocation does not wait behind other requests.
        let is_revocation = |request: &AccessRequest| matches!(request, AccessRequest::Revoke(_));
        let at = match is_revocation(&request) {
            true => self.all.partition_point(|other| is_revocation(&other.request)),
            false => self.all.len(),
        };
        let pending = Pending {
            requester,
            since: now.mono,
            deadline,
            caller: call.caller,
            request,
            is_proposed: false,
            has_transferred: false,
            applied: None,
            revoked_count: 0,
            waiting_for: "earlier requests".into(),
        };
        self.all.insert(at, pending);
        self.next = None;
        cx.request_tick(now);
    }

    fn admit(&self, host: &Host, cx: &Context, call: &AccessCall) -> Result<AccessRequest, Failure> {
        if !cx.is_ready_leader() {
            return Err(not_leading());
        }
        let request =
            call.request().map_err(|why| not_applied(Code::Invalid, why.to_string(), "upgrade the agents"))?;
        let limit = if matches!(request, AccessRequest::Revoke(_)) { 2 * PENDING_MAX } else { PENDING_MAX };
        if self.all.len() >= limit {
            return Err(not_applied(Code::Busy, "too many requests about access are pending", "retry later"));
        }
        if !request.is_query() {
            cx.needs_level(host, LEVEL_ACCESS)?;
        }
        Ok(request)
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
        self.next = None;
        let (is_leader, is_ready) = (cx.raft.is_leader(), cx.is_ready_leader() && cx.is_applied() && !is_init_due);
        for mut pending in std::mem::take(&mut self.all) {
            // Validation takes time in proportion to the table, so it stops at the first request that needs an entry.
            let is_due = is_ready && (self.next.is_none() || pending.is_proposed || pending.applied.is_some());
            let result = match is_leader {
                true => is_due.then(|| self.advance(host, cx, now, &mut pending, has_confirmed)).flatten(),
                false if pending.is_proposed => {
                    Some(Err(unknown_outcome("the leader changed before the request was finished", REPEAT_HINT)))
                }
                false => Some(Err(not_leading())),
            };
            match result.or_else(|| (pending.deadline <= now.mono).then(|| Err(timed_out(&pending)))) {
                Some(result) => {
                    cx.respond(pending.requester, result.map(|it| LeaderResponse::Machine(codec::encode_named(&it))));
                }
                None => self.all.push(pending),
            }
        }
        let waits = self.all.iter().filter_map(|it| Some(it.applied?.1.after(CONFIRMATION_TIMEOUT)));
        let deadlines = self.all.iter().map(|it| it.deadline).chain(waits.filter(|at| *at > now.mono));
        cx.timers.rearm(Timer::Access, deadlines.min());
    }

    /// Validates one request, and returns its result if it has one.
    fn advance(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        pending: &mut Pending,
        has_confirmed: HasConfirmed<'_>,
    ) -> Option<Result<AccessResponse, Failure>> {
        let group = Group::new(host, cx, now);
        let result = match validate(&group, pending) {
            Verdict::Done(response) => Ok(response),
            Verdict::Applied(response) => Ok(confirmed(&group, pending, response, has_confirmed)?),
            Verdict::Refused(failure) if pending.is_proposed => Err(WriteEffect::Unknown.report(failure)),
            Verdict::Refused(failure) => Err(failure),
            Verdict::Write(change, why) => {
                self.next.get_or_insert((self.all.len(), change, why));
                return None;
            }
            Verdict::Rotate => {
                pending.is_proposed = true;
                return None;
            }
            Verdict::TransferFirst => {
                pending.has_transferred = true;
                cx.signal(Signal::Transfer(Transfer::Operator));
                return None;
            }
            Verdict::Wait(what) => {
                pending.waiting_for = what;
                return None;
            }
        };
        // Without a commit, only the voters' responses show that no other leader has changed the table.
        let voters = &group.status().configuration.voters;
        let has_responded = |voter: &&NodeId| **voter == host.me || group.has_responded_since(**voter, pending.since);
        pending.waiting_for = "the voters to respond".into();
        (voters.iter().filter(has_responded).count() > voters.len() / 2).then_some(result)
    }

    /// Returns the name of a caller that waits for the rotation of the authority with this generation.
    pub(super) fn rotation_requester(&self, generation: u32) -> Option<&str> {
        let request = AccessRequest::Rotate { generation };
        self.all.iter().find(|it| it.is_proposed && it.request == request).map(|it| it.caller.as_str())
    }

    /// Records what the requests for a rotation wait for.
    pub(super) fn explain_rotation(&mut self, obstacle: &str) {
        for pending in self.all.iter_mut().filter(|it| matches!(it.request, AccessRequest::Rotate { .. })) {
            obstacle.clone_into(&mut pending.waiting_for);
        }
    }

    /// Returns the change to propose next, with a description for operators.
    pub(super) fn next_change(&mut self) -> Option<(AccessChange, String)> {
        let (at, change, why) = self.next.take()?;
        let pending = self.all.get_mut(at)?;
        pending.is_proposed = true;
        pending.waiting_for = "most voters to write it to their disks".into();
        Some((change, why))
    }
}

/// Returns the response to an applied change, once the connected agents have confirmed it or the wait is over.
fn confirmed(
    group: &Group<'_>,
    pending: &mut Pending,
    mut response: AccessResponse,
    has_confirmed: HasConfirmed<'_>,
) -> Option<AccessResponse> {
    let (host, registry, now) = (group.host, &group.state.registry, group.now.mono);
    // A later revocation of the same name extends the list, and the confirmations must cover all that is listed.
    if let AccessResponse::Revoked(Revoked { revoked, .. }) = &response
        && std::mem::replace(&mut pending.revoked_count, revoked.len()) != revoked.len()
    {
        pending.applied = pending.applied.map(|(_, since)| (group.state.access.version(), since));
    }
    let (version, since) = *pending.applied.get_or_insert((group.state.access.version(), now));
    let has_time = |timeout: Duration| now.since(since) < timeout && now < pending.deadline;
    let connected = host.peers.up().map(|peer| peer.node).chain([host.me.get()]);
    let connected: BTreeSet<u64> =
        connected.filter(|node| !registry.has_departed(*node) && !group.is_of_another_log(host, *node)).collect();
    if version > 0 && has_time(CONFIRMATION_TIMEOUT) && !connected.iter().all(|node| has_confirmed(*node, version)) {
        return None;
    }
    if let AccessResponse::Revoked(revoked) = &mut response {
        if revoked.is_rotation_due && has_time(ROTATION_TIMEOUT) {
            return None;
        }
        let agents: BTreeSet<u64> = registry.nodes().map(|it| it.node).chain(connected).collect();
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
    let what = format!("still waiting for {}", pending.waiting_for);
    if pending.is_proposed {
        unknown_outcome(&format!("the request has begun, but is {what}"), REPEAT_HINT)
    } else {
        not_applied(Code::Late, what, "wait longer with --timeout")
    }
}
