//! What the catalog records about one shard: its log, and the agents that hold, receive or release its replicas.

use crate::machine::bootstrap::{Bootstrap, Registration};
use crate::machine::catalog_command::Readmission;
use quorate_raft::{Configuration, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// One log of a topic, or its tombstone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The id of the shard's log.
    #[serde(with = "serde_bytes")]
    pub log_id: [u8; 16],
    /// The members that the log's first entry names, with their names at that time.
    pub initial_members: BTreeMap<NodeId, String>,
    /// The agents that should hold the replicas. The first should lead.
    pub target: Vec<NodeId>,
    /// All agents that may be members of the shard's Raft group.
    pub holders: BTreeSet<NodeId>,
    /// Whether this is a tombstone. It stays until every replica is deleted.
    pub is_deleted: bool,
    /// The version of the catalog that last changed the members of the target, or zero.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub placed: u64,
    /// The members before the current move. Empty if the shard is not moving.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub previous: BTreeSet<NodeId>,
    /// The agents that are no longer members, and have yet to confirm that they have deleted their replicas.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former: BTreeSet<NodeId>,
    /// The agents that have lost a replica, and with it their votes. They get this shard again only by a rebuild.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost: BTreeSet<NodeId>,
    /// The agents whose replicas are being rebuilt. Once the shard has removed one, it has a readmission, with the
    /// version of the catalog that has granted that.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rebuilds: BTreeMap<NodeId, Option<(u64, Readmission)>>,
    /// The seeds of the logs that a recovery has replaced, or that were declined, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub superseded: Vec<u64>,
}

pub(super) fn seed(log_id: &[u8; 16]) -> u64 {
    log_id.first_chunk().map_or(0, |seed| u64::from_le_bytes(*seed))
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Shard {
    /// Returns the first eight bytes of the log id, which name the shard on disks and between agents.
    pub fn seed(&self) -> u64 {
        seed(&self.log_id)
    }

    /// Returns the payload of the log's first entry, which is the same on all initial members.
    pub(crate) fn bootstrap(&self, record_bytes_max: u64) -> Option<Bootstrap> {
        let register =
            |(node, name): (&NodeId, &String)| Registration { node: *node, name: name.clone(), epoch: 0, boot: 0 };
        let mut members = self.initial_members.iter().map(register);
        let voters = self.initial_members.keys().copied().collect();
        Some(Bootstrap {
            log_id: self.log_id,
            configuration: Configuration { voters, ..Configuration::default() },
            founder: members.next()?,
            record_bytes_max,
            others: members.collect(),
        })
    }

    /// Returns whether the remaining holders could still form a majority.
    pub(crate) fn may_have_quorum(&self) -> bool {
        let voters = if self.is_moving() { self.target.len().min(self.previous.len()) } else { self.target.len() };
        self.holders.len() * 2 > voters
    }

    pub(crate) fn is_moving(&self) -> bool {
        !self.previous.is_empty()
    }

    /// Returns the agents that the current move adds.
    pub(crate) fn newcomers(&self) -> impl Iterator<Item = NodeId> {
        self.target.iter().copied().filter(|node| self.is_moving() && !self.previous.contains(node))
    }

    /// Returns every agent whose name and condition the catalog must list for this shard.
    pub(super) fn named(&self) -> impl Iterator<Item = NodeId> {
        self.holders.iter().chain(&self.target).chain(&self.former).copied()
    }

    /// Sets the target. Other members start a move with the given `version`, and another order does not.
    pub(super) fn set_target(&mut self, target: Vec<NodeId>, version: u64) {
        let (old, new): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            (self.target.iter().copied().collect(), target.iter().copied().collect());
        self.target = target;
        if old != new {
            self.placed = version;
            self.add_holders(new);
            if !self.is_moving() {
                self.previous = old;
            }
        }
    }

    pub(super) fn add_holders(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.holders.extend(nodes);
        self.former.retain(|node| !self.holders.contains(node));
    }

    /// Ends the move. The holders outside the target must delete their replicas.
    pub(super) fn settle(&mut self) {
        self.former.extend(self.holders.iter().filter(|node| !self.target.contains(node)));
        self.holders.retain(|node| self.target.contains(node));
        self.previous.clear();
        self.rebuilds.retain(|node, readmission| readmission.is_none() || !self.target.contains(node));
    }

    /// Starts the move that removes the lost replica of `node`, if that is still a member.
    pub(super) fn begin_rebuild(&mut self, node: NodeId, version: u64) {
        let others: Vec<NodeId> = self.target.iter().copied().filter(|member| *member != node).collect();
        if !others.is_empty() && !self.is_moving() {
            self.set_target(others, version);
            self.lost.insert(node);
            self.rebuilds.insert(node, None);
        }
    }

    /// Returns the agents whose lost replicas are removed and deleted, and that await their readmission.
    pub(crate) fn removed_for_rebuild(&self) -> impl Iterator<Item = NodeId> {
        let waiting = self.rebuilds.iter().filter(|(_, readmission)| readmission.is_none()).map(|(node, _)| *node);
        waiting.filter(|node| !self.holders.contains(node) && !self.former.contains(node))
    }

    pub(super) fn readmit(&mut self, readmission: Readmission, version: u64) {
        if self.removed_for_rebuild().any(|node| node == readmission.node) {
            self.lost.remove(&readmission.node);
            self.rebuilds.insert(readmission.node, Some((version, readmission)));
        }
    }
}
