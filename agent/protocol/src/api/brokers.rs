//! The requests that agents send to a log in their role as Kafka brokers.

use super::{LEVEL_FENCING, Protocol};
use crate::retention::Policy;

/// Broker ids are below this. librdkafka's `describe_cluster` reads the cluster id up to a zero byte, which must be
/// the first byte of the controller's id.
pub const ID_END: i32 = 1 << 24;

/// Returns the id that the log assigns to `agent` unless another agent has it. This function never changes.
#[must_use]
pub fn preferred_id(agent: &str) -> i32 {
    (xxhash_rust::xxh3::xxh3_64(agent.as_bytes()) % ID_END as u64) as i32
}

/// A command assigns ids to the named agents. A query returns the policy of a stream, even if it has no record.
#[derive(Debug)]
pub struct BrokerProtocol;

impl Protocol for BrokerProtocol {
    const ID: u16 = 8;
    const LEVEL: u32 = LEVEL_FENCING;

    type Command = Vec<String>;
    type Output = Vec<i32>;
    /// The ids, if all agents have one already. No entry is written then.
    type Error = Vec<i32>;
    type Query = String;
    type Response = Policy;
}
