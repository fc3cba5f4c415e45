//! The members that gossip lists, by their [`NodeId`].

use quorate_membership::{Member, Membership, State};
use quorate_raft::NodeId;
use std::ops::{Deref, DerefMut};

/// Converts an id that the gossip core has reported. The core is independent of Raft, so its ids are integers.
pub(crate) fn gossiped_id(node: u64) -> NodeId {
    NodeId::new(node).expect("the gossip core rejects the id zero")
}

/// The gossip core, with typed ids in the methods that take or return one.
#[derive(Debug)]
pub(crate) struct Members(pub(crate) Membership);

impl Members {
    pub(crate) fn member(&self, node: NodeId) -> Option<Member> {
        self.0.member(node.get())
    }

    pub(crate) fn state_of(&self, node: NodeId) -> Option<State> {
        self.0.state_of(node.get())
    }

    /// Returns whether `node` is alive, suspect or leaving.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.0.is_alive(node.get())
    }

    /// Returns whether `node` is one of the [neighbours](Self::neighbours).
    pub(crate) fn is_neighbour(&self, node: NodeId) -> bool {
        self.0.neighbours().contains(&node.get())
    }

    /// Returns the members to which this agent stays connected in a large cluster.
    pub(crate) fn neighbours(&self) -> impl Iterator<Item = NodeId> {
        self.0.neighbours().iter().copied().map(gossiped_id)
    }
}

impl Deref for Members {
    type Target = Membership;

    fn deref(&self) -> &Membership {
        &self.0
    }
}

impl DerefMut for Members {
    fn deref_mut(&mut self) -> &mut Membership {
        &mut self.0
    }
}

/// Gives the typed id of a member.
pub(crate) trait MemberId {
    fn id(&self) -> NodeId;
}

impl MemberId for Member {
    fn id(&self) -> NodeId {
        gossiped_id(self.node)
    }
}
