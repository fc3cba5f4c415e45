//! Maps the sequence numbers of an idempotent Kafka producer to the record count of a native producer.
//!
//! The native producer's name and claim follow from the Kafka producer's id, so every agent gets the same fencing token.

use super::codec::batch::{Batch, ProducerId};
use bytes::Bytes;
use quorate_client::client::{AppendOptions, Appended, Client, ClientError, Code, Effect, Failure, Idempotency};
use quorate_protocol::api::progress::LOOKUP_NAMES_MAX;
use quorate_protocol::producer_epoch::{ProducerEpoch, claim_of};
use std::time::Duration;
use tokio::time::Instant;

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
    /// All its records are in the log already, which does not remember their offsets.
    Duplicate,
    /// The producer has begun a newer epoch in this partition.
    OlderEpoch,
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
    let epoch = ProducerEpoch { id: producer.id, epoch: producer.epoch, topic };
    let (name, shard, deadline) = (epoch.name(), log.shard_number(), Instant::now() + log.timeout());
    // Returns `None` if the epoch is fenced.
    let open = async || {
        // A full table of producers is retried until the timeout, and must be reported before the client has left.
        let log = log.with_timeout(log.timeout().min(OPEN_TIMEOUT));
        match log.open_producer(&name, claim_of(&name)).await {
            Ok(opened) => Ok(Some(ProducerState { producer, shard, token: opened.token, count: opened.appended })),
            Err(ClientError::Failed(Failure { code: Code::Conflict, .. })) => Ok(None),
            Err(error) => Err(error),
        }
    };
    let is_next = |state: &ProducerState| position(state.count, batch.sequence) == state.count;
    let state = match cached.take().filter(|state| (state.producer, state.shard) == (producer, shard) && is_next(state))
    {
        None => open().await?,
        state => state,
    };
    let Some(mut state) = state else { return Ok(Err(Mismatch::OlderEpoch)) };
    // The agent may have been paused while it opened the producer.
    let Some(left) = deadline.checked_duration_since(Instant::now()) else {
        return Err(ClientError::TimedOut { why: "the producer was not opened in time".into() });
    };
    let (at, records) = (position(state.count, batch.sequence), batch.count as u64);
    let options =
        AppendOptions::new(Some(Idempotency::Producer { name: name.clone(), token: state.token, at }), Vec::new());
    let refusal = match log.with_timeout(left).append_batch(&options, native, batch.count).await {
        Ok(appended) if appended.last - appended.first + 1 == records => {
            state.count = state.count.max(at + records);
            *cached = Some(state);
            return Ok(Ok(appended));
        }
        // A recent batch began at the same record, but had another size.
        Ok(appended) => return Ok(Err(mismatch(at + appended.last - appended.first + 1, at, records))),
        Err(error @ ClientError::Failed(Failure { code: Code::Refused, effect: Effect::NotApplied, .. })) => error,
        // Either the epoch is fenced, or the cached token dates from before an eviction or a restore.
        Err(error @ ClientError::Fenced { effect: Effect::NotApplied, .. }) => {
            return if open().await?.is_none() { Ok(Err(Mismatch::OlderEpoch)) } else { Err(error) };
        }
        Err(error) => return Err(error),
    };
    // The refusal does not report the log's count, which may have changed since the producer was opened.
    match open().await?.map(|state| state.count) {
        None => Ok(Err(Mismatch::OlderEpoch)),
        // The batch has overtaken the first of its epoch. librdkafka takes `UNKNOWN_PRODUCER_ID` for it as fatal.
        Some(0) if at > 0 && follows_known_epoch(log, epoch, state.token).await? => Ok(Err(Mismatch::OutOfOrder)),
        Some(count) if count != at => Ok(Err(mismatch(count, at, records))),
        Some(count) if count != state.count => {
            Err(ClientError::TimedOut { why: "an earlier batch was still in flight".into() })
        }
        _ => Err(refusal),
    }
}

/// Returns whether the log has records of a recent epoch before `current`, which was opened with `token`. Below feature
/// level 11, epochs are unrelated.
async fn follows_known_epoch(log: &Client, current: ProducerEpoch<'_>, token: u64) -> Result<bool, ClientError> {
    if current.epoch <= 0 || !log.is_fencing().await? {
        return Ok(false);
    }
    let older = (0..current.epoch).rev().take(LOOKUP_NAMES_MAX);
    let names: Vec<_> = older.map(|epoch| ProducerEpoch { epoch, ..current }.name()).collect();
    let found = log.look_up_producers(&names, token).await?.unwrap_or_default();
    Ok(found.iter().flatten().any(|producer| producer.appended > 0))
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
