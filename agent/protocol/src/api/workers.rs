//! The requests with which the workers of a group share the shards of a topic.
//!
//! A group is a consumer of the same name in each shard. These requests only decide which worker should open it. The
//! consumer's lease and fencing token make the ownership exclusive.

use serde::{Deserialize, Serialize};

/// A request to the leader of a shard. It is idempotent and writes nothing to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerRequest {
    /// Adds a worker to a group, or renews its membership. The response is a `Directive`.
    Heartbeat {
        /// The name of the group's consumer.
        group: String,
        /// The worker's random id.
        worker: u64,
        /// The fencing token, if the worker has the consumer open.
        token: Option<u64>,
        /// The client's name if it is a team's member, and otherwise empty. The agent fills it in from the certificate.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        client: String,
    },
    /// Removes a worker from a group. The response is nil.
    Leave {
        /// The name of the group's consumer.
        group: String,
        /// The worker's random id.
        worker: u64,
    },
    /// Lists the workers that own a consumer. The response is an array of pairs: a fencing token and a worker's id.
    Owners,
}

/// What a worker should do with a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Directive {
    /// Open the consumer, or keep it open.
    Yours,
    /// The shard is assigned to the worker, but another lease is still valid. Send the next heartbeat early.
    Next,
    /// The shard is assigned to another worker.
    Wait,
    /// Finish the records in progress, and close the consumer.
    Release,
}
