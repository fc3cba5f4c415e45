//! Finds consumers whose next record was deleted, for `quorate doctor`.
//!
//! The check needs reads from the log. An agent's in-memory state does not show which record is the first remaining one
//! of a stream.

use quorate_client::client::{Client, ClientError, ConsumerInfo, Start};
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::diagnostics::Problem;
use quorate_protocol::limits::printable;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Maximum number of consumers reported by name. The rest are only counted.
const NAMED_MAX: usize = 8;

/// The consumers whose next record was deleted, as detected by [`find`].
pub(super) struct Gaps {
    pub(super) problems: Vec<Problem>,
    /// Number of streams that could not be checked, although they have a lagging consumer. Reading the first record of
    /// these streams did not succeed in time.
    pub(super) unchecked: usize,
}

/// Finds consumers whose next record was deleted, checking as many as possible within `timeout`. Returns `None` if the
/// list of consumers or the log's first offset cannot be fetched.
pub(super) async fn find(client: &Client, timeout: Duration) -> Option<Gaps> {
    let start = Instant::now();
    let list = async || timeout_at(start + timeout, client.consumers()).await.ok()?.ok();
    let mut lagging = list().await?;
    // Compaction leaves jumps in sequence numbers. The leader of such a shard reports what its consumers have lost.
    lagging.retain(|consumer| consumer.lag != Some(0) && !client.is_compacted());
    if lagging.is_empty() {
        return Some(Gaps { problems: Vec::new(), unchecked: 0 });
    }
    lagging.sort_unstable_by_key(|consumer| consumer.position);
    let first_offset = timeout_at(start + timeout, client.status()).await.ok()?.ok()?.first;
    let mut first_numbers = BTreeMap::new();
    let reads_until = start + timeout * 3 / 4;
    for consumer in &lagging {
        let (Some(stream), Some(number), Some(lag)) = (&consumer.stream, consumer.number, consumer.lag) else {
            continue;
        };
        if !first_numbers.contains_key(stream) {
            let first = if Instant::now() < reads_until {
                timeout_at(reads_until, first_number(client, stream, number + lag)).await.ok().and_then(Result::ok)
            } else {
                None
            };
            first_numbers.insert(stream, first);
        }
    }
    // List the consumers again, and use their new positions. The first listing could give a false alarm: a running
    // consumer may have read the records after that listing but before they were deleted.
    let gap = |consumer: &ConsumerInfo| {
        let missing = match (&consumer.stream, consumer.number) {
            (Some(stream), Some(number)) => (*first_numbers.get(stream)?)?.saturating_sub(number),
            _ => first_offset.saturating_sub(consumer.position),
        };
        (missing > 0).then(|| describe(consumer, missing))
    };
    let mut texts: Vec<String> = list().await?.iter().filter_map(gap).collect();
    if texts.len() > NAMED_MAX {
        let more = texts.split_off(NAMED_MAX).len();
        texts.push(format!("the next record of {more} more consumers was deleted"));
    }
    let problems = texts.into_iter().map(|text| Problem { code: Some(Cause::ConsumerLostRecords.code()), text });
    let unchecked = first_numbers.values().filter(|first| first.is_none()).count();
    Some(Gaps { problems: problems.collect(), unchecked })
}

/// Returns the sequence number of the first readable record of `stream`, or `next` if there is none.
async fn first_number(client: &Client, stream: &str, next: u64) -> Result<u64, ClientError> {
    Ok(client.first_from(Start::First, Some(stream)).await?.map_or(next, |item| item.stored.seq))
}

fn describe(consumer: &ConsumerInfo, missing: u64) -> String {
    let of = match (&consumer.stream, consumer.number) {
        (Some(stream), Some(_)) => format!("the stream {}", printable(stream)),
        _ => "the log".to_owned(),
    };
    let (name, records) = (printable(&consumer.name), super::counts::records(missing));
    format!(
        "the consumer {name} is at offset {}, and retention or a trim has deleted {records} of {of} from there on",
        consumer.position
    )
}
