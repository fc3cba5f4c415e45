//! The settings that all Kafka ports of a cluster share.

use crate::api::failure::{Code, Failure, not_applied};
use crate::duration;
use crate::limits::shown;
use crate::topics::TOPIC_SHARDS_MAX;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// What an unknown name, and a new topic with one partition, is to Kafka clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum KafkaTopics {
    /// Both are streams of the main log, which Kafka clients share with native clients.
    #[default]
    Streams,
    /// An unknown name does not exist, and every new topic has shards of its own.
    Own,
}

impl FromStr for KafkaTopics {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "streams" => Ok(Self::Streams),
            "own" => Ok(Self::Own),
            _ => Err("use `streams` or `own`".into()),
        }
    }
}

impl fmt::Display for KafkaTopics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Streams => "streams",
            Self::Own => "own",
        })
    }
}

/// The settings of `quorate kafka config`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KafkaSettings {
    /// The meaning of unknown names.
    pub topics: KafkaTopics,
    /// The partitions of a topic that is created automatically, with [`KafkaTopics::Own`]. Zero turns that off.
    pub partitions: u32,
    /// How long a group without members and commits keeps its offsets. `None` means forever.
    pub group_expiry: Option<Duration>,
}

impl Default for KafkaSettings {
    fn default() -> Self {
        Self { topics: KafkaTopics::Streams, partitions: 1, group_expiry: None }
    }
}

impl KafkaSettings {
    /// Returns whether every new topic has shards of its own.
    pub fn has_own_topics(&self) -> bool {
        self.topics == KafkaTopics::Own
    }

    /// Returns the partitions of a new topic whose request leaves their number open.
    pub fn default_partitions(&self) -> u32 {
        if self.has_own_topics() { self.partitions.max(1) } else { 1 }
    }

    /// Returns these settings with the given keys changed.
    ///
    /// # Errors
    /// Names the first invalid change, and what is valid instead.
    pub fn with(mut self, changes: &[(String, String)]) -> Result<Self, Failure> {
        for (key, value) in changes {
            self.set(key, value).map_err(|hint| {
                not_applied(
                    Code::Invalid,
                    format!("the setting {} is not valid", shown(&format!("{key}={value}"))),
                    hint,
                )
            })?;
        }
        Ok(self)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            "topics" => self.topics = value.parse()?,
            "partitions" => {
                let count = value.parse().ok().filter(|count| *count <= TOPIC_SHARDS_MAX);
                let hint = || format!("use 1 to {TOPIC_SHARDS_MAX}, or 0 to create no topics automatically");
                self.partitions = count.ok_or_else(hint)?;
            }
            "group_expiry" if value == "off" => self.group_expiry = None,
            "group_expiry" => {
                let expiry = duration::parse(value).ok().filter(|expiry| expiry.as_secs() > 0);
                self.group_expiry = Some(expiry.ok_or("use `off`, or a duration of at least a second, such as 7d")?);
            }
            _ => return Err("the settings are topics, partitions and group_expiry".into()),
        }
        Ok(())
    }

    /// Returns each key with its value, in the form that [`with`](Self::with) accepts.
    pub fn pairs(&self) -> [(&'static str, String); 3] {
        [
            ("topics", self.topics.to_string()),
            ("partitions", self.partitions.to_string()),
            ("group_expiry", self.group_expiry.map_or("off".into(), duration::written)),
        ]
    }
}
