//! Notices the changes in gossip that concern the holders of shards. Resting replicas would see them only a minute later.

use crate::node::context::Context;
use crate::node::group::Group;
use crate::node::host::Host;
use quorate_membership::State;
use quorate_raft::{NodeId, Now};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// What the tick of a replica reads about a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Condition {
    state: Option<State>,
    addr: Option<SocketAddr>,
    flaps: u32,
    /// Whether it sends its clients away. Known only of this agent.
    refuses_clients: [bool; 2],
}

/// The last known condition of each holder.
#[derive(Debug, Default)]
pub(super) struct HolderWatch(BTreeMap<NodeId, Condition>);

impl HolderWatch {
    /// Returns the holders whose condition has changed since the last call.
    pub(super) fn changed(&mut self, host: &Host, main: &Context, now: Now) -> Vec<NodeId> {
        let (holders, group) = (&host.shards.content().holders, Group::new(host, main, now));
        self.0.retain(|node, _| holders.contains_key(node));
        let has_changed = |node: &NodeId| {
            let is_me = *node == host.me;
            let condition = Condition {
                state: host.members.state_of(*node),
                addr: host.addr_of(*node),
                flaps: group.flap_count(*node),
                refuses_clients: [is_me && host.lifecycle.is_drained, is_me && host.lifecycle.is_leaving],
            };
            self.0.insert(*node, condition).is_some_and(|before| before != condition)
        };
        holders.keys().copied().filter(has_changed).collect()
    }
}
