//! Observes how the replicas and leaders of a topic are spread over the agents, and counts the moves.
//!
//! The integration tests and the benchmarks include this file with `#[path]`, so it uses only the public API.

use quorate_protocol::topics::{ShardInfo, TopicInfo, TopicState};

/// Returns the number of replicas that vote on the agent `name`, and the number of shards that it leads.
pub(crate) fn share_of(topic: &TopicInfo, name: &str) -> (usize, usize) {
    let held = topic.shards.iter().filter(|shard| shard.voters.iter().any(|voter| voter == name));
    (held.count(), topic.shards.iter().filter(|shard| shard.leader.as_deref() == Some(name)).count())
}

/// Returns whether no replica moves, and each shard has all its replicas working on `agents`.
pub(crate) fn is_whole(topic: &TopicInfo, agents: &[String]) -> bool {
    topic.shards.iter().all(|shard| {
        let is_complete = shard.voters.len() == topic.replicas as usize && shard.learners.is_empty();
        let is_in_place = shard.voters.iter().all(|voter| agents.contains(voter) && shard.target.contains(voter));
        shard.state == TopicState::Ready && shard.moving.is_none() && is_complete && is_in_place
    })
}

/// Returns whether the topic is whole, each shard has its preferred leader, and the shares of `agents` differ by one at
/// most.
pub(crate) fn is_even(topic: &TopicInfo, agents: &[String]) -> bool {
    let (held, led): (Vec<usize>, Vec<usize>) = agents.iter().map(|name| share_of(topic, name)).unzip();
    let is_level = |counts: &[usize]| counts.iter().all(|a| counts.iter().all(|b| a.abs_diff(*b) <= 1));
    let has_preferred_leader = |shard: &ShardInfo| shard.leader.as_ref() == shard.target.first();
    is_whole(topic, agents) && is_level(&held) && is_level(&led) && topic.shards.iter().all(has_preferred_leader)
}

/// A finished change of the voters of a shard.
pub(crate) struct Moved {
    pub(crate) shard: u32,
    pub(crate) from: Vec<String>,
    pub(crate) to: Vec<String>,
}

/// Finds the moves between successive descriptions of a topic. It misses a move that is undone between two of them.
pub(crate) struct MoveWatch {
    /// The last description of each shard in which it did not move.
    settled: Vec<ShardInfo>,
    /// The number of replicas that agents have received.
    pub(crate) replicas_moved: usize,
}

impl MoveWatch {
    pub(crate) fn new(topic: &TopicInfo) -> Self {
        Self { settled: topic.shards.clone(), replicas_moved: 0 }
    }

    /// Returns the moves that have finished since the last call.
    pub(crate) fn observe(&mut self, topic: &TopicInfo) -> Vec<Moved> {
        let missing = |of: &[String], from: &[String]| of.iter().filter(|name| !from.contains(name)).cloned().collect();
        let mut moves = Vec::new();
        for (old, new) in self.settled.iter_mut().zip(&topic.shards) {
            // An agent that has just restarted may report an older state.
            let is_current = new.leader.is_some() && new.term >= old.term && new.next >= old.next;
            if !is_current || new.moving.is_some() {
                continue;
            }
            if new.voters != old.voters {
                let (from, to): (_, Vec<String>) =
                    (missing(&old.voters, &new.voters), missing(&new.voters, &old.voters));
                self.replicas_moved += to.len();
                moves.push(Moved { shard: new.shard, from, to });
            }
            *old = new.clone();
        }
        moves
    }
}
