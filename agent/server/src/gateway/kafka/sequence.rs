//! Maps the sequence numbers of an idempotent Kafka producer to the record count of a native producer.
//!
//! The native producer's name and claim follow from the Kafka producer's id, so every agent gets the same fencing token.

use super::codec::batch::{Batch, ProducerId};
use bytes::Bytes;
use quorate_client::client::{AppendOptions, Appended, Client, ClientError, Code, Effect, Failure, Idempotency};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// Sequence numbers wrap at this value.
const SEQUENCES: u64 = 1 << 31;
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// An open native producer.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProducerState {
    producer: ProducerId,
    shard: u32,
    token: u64,
    /// The number of its records in the log. It may have appended more through another connection.
    count: u64,
}

/// The reason why a batch does not continue its producer's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mismatch {
    /// All its records are in the log already.
    Duplicate,
    /// The log has no record of the producer, but the batch is not its first.
    UnknownProducer,
    OutOfOrder,
}

/// Appends `native`, the converted `batch`, unless the log has it already. `cached` saves opening the producer.
pub(super) async fn append_in_sequence(
    log: &Client,
    (producer, topic): (ProducerId, &str),
    (batch, native): (&Batch, &Bytes),
    cached: &mut Option<ProducerState>,
) -> Result<Result<Appended, Mismatch>, ClientError> {
    let (name, shard) = (format!("kafka/{}/{}/{topic}", producer.id, producer.epoch), log.shard_number());
    let open = async || {
        // A full table of producers is retried until the timeout, and must be reported before the client has left.
        let log = log.with_timeout(log.timeout().min(OPEN_TIMEOUT));
        let opened = log.open_producer(&name, xxh3_64(name.as_bytes()).max(1)).await?;
        Ok::<_, ClientError>(ProducerState { producer, shard, token: opened.token, count: opened.appended })
    };
    let is_next = |state: &ProducerState| position(state.count, batch.sequence) == state.count;
    let mut state =
        match cached.take().filter(|state| (state.producer, state.shard) == (producer, shard) && is_next(state)) {
            Some(state) => state,
            None => open().await?,
        };
    let (at, records) = (position(state.count, batch.sequence), batch.count as u64);
    let options =
        AppendOptions::new(Some(Idempotency::Producer { name: name.clone(), token: state.token, at }), Vec::new());
    let refusal = match log.append_batch(&options, native, batch.count).await {
        Ok(appended) if appended.last - appended.first + 1 == records => {
            state.count = state.count.max(at + records);
            *cached = Some(state);
            return Ok(Ok(appended));
        }
        // The producer's last batch began at the same record, but had another size.
        Ok(appended) => return Ok(Err(mismatch(at + appended.last - appended.first + 1, at, records))),
        Err(error @ ClientError::Failed(Failure { code: Code::Refused, effect: Effect::NotApplied, .. })) => error,
        Err(error) => return Err(error),
    };
    // The refusal does not report the log's count, which may have changed since the producer was opened.
    match open().await?.count {
        count if count != at => Ok(Err(mismatch(count, at, records))),
        count if count != state.count => {
            Err(ClientError::TimedOut { why: "an earlier batch was still in flight".into() })
        }
        _ => Err(refusal),
    }
}

/// Returns the record count that is nearest to `count` among those with the sequence number `sequence`.
fn position(count: u64, sequence: u32) -> u64 {
    let ahead = u64::from(sequence).wrapping_sub(count) % SEQUENCES;
    let position = count + ahead;
    if ahead >= SEQUENCES / 2 && position >= SEQUENCES { position - SEQUENCES } else { position }
}

/// Classifies a batch of `records` that begins at `at`, while the log has `count` records of its producer.
fn mismatch(count: u64, at: u64, records: u64) -> Mismatch {
    match count {
        0 => Mismatch::UnknownProducer,
        _ if at + records <= count => Mismatch::Duplicate,
        _ => Mismatch::OutOfOrder,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_wrap_at_two_to_the_31() {
        let last = SEQUENCES as u32 - 1;
        assert_eq!(position(0, 0), 0);
        assert_eq!(position(10, 4), 4);
        assert_eq!(position(SEQUENCES - 1, last), SEQUENCES - 1);
        assert_eq!(position(SEQUENCES, 0), SEQUENCES);
        assert_eq!(position(SEQUENCES - 3, 2), SEQUENCES + 2, "a later batch, past the wrap");
        assert_eq!(position(3 * SEQUENCES + 2, last), 3 * SEQUENCES - 1, "an earlier batch, before the wrap");
        assert_eq!(position(0, last), SEQUENCES - 1, "no count is negative");
    }

    #[test]
    fn only_a_batch_wholly_below_the_count_is_a_duplicate() {
        assert_eq!(mismatch(10, 5, 5), Mismatch::Duplicate);
        assert_eq!(mismatch(10, 5, 6), Mismatch::OutOfOrder);
        assert_eq!(mismatch(10, 11, 1), Mismatch::OutOfOrder);
        assert_eq!(mismatch(0, 5, 1), Mismatch::UnknownProducer);
    }
}
