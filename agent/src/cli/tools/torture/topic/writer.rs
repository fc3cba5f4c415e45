//! A client that pipelines records with many keys through a topic's writer, and the check of their order.

use crate::cli::tools::torture::clients::millis;
use crate::cli::tools::torture::notes::{Burst, Shared};
use crate::cli::tools::torture::payload::RECORDS;
use crate::cli::tools::torture::rng::Rng;
use quorate_client::client::Topic;
use quorate_client::mutex::lock;
use quorate_protocol::history::Outcome;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::sleep;

/// Range of the number of records that one writer sends without waiting for their results.
const BURST_RECORDS: (u64, u64) = (2, 200);
/// Range of delays between two records, and between two writers.
const PACE_MS: (u64, u64) = (1, 30);

/// Writes until the run ends, and adds each record to the history of the shard that its key belongs to.
pub(in crate::cli::tools::torture) async fn write(shards: Vec<Arc<Shared>>, topic: Topic, mut rng: Rng) {
    while shards.iter().all(|shard| shard.is_running()) {
        let mut writer = topic.writer();
        let mut sent: Vec<Vec<_>> = shards.iter().map(|_| Vec::new()).collect();
        for _ in 0..rng.log_between(BURST_RECORDS.0, BURST_RECORDS.1) {
            let index = rng.below(shards.len() as u64) as usize;
            let (value, asked) = (shards[index].next_value(), shards[index].now());
            if let Ok(pending) = writer.send(&RECORDS.record(value)).await {
                sent[index].push((value, asked, pending));
            }
            sleep(millis(&mut rng, PACE_MS)).await;
        }
        for (shard, sent) in shards.iter().zip(sent) {
            lock(&shard.bursts).push(sent.iter().map(|(value, ..)| *value).collect());
            for (position, (value, asked, pending)) in (0..).zip(sent) {
                let outcome = match pending.await {
                    Ok(acked) => Outcome::Acked(acked.appended.first),
                    Err(error) => {
                        let stopped = error.stopped;
                        shard.check_error(&stopped.cause, "a topic's writer");
                        if position < stopped.appended + stopped.unknown {
                            Outcome::Unknown
                        } else {
                            Outcome::NotApplied
                        }
                    }
                };
                shard.record_append(vec![value], asked, outcome);
            }
        }
    }
}

/// Describes a record of `burst` that is stored before an earlier one of its key. `offsets` has the known records.
pub(super) fn reordered(burst: &Burst, offsets: &BTreeMap<u64, u64>) -> Option<String> {
    let mut last = BTreeMap::new();
    burst.iter().find_map(|value| {
        let (key, offset) = (RECORDS.key(*value), *offsets.get(value)?);
        let earlier = last.insert(key.clone(), offset).filter(|earlier| *earlier > offset)?;
        Some(format!(
            "a record of the key {key} is at offset {offset}, but one that was sent before it is at {earlier}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checker_reports_records_of_one_key_in_the_wrong_order() {
        let same_key = (3..).find(|value| RECORDS.key(*value) == RECORDS.key(1)).unwrap();
        let burst = vec![1, 2, same_key];
        assert_eq!(reordered(&burst, &[(1, 5), (2, 4), (same_key, 6)].into()), None);
        assert!(reordered(&burst, &[(1, 6), (2, 4), (same_key, 5)].into()).is_some());
    }
}
