//! Steps that several rules share, above all the one that discards a data directory.
//!
//! A step that discards data names its machine, because the operator may have run `doctor` on any other one. It is given
//! only if the records are known to be elsewhere.

use super::Finding;
use super::case::CaseView;
use super::humanize::path;

/// The step for agents that run, but do not answer each other in time.
pub(super) const CHECK_LOAD: &str =
    "if it lasts, check the load of the machines with `vmstat 1`, and the network with `quorate reachability`";

/// A data directory that its agent can no longer use.
pub(super) struct Directory<'a> {
    /// The name of the agent, with its address if two agents have that name.
    pub(super) agent: &'a str,
    /// The path, or an empty string if it is unknown.
    pub(super) data: &'a str,
    /// The node, unless the cluster rejects this directory and so cannot be counting on its vote.
    pub(super) node: Option<u64>,
}

/// Adds the step that replaces `directory` if `condition` holds, provided that the cluster works without it. Otherwise
/// adds the advice to keep it. `condition` is the start of the sentence, such as "if it stops again, ", or empty.
pub(super) fn replace_if_safe(
    view: &CaseView<'_>,
    finding: Finding,
    condition: &str,
    directory: &Directory<'_>,
) -> Finding {
    let Directory { agent, data, node } = *directory;
    if has_quorum_without(view, node) {
        return finding.discards(agent, format!("{condition}{}", join_as_new_node(view, agent, data)));
    }
    finding.next(format!(
        "keep the data directory of {agent}: no quorum is known to work without it, so it may have the only copy of some records; if other voters are down, start them and ask again"
    ))
}

/// Returns the step with which `agent` sets its data directory aside, and joins again.
pub(super) fn join_as_new_node(view: &CaseView<'_>, agent: &str, data: &str) -> String {
    let token = match view.has_own_authority {
        true => " and its cluster token, or else a token from `quorate token create agent` and its earlier flags",
        false => "",
    };
    let data = path(data);
    format!(
        "on the machine of {agent}: stop the agent, `mv {data} {data}.old`, and start it with --join{token}; it joins as a new node"
    )
}

/// Returns whether the log has a leader that reaches a majority of the voters without `node`.
fn has_quorum_without(view: &CaseView<'_>, node: Option<u64>) -> bool {
    let Some((reporter, leader)) = view.known_leader() else { return false };
    let Some(node) = node else { return true };
    let reporter = view.facts_of(leader).unwrap_or(reporter);
    let is_reached = |voter: u64| {
        let works = reporter.members.iter().any(|m| m.node == voter && m.connected && m.unheard_ms.is_none());
        (voter == reporter.node || works) && view.facts_of(voter).is_none_or(|it| it.raft.halted.is_none())
    };
    let voters = &reporter.raft.voters;
    voters.iter().filter(|voter| **voter != node && is_reached(**voter)).count() > voters.len() / 2
}

/// Names the agent of the inspected data directory.
pub(super) fn local_agent(view: &CaseView<'_>) -> String {
    format!("{} (this machine)", view.name().as_deref().unwrap_or("the agent"))
}

/// Returns the command that starts an agent of this cluster again.
pub(super) fn start_command(view: &CaseView<'_>) -> &'static str {
    if view.has_own_authority { "quorate agent --data DIR" } else { "quorate agent --data DIR --certs DIR" }
}
