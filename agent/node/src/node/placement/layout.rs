//! The input and output of the placement rules. Agents, zones, topics and shards are referred to by index.

use quorate_raft::NodeId;

/// An agent receives at most this many replicas at a time, with at most this total size. A larger replica moves alone.
pub(super) const BATCH_REPLICAS: u32 = 32;
pub(super) const BATCH_MIB: u32 = 256;

/// The agents and the shards of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) agents: Vec<Agent>,
    /// The shards of one topic are adjacent.
    pub(super) shards: Vec<Shard>,
    /// Whether new agents are about to become available, so that balancing should wait.
    pub(super) awaits_agents: bool,
}

/// Whether an agent takes replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Availability {
    #[default]
    Now,
    /// It is new, not stable yet, or down for less than `replace_after`.
    Soon,
    /// It runs, but has failed too often. It takes only the replicas that must move and have no other destination.
    Unstable,
    /// It keeps its replicas but takes none: it is drained or dead, or a move to it has stalled.
    No,
    /// Its replicas must move before it departs.
    Retiring,
    /// It has departed, or another data directory has taken its name.
    Gone,
}

impl Availability {
    /// Returns whether the agent takes a replica that must move, now or soon.
    pub(super) fn is_expected(self) -> bool {
        matches!(self, Self::Now | Self::Soon | Self::Unstable)
    }
}

/// An agent that holds replicas or could take some.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Agent {
    pub(super) node: NodeId,
    pub(super) zone: Option<usize>,
    pub(super) availability: Availability,
    /// The number of replicas that it has, including those that are arriving or leaving.
    pub(super) held: u32,
    pub(super) replicas_max: u32,
    /// Its free disk space, in MiB.
    pub(super) space: u32,
}

/// A shard that is not deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Shard {
    pub(super) number: u32,
    pub(super) topic: usize,
    /// The number of replicas that it should have.
    pub(super) replicas: usize,
    /// The size of a replica, in MiB.
    pub(super) size: u32,
    pub(super) target: Vec<usize>,
    /// The members before the current move. Empty if the shard is not moving.
    pub(super) previous: Vec<usize>,
    /// Whether it has a leader. Without one, its members cannot change.
    pub(super) is_led: bool,
    /// The members that do not help to commit now, or are drained and may stop at any time.
    pub(super) impaired: Vec<usize>,
    /// The impaired members whose only fault is a full disk. They still take part in a move.
    pub(super) full: Vec<usize>,
    /// The members of the target that must be replaced: dead, gone, lost, or unable to finish a move.
    pub(super) failed: Vec<usize>,
    /// The members of the target that are no voters, and have not caught up.
    pub(super) lagging: Vec<usize>,
    /// The agents that have lost a replica of this shard.
    pub(super) lost: Vec<usize>,
    /// The agents that are still deleting a replica of this shard.
    pub(super) former: Vec<usize>,
}

impl Shard {
    pub(super) fn is_moving(&self) -> bool {
        !self.previous.is_empty()
    }

    /// Returns whether the current move adds `agent`.
    pub(super) fn is_newcomer(&self, agent: usize) -> bool {
        self.is_moving() && self.target.contains(&agent) && !self.previous.contains(&agent)
    }
}

/// A new target for a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) shard: usize,
    pub(super) target: Vec<usize>,
    pub(super) reason: Reason,
}

/// The rule that has chosen a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Replace,
    Retire,
    Cancel,
    Limit,
    Fill,
    Spread,
    Lead,
}

/// Counts replicas or leaderships for each agent, by topic and in all.
#[derive(Clone, Debug)]
pub(super) struct Counts {
    by_topic: Vec<Vec<i32>>,
    total: Vec<i32>,
}

impl Counts {
    /// Counts the first `members` agents of each target.
    pub(super) fn new(layout: &Layout, members: usize) -> Self {
        let (total, topics) = (vec![0; layout.agents.len()], layout.shards.last().map_or(0, |shard| shard.topic + 1));
        let mut counts = Self { by_topic: vec![total.clone(); topics], total };
        for shard in &layout.shards {
            shard.target.iter().take(members).for_each(|agent| counts.add(shard.topic, *agent, 1));
        }
        counts
    }

    pub(super) fn add(&mut self, topic: usize, agent: usize, count: i32) {
        self.by_topic[topic][agent] += count;
        self.total[agent] += count;
    }

    pub(super) fn in_topic(&self, topic: usize, agent: usize) -> i32 {
        self.by_topic[topic][agent]
    }

    pub(super) fn total(&self, agent: usize) -> i32 {
        self.total[agent]
    }
}
