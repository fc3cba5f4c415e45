//! The requests that measure how long consumers have been idle, and that drop the idle ones.

use super::{CommandProtocol, NoError, Protocol, QueryProtocol};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a report that a Kafka group has members is valid. It bounds the idle time that is lost if the coordinator
/// dies together with the members.
pub const MEMBERS_LEASE: Duration = Duration::from_mins(30);

/// Reads idle times, and drops idle consumers.
#[derive(Debug)]
pub struct IdleProtocol;

impl Protocol for IdleProtocol {
    const ID: u16 = 11;
}

impl QueryProtocol for IdleProtocol {
    type Query = IdleQuery;
    /// One item for each name, which is `None` if the log does not know it.
    type Response = Vec<Option<Usage>>;
}

impl CommandProtocol for IdleProtocol {
    type Command = DropIdle;
    /// The names that have failed the check, and remain.
    type Output = Vec<String>;
    type Error = NoError;
}

/// The names whose use is requested.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum IdleQuery {
    /// Consumers of the log.
    Consumers(Vec<String>),
    /// Kafka groups, which only the main log knows.
    Groups(Vec<String>),
}

/// What one log knows about the use of a consumer or Kafka group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The time since the last use, on the lease clock. Zero while there is an owner or a member.
    pub idle_us: u64,
    /// Whether the consumer belongs to a view or holds back retention.
    pub is_protected: bool,
    /// The epoch of the consumer's fence.
    pub epoch: Option<u64>,
    /// Whether the consumer is a native client's, and not only the offset of a Kafka group.
    pub is_native: bool,
}

impl Usage {
    /// Returns whether a request to drop what has been idle for `idle_us` applies.
    pub fn is_droppable(self, idle_us: u64) -> bool {
        !self.is_protected && self.idle_us >= idle_us.max(1)
    }
}

/// Drops those of the named consumers and groups that are [droppable](Usage::is_droppable).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DropIdle {
    /// The minimum idle time.
    pub idle_us: u64,
    /// The consumers of this log.
    pub consumers: Vec<Candidate>,
    /// The Kafka groups whose keys to delete.
    pub groups: Vec<String>,
}

/// A consumer to drop, as the client has seen it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Candidate {
    /// The consumer's name.
    pub name: String,
    /// A team needs the right to read this stream, and drops the consumer only if it reads it.
    pub stream: Option<String>,
    /// Another epoch means that a new coordinator has read the position, perhaps for a member that has just joined.
    pub epoch: Option<u64>,
}

/// Lists the Kafka groups that have a key in the main log. The key can outlast the group's last offset.
#[derive(Debug)]
pub struct StoredGroupProtocol;

impl Protocol for StoredGroupProtocol {
    const ID: u16 = 14;
}

impl QueryProtocol for StoredGroupProtocol {
    /// The prefix of the names, and the name after which the page starts.
    type Query = (String, String);
    /// The names in order, each with its idle time in microseconds. Only the last page is empty.
    type Response = Vec<(String, u64)>;
}

/// Records in the main log that a Kafka group is in use. Only its coordinator sends this.
#[derive(Debug)]
pub struct GroupUseProtocol;

impl Protocol for GroupUseProtocol {
    const ID: u16 = 12;
}

impl CommandProtocol for GroupUseProtocol {
    /// The group, and whether it has members.
    type Command = (String, bool);
    type Output = ();
    type Error = NoError;
}
