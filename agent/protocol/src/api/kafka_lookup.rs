//! The queries for what names mean to Kafka clients.

use super::{Protocol, QueryProtocol};
use crate::kafka_config::KafkaConfig;
use crate::kafka_settings::KafkaSettings;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long after sending a lookup an agent may use its result. A change is answered only after this time.
pub const LOOKUP_TTL: Duration = Duration::from_secs(1);
/// The number of names that fit into a query or a response.
pub const NAMES_MAX: usize = 200;

/// Looks names up for the client that sends the query.
#[derive(Debug)]
pub struct LookupProtocol;

impl Protocol for LookupProtocol {
    const ID: u16 = 15;
}

impl QueryProtocol for LookupProtocol {
    type Query = Vec<String>;
    type Response = Lookup;
}

/// The response to a lookup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Lookup {
    /// Changes whenever a name may have ceased to mean its stream. A leader of 0.1.5 sends `None` for a
    /// moment after it has created its log.
    pub version: Option<u64>,
    /// The cluster's settings.
    pub settings: KafkaSettings,
    /// One item for each name.
    pub meanings: Vec<Meaning>,
}

/// What a name means to a Kafka client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Meaning {
    /// A topic with shards.
    Topic {
        /// Rises with each deletion of the name. Zero if there was none.
        incarnation: u64,
    },
    /// A stream of the main log.
    Stream(StreamView),
    /// Nothing, and the name cannot be created yet.
    Deleting,
    /// Nothing.
    Absent,
}

impl Meaning {
    /// Returns whether the name can be created.
    pub fn is_free(self) -> bool {
        matches!(self, Self::Absent | Self::Stream(StreamView { is_implicit: true, .. }))
    }
}

/// The part of a stream that Kafka clients see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamView {
    /// Rises with each deletion of the name. Zero if there was none.
    pub incarnation: u64,
    /// The offset at which the partition begins. Earlier records belong to a deleted topic.
    pub start: u64,
    /// Whether the name has meant a topic with shards, whose consumers may come with offsets of another log.
    pub follows_shards: bool,
    /// Whether the stream was neither created nor written. A topic can still take its name.
    pub is_implicit: bool,
    /// The stream's `max.message.bytes`, if a client has set that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch_bytes_max: Option<u32>,
}

/// Lists the streams that Kafka clients have created from feature level 12 on.
#[derive(Debug)]
pub struct CreatedStreamProtocol;

impl Protocol for CreatedStreamProtocol {
    const ID: u16 = 16;
}

impl QueryProtocol for CreatedStreamProtocol {
    /// The name after which the page starts.
    type Query = String;
    /// Up to [`NAMES_MAX`] names, in order.
    type Response = Vec<String>;
}

/// Reads the settings that Kafka clients have set for a stream.
#[derive(Debug)]
pub struct StreamConfigProtocol;

impl Protocol for StreamConfigProtocol {
    const ID: u16 = 19;
}

impl QueryProtocol for StreamConfigProtocol {
    /// The name of the stream.
    type Query = String;
    type Response = KafkaConfig;
}
