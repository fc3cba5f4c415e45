//! Maps the sequence numbers of an idempotent Kafka producer to the record count of a native producer.
//!
//! The native producer's name and claim follow from the Kafka producer's id, so every agent gets the same fencing token.
//!
//! In the successor of a deleted topic, a producer may begin at any sequence number. Its appends then carry that number as
//! their progress, which the log stores for the next agent.

use super::codec::batch::{Batch, ProducerId};
use super::error::{Error, ErrorCode};
use super::partition::{Identity, Partition};
use bytes::Bytes;
use quorate_client::client::{AppendOptions, Appended, Client, ClientError, Code, Effect, Failure, Idempotency};
use quorate_protocol::api::not_applied;
use quorate_protocol::api::progress::{LOOKUP_NAMES_MAX, Progress};
use quorate_protocol::producer_epoch::{ProducerEpoch, claim_of, with_incarnation};
use std::time::Duration;
use tokio::time::Instant;

/// Sequence numbers wrap at this value.
const SEQUENCES: u64 = 1 << 31;
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// An open native producer.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProducerState {
    producer: ProducerId,
    partition: Identity,
    token: u64,
    /// The number of its records in the log. It may have appended more through another connection.
    count: u64,
    /// The sequence number of its first record.
    base: u32,
}

impl ProducerState {
    /// Returns whether `batch` is the producer's next one for `partition`.
    fn is_continued_by(&self, partition: Identity, batch: &Batch) -> bool {
        (Some(self.producer), self.partition) == (batch.producer, partition)
            && self.position_of(batch.sequence) == self.count
    }

    /// Returns whether `batch` can be sent with [`append_next`], even while earlier ones are in flight.
    pub(super) fn can_pipeline(&self, partition: Identity, batch: &Batch) -> bool {
        self.count > 0 && self.is_continued_by(partition, batch)
    }

    /// Counts the records of the producer's next batch.
    pub(super) fn advance(&mut self, batch: &Batch) {
        self.count += batch.count as u64;
    }

    /// Returns the options that append a batch of the native producer `name` after `at` records.
    fn options(&self, name: String, at: u64) -> AppendOptions {
        let mut options = AppendOptions::new(Some(Idempotency::Producer { name, token: self.token, at }), Vec::new());
        options.progress = (self.base > 0).then_some(Progress { lines: self.base.into(), hash: 0 });
        options
    }

    /// Returns the number of records that precede the one with the number `sequence`.
    fn position_of(&self, sequence: u32) -> u64 {
        position(self.count, sequence.wrapping_sub(self.base))
    }
}

/// The reason why a batch does not continue its producer's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mismatch {
    /// All its records are in the log already, which does not remember their offsets.
    Duplicate,
    /// The producer has begun a newer epoch in this partition.
    OlderEpoch,
    /// The log has no record of the producer, but the batch is not its first. Or it precedes the first in a successor.
    UnknownProducer,
    OutOfOrder,
}

impl From<Mismatch> for Error {
    fn from(mismatch: Mismatch) -> Self {
        Self::from(match mismatch {
            Mismatch::Duplicate => ErrorCode::DuplicateSequenceNumber,
            Mismatch::OlderEpoch => ErrorCode::InvalidProducerEpoch,
            Mismatch::UnknownProducer => ErrorCode::UnknownProducerId,
            Mismatch::OutOfOrder => ErrorCode::OutOfOrderSequenceNumber,
        })
    }
}

/// Appends `native`, the converted `batch`, as the next one after `state`. Returns `None` if the log has not accepted it
/// as that. [`append_in_sequence`] then finds the reason.
pub(super) async fn append_next(
    partition: &Partition,
    (state, topic): (ProducerState, &str),
    (batch, native): (&Batch, &Bytes),
) -> Result<Option<Appended>, ClientError> {
    let topic = &with_incarnation(topic, partition.view.incarnation);
    let name = ProducerEpoch { id: state.producer.id, epoch: state.producer.epoch, topic }.name();
    match partition.log.append_batch(&state.options(name, state.count), native, batch.count).await {
        Ok(appended) => Ok(Some(appended).filter(|it| it.last - it.first + 1 == batch.count as u64)),
        Err(
            ClientError::Failed(Failure { code: Code::Refused, effect: Effect::NotApplied, .. })
            | ClientError::Fenced { effect: Effect::NotApplied, .. },
        ) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns whether `batch` has an idempotent producer, and the log has all its records.
pub(super) async fn is_stored(partition: &Partition, topic: &str, batch: &Batch) -> Result<bool, ClientError> {
    let Some(ProducerId { id, epoch }) = batch.producer else { return Ok(false) };
    let topic = &with_incarnation(topic, partition.view.incarnation);
    let opened = open(partition, ProducerEpoch { id, epoch, topic }, batch.sequence).await?;
    Ok(opened.is_some_and(|state| state.position_of(batch.sequence) + batch.count as u64 <= state.count))
}

/// Appends `native`, the converted `batch`, unless the log has it already. `cached` saves opening the producer.
pub(super) async fn append_in_sequence(
    partition: &Partition,
    (producer, topic): (ProducerId, &str),
    (batch, native): (&Batch, &Bytes),
    cached: &mut Option<ProducerState>,
) -> Result<Result<Appended, Mismatch>, ClientError> {
    let log = &partition.log;
    let topic = &with_incarnation(topic, partition.view.incarnation);
    let epoch = ProducerEpoch { id: producer.id, epoch: producer.epoch, topic };
    let (name, deadline) = (epoch.name(), Instant::now() + log.timeout());
    // Boxed, so that the usual append needs no memory for it.
    let open = || Box::pin(open(partition, epoch, batch.sequence));
    let state = match cached.take().filter(|state| state.is_continued_by(partition.identity(), batch)) {
        None => open().await?,
        state => state,
    };
    let Some(mut state) = state else { return Ok(Err(Mismatch::OlderEpoch)) };
    // The agent may have been paused while it opened the producer.
    let Some(left) = deadline.checked_duration_since(Instant::now()) else {
        return Err(ClientError::TimedOut { why: "the producer was not opened in time".into() });
    };
    let (at, records) = (state.position_of(batch.sequence), batch.count as u64);
    let result = log.with_timeout(left).append_batch(&state.options(name, at), native, batch.count).await;
    let in_flight = || ClientError::TimedOut { why: "an earlier batch was still in flight".into() };
    // Another batch may have become the first, and the log would take this one for its duplicate.
    if result.is_ok() && partition.traits.is_successor && state.count == 0 {
        let base = Box::pin(stored_base(log, epoch, state.token)).await;
        let in_doubt = |error: ClientError| {
            ClientError::Failed(Failure {
                effect: Effect::Unknown,
                ..not_applied(Code::Unknown, error.what(), "retry")
            })
        };
        if base.map_err(in_doubt)? != state.base {
            return Err(in_flight());
        }
    }
    let refusal = match result {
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
    let current = open().await?;
    match current.map(|current| current.count) {
        _ if current.is_some_and(|current| current.base != state.base) => Err(in_flight()),
        None => Ok(Err(Mismatch::OlderEpoch)),
        // The batch has overtaken the first of its epoch. librdkafka takes `UNKNOWN_PRODUCER_ID` for it as fatal.
        Some(0) if at > 0 && Box::pin(follows_known_epoch(log, epoch, state.token)).await? => {
            Ok(Err(Mismatch::OutOfOrder))
        }
        // Later batches have overtaken this one into a successor, so it can be stored only in a new epoch. Java's producer
        // begins one after `UNKNOWN_PRODUCER_ID`, but would repeat a batch that is out of order until it expires.
        Some(count) if state.base > 0 && at >= count + SEQUENCES / 2 => Ok(Err(Mismatch::UnknownProducer)),
        Some(count) if count != at => Ok(Err(mismatch(count, at, records))),
        Some(count) if count != state.count => Err(in_flight()),
        _ => Err(refusal),
    }
}

/// Opens the producer of `epoch` for a batch that begins at `sequence`. Returns `None` if the epoch is fenced.
async fn open(
    partition: &Partition,
    epoch: ProducerEpoch<'_>,
    sequence: u32,
) -> Result<Option<ProducerState>, ClientError> {
    // A full table of producers is retried until the timeout, and must be reported before the client has left.
    let log = partition.log.with_timeout(partition.log.timeout().min(OPEN_TIMEOUT));
    let name = epoch.name();
    let opened = match log.open_producer(&name, claim_of(&name)).await {
        Err(ClientError::Failed(Failure { code: Code::Conflict, .. })) => return Ok(None),
        opened => opened?,
    };
    let base = match opened.appended {
        _ if !partition.traits.is_successor => 0,
        0 if sequence > 0 && follows_known_epoch(&log, epoch, opened.token).await? => 0,
        0 => sequence,
        _ => stored_base(&log, epoch, opened.token).await?,
    };
    let producer = ProducerId { id: epoch.id, epoch: epoch.epoch };
    Ok(Some(ProducerState {
        producer,
        partition: partition.identity(),
        token: opened.token,
        count: opened.appended,
        base,
    }))
}

/// Returns the first sequence number of a producer that has records.
async fn stored_base(log: &Client, epoch: ProducerEpoch<'_>, token: u64) -> Result<u32, ClientError> {
    match log.look_up_producers(&[epoch.name()], token).await?.as_slice() {
        [Some(found)] if found.appended > 0 => Ok(found.stored.map_or(0, |stored| stored.progress.lines as u32)),
        _ => Err(ClientError::TimedOut { why: "the leader has not applied the producer's first batch".into() }),
    }
}

/// Returns whether the log has records of a recent epoch before `current`, which was opened with `token`.
async fn follows_known_epoch(log: &Client, current: ProducerEpoch<'_>, token: u64) -> Result<bool, ClientError> {
    if current.epoch <= 0 {
        return Ok(false);
    }
    let older = (0..current.epoch).rev().take(LOOKUP_NAMES_MAX);
    let names: Vec<_> = older.map(|epoch| ProducerEpoch { epoch, ..current }.name()).collect();
    let found = log.look_up_producers(&names, token).await?;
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
