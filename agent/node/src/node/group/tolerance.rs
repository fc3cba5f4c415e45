//! Checks whether the Raft group would keep its quorum if a given voter and all drained voters were stopped. An
//! operator drains a voter to prepare it for maintenance.

use super::Group;
use super::links::MissingLinks;
use quorate_protocol::quorum;
use quorate_raft::{NodeId, mutant};
use std::collections::BTreeSet;

/// The reason why the remaining voters would not form a quorum.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum QuorumShortfall {
    /// Enough voters remain, but some must catch up or connect first. The text is worded to follow "waiting for", as in "n2 to
    /// answer".
    Wait(String),
    /// Too few voters would remain. Contains a description and a suggested fix.
    Refused { what: String, hint: String },
}

impl Group<'_> {
    /// Returns the number of further voter failures that the group tolerates once the drained voters are stopped.
    pub(crate) fn failures_tolerated(&self) -> u32 {
        let voters = &self.status().configuration.voters;
        let stays = |v: &&NodeId| self.is_operational(**v) && !self.state.registry.is_draining(**v);
        let working: Vec<NodeId> = voters.iter().filter(stays).copied().collect();
        quorum::tolerated(voters.len(), &working, &self.down_links().broken).unwrap_or(0)
    }

    /// Refuses the operation `what` if the links that it needs are broken, and otherwise waits for them.
    pub(crate) fn link_shortfall(&self, missing: &MissingLinks, what: &str) -> QuorumShortfall {
        let pairs = missing.links.iter().map(|link| self.name_link(*link)).collect::<Vec<_>>().join(", and ");
        if !missing.are_broken {
            return QuorumShortfall::Wait(format!("{pairs} to connect to each other"));
        }
        QuorumShortfall::Refused {
            what: format!("{what}: {pairs} cannot reach each other"),
            hint: "allow UDP between them first; `quorate doctor` shows the addresses".into(),
        }
    }

    /// Returns whether the voter `node` counts towards fault tolerance. A voter with a full disk cannot acknowledge
    /// entries, and one that still needs a snapshot cannot serve requests.
    fn is_operational(&self, node: NodeId) -> bool {
        self.is_healthy(node) && !self.is_full(node) && self.has_state(node)
    }

    /// Checks whether `voters` would keep a quorum if the node `without` were stopped, and returns the reason if not.
    /// `what` describes the operation and prefixes the error message.
    pub(crate) fn quorum_shortfall(
        &self,
        voters: &BTreeSet<NodeId>,
        without: NodeId,
        what: &str,
    ) -> Option<QuorumShortfall> {
        let registry = &self.state.registry;
        let stays = |v: &&NodeId| **v != without && !registry.is_draining(**v);
        // A voter with a full disk cannot acknowledge entries.
        let is_usable = |v: &&NodeId| self.is_operational(**v);
        let is_up_to_date = |v: &&NodeId| is_usable(v) && (self.is_caught_up(**v) || mutant!(LaggardCounts));
        let need = voters.len() / 2 + 1;
        if voters.iter().filter(stays).filter(is_up_to_date).count() >= need {
            let remaining: Vec<NodeId> = voters.iter().filter(stays).filter(is_usable).copied().collect();
            let missing = self.down_links().missing(voters.len(), &remaining, self.host.me)?;
            return Some(self.link_shortfall(&missing, what));
        }
        let usable = voters.iter().filter(stays).filter(is_usable).count();
        if usable >= need {
            let late = voters.iter().filter(stays).find(|v| !is_up_to_date(v)).copied();
            return Some(QuorumShortfall::Wait(self.describe_lag(late.unwrap_or(without))));
        }
        let others = || voters.iter().filter(|v| **v != without);
        let silent = self.names_of(others().filter(|v| !self.is_healthy(**v)));
        let full = self.names_of(others().filter(|v| self.is_healthy(**v) && !is_usable(v)));
        let drained = self.names_of(others().filter(|v| registry.is_draining(**v)));
        let mut remedies: Vec<String> = Vec::new();
        if !silent.is_empty() {
            let them = silent.join(" and ");
            remedies.push(format!("start {them} again, or remove {them} first"));
        }
        let listed = self.names_of(others().filter(|v| !self.is_healthy(**v) && self.is_present(**v)));
        if !listed.is_empty() {
            remedies.push(format!("allow UDP between the leader and {}, which may still run", listed.join(" and ")));
        }
        if !full.is_empty() {
            remedies.push(format!("free space on the disk of {}", full.join(" and ")));
        }
        remedies.extend(drained.iter().map(|name| format!("`quorate drain --undo {name}` first")));
        if remedies.is_empty() {
            remedies.push("add an agent first, and wait until it has caught up".into());
        }
        let silent = describe_nodes(&silent, "does not answer", "do not answer");
        let full = describe_nodes(&full, "has a full disk", "have full disks");
        let drained = describe_nodes(&drained, "is drained", "are drained");
        let total = voters.len();
        let why = format!("{usable} of {total} voters would be left, but {need} are needed{silent}{full}{drained}");
        Some(QuorumShortfall::Refused { what: format!("{what}: {why}"), hint: remedies.join("; or ") })
    }
}

fn describe_nodes(nodes: &[String], singular: &str, plural: &str) -> String {
    match nodes {
        [] => String::new(),
        [node] => format!("; {node} {singular}"),
        nodes => format!("; {} {plural}", nodes.join(" and ")),
    }
}
