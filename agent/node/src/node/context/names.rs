//! Looks up the names and addresses of nodes in the best available source.

use super::Context;
use crate::node::failures::not_applied;
use crate::node::host::{Host, MemberId};
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::limits::printable;
use quorate_protocol::spelling::nearest;
use quorate_raft::NodeId;
use std::collections::BTreeSet;

impl Context {
    /// Returns the name of a node, escaped for printing, or else its id.
    pub(crate) fn name_of(&self, host: &Host, node: NodeId) -> String {
        self.known_name(host, node).unwrap_or_else(|| node.to_string())
    }

    /// Returns the name of a node, escaped for printing, if any source has it.
    pub(crate) fn known_name(&self, host: &Host, node: NodeId) -> Option<String> {
        if node == host.me {
            return Some(host.options.name.clone());
        }
        let gossip = host.members.member(node).map(|m| String::from(m.name)).filter(|n| !n.is_empty());
        let registered = || self.state.registry.node(node).map(|r| r.name.clone());
        let connected = || host.peers.get(node).map(|p| p.name.clone());
        let before = || host.last_known.name(node).map(str::to_owned);
        gossip.or_else(registered).or_else(connected).or_else(before).map(|name| printable(&name))
    }

    /// Returns the names of several nodes, in the order given.
    pub(crate) fn names_of<'a>(&self, host: &Host, nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<String> {
        nodes.into_iter().map(|node| self.name_of(host, *node)).collect()
    }

    /// Resolves a member name to a node id. Several nodes (data directories) may have used the same name. The order of
    /// preference is: the node that holds the name in the member registry, a gossip member that has not failed or left,
    /// and the most recent gossip member.
    pub(crate) fn node_named(&self, host: &Host, name: &str) -> Option<NodeId> {
        if name == host.options.name {
            return Some(host.me);
        }
        let named = || host.members.members().filter(|m| m.name == name);
        let held = self.state.registry.holder(name).map(|r| r.node);
        let here = || named().find(|m| m.state.is_present()).map(|m| m.id());
        held.or_else(here).or_else(|| named().max_by_key(|m| m.since).map(|m| m.id()))
    }

    /// Builds the failure for an unknown agent name. The hint suggests the closest known name.
    pub(crate) fn unknown_name(&self, host: &Host, name: &str) -> Failure {
        let gossip: Vec<_> = host.members.members().map(|m| m.name).collect();
        let names: BTreeSet<&str> = (gossip.iter().map(|name| name.as_str()))
            .chain(self.state.registry.nodes().map(|r| r.name.as_str()))
            .chain([host.options.name.as_str()])
            .collect();
        let hint = match nearest(name, names) {
            Some(near) => format!("did you mean {}? `quorate members` lists all", printable(near)),
            None => "list all with `quorate members`".to_owned(),
        };
        not_applied(Code::NotFound, format!("no agent {} is known", printable(name)), hint)
    }
}
