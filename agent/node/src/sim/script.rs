//! The scripted requests of clients and the read patterns of consumers.
//! Each request and each consumer names a preferred agent. If that agent is down, the next running agent is used.

use serde::{Deserialize, Serialize};

/// One request of one client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Call {
    /// The earliest send time, in microseconds. The client also waits for its previous request to finish.
    pub at_us: u64,
    /// The index of the agent to send the request to.
    pub agent: usize,
    /// The request timeout, in microseconds.
    pub timeout_us: u64,
    /// The number of retries after a failure, each at the next agent.
    pub retries: u8,
    /// The type of request.
    pub what: Asked,
}

/// The type of a scripted request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub enum Asked {
    /// Appends records.
    Append {
        /// The number of records.
        count: u64,
        /// The minimum size of each record, in bytes.
        bytes: u64,
    },
    /// A linearizable read.
    Read,
    /// Waits until all records acknowledged to any client are readable.
    Await,
    /// Transfers leadership.
    Transfer {
        /// The index of the successor, or `None` for any agent.
        to: Option<usize>,
    },
}

/// A reader that consumes the log in order from the start, in batches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsumerPlan {
    /// The agent to read from first. The reader switches when that agent is down.
    pub agent: usize,
    /// The maximum size of a batch, in bytes.
    pub bytes: u64,
    /// The interval between two reads, in microseconds.
    pub every_us: u64,
}

/// The progress of a consumer.
#[derive(Debug)]
pub(super) struct Consumer {
    /// The agent that the consumer currently reads from.
    pub(super) agent: usize,
    /// The next offset to read.
    pub(super) next: u64,
}

impl Consumer {
    pub(super) fn new(plan: &ConsumerPlan) -> Self {
        Self { agent: plan.agent, next: 0 }
    }
}
