//! Stores a group's members and its index of offsets for its next coordinator, in the key `quorate/groups/GROUP`. No team can write the key,
//! but it counts towards the share of the group's team.
//!
//! The value is a [`Value`] as MessagePack with field names. Any other value means that the members are unknown.

use super::offset_index::Partitions;
use super::shares::Priority;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quorate_client::client::{Class, Client, ClientError, Code, Lock};
pub(super) use quorate_protocol::kafka_names::STORE;
use quorate_protocol::kafka_names::members_key;
use quorate_protocol::kv::{Compare, binary};
use quorate_protocol::limits::shown;
use quorate_protocol::{codec, log};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The version of [`Value`]. An optional field needs no new one.
const VERSION: u32 = 1;
/// How long members are stored without a coordinator. A coordinator writes them again after half of it.
const TTL: Duration = Duration::from_hours(24);
/// How long an empty group with offsets is stored, so that a monthly job starts without a grace period.
const EMPTY_TTL: Duration = Duration::from_hours(70 * 24);
/// How long the shards may take to report offsets. One that cannot answer must not delay the groups of the others.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of shards that are searched at a time.
pub(super) const SEARCHES_MAX: usize = 32;

/// What a coordinator passes on to its successor.
pub(super) enum Stored {
    /// The group has neither members nor offsets.
    Unused,
    /// Members of an earlier coordinator may still own partitions.
    Unknown,
    Known(Snapshot),
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Snapshot {
    pub(super) generation: i32,
    pub(super) leader: String,
    pub(super) is_rebalancing: bool,
    pub(super) members: Vec<StoredMember>,
    /// All partitions with shards in which the group may have offsets, if they are known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) offset_index: Option<Partitions>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StoredMember {
    pub(super) id: String,
    pub(super) owner: String,
    pub(super) instance: Option<String>,
    /// The client's id and host. The stored format has them as a pair.
    #[serde(default)]
    pub(super) client: (String, String),
    pub(super) session_timeout_ms: i32,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) protocol_type: String,
    pub(super) protocols: Vec<String>,
    #[serde(with = "binary")]
    pub(super) assignment: Bytes,
    /// The subscription for the group's assignor, unless it is unknown. A member sends all again in each rebalance.
    #[serde(with = "binary", default, skip_serializing_if = "Bytes::is_empty")]
    pub(super) subscription: Bytes,
}

#[derive(Serialize, Deserialize)]
struct Value {
    version: u32,
    /// A restored log has another id, and lacks the members that joined after its backup.
    log_id: String,
    group: Snapshot,
}

pub(super) fn encode(group: Snapshot, log_id: String) -> Vec<u8> {
    codec::encode_named(&Value { version: VERSION, log_id, group })
}

pub(super) fn decode(bytes: &[u8], log_id: &str) -> Stored {
    match codec::decode::<Value>(bytes, "group") {
        Ok(value) if value.version == VERSION && value.log_id == log_id => Stored::Known(value.group),
        _ => Stored::Unknown,
    }
}

/// The key of one group, which is written only while the group's lock is held.
pub(super) struct GroupKey {
    client: Client,
    key: String,
    held: Compare,
    exists: bool,
    /// When to save the group even if it has not changed.
    pub(super) due_at: Instant,
}

impl GroupKey {
    pub(super) async fn load(client: Client, lock: &Lock) -> Result<(Self, Stored), ClientError> {
        let key = members_key(lock.name());
        let found = client.kv(STORE).get(&key).await?;
        let stored = match &found {
            Some(found) => decode(&found.value, &client.log_id().await?),
            // A group with offsets but without a key had a coordinator that stored no members.
            None if has_offsets(&client, lock.name()).await? => Stored::Unknown,
            None => Stored::Unused,
        };
        let due_at = Instant::now() + found.as_ref().and_then(|found| found.ttl).unwrap_or_default() / 2;
        Ok((Self { client, key, held: lock.held(), exists: found.is_some(), due_at }, stored))
    }

    /// Saves the group. Returns `false` if the lock has ended.
    ///
    /// # Errors
    /// After an error the caller must release the lock, because the write could still overtake a later one.
    pub(super) async fn save(&mut self, stored: Stored) -> Result<bool, ClientError> {
        self.due_at = Instant::now() + TTL / 2;
        let mut group = match stored {
            Stored::Known(group) => group,
            Stored::Unused if self.exists => return self.write(None).await,
            Stored::Unused | Stored::Unknown => return Ok(true),
        };
        let ttl = if group.members.is_empty() { EMPTY_TTL } else { TTL };
        let log_id = self.client.log_id().await?;
        let is_too_large = |error: &ClientError| matches!(error.class(), Class::Code(Code::Refused | Code::Invalid));
        match self.write(Some((encode(group.clone(), log_id.clone()), ttl))).await {
            // The next coordinator can continue without the index and the subscriptions.
            Err(error) if is_too_large(&error) => {
                group.offset_index = None;
                group.members.iter_mut().for_each(|member| member.subscription.clear())
            }
            result => return result,
        }
        // A group that does not fit continues to work, but its earlier members must not remain stored. The empty
        // value means that the members are unknown.
        for value in [encode(group, log_id), Vec::new()] {
            match self.write(Some((value, ttl))).await {
                Err(error) if is_too_large(&error) => {
                    let key = shown(&self.key);
                    log::warn!("cannot store the Kafka group in {key}; a new coordinator will rebalance it: {error}");
                }
                result => return result,
            }
        }
        if self.exists { self.write(None).await } else { Ok(true) }
    }

    /// Stores a value with its time to live, or deletes the key. Returns `false` if the lock has ended.
    async fn write(&mut self, value: Option<(Vec<u8>, Duration)>) -> Result<bool, ClientError> {
        let kv = self.client.kv(STORE);
        let exists = value.is_some();
        let txn = match value {
            Some((value, ttl)) => kv.txn().put_with_ttl(&self.key, value, ttl),
            None => kv.txn().delete(&self.key),
        };
        let is_held = txn.when([self.held.clone()]).commit().await?.succeeded;
        self.exists = exists;
        Ok(is_held)
    }
}

/// Returns the state of `group` as its last coordinator has stored it, if that is known.
pub(super) async fn read(client: &Client, group: &str) -> Result<Option<Snapshot>, ClientError> {
    let Some(found) = client.kv(STORE).get(&members_key(group)).await? else { return Ok(None) };
    let Stored::Known(group) = decode(&found.value, &client.log_id().await?) else { return Ok(None) };
    Ok(Some(group))
}

/// Returns how far `group` may exceed its team's shares, according to what is stored of it.
pub(super) async fn priority(client: &Client, group: &str) -> Result<Priority, ClientError> {
    Ok(match client.kv(STORE).get(&members_key(group)).await? {
        Some(found) => match decode(&found.value, &client.log_id().await?) {
            Stored::Known(group) if !group.members.is_empty() => Priority::Running,
            _ => Priority::Existing,
        },
        None if has_offsets(client, group).await? => Priority::Existing,
        None => Priority::New,
    })
}

/// Returns whether `group` has an offset in the main log, or in a shard that can answer.
async fn has_offsets(client: &Client, group: &str) -> Result<bool, ClientError> {
    let prefix = format!("{group}:");
    if client.consumers_after(&prefix, 1).await?.iter().any(|consumer| consumer.name.starts_with(&prefix)) {
        return Ok(true);
    }
    let mut searches = Vec::new();
    for info in client.topics().await? {
        let Ok(topic) = client.listed_topic(info.clone()) else { continue };
        for (log, _) in topic.shards().iter().cloned().zip(info.shards).filter(|(_, shard)| shard.leader.is_some()) {
            searches.push(async move { matches!(log.consumer_info(group).await, Ok(Some(_))) });
        }
    }
    let found = stream::iter(searches).buffer_unordered(SEARCHES_MAX).any(std::future::ready);
    Ok(timeout(SEARCH_TIMEOUT, found).await.unwrap_or(false))
}
