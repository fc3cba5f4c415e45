//! Members, their tags, and the operations that change their roles.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A cluster member, as seen by one agent. Names and tags are untrusted remote input: escape them before display.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Member {
    /// The member's name.
    pub name: String,
    /// The member's node id.
    pub id: u64,
    /// The member's advertised address.
    pub addr: String,
    /// The gossip state: `alive`, `suspect`, `leaving`, `left` or `failed`. It is `unseen` for a member of the Raft
    /// group that the responding agent has not seen since it started.
    pub state: String,
    /// The member's Raft role: `leader`, `voter`, `learner` or `none`.
    pub raft: String,
    /// The number of entries by which the member lags behind the leader. `None` unless the responding agent is the
    /// leader.
    pub lag: Option<u64>,
    /// The round-trip time from the responding agent, in milliseconds.
    pub rtt_ms: Option<f64>,
    /// The member's software version.
    pub version: String,
    /// The member's tags.
    pub tags: BTreeMap<String, String>,
    /// Whether the member is drained or being drained. Draining moves leadership and clients away, so that the member
    /// can be stopped.
    #[serde(default)]
    pub draining: bool,
    /// The role that an operator has pinned, if any: `voter` or `learner`.
    #[serde(default)]
    pub pinned: Option<String>,
}

impl Member {
    /// The tag that a light agent sets to `true`.
    pub const LIGHT_TAG: &str = "quorate.light";

    /// Returns whether the member is a light agent, which never stores a log or a shard, and never votes.
    #[must_use]
    pub fn is_light(&self) -> bool {
        self.raft == "none" && self.tags.get(Self::LIGHT_TAG).is_some_and(|value| value == "true")
    }
}

/// A change to the tags of one agent. An empty change has no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TagsChange {
    /// The tags to add or overwrite.
    pub set: BTreeMap<String, String>,
    /// The keys of the tags to delete.
    pub delete: Vec<String>,
}

impl TagsChange {
    /// Returns `true` if no tag is set or deleted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.delete.is_empty()
    }
}

/// The tags of one agent, as reported by that agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TagsOf {
    /// The agent's name.
    pub name: String,
    /// All of the agent's tags.
    pub tags: BTreeMap<String, String>,
    /// Notices for the operator who changed the tags, one sentence each.
    pub notes: Vec<String>,
}

/// An operator command that targets one agent. Repeating a command has no further effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verb {
    /// Prepares the agent for shutdown by moving leadership and clients away from it. If a standby learner is
    /// available, that learner also becomes a voter in the agent's place.
    Drain,
    /// Cancels a drain.
    Undrain,
    /// Removes the agent from the cluster permanently, whether or not it is running.
    Remove {
        /// The agent that replaces the removed one as a voter, in the same configuration change.
        replace_with: Option<String>,
    },
    /// Promotes a learner to voter and pins that role, so that the autopilot does not change it.
    Promote {
        /// Whether an even number of voters is allowed as a result.
        allow_even: bool,
    },
    /// Demotes a voter to learner and pins that role, so that the autopilot does not promote it again.
    Demote {
        /// Whether an even number of voters is allowed as a result.
        allow_even: bool,
    },
    /// Removes the role that a promotion or demotion pinned, so that the autopilot again decides whether the agent
    /// votes.
    Unpin,
}

impl Verb {
    /// Returns the operation as it is written on the command line.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Undrain => "drain --undo",
            Self::Remove { .. } => "remove",
            Self::Promote { .. } => "promote",
            Self::Demote { .. } => "demote",
            Self::Unpin => "unpin",
        }
    }
}

/// The result of an operator command: the new state of the target agent and of the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operated {
    /// The target agent's name.
    pub name: String,
    /// The target agent's node id.
    pub node: u64,
    /// The agent's Raft role after the operation: `leader`, `voter`, `learner` or `none`.
    pub raft: String,
    /// Whether the operation changed anything.
    pub changed: bool,
    /// Whether the target agent is reachable. If so, the target has also completed the steps of the operation that it
    /// must perform itself.
    pub present: bool,
    /// The successor: the agent that replaced the target as a voter, if any.
    pub heir: Option<String>,
    /// The names of the voters after the operation.
    pub voters: Vec<String>,
    /// The number of further voter failures that the cluster tolerates once the drained agents are stopped.
    pub tolerates: u32,
    /// The time from the request to its completion, in milliseconds.
    pub ms: u64,
}

/// The result of a leadership transfer. If the target was already the leader, `from` equals `to` and `ms` is zero.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transferred {
    /// The name of the leader before the transfer.
    pub from: String,
    /// The name of the new leader.
    pub to: String,
    /// The time from the old leader's decision until it learned that its successor was elected, in milliseconds.
    pub ms: u64,
}
