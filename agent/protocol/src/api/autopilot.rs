//! Requests to the autopilot, and its reports.

use serde::{Deserialize, Serialize};

/// A request to the autopilot, which manages the set of voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AutopilotRequest {
    /// Applies the given settings and returns all settings.
    Config {
        /// The settings to change, as keys and values in their human-readable form.
        set: Vec<(String, String)>,
    },
    /// Returns what the autopilot has observed about the cluster, and the desired role of each agent.
    State,
    /// Explains why an agent has its current role.
    Explain {
        /// The name of the agent whose role is to be explained.
        name: String,
    },
}

impl AutopilotRequest {
    /// Returns `true` if the request changes a setting.
    #[must_use]
    pub fn changes(&self) -> bool {
        matches!(self, Self::Config { set } if !set.is_empty())
    }
}

/// The response to an [`AutopilotRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AutopilotResponse {
    /// The response to [`AutopilotRequest::Config`].
    Config {
        /// All settings, as keys and values in their human-readable form.
        settings: Vec<(String, String)>,
    },
    /// The response to [`AutopilotRequest::State`].
    State(AutopilotState),
    /// The response to [`AutopilotRequest::Explain`].
    Explained(AutopilotExplained),
}

/// The state of the leader's autopilot: what it has observed about the members, and its recent decisions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutopilotState {
    /// The leader's name.
    pub leader: String,
    /// The leader's Raft term.
    pub term: u64,
    /// The time since the leader was elected, in milliseconds.
    pub leads_ms: u64,
    /// The log's feature level: the cluster-wide version that determines which features and formats may be used.
    pub level: u32,
    /// The highest feature level (cluster-wide format version) that the leader supports.
    pub supports: u32,
    /// The target number of voters.
    pub voters_target: u32,
    /// The change to the Raft group that the autopilot is currently making, or the reason why it cannot make one.
    pub step: Option<String>,
    /// The known agents that the log records as members or that belong to the Raft group.
    pub members: Vec<AutopilotMember>,
    /// The most recent decisions, newest first.
    pub decisions: Vec<AutopilotDecision>,
}

/// What the autopilot has observed about one agent, and the role that it wants the agent to have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutopilotMember {
    /// The agent's name.
    pub name: String,
    /// The agent's node id.
    pub id: u64,
    /// The agent's current Raft role: `leader`, `voter`, `learner` or `none`.
    pub raft: String,
    /// Whether the agent is healthy: it is alive in gossip and connected. An agent in the Raft group must also respond
    /// to Raft messages.
    pub healthy: bool,
    /// The time for which this leader has observed the agent to be continuously healthy, in milliseconds.
    pub stable_ms: u64,
    /// The time since the agent became unreachable, in milliseconds. `None` if it is reachable.
    pub gone_ms: Option<u64>,
    /// The number of times the agent failed and recovered within the configured window.
    pub flaps: u32,
    /// The agent's zone, if its tags name one.
    pub zone: Option<String>,
    /// The agent's software version.
    pub version: String,
    /// The highest feature level (cluster-wide format version) that the agent supports. `None` if the agent is not
    /// connected.
    pub supports: Option<u32>,
    /// The agent's desired role: `voter`, `learner` or `none`.
    pub should: String,
    /// The reason for the desired role, or why the agent does not have it yet.
    pub why: String,
}

/// A decision of the autopilot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutopilotDecision {
    /// The decision's sequence number, counted since the deciding agent started.
    pub number: u64,
    /// The wall-clock time of the decision on the deciding agent, in microseconds since the Unix epoch. For display
    /// only.
    pub time_us: i64,
    /// The rule that triggered the decision.
    pub rule: String,
    /// The action that was decided.
    pub what: String,
    /// The observations on which the decision was based.
    pub inputs: String,
    /// The result of the action.
    pub outcome: String,
}

/// The autopilot's explanation of an agent's role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutopilotExplained {
    /// What the autopilot has observed about the agent, and the agent's desired role.
    pub member: AutopilotMember,
    /// The decisions about the agent that this leader remembers, newest first.
    pub decisions: Vec<AutopilotDecision>,
}
