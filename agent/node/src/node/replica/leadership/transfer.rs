//! Leadership transfer (Raft dissertation §3.10): another voter deliberately takes over, while appends wait for a few
//! round trips.
//!
//! A transfer takes at most an election timeout, plus the time for a few writes if disks or links are slow.

use super::backoff::HandoverDelay;
use crate::node::context::{Context, Requester, Timer, Transfer};
use crate::node::failures::{not_applied, not_leading, unknown_outcome};
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::io::{Class, Level};
use crate::node::message::{LeaderResponse, LogMessage};
use crate::node::replica::appends::notify_forwarders;
use crate::node::state_message::StateMessage;
use quorate_protocol::api::{Code, Effect, Failure};
use quorate_raft::{Input, Mono, NodeId, Now, Outcome, Reject, Ticket, mutant};
use std::time::Duration;

/// Delay before this node starts another transfer on its own after one failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The initial delay between two handovers of an unstable leader.
const UNSTABLE_DELAY: Duration = Duration::from_secs(5);
/// How long a voter that declined a leadership transfer is ranked behind the others as a successor. A typical cause is
/// a hung disk, which either recovers within this time or not at all.
const DECLINED_FOR: Duration = Duration::from_mins(1);

impl Transfer {
    fn text(self) -> &'static str {
        match self {
            Self::Requested { .. } => "an operator asked for it",
            Self::Leaving => "this agent leaves",
            Self::Stopping => "this agent stops",
            Self::Clock => "the clock of this agent differs too much from the others",
            Self::Disk => "the disk of this agent does not respond",
            Self::DiskFull => "the disk of this agent is nearly full",
            Self::Machine => "this agent no longer applies the log",
            Self::Damaged => "this agent cannot read all of its log",
            Self::Drained => "this agent is being drained",
            Self::Operator => "an operator has demoted this agent",
            Self::Flaps => "this agent has failed too often",
            Self::Upgrade => "most voters run a newer version",
            Self::Preferred => "it is the preferred leader",
            Self::SigningKey => "this agent does not have the signing key",
            Self::Moving => "this replica moves to another agent",
            Self::BrokenLink => "it reaches a voter that this agent cannot reach, or only with heavy packet loss",
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct ActiveTransfer {
    ticket: u64,
    successor: NodeId,
    since: Mono,
    why: Transfer,
    /// The requester that is waiting for the result, and its deadline.
    requester: Option<(Requester, Mono)>,
}

/// Runs the leadership transfers of this node, one at a time.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    current: Option<ActiveTransfer>,
    /// The earliest time at which this node may start another transfer on its own.
    not_before: Mono,
    /// Delays only the transfers because of instability, so that those for a faulty disk never wait for it.
    unstable: HandoverDelay,
}

impl Transfers {
    /// Handles an operator's request to transfer leadership to the agent called `name`, or to the best successor if
    /// `name` is `None`.
    pub(super) fn on_request(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (requester, deadline): (Requester, Mono),
        name: Option<&str>,
    ) {
        match requested_successor(host, cx, now, name) {
            Err(failure) => cx.respond(requester, Err(failure)),
            Ok(successor) if successor == host.me => {
                let name = host.options.name.clone();
                cx.respond(requester, Ok(LeaderResponse::Transferred { from: name.clone(), to: name, ms: 0 }));
            }
            Ok(successor) => {
                self.begin(
                    host,
                    cx,
                    now,
                    successor,
                    Transfer::Requested { named: name.is_some() },
                    Some((requester, deadline)),
                );
            }
        }
    }

    pub(super) fn begin(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        successor: NodeId,
        why: Transfer,
        requester: Option<(Requester, Mono)>,
    ) {
        if self.current.is_some() || !cx.raft.is_leader() {
            return;
        }
        let ticket = cx.token();
        let name = cx.name_of(host, successor);
        cx.note(Level::Info, format!("handing leadership over to {name}: {}", why.text()));
        self.current = Some(ActiveTransfer { ticket, successor, since: now.mono, why, requester });
        // A preferred leader that has just returned may not have had a report of the lease clock yet.
        if let Some(seed) = cx.log_seed().filter(|_| cx.shard.is_some() && cx.is_ready_leader()) {
            let message = Box::new(StateMessage::Running { us: cx.lease_clock.us() });
            cx.send_to_replica(successor, Class::Peer, LogMessage::State { seed, message });
        }
        cx.leading.is_transferring = true;
        notify_forwarders(host, cx);
        cx.raft.handle(now, Input::Transfer { ticket: Ticket(ticket), to: Some(successor) });
    }

    /// Times out a pending transfer request, and starts a transfer if this leader is unfit. `why` is the reason it is
    /// unfit, if any.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now, why: Option<Transfer>) {
        if let Some(current) = &mut self.current {
            if let Some((requester, _)) = current.requester.take_if(|(_, deadline)| *deadline <= now.mono) {
                cx.respond(requester, Err(transfer_timed_out()));
            }
            let deadline = current.requester.map(|(_, deadline)| deadline);
            return cx.timers.rearm(Timer::Transfer, deadline);
        }
        let Some(why) = why.filter(|_| cx.raft.is_leader() && now.mono >= self.not_before) else { return };
        if why == Transfer::Flaps {
            return self.yield_to_stable_voter(host, cx, now);
        }
        let successor = {
            let group = Group::new(host, cx, now);
            match why {
                // A successor with a full disk would be no better.
                Transfer::Clock | Transfer::DiskFull => group.successor_with_space(),
                _ => group.successor(),
            }
        };
        match successor {
            Some(_) if !cx.leading.transfer_turn.claim() => {}
            Some(successor) => self.begin(host, cx, now, successor, why, None),
            None if why == Transfer::Disk => step_down(cx, now),
            // No voter would be a better leader, so this one stays. `quorate status` reports the problem.
            None => self.not_before = now.mono.after(RETRY_DELAY),
        }
    }

    fn yield_to_stable_voter(&mut self, host: &Host, cx: &mut Context, now: Now) {
        if !self.unstable.is_due(now.mono) && !mutant!(UnstableLeadersTakeTurns) {
            return;
        }
        let group = Group::new(host, cx, now);
        // A successor with a broken link would hand a shard back.
        let is_better = |node: &NodeId| !group.is_flapping(*node) && group.link_down_for(*node).is_none();
        let successor = group.successor_with_space().filter(is_better);
        if let Some(successor) = successor
            && cx.leading.transfer_turn.claim()
        {
            self.unstable.record_attempt(now.mono, UNSTABLE_DELAY, cx.settings(host).flap_window());
            self.begin(host, cx, now, successor, Transfer::Flaps, None);
        }
    }

    /// Handles the outcome of a transfer. Returns `false` if `ticket` does not belong to the current one.
    /// `is_disk_behind` is whether this agent's disk is still hung.
    pub(super) fn on_outcome(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (ticket, outcome): (u64, Outcome),
        is_disk_behind: bool,
    ) -> bool {
        let Some(current) = self.current.take_if(|current| current.ticket == ticket) else { return false };
        cx.leading.is_transferring = false;
        let result = result(host, cx, now, &current, outcome);
        match &result {
            Ok(LeaderResponse::Transferred { to, ms, .. }) => {
                cx.note(Level::Info, format!("{to} leads, {ms} ms after the handover began"));
            }
            Ok(_) => {}
            Err(failure) => {
                // The optional transfers have their own back-off, and must not delay a necessary one.
                if !matches!(current.why, Transfer::Flaps | Transfer::Preferred) {
                    self.not_before = now.mono.after(RETRY_DELAY);
                }
                cx.leading.declined.retain(|_, at| now.mono.since(*at) < DECLINED_FOR);
                if matches!(outcome, Outcome::Rejected(Reject::HeirLate { asked: true })) {
                    cx.leading.declined.insert(current.successor, now.mono);
                }
                // The transfer failed, but step down anyway. A leader cannot replicate entries that it cannot read, so
                // any other voter that wins the election is a better leader.
                if current.why == Transfer::Damaged && Group::new(host, cx, now).successor().is_some() {
                    cx.raft.handle(now, Input::StepDown);
                }
                // The handover has failed for the reason that it was due, and the others can elect a leader without it.
                if current.why == Transfer::BrokenLink && Group::new(host, cx, now).is_own_network_lossy() {
                    cx.raft.handle(now, Input::StepDown);
                }
                cx.note(Level::Warn, format!("leadership was not handed over: {}", failure.what));
                if current.why == Transfer::Disk && is_disk_behind {
                    step_down(cx, now);
                }
            }
        }
        if let Some((requester, _)) = current.requester {
            cx.respond(requester, result);
        }
        cx.request_tick(now);
        true
    }
}

fn requested_successor(host: &Host, cx: &Context, now: Now, name: Option<&str>) -> Result<NodeId, Failure> {
    if !cx.raft.is_leader() {
        return Err(not_leading());
    }
    // While another transfer is in progress, reject the request without checking its target. It is not known yet which
    // agent will be the leader after that transfer.
    if cx.leading.is_transferring {
        return Err(not_applied(Code::Busy, "leadership is being handed over already", "retry"));
    }
    let group = Group::new(host, cx, now);
    let refuse = |what: String, hint: &str| Err(not_applied(Code::Refused, what, hint));
    let Some(name) = name else {
        let hint = "`quorate members` and `quorate status` show why";
        return group.successor().map_or_else(|| refuse("no other voter could lead now".into(), hint), Ok);
    };
    let Some(successor) = cx.node_named(host, name) else {
        return Err(cx.unknown_name(host, name));
    };
    if successor == host.me {
        return Ok(successor);
    }
    let shown = quorate_protocol::limits::printable(name);
    match group.leadership_blocker(successor) {
        None if group.is_full(successor) && !cx.disk.is_low() => {
            let what = format!("the disk of {shown} is full, so it could not accept appends");
            refuse(what, "free space there, or choose another voter")
        }
        None => Ok(successor),
        Some(why) => {
            let hint = "choose another voter, or give no name to let the cluster choose";
            refuse(format!("{shown} cannot lead now: it {why}"), hint)
        }
    }
}

fn result(
    host: &Host,
    cx: &Context,
    now: Now,
    current: &ActiveTransfer,
    outcome: Outcome,
) -> Result<LeaderResponse, Failure> {
    let successor = cx.name_of(host, current.successor);
    let ms = u64::try_from(now.mono.since(current.since).as_millis()).unwrap_or(u64::MAX);
    let from = host.options.name.clone();
    let winner = cx.raft.leader().filter(|leader| *leader != host.me).map(|leader| cx.name_of(host, leader));
    match (outcome, winner) {
        (Outcome::Committed { .. }, _) => Ok(LeaderResponse::Transferred { from, to: successor, ms }),
        (_, Some(to)) if current.why != (Transfer::Requested { named: true }) => {
            Ok(LeaderResponse::Transferred { from, to, ms })
        }
        (_, Some(to)) => {
            let what = format!("{to} was elected instead of {successor}");
            Err(not_applied(Code::Conflict, what, "repeat the command if it must be that agent"))
        }
        (Outcome::Rejected(Reject::HeirLate { asked: true }), None) => Err(Failure {
            code: Code::Refused,
            effect: Effect::Unknown,
            what: format!("{successor} was asked to lead, but did not within {ms} ms; {from} still leads"),
            hint: "it may still become leader: check `quorate status`, then choose another voter".into(),
        }),
        (Outcome::Rejected(Reject::HeirLate { asked: false }), None)
            if Group::new(host, cx, now).is_full(current.successor) =>
        {
            let what = format!("the disk of {successor} is full, so it cannot catch up; {from} still leads");
            Err(not_applied(Code::Refused, what, "free space there, or choose another voter"))
        }
        (Outcome::Rejected(Reject::HeirLate { asked: false }), None) => {
            let what = format!("{successor} did not catch up within {ms} ms; {from} still leads");
            Err(not_applied(Code::Refused, what, "try again when it has caught up, or choose another voter"))
        }
        (Outcome::Rejected(Reject::Transferring), None) => {
            Err(not_applied(Code::Busy, "leadership is being handed over already", "retry"))
        }
        _ => Err(not_leading()),
    }
}

/// Steps down because this leader's disk is hung, the other voters have committed entries without it, and no transfer
/// is possible. The others then elect a leader. This node is not re-elected, because it has marked itself unfit and
/// lets them campaign first.
fn step_down(cx: &mut Context, now: Now) {
    if cx.raft.is_leader() {
        cx.note(Level::Warn, "stepping down as leader: the disk of this agent does not respond");
        cx.raft.handle(now, Input::StepDown);
    }
}

fn transfer_timed_out() -> Failure {
    unknown_outcome("the handover did not finish in time", "`quorate status` shows who leads")
}
