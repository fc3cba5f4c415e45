//! Validates an operator's promotions and demotions. These commands pin an agent as a voter or learner, and the
//! autopilot respects the pin until the operator removes it.
//!
//! The number of voters becomes even only if the operator allows it, and a majority of the voters must always be
//! responsive.

use super::{light_has_no_role, not_admitted};
use crate::machine::registry::{Command, PinnedRole};
use crate::node::group::Group;
use crate::node::message::LeaderResponse;
use crate::node::queue::Verdict;
use quorate_protocol::limits::printable;
use quorate_raft::{NodeId, mutant};
use std::collections::BTreeSet;

pub(in super::super) fn promote(
    group: &Group<'_>,
    (name, node): (&str, NodeId),
    allow_even: bool,
    done: impl FnOnce() -> LeaderResponse,
) -> Verdict {
    let configuration = &group.status().configuration;
    if !configuration.is_member(node) {
        return not_in_group(group, name, node);
    }
    let name = printable(name);
    let votes = configuration.voters.contains(&node);
    let pinned = group.state.registry.pinned(node);
    let is_pinned = matches!(pinned, Some(PinnedRole::Voter { .. }));
    if is_pinned && votes {
        return Verdict::done_if(group.status().configuration_committed, done, "its vote to be committed");
    }
    let role = PinnedRole::Voter { even: allow_even || mutant!(PromotesToEven) };
    let pin =
        Verdict::Write(Command::Pin { node, seat: Some(role) }, format!("promoting {name}, as an operator asked"));
    if votes {
        return pin;
    }
    if group.state.registry.is_draining(node) {
        return Verdict::refused(format!("{name} is drained"), format!("`quorate drain --undo {name}` first"));
    }
    let count = configuration.voters.len() + 1;
    if count > group.host.options.voters_target {
        let what =
            format!("the cluster already has {} voters, as many as `voters_target` allows", configuration.voters.len());
        return Verdict::refused(what, "demote or remove another voter first, or raise `voters_target`");
    }
    if count.is_multiple_of(2) && !allow_even && !mutant!(PromotesToEven) {
        let what = format!(
            "{count} voters tolerate no more failures than {}, and each append has to wait for one voter more",
            count - 1
        );
        let has_another = group.standbys().iter().any(|standby| *standby != node);
        let hint = if has_another && count < group.host.options.voters_target {
            "the autopilot promotes two agents at a time by itself; to allow an even number, use --allow-even"
        } else {
            "add another agent, then both are promoted together; to allow an even number, use --allow-even"
        };
        return Verdict::refused(what, hint);
    }
    if !group.is_caught_up(node) {
        return Verdict::Wait(group.describe_lag(node));
    }
    if is_pinned && is_written(pinned, allow_even) {
        return Verdict::wait("its vote");
    }
    let voters: BTreeSet<NodeId> = configuration.voters.iter().copied().chain([node]).collect();
    if !group.is_healthy_majority(&voters) {
        let what = format!("a majority of the {count} voters would be unreachable");
        return Verdict::refused(what, "start the others first; `quorate members` shows which");
    }
    pin
}

pub(in super::super) fn demote(
    group: &Group<'_>,
    (name, node): (&str, NodeId),
    allow_even: bool,
    has_transferred: bool,
    done: impl FnOnce() -> LeaderResponse,
) -> Verdict {
    let configuration = &group.status().configuration;
    if !configuration.is_member(node) {
        return not_in_group(group, name, node);
    }
    let name = printable(name);
    let votes = configuration.voters.contains(&node);
    let pinned = group.state.registry.pinned(node);
    let is_pinned = matches!(pinned, Some(PinnedRole::Learner { .. }));
    if is_pinned && !votes {
        return Verdict::done_if(group.status().configuration_committed, done, "that to be committed");
    }
    let role = PinnedRole::Learner { even: allow_even || mutant!(DemotesToEven) };
    let why = format!("demoting {name}, as an operator asked");
    let pin = Verdict::Write(Command::Pin { node, seat: Some(role) }, why);
    if !votes {
        return pin;
    }
    let count = configuration.voters.len();
    let standby = group.standby_for(node);
    if count == 1 && standby.is_none() {
        let what = format!("{name} is the last voter");
        return Verdict::refused(what, "add an agent first, and wait until it has caught up");
    }
    if is_pinned && is_written(pinned, allow_even) {
        return Verdict::wait("its vote to be removed");
    }
    if standby.is_none() && count % 2 == 1 && !allow_even && !mutant!(DemotesToEven) {
        let (tolerated, then) = ((count - 1) / 2, (count - 2) / 2);
        let what = format!(
            "{} voters would be left, which tolerate {} instead of {tolerated}, and no learner could replace it",
            count - 1,
            if then == 1 { "1 failure".into() } else { format!("{then} failures") }
        );
        return Verdict::refused(what, "add an agent first; to allow an even number, use --allow-even");
    }
    if !mutant!(DemotesTheQuorum) {
        let rest = configuration.voters.iter().copied().filter(|v| *v != node);
        let rest: BTreeSet<NodeId> = rest.chain(standby).collect();
        let what = format!("the cluster would not be safe without the vote of {name}");
        if let Some(short) = group.quorum_shortfall(&rest, node, &what) {
            return short.into();
        }
    }
    if node == group.host.me && !has_transferred && group.successor().is_some() {
        return Verdict::TransferFirst;
    }
    pin
}

pub(in super::super) fn unpin(
    group: &Group<'_>,
    (name, node): (&str, NodeId),
    done: impl FnOnce() -> LeaderResponse,
) -> Verdict {
    if group.state.registry.pinned(node).is_none() {
        return Verdict::Done(done());
    }
    let why = format!("the autopilot decides again whether {} votes", printable(name));
    Verdict::Write(Command::Pin { node, seat: None }, why)
}

fn not_in_group(group: &Group<'_>, name: &str, node: NodeId) -> Verdict {
    if group.is_light(node) {
        return light_has_no_role(name);
    }
    if group.state.registry.node(node).is_none() {
        return not_admitted(group, name, node);
    }
    let what = format!("{} has no copy of the log: it is neither voter nor learner", printable(name));
    let hint = "wait until it has joined; if the cluster is full, remove another agent";
    Verdict::refused(what, hint)
}

/// Returns whether the member registry already stores a pin (a role fixed by an operator) that satisfies this request.
/// The stored pin is insufficient if it forbids an even number of voters and the request allows one. The pin must then
/// be written again.
fn is_written(pinned: Option<PinnedRole>, allow_even: bool) -> bool {
    match pinned {
        Some(PinnedRole::Voter { even } | PinnedRole::Learner { even }) => even || !allow_even,
        None => false,
    }
}
