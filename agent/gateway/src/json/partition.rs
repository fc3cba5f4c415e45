//! The partition that an export names for each record of a topic, so that a copy can keep it.
//!
//! Kafka's producers choose the partition of a key themselves, and each has its own hash function. A record's partition
//! therefore cannot be derived from the record.

use quorate_client::client::Client;
use quorate_protocol::record::{Record, kafka};
use serde::Serialize;

/// The position of a shard in its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[doc(hidden)]
pub struct Partition {
    /// It counts from 0, and is below `count`.
    #[serde(rename = "partition")]
    pub index: u32,
    #[serde(rename = "partitions")]
    pub count: u32,
}

impl Partition {
    /// Returns the partition of `log`, or `None` for the main log.
    pub fn of(log: &Client) -> Option<Self> {
        log.position_in_topic().map(|(index, count)| Self { index, count })
    }

    /// Returns the text with which an export ends the line of a record of this partition.
    pub fn line_end(self) -> String {
        format!(r#","partition":{},"partitions":{}}}"#, self.index, self.count)
    }

    /// Returns the index at which a topic of `shards` keeps `record`, which comes from this partition. A native key
    /// selects its shard by itself.
    pub fn kept_index(self, record: &Record, shards: u32) -> Option<u32> {
        (self.count == shards && record.key.is_empty()).then_some(self.index)
    }

    /// Returns why Kafka's producers may write the key of `record` elsewhere than to this partition, if they may.
    /// `origin` is the partition from which the record was exported.
    pub fn mismatch(self, record: &Record, origin: Option<Self>) -> Option<String> {
        // A topic with one partition stores Kafka's keys as native ones, and only another header shows their writer.
        let is_kafka = |name: &str| [kafka::KEY, kafka::KEY_BASE64, kafka::TIMESTAMP].contains(&name);
        let has_kafka_key = record.headers.iter().any(|(name, _)| is_kafka(name)) && record.effective_key().is_some();
        if self.count == 1 || origin == Some(self) || !has_kafka_key {
            return None;
        }
        Some(match origin {
            None => "its partition is unknown".into(),
            Some(Self { count, .. }) if count != self.count => {
                format!("the number of partitions changes from {count} to {}", self.count)
            }
            Some(Self { index, .. }) => format!("it would move from partition {index} to {}", self.index),
        })
    }
}
