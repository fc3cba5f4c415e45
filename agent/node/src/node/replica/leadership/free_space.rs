//! Decides whether the leader must reject appends because disks are full.
//!
//! Operations that keep the group alive are never rejected: votes, heartbeats, reads and configuration changes
//! continue.

use crate::node::context::Context;
use crate::node::failures::not_applied;
use crate::node::group::Group;
use crate::node::host::Host;
use quorate_protocol::api::{Code, Failure};
use quorate_raft::{NodeId, Now};
use std::collections::BTreeSet;

/// Returns the error for appends if no quorum of disks has free space, or if the leader's disk is full and no successor
/// has space.
pub(super) fn no_space_error(host: &Host, cx: &Context, now: Now) -> Option<Failure> {
    let group = Group::new(host, cx, now);
    // A connected voter that has not answered a new leader yet counts as responsive, but only for one election timeout.
    // The limit is needed because a dead voter's connection stays open for seconds. If the leader counted that voter's
    // free space, it would accept appends that exhaust the reserved space of the other disks.
    let is_new_leader =
        cx.leading.since.is_none_or(|(_, since)| now.mono.since(since) < host.options.raft.election_timeout_max);
    let is_new = |voter: &NodeId| {
        let has_not_responded = group.status().peers.get(voter).is_some_and(|peer| peer.last_heard.is_none());
        is_new_leader && has_not_responded && host.peers.is_up(*voter)
    };
    let is_responsive = |voter: &NodeId| group.is_healthy(*voter) || is_new(voter);
    // If no quorum responds at all, disk space is not the problem.
    let lacks_space = |voters: &BTreeSet<NodeId>| {
        let responsive: Vec<&NodeId> = voters.iter().filter(|v| is_responsive(v)).collect();
        let with_space = responsive.iter().filter(|v| !group.is_full(***v)).count();
        responsive.len() > voters.len() / 2 && with_space <= voters.len() / 2
    };
    let configuration = &group.status().configuration;
    if lacks_space(&configuration.voters) || lacks_space(&configuration.outgoing) {
        let full = configuration.voters.union(&configuration.outgoing).copied().filter(|v| group.is_full(*v));
        return Some(refusal(&group, &shortages(host, cx, full.collect()), "without them there is no quorum"));
    }
    // If a successor has free space, leadership is about to move there, so appends wait instead of failing.
    let is_stuck = cx.disk.is_low() && group.successor_with_space().is_none();
    is_stuck.then(|| refusal(&group, &cx.disk.shortage(&host.options), "no other voter with free space can lead now"))
}

fn shortages(host: &Host, cx: &Context, mut full: BTreeSet<NodeId>) -> String {
    let own = full.remove(&host.me).then(|| cx.disk.shortage(&host.options));
    let others = match cx.names_of(host, &full).as_slice() {
        [] => None,
        [one] => Some(format!("the disk of {one} is nearly full")),
        many => Some(format!("the disks of {} are nearly full", many.join(" and "))),
    };
    own.into_iter().chain(others).collect::<Vec<_>>().join(", ")
}

/// Returns whether a quorum of a shard's voters is connected and has free space. An agent that has just started, or is
/// overloaded, takes seconds to respond in each of its shards.
fn is_quorum_late(group: &Group<'_>) -> bool {
    let shards = &group.host.shards;
    let Some(shard) = group.shard.as_ref().and_then(|shard| shards.content().shards.get(&shard.number)) else {
        return false;
    };
    let is_expected =
        |voter: NodeId| group.is_present(voter) && !group.is_full(voter) && !shards.has_problem(shard, voter);
    let configuration = group.raft.configuration();
    configuration.is_true_of_a_quorum(is_expected)
        && !configuration.is_true_of_a_quorum(|voter| is_expected(voter) && group.is_responsive(voter))
}

fn refusal(group: &Group<'_>, why: &str, more: &str) -> Failure {
    if is_quorum_late(group) {
        let what = format!("the shard waits for a replica with free space to respond ({why})");
        return not_applied(Code::Unavailable, what, "retry");
    }
    // A trim would delete the current values of keys.
    let remedy = match group.is_compacted() {
        true => "wait for compaction",
        false => "delete old records with `quorate log trim`",
    };
    let hint = format!(
        "the record was not appended; {remedy}, free space on that machine, or add an agent with a larger disk; the cluster then accepts appends again by itself"
    );
    not_applied(Code::NoSpace, format!("the cluster accepts no appends ({why}; {more})"), hint)
}
