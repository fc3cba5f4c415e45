//! Explains from one agent's point of view why there is no leader, and which agents the operator should start.
//!
//! A voter counts as reachable only if this agent is connected to it. Outside the Raft group of a large cluster, an
//! agent does not dial most voters, and relies on gossip.

use crate::node::context::Context;
use crate::node::denied::Denied;
use crate::node::host::Host;
use crate::node::links::Links;
use quorate_membership::State;
use quorate_protocol::diagnosis::Cause;
use quorate_raft::{NodeId, Now};
use std::collections::BTreeSet;

/// Maximum number of voters listed by name.
const NAMED_MAX: usize = 4;

pub(super) fn leaderless(host: &Host, cx: &Context, links: &Links, now: Now) -> (Cause, String) {
    let uses_gossip = host.members.is_sparse() && !cx.in_raft(host) && !host.peers.is_empty();
    let is_up = |node: NodeId| is_reached(host, node) || (uses_gossip && host.members.is_alive(node));
    let reached = |voters: &BTreeSet<NodeId>| voters.iter().filter(|node| is_up(**node)).count();
    // In a joint configuration, pick the voter set that lacks a quorum.
    let lacking = cx.quorum_groups(host).into_iter().min_by_key(|voters| reached(voters) > voters.len() / 2);
    let voters = lacking.unwrap_or_default();
    if voters.is_empty() {
        return (Cause::NoLeader, "no leader is known yet: this agent has not received the list of voters".into());
    }
    let needed = voters.len() / 2 + 1;
    let (reachable, unreachable): (BTreeSet<NodeId>, BTreeSet<NodeId>) = voters.iter().partition(|node| is_up(**node));
    let total = voters.len();
    if reachable.len() >= needed {
        let (reachable, state) = (reachable.len(), if uses_gossip { "alive" } else { "connected" });
        let text = format!(
            "no leader, although {reachable} of {total} voters are {state}: an election may be in progress, or this agent cannot reach the leader"
        );
        return (Cause::NoLeader, text);
    }
    let rejected = stale_voters(host, links, now, &voters);
    if !rejected.is_empty() && total - rejected.len() < needed {
        let names = join_names(rejected.iter().map(|node| cx.name_of(host, *node)).collect());
        let text = format!(
            "no leader: the data directories of {names} are older than this agent remembers, and without these agents there is no quorum; if all were restored from backups, `quorate doctor` says how to continue with one of them"
        );
        return (Cause::BackupsRestored, text);
    }
    let missing: BTreeSet<NodeId> = unreachable.difference(&rejected).copied().collect();
    let how_many = needed - reachable.len();
    let which = if how_many >= missing.len() { String::new() } else { format!("any {how_many} of ") };
    // An overloaded or paused agent, which may be this one, loses its connections before gossip gives a verdict.
    let may_run =
        |node: &&NodeId| host.peers.is_up(**node) || host.members.state_of(**node).is_some_and(State::is_present);
    let running: BTreeSet<NodeId> = missing.iter().filter(may_run).copied().collect();
    let advice = if running.len() >= how_many {
        format!("{} may still run: `quorate doctor` asks them", with_addresses(host, cx, &running))
    } else {
        format!("start {which}{} with the old data directory", with_addresses(host, cx, &missing))
    };
    let text = format!(
        "no leader: {needed} of {total} voters are needed, but this agent reaches only {}; {advice}",
        reachable.len()
    );
    (Cause::QuorumDown, text)
}

/// Returns whether `node` is this agent, or is connected and not marked as failed. The second check is needed because a
/// connection stays open for a few seconds after its peer dies.
fn is_reached(host: &Host, node: NodeId) -> bool {
    let is_dead = host.members.member(node).is_some_and(|member| member.state == State::Failed);
    node == host.me || host.peers.is_up(node) && !is_dead
}

/// Returns the voters that were recently rejected because their data directory is stale or a copy.
fn stale_voters(host: &Host, links: &Links, now: Now, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let is_old = |why: &str| matches!(Denied::word_of(why), Some("stale" | "copy"));
    let recent = links.rejected_peers.recent(host, now);
    let old = recent.filter(|(node, _, _, why, _)| voters.contains(node) && is_old(why)).map(|(node, ..)| node);
    old.filter(|node| !is_reached(host, *node)).collect()
}

/// Formats nodes with their last known addresses: `n2 (last at 10.0.0.2:7373) and n3 (last at 10.0.0.3:7373)`.
fn with_addresses(host: &Host, cx: &Context, nodes: &BTreeSet<NodeId>) -> String {
    let describe = |node: &NodeId| match host.last_addr_of(*node) {
        Some(addr) => format!("{} (last at {addr})", cx.name_of(host, *node)),
        None => cx.name_of(host, *node),
    };
    let mut names: Vec<String> = nodes.iter().map(describe).collect();
    names.sort();
    join_names(names)
}

fn join_names(mut names: Vec<String>) -> String {
    if names.len() > NAMED_MAX {
        let more = names.split_off(NAMED_MAX).len();
        names.push(format!("{more} more"));
    }
    match names.split_last() {
        Some((last, before)) if !before.is_empty() => format!("{} and {last}", before.join(", ")),
        _ => names.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_voter_list_is_truncated() {
        let names = |n: usize| join_names((1..=n).map(|i| format!("n{i}")).collect());
        assert_eq!([0, 1, 2, 3].map(names), ["", "n1", "n1 and n2", "n1, n2 and n3"]);
        assert_eq!(names(6), "n1, n2, n3, n4 and 2 more");
    }
}
