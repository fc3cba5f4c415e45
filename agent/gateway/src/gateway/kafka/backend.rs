//! The interface between the Kafka port and the agent.

use crate::gateway::backend::Backend;
use crate::gateway::caller::Caller;
use quorate_client::client::{Client, Failure};

/// Something that a caller may be allowed to do.
#[derive(Clone, Copy, Debug)]
pub enum Privilege<'a> {
    /// To create, change and delete topics.
    ManageTopics,
    /// To make a deleted name a stream again.
    ReviveStreams,
    /// To read the stream with this name.
    ReadStream(&'a str),
    /// To list all consumers.
    ListConsumers,
    /// To change the position of the consumer with this name.
    MoveConsumer(&'a str),
}

/// What the Kafka port needs from the agent, in addition to what the HTTP API needs.
pub trait KafkaBackend: Backend {
    /// Fails unless `caller` has `privilege`.
    fn authorize(&self, caller: &Caller, privilege: Privilege<'_>) -> Result<(), Failure>;

    /// Returns the percentage of each bounded table that one team may fill.
    fn team_share_percent(&self) -> u8;

    /// Returns the first offset of this agent's replica of a log. Returns `None` if there is no current replica, or if
    /// stream policies may hide later records.
    fn first_offset(&self, shard: u32) -> Option<u64>;

    /// Returns the client through which callers without a token create topics, if there are such callers.
    fn anonymous_admin(&self) -> Option<Client>;
}
