//! Opens one producer in each shard for a single input, and routes the input's records in the same way in every run.
//!
//! Each shard stores the count and the hash of the *whole* input up to the last record that it has. A rerun therefore
//! skips by shard, and has verified its input once it has passed the shard that is furthest ahead.

use super::handle::{ShardError, Topic};
use crate::client::ProducerScope;
use crate::client::append::resumable::Resumed;
use crate::client::error::ClientError;
use quorate_protocol::api::progress::Progress;
use quorate_protocol::limits::shown;
use quorate_protocol::record::Record;
use quorate_protocol::topics::shard_index;
use tokio::task::JoinSet;
use xxhash_rust::xxh3::xxh3_128;

/// Selects the shard for each record of an input. Stored positions depend on it, so it must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InputRoute {
    /// The number of shards.
    pub shards: u32,
    /// The index of the shard for record 1, if that has no key. It depends on the producer's name, so that many short
    /// inputs do not all go to the same shard.
    first: u32,
}

impl InputRoute {
    /// Creates the route of the input `name` to a topic with `shards` shards.
    pub fn new(name: &str, shards: usize) -> Self {
        Self { shards: shards as u32, first: shard_index(name.as_bytes(), shards as u32) }
    }

    /// Returns the index of the shard for `record`, which has this number in the input, counted from 1.
    pub fn index(self, record: &Record, number: u64) -> usize {
        match record.effective_key() {
            _ if self.shards == 1 => 0,
            None => ((u64::from(self.first) + number - 1) % u64::from(self.shards)) as usize,
            Some(key) => shard_index(&key, self.shards) as usize,
        }
    }

    /// Adds `record`, whose input is `text`, to `progress`. A Kafka key changes the hash: some releases route without
    /// such keys, and resuming from their positions would lose and duplicate records.
    pub fn advance(self, progress: &mut Progress, text: &[u8], record: &Record) {
        progress.advance(text);
        progress.hash ^= u128::from(self.shards > 1 && record.has_kafka_key());
    }
}

impl Topic {
    /// Opens the producer `name` in every shard, and returns them in the order of the shards.
    ///
    /// `format` describes how the input is turned into records. It becomes part of the stored hashes, so that a run that
    /// would route the same input differently, or send it to a single shard, counts as another input.
    #[doc(hidden)]
    pub async fn resume(&self, name: &str, scope: ProducerScope, format: &str) -> Result<Vec<Resumed>, ShardError> {
        let salt = xxh3_128(format!("topic {format}").as_bytes());
        let mut requests = JoinSet::new();
        for client in self.shards() {
            let (client, name) = (client.in_scope(scope), name.to_owned());
            requests.spawn(async move { (client.shard_number(), client.resume(&name).await) });
        }
        let mut results = requests.join_all().await;
        results.sort_by_key(|(shard, _)| *shard);
        let check = |(shard, result): (u32, Result<Resumed, ClientError>)| match result {
            Ok(resumed) if resumed.has_position() => Ok(resumed.salted(salt)),
            Ok(_) => {
                let what = format!("the producer {} has appended to this shard alone; use another name", shown(name));
                Err(ShardError { shard, cause: ClientError::Conflict { what } })
            }
            Err(cause) => Err(ShardError { shard, cause }),
        };
        results.into_iter().map(check).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_selects_the_shard_and_records_without_one_take_turns() {
        let (route, of) = (InputRoute::new("loader", 3), |key: &str| Record { key: key.into(), ..Record::of("") });
        let first = shard_index(b"loader", 3) as usize;
        assert_eq!([1, 2, 3, 4].map(|number| route.index(&of(""), number)), [0, 1, 2, 3].map(|i| (first + i) % 3));
        assert_eq!([1, 2].map(|number| route.index(&of("alice"), number)), [shard_index(b"alice", 3) as usize; 2]);
    }
}
