//! The shards that `--topic` or `--shard` selects, and keys that belong to each of them.

use crate::find;
use crate::output::{CliError, Exit};
use quorate_client::client::Client;
use quorate_protocol::api::Status;
use quorate_protocol::topics::{TopicFilter, TopicInfo, shard_index};
use serde::{Deserialize, Serialize};

/// The number of distinct keys in the records of one shard.
const KEYS_PER_SHARD: usize = 16;
/// The length of each key.
pub const KEY_BYTES: usize = 8;

/// A shard under load.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoadedShard {
    pub number: u32,
    /// Keys that the shard's leader accepts.
    pub keys: Vec<String>,
}

/// The selected shards of one topic.
pub struct Selection {
    /// The topic, without the shards that are not selected.
    pub topic: TopicInfo,
    pub shards: Vec<LoadedShard>,
}

impl Selection {
    /// Looks up the shards that `filter` selects.
    pub async fn find(client: &Client, filter: TopicFilter) -> Result<Self, CliError> {
        let listed = client.list_topics(filter.clone(), false).await.map_err(|e| find::error(e, false))?;
        let Some(mut topic) = listed.topics.into_iter().next() else {
            return Err(CliError::new(Exit::NotFound, "there is no such topic", "list them with `quorate topic list`"));
        };
        let is_selected = |number: u32| !matches!(filter, TopicFilter::Shard(only) if only != number);
        let count = topic.shards.len() as u32;
        let shards = (0..count).zip(&topic.shards).filter(|(_, shard)| is_selected(shard.shard));
        let shards = shards.map(|(index, shard)| LoadedShard { number: shard.shard, keys: keys_of(index, count) });
        let shards = shards.collect();
        topic.shards.retain(|shard| is_selected(shard.shard));
        Ok(Self { topic, shards })
    }

    /// Returns whether the agent `name` votes in one of the shards.
    pub fn has_voter(&self, name: &str) -> bool {
        self.topic.shards.iter().any(|shard| shard.voters.iter().any(|voter| voter == name))
    }

    /// Returns the end offset and the status of each shard. Fails if one has no leader.
    pub async fn states(&self, client: &Client) -> Result<Vec<(u64, Status)>, CliError> {
        let mut states = Vec::with_capacity(self.shards.len());
        for LoadedShard { number, .. } in &self.shards {
            let state = async {
                let shard = client.shard(*number).await?;
                Ok((shard.barrier().await?, shard.status().await?))
            };
            states.push(state.await.map_err(|error| {
                let error = find::error(error, false);
                CliError { message: format!("shard {number}: {}", error.message), ..error }
            })?);
        }
        Ok(states)
    }
}

/// Returns keys that belong to the shard at `index` of a topic with `count` shards.
fn keys_of(index: u32, count: u32) -> Vec<String> {
    let keys = (0..u32::MAX).map(|n| format!("{n:0KEY_BYTES$x}"));
    keys.filter(|key| shard_index(key.as_bytes(), count) == index).take(KEYS_PER_SHARD).collect()
}
