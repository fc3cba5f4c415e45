//! The names by which Kafka clients know topics and streams.
//!
//! The native name of a topic is a DNS label. A topic with any other Kafka name therefore gets a
//! native name, and the catalog stores the Kafka name as its alias.

use crate::access::check_team;
use crate::api::failure::{Code, Failure, not_applied};
use crate::limits::STREAM_BYTES_MAX;
use crate::topics::check_topic_name;
use std::borrow::Cow;
use xxhash_rust::xxh3::xxh3_64;

/// The store of the Kafka port's keys and locks.
pub const STORE: &str = "kafka";
/// The number of an alias's characters that fit into a DNS label before the hash.
const STEM_BYTES_MAX: usize = 54;

/// Returns whether `name` is valid both for a Kafka topic and for a stream.
pub fn is_valid(name: &str) -> bool {
    let is_legal = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    !matches!(name, "" | "." | "..") && name.len() <= STREAM_BYTES_MAX && name.bytes().all(is_legal)
}

/// Returns whether `name` is valid in Kafka, but not as the native name of a topic.
pub fn is_alias(name: &str) -> bool {
    is_valid(name) && check_topic_name(name).is_err()
}

/// Returns the native name for an alias, and any other name unchanged. This function never changes, because every
/// member applies it to the commands in the log.
pub fn native(name: &str) -> Cow<'_, str> {
    if !is_alias(name) {
        return name.into();
    }
    let stem = name[..name.len().min(STEM_BYTES_MAX)].to_ascii_lowercase().replace(['.', '_'], "-");
    format!("{stem}-{:08x}", xxh3_64(name.as_bytes()) >> 32).trim_start_matches('-').to_owned().into()
}

/// Returns the key in [`STORE`] that exists if a Kafka client has created `stream` as a topic with one partition,
/// below feature level 12.
pub fn created_key(stream: &str) -> String {
    format!("quorate/topics/{stream}")
}

/// Returns the key in [`STORE`] that has the members of `group`.
pub fn members_key(group: &str) -> String {
    format!("quorate/groups/{group}")
}

/// Splits the name of a team's stream into the team, and the name by which its Kafka clients know the stream.
pub fn of_team(stream: &str) -> Option<(&str, &str)> {
    stream.split_once('/').filter(|(team, _)| check_team(team).is_ok())
}

/// Refuses a topic that would hide a team's `stream`. Programs would ignore the error that the topic exists.
pub fn would_hide(stream: &str) -> Failure {
    let hint = "choose another name, or hide the stream on purpose with `quorate topic create`";
    not_applied(Code::Refused, format!("the topic would hide the stream {stream}"), hint)
}
