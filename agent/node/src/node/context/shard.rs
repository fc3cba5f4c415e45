//! The identity of a replica that belongs to a shard instead of the main log.

use bytes::Bytes;
use quorate_protocol::api::{Code, Failure, Reason};
use quorate_protocol::limits::shown;
use quorate_protocol::record;
use quorate_protocol::topics::shard_index;

/// A shard's number, and its position in its topic.
#[derive(Clone, Debug)]
pub(crate) struct ShardIdentity {
    pub(crate) number: u32,
    /// The first eight bytes of the log id.
    pub(crate) seed: u64,
    pub(crate) topic: String,
    pub(crate) first_shard: u32,
    pub(crate) shards: u32,
    pub(crate) is_compacted: bool,
}

impl ShardIdentity {
    /// Checks that no record of a valid batch has a key of another shard. Such a record would break the order of its key.
    /// In a compacted topic, each record needs a key.
    pub(crate) fn check_keys(&self, batch: &Bytes) -> Result<(), Failure> {
        for outline in record::outlines(batch).into_iter().flatten().flatten() {
            let Some(key) = outline.key().ok().filter(|key| !key.is_empty()) else {
                if self.is_compacted && !outline.read(batch).is_ok_and(|stored| stored.record.has_kafka_key()) {
                    let what = format!("a record has no key, but the topic {} is compacted", self.topic);
                    return Err(Reason::NeedsKey.refusal(Code::Invalid, what, ""));
                }
                continue;
            };
            let owner = self.first_shard + shard_index(key.as_bytes(), self.shards);
            if owner != self.number {
                let (key, topic, number) = (shown(key), &self.topic, self.number);
                let what =
                    format!("the key {key} belongs to shard {owner} of the topic {topic}, not to shard {number}");
                return Err(Reason::OtherShard.refusal(Code::Invalid, what, ""));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::record::Record;

    fn shard(number: u32) -> ShardIdentity {
        ShardIdentity { number, seed: 1, topic: "orders".into(), first_shard: 5, shards: 4, is_compacted: false }
    }

    #[test]
    fn only_own_keys_and_records_without_key_are_accepted() {
        let records = [Record::of("no key"), Record { key: "alice".into(), ..Record::of("keyed") }];
        let batch = record::encode_batch(records.iter()).unwrap();
        let accepting: Vec<u32> = (5..9).filter(|number| shard(*number).check_keys(&batch).is_ok()).collect();
        assert_eq!(accepting, [5 + shard_index(b"alice", 4)]);
        let keyless = record::encode_batch(records[..1].iter()).unwrap();
        assert!((5..9).all(|number| shard(number).check_keys(&keyless).is_ok()));
    }
}
