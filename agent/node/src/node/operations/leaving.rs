//! Permanently leaving the cluster: this agent's removal is committed, gossip notifies the other agents, and then the
//! process stops.
//!
//! A departed node id is never admitted again, because the member registry records the departure before the Raft
//! configuration changes.

use super::validators::leave::may_leave;
use crate::node::context::{Context, NodeSignal, ReplicaSignal, Requester, Timer, Transfer};
use crate::node::failures::{departure_cancelled, not_applied};
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::io::{Level, Output};
use crate::node::message::{LeaderRequest, LeaderResponse};
use quorate_membership::Input as Gossip;
use quorate_protocol::api::{Code, Effect, Failure, ResponseKind};
use quorate_raft::{Mono, NodeId, Now};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a leaving agent waits for gossip to spread its departure before it stops anyway.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a removed agent of an own authority keeps dialling. It exits when its peers refuse its certificate, which the
/// leader revokes only after a grace period and a commit.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(15);
/// A leaving agent stays while the remaining voters need a snapshot from it. The agent stops waiting once all those
/// voters have been disconnected for this long.
const SNAPSHOT_WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay between removal requests, which gives a newly elected leader time to become ready.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The timeout of each removal request. It is short because the leader may change during the removal.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The progress of this agent's departure from the cluster.
#[derive(Debug, Default)]
pub(super) enum Leaving {
    #[default]
    Staying,
    /// The agent has requested its removal and waits for it to be committed.
    Requesting {
        request: u64,
        deadline: Mono,
        next_attempt: Mono,
        is_in_flight: bool,
        /// The number of requests sent so far. The outcome of an earlier one may be unknown.
        tries: u32,
        /// Whether this agent was the leader and has already tried to transfer leadership.
        has_transferred: bool,
        /// Whether the agent has stopped its requests to wait for its replicas to move.
        awaits_moves: bool,
    },
    /// The removal is committed, and gossip is notifying the other agents.
    Announcing {
        /// The client's leave request, to be answered once the announcement ends, or `None` if that request has already
        /// timed out.
        request: Option<u64>,
        until: Mono,
    },
    Gone,
    /// An operator has removed this agent. It keeps running only to report that, and serves no clients.
    Removed {
        /// The time until which the agent stays connected, so that gossip can notify the others.
        until: Mono,
    },
}

impl Leaving {
    /// Handles a client's request that this agent leave.
    pub(super) fn handle_request(&mut self, host: &mut Host, cx: &mut Context, now: Now, request: u64, deadline: Mono) {
        // The earlier command may have been interrupted, and its deadline can be minutes away.
        if let Self::Requesting { request: earlier, deadline: until, tries, .. } = self
            && is_moving_away(host)
        {
            let failure = not_left_in_time(host, cx, *tries);
            cx.answer(std::mem::replace(earlier, request), Err(failure));
            *until = deadline;
            return self.publish(host, cx, now);
        }
        let refusal = match self {
            Self::Removed { .. } => Some(("an operator has removed this agent already", "stop it with Ctrl-C")),
            Self::Staying if cx.log_id.is_none() && cx.view.is_none() => {
                Some(("this agent is not part of a cluster yet", "stop it with Ctrl-C"))
            }
            Self::Staying if is_last_agent(host, cx) => {
                let hint = "stop it with Ctrl-C; its data directory holds the only copy of the log";
                Some(("this is the last agent of the cluster", hint))
            }
            Self::Staying => None,
            Self::Requesting { .. } | Self::Announcing { .. } | Self::Gone => {
                Some(("this agent is leaving already", "wait for it to stop"))
            }
        };
        if let Some((what, hint)) = refusal {
            return cx.answer(request, Err(not_applied(Code::Refused, what, hint)));
        }
        let (next_attempt, is_in_flight, tries, has_transferred) = (now.mono, false, 0, false);
        *self = Self::Requesting {
            request,
            deadline,
            next_attempt,
            is_in_flight,
            tries,
            has_transferred,
            awaits_moves: false,
        };
        self.publish(host, cx, now);
        cx.note(Level::Info, "leaving the cluster");
        cx.request_tick(now);
    }

    /// Advances this agent's departure. If this agent is the leader, `others` are the nodes that have asked it to let
    /// them leave and are still waiting.
    pub(super) fn tick(&mut self, host: &mut Host, cx: &mut Context, now: Now, others: &BTreeSet<NodeId>) {
        match self {
            Self::Staying if !is_removed(host, cx) || is_needed_for_snapshot(host, cx, now) => {}
            Self::Staying if cx.was_removed(host) => self.removed(host, cx, now),
            Self::Staying => self.announce(host, cx, now, None),
            Self::Requesting { request, deadline, tries, .. } if now.mono >= *deadline => {
                let failure = not_left_in_time(host, cx, *tries);
                cx.answer(*request, Err(failure));
                *self = Self::Staying;
            }
            Self::Requesting { request, awaits_moves: true, .. } if is_cancelled(host) => {
                cx.answer(*request, Err(departure_cancelled()));
                *self = Self::Staying;
            }
            // The leader has recorded the departure. A further request would start it again after a cancellation.
            Self::Requesting { awaits_moves, is_in_flight: false, tries: 1.., .. } if is_moving_away(host) => {
                *awaits_moves = true;
            }
            Self::Requesting { .. } => self.request_removal(host, cx, now, others),
            Self::Announcing { until, .. } if now.mono >= *until => self.finish(cx),
            Self::Announcing { .. } | Self::Gone | Self::Removed { .. } => {}
        }
        self.publish(host, cx, now);
    }

    /// Publishes the lifecycle flags to the other components and re-arms the timer.
    fn publish(&self, host: &mut Host, cx: &mut Context, now: Now) {
        // Moving the replicas may take hours, during which the agent must serve its shards.
        let serves = matches!(self, Self::Requesting { .. }) && replicas_held(host) > 0;
        host.lifecycle.is_leaving = !matches!(self, Self::Staying) && !serves;
        host.lifecycle.has_left = matches!(self, Self::Announcing { .. } | Self::Gone);
        host.lifecycle.is_shut_out = matches!(self, Self::Removed { until } if *until <= now.mono);
        let deadline = match self {
            Self::Requesting { deadline, .. } => Some(*deadline),
            Self::Announcing { until, .. } => Some(*until),
            Self::Staying | Self::Gone | Self::Removed { .. } => None,
        };
        cx.timers.rearm(Timer::Shutdown, deadline);
    }

    /// Requests this agent's removal from the leader. If this agent is the leader, it first tries once to transfer
    /// leadership, to avoid an election. If the transfer fails, the agent proposes its own removal. It then hands over
    /// leadership with the removal entry, which is its last.
    fn request_removal(&mut self, host: &Host, cx: &mut Context, now: Now, others: &BTreeSet<NodeId>) {
        let Self::Requesting { deadline, next_attempt, is_in_flight, tries, has_transferred, .. } = self else {
            return;
        };
        if *is_in_flight || now.mono < *next_attempt {
            return;
        }
        if cx.raft.is_leader() {
            if cx.leading.is_transferring {
                return;
            }
            let can_transfer = {
                let group = Group::new(host, cx, now);
                let may_leave = may_leave(&group, host.me, others).is_ok();
                cx.is_ready_leader() && may_leave && group.successor().is_some()
            };
            if can_transfer && !std::mem::replace(has_transferred, true) {
                return cx.signal(ReplicaSignal::Transfer(Transfer::Leaving));
            }
        } else if cx.reachable_leader(host).is_none() {
            return;
        }
        (*is_in_flight, *tries, *next_attempt) = (true, *tries + 1, now.mono.after(RETRY_DELAY));
        let deadline = now.mono.after(ATTEMPT_TIMEOUT).min(*deadline);
        let request = LeaderRequest::Remove { node: host.me };
        cx.signal(NodeSignal::RequestLeader { requester: Requester::Leave, deadline, request });
    }

    /// Handles the leader's response to the removal request.
    pub(super) fn handle_response(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        now: Now,
        result: Result<LeaderResponse, Failure>,
    ) {
        let Self::Requesting { request, deadline, next_attempt, is_in_flight, tries, .. } = self else { return };
        match result {
            Ok(_) if !is_needed_for_snapshot(host, cx, now) => {
                let request = (*request, *deadline);
                self.announce(host, cx, now, Some(request));
            }
            // A rejection is final only if this was the first removal request. Otherwise an earlier request may already
            // have recorded the departure.
            Err(failure) if failure.code == Code::Refused && *tries == 1 || failure.code == Code::Conflict => {
                cx.answer(*request, Err(failure));
                *self = Self::Staying;
            }
            // There is no leader, the leader changed, or the voters still need this agent's snapshot. Retry until the
            // client's deadline.
            Ok(_) | Err(_) => (*is_in_flight, *next_attempt) = (false, now.mono.after(RETRY_DELAY)),
        }
        self.publish(host, cx, now);
    }

    /// Starts announcing the departure through gossip, for at most the gossip timeout or until the client's deadline.
    fn announce(&mut self, host: &mut Host, cx: &mut Context, now: Now, request: Option<(u64, Mono)>) {
        let gossip_deadline = now.mono.after(GOSSIP_TIMEOUT);
        let until = request.map_or(gossip_deadline, |(_, deadline)| gossip_deadline.min(deadline));
        *self = Self::Announcing { request: request.map(|(id, _)| id), until };
        cx.note(Level::Info, "removed from the cluster; informing the other agents");
        host.gossip(now, Gossip::Leave);
    }

    /// Completes the departure once enough agents have been notified or the announcement has timed out.
    pub(super) fn finish(&mut self, cx: &mut Context) {
        if let Self::Announcing { request, .. } = *self {
            *self = Self::Gone;
            if let Some(request) = request {
                cx.answer(request, Ok(ResponseKind::Removed));
            }
            cx.emit(Output::Departed);
        }
    }

    /// Handles this agent's removal by an operator: notifies the other agents through gossip and reports it in the
    /// status.
    fn removed(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        let is_revoked = host.access.as_ref().is_some_and(|table| table.authority().is_some());
        *self = Self::Removed { until: now.mono.after(if is_revoked { REVOCATION_TIMEOUT } else { GOSSIP_TIMEOUT }) };
        cx.note(Level::Error, REMOVED);
        host.gossip(now, Gossip::Leave);
        // Take a checkpoint so that the removal survives a restart, because no leader will replicate to this agent
        // again.
        cx.signal(ReplicaSignal::Checkpoint { durable: false });
    }

    pub(super) fn is_removed(&self) -> bool {
        matches!(self, Self::Removed { .. })
    }
}

/// The message for the operator of a removed agent.
pub(crate) const REMOVED: &str = "an operator has removed this agent from the cluster, which refuses its data directory; to join again, stop it and start it with a new data directory: it joins as a new node under the same name";

/// Returns whether this is the only agent that has the log or could receive it.
fn is_last_agent(host: &Host, cx: &Context) -> bool {
    let configuration = cx.raft.configuration();
    let has_others = configuration.voters.iter().chain(&configuration.learners).any(|n| *n != host.me);
    cx.in_raft(host) && !has_others && host.peers.is_empty()
}

/// Returns whether this agent is permanently out of the cluster. This can be true even if the agent's leave request was
/// never answered: once a departure is recorded in the log, a later leader completes it. An agent that no longer
/// receives the log learns of its removal from the leader's `View` message, a summary of the Raft group.
fn is_removed(host: &Host, cx: &Context) -> bool {
    // An agent that never had the log has no log id to compare.
    let is_ours = |log_id| cx.log_id.is_none_or(|ours| ours == log_id);
    let leader_says_departed = cx.view.as_ref().is_some_and(|v| v.departed && is_ours(v.log_id));
    leader_says_departed || (cx.is_out_of_group(host) && cx.state.registry.has_departed(host.me))
}

fn replicas_held(host: &Host) -> u32 {
    host.shards.held_by(host.me)
}

/// Returns whether this agent's departure waits for its replicas to move.
fn is_moving_away(host: &Host) -> bool {
    host.shards.content().retiring.contains_key(&host.me) && replicas_held(host) > 0
}

/// Returns whether this agent, whose replicas were moving away, is to keep the remaining ones.
fn is_cancelled(host: &Host) -> bool {
    let (catalog, me) = (host.shards.content(), host.me);
    !catalog.retiring.contains_key(&me) && !catalog.is_gone(me) && replicas_held(host) > 0
}

fn not_left_in_time(host: &Host, cx: &Context, tries: u32) -> Failure {
    if host.shards.content().retiring.contains_key(&host.me) {
        let what = format!("it has begun, but not all replicas of this agent have moved: {} left", replicas_held(host));
        let hint = format!(
            "keep the agent running: it leaves by itself once they have moved. Repeat the command to wait for it, or cancel it with `quorate drain --undo {}`",
            host.options.name
        );
        return Failure { code: Code::Unknown, effect: Effect::Unknown, what, hint };
    }
    let why = cx.why_no_leader(host);
    if tries == 0 {
        let hint = "the agent stays a member; repeat the command when `quorate status` shows a leader";
        return not_applied(Code::NoQuorum, format!("the removal could not be sent to a leader: {why}"), hint);
    }
    Failure {
        code: Code::NoQuorum,
        effect: Effect::Unknown,
        what: format!("the removal was not confirmed in time: {why}"),
        hint:
            "if the leader has recorded it, the agent leaves by itself as soon as that is safe; repeat the command to wait for it"
                .into(),
    }
}

/// Returns whether this agent must stay to provide a snapshot, because it has the replicated state and no remaining
/// voter does. This can happen if a voter was chosen to replace this agent and then had to reset its log.
fn is_needed_for_snapshot(host: &Host, cx: &Context, now: Now) -> bool {
    let mut voters = cx.raft.configuration().voters.iter().filter(|voter| **voter != host.me).copied();
    let was_recently_connected =
        |voter| host.peers.last_up(voter, now.mono).is_some_and(|at| now.mono.since(at) < SNAPSHOT_WAIT_TIMEOUT);
    !cx.applied.lacks_state
        && voters.clone().all(|voter| cx.awaiting_snapshot.contains(&voter))
        && voters.any(was_recently_connected)
}
