//! Queries about the Raft group: which members are healthy, which could vote or lead, and whose loss the group would
//! tolerate. The autopilot, operator commands and leadership transfers all use them.
//!
//! Nothing here changes state. A `Group` combines the node's context at one instant with the status of the Raft core,
//! which is most complete on the leader.

mod candidates;
mod health;
mod links;
mod removal;
mod reserves;
mod role_changes;
mod stability;
mod successors;
mod tolerance;
mod versions;

pub(crate) use candidates::Vacancy;
pub(crate) use links::BROKEN_AFTER;
pub(crate) use removal::Members;
pub(crate) use role_changes::VoterChange;
pub(crate) use tolerance::QuorumShortfall;

pub(crate) use reserves::Fit;

use super::context::Context;
use crate::node::host::Host;
use crate::node::light;
use quorate_raft::{NodeId, Now, Status, mutant};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::ops::Deref;

/// A read-only view of the Raft group at one instant. It dereferences to the node's `Context`.
pub(crate) struct Group<'a> {
    pub(crate) host: &'a Host,
    context: &'a Context,
    pub(crate) now: Now,
    /// The Raft status, copied lazily because most ticks do not need it.
    status: OnceCell<Status>,
}

impl<'a> Group<'a> {
    pub(crate) fn new(host: &'a Host, context: &'a Context, now: Now) -> Self {
        Self { host, context, now, status: OnceCell::new() }
    }

    pub(crate) fn status(&self) -> &Status {
        self.status.get_or_init(|| self.context.raft.status())
    }

    /// Returns the printable name of a node.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        self.context.name_of(self.host, node)
    }

    /// Returns the printable names of several nodes, in the same order.
    pub(crate) fn names_of<'n>(&self, nodes: impl IntoIterator<Item = &'n NodeId>) -> Vec<String> {
        self.context.names_of(self.host, nodes)
    }

    pub(crate) fn is_light(&self, node: NodeId) -> bool {
        light::is_light(self.host, self.context, node)
    }

    /// Returns the registered agents that may store the main log or a shard, ordered by node id.
    pub(crate) fn storing_agents(&self) -> impl Iterator<Item = NodeId> {
        self.state.registry.nodes().map(|it| it.node).filter(|node| !self.is_light(*node) || mutant!(LightAgentChosen))
    }

    /// Returns a view of the group as it would be without `nodes`.
    pub(crate) fn after_leaving(&self, nodes: &BTreeSet<NodeId>) -> Group<'a> {
        let mut status = self.status().clone();
        status.configuration.voters.retain(|node| !nodes.contains(node));
        status.configuration.learners.retain(|node| !nodes.contains(node));
        Group { host: self.host, context: self.context, now: self.now, status: status.into() }
    }
}

impl Deref for Group<'_> {
    type Target = Context;

    fn deref(&self) -> &Context {
        self.context
    }
}
