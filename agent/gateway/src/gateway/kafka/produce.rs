//! Serves Produce. Each batch is one atomic append.
//!
//! The batches that a connection sends to one partition form a lane, and are appended one after another. Lanes proceed
//! concurrently.

use super::codec::batch::{Batch, ProducerId};
use super::codec::request::{ByTopic, Produce};
use super::codec::response::Position;
use super::error::{Error, ErrorCode};
use super::names::look_up;
use super::partition::{Partition, map_partitions, serve_partitions};
use super::record::{Destination, to_native};
use super::sequence::{Mismatch, ProducerState, append_in_sequence};
use crate::gateway::backend::Backend;
use crate::gateway::caller::Caller;
use bytes::Bytes;
use quorate_client::client::{AppendOptions, Class, ClientError, Code, Effect};
use quorate_protocol::api::kafka_lookup::{LOOKUP_TTL, Meaning};
use quorate_protocol::limits::STREAM_DEFAULT;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The bounds of an append's timeout.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// A batch that arrives this soon after a failure may have been sent before its client learned of that failure.
const FAILURE_MEMORY: Duration = Duration::from_secs(1);
/// The number of lanes above which a connection forgets the idle ones.
const LANES_KEPT: usize = 1024;

/// What a batch passes on to the next one of its lane.
#[derive(Default)]
struct Lane {
    producer: Option<ProducerState>,
    /// The producer and the sequence number of a batch that will be retried, and the time of its failure.
    failed: Option<(ProducerId, u32, Instant)>,
}

/// The last batch of each lane of a connection, by a hash of the topic's name and the partition's index.
#[derive(Default)]
pub(super) struct Lanes(HashMap<u128, oneshot::Receiver<Lane>>);

/// A batch that waits for its turn.
struct Queued {
    batch: Batch,
    previous: Option<oneshot::Receiver<Lane>>,
    next: oneshot::Sender<Lane>,
}

/// What all batches of a request share.
struct Appender {
    caller: Arc<Caller>,
    arrived_at: Instant,
    timeout: Duration,
    /// Whether the request may have waited in its socket for longer than its timeout.
    is_stale: bool,
    backend: Arc<dyn Backend>,
}

impl Lanes {
    /// Queues the batches of `request` in their lanes. The returned future appends them. `delay` is how long a pause
    /// of the agent may have kept the request from being read.
    pub(super) fn queue(
        &mut self,
        caller: &Arc<Caller>,
        (request, version): (Produce, i16),
        delay: Duration,
        backend: Arc<dyn Backend>,
    ) -> impl Future<Output = ByTopic<Result<Position, Error>>> + use<> {
        if self.0.len() > LANES_KEPT {
            self.0.retain(|_, last| last.is_empty());
        }
        let queued = map_partitions(request.batches, |name, index, bytes| {
            if version < 3 {
                return Err(Error::old_format());
            }
            if !(-1..=1).contains(&request.acks) {
                return Err(Error::new(ErrorCode::InvalidRequiredAcks, "acks must be 0, 1 or all"));
            }
            let (batch, (next, last)) = (Batch::decode(bytes)?, oneshot::channel());
            let previous = self.0.insert(xxh3_128_with_seed(name.as_bytes(), index as u64), last);
            Ok(Queued { batch, previous, next })
        });
        let timeout = Duration::from_millis(request.timeout_ms.max(0) as u64);
        let (is_stale, timeout) = (delay > timeout, timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX));
        let appender = Appender { caller: Arc::clone(caller), arrived_at: Instant::now(), timeout, is_stale, backend };
        async move {
            let appender = &appender;
            serve_partitions(
                queued,
                |name, index, queued| async move { appender.take_turn(&name, index, queued?).await },
            )
            .await
        }
    }
}

impl Appender {
    async fn take_turn(
        &self,
        name: &str,
        index: i32,
        Queued { batch, previous, next }: Queued,
    ) -> Result<Position, Error> {
        let mut lane = match previous {
            Some(previous) => previous.await.unwrap_or_default(),
            None => Lane::default(),
        };
        // If the failed batch was its producer's first, a later one would get `UNKNOWN_PRODUCER_ID`. The client would
        // then resend both under a new epoch, although the first may have been appended.
        let follows_failure = lane.failed.is_some_and(|(producer, sequence, at)| {
            batch.producer == Some(producer) && batch.sequence != sequence && self.arrived_at < at + FAILURE_MEMORY
        });
        let result = if follows_failure {
            Err(ErrorCode::NotEnoughReplicas.into())
        } else {
            // Boxed, so that a batch that waits stays small.
            let result = Box::pin(self.append(name, index, &batch, &mut lane.producer)).await;
            let will_retry = result.as_ref().is_err_and(|error| {
                use ErrorCode::*;
                matches!(
                    error.code,
                    LeaderNotAvailable
                        | NotLeaderOrFollower
                        | NotEnoughReplicas
                        | RequestTimedOut
                        | UnknownTopicOrPartition
                )
            });
            lane.failed =
                batch.producer.filter(|_| will_retry).map(|producer| (producer, batch.sequence, Instant::now()));
            result
        };
        let _ = next.send(lane);
        result
    }

    async fn append(
        &self,
        name: &str,
        index: i32,
        batch: &Batch,
        state: &mut Option<ProducerState>,
    ) -> Result<Position, Error> {
        // The client library would retry at this agent until the timeout.
        if self.backend.why_reads_are_refused().is_some() {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        let mut partition = Partition::find(&self.caller, name, index).await?;
        // The client may have sent the batch through another broker, without a producer or with a new producer id.
        if self.is_stale && partition.log.is_fencing().await.unwrap_or(true) {
            let why = "this agent was paused for longer than the request's timeout; send the batch again";
            return Err(Error::new(ErrorCode::NotLeaderOrFollower, why));
        }
        let stream = partition.stream.as_deref().unwrap_or(STREAM_DEFAULT);
        let to = Destination {
            stream,
            accepts_keys: !partition.has_siblings,
            keeps_timestamps: partition.traits.keeps_timestamps,
            value_bytes_max: self.backend.record_bytes_max(),
        };
        // A small request may hold thousands of batches that each take milliseconds to decompress.
        if batch.is_compressed() {
            tokio::task::yield_now().await;
        }
        // The size of a compressed batch is known only once it is converted. It must not stay in memory while it waits
        // for its quota, so it is then converted twice.
        let (native, pool) = (to_native(batch, &to)?, &self.caller.quota.batches);
        let (native, _permit): (Bytes, _) = match (native.len(), pool.try_acquire(native.len())) {
            (_, Some(permit)) => (native, permit),
            (size, None) => {
                drop(native);
                let permit = pool.wait_for(size).await;
                (to_native(batch, &to)?, permit)
            }
        };
        // A late record would bring a deleted stream back.
        let has_waited = partition.log.shard_number() == 0 && self.arrived_at.elapsed() > LOOKUP_TTL / 10;
        if has_waited && Partition::locate(&self.caller, name, index).await?.identity() != partition.identity() {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        // After this time the client has abandoned the request, and may have sent the batch again.
        let left = self.timeout.checked_sub(self.arrived_at.elapsed()).ok_or(ErrorCode::NotEnoughReplicas)?;
        partition.log = partition.log.with_timeout(left);
        let log = &partition.log;
        let append = async {
            match batch.producer {
                None => log.append_batch(&AppendOptions::default(), &native, batch.count).await.map(Ok),
                Some(producer) => append_in_sequence(&partition, (producer, name), (batch, &native), state).await,
            }
        };
        let appended = self.caller.leaders.while_led(log.shard_number(), append).await.map_err(append_failed)?;
        match appended.map_err(append_failed)? {
            Ok(appended) => {
                if partition.view.is_implicit {
                    Box::pin(self.check_not_hidden(name)).await?;
                }
                let position = Position::new(appended.first, appended.time);
                // Without the log's time, a producer reports its own timestamp.
                Ok(if partition.traits.keeps_timestamps { Position { time_ms: -1, ..position } } else { position })
            }
            Err(Mismatch::Duplicate) => Err(ErrorCode::DuplicateSequenceNumber.into()),
            Err(Mismatch::OlderEpoch) => Err(ErrorCode::InvalidProducerEpoch.into()),
            Err(Mismatch::UnknownProducer) => Err(ErrorCode::UnknownProducerId.into()),
            Err(Mismatch::OutOfOrder) => Err(ErrorCode::OutOfOrderSequenceNumber.into()),
        }
    }

    /// Makes the client send a stream's first batch again if a topic has taken the name meanwhile.
    async fn check_not_hidden(&self, name: &str) -> Result<(), Error> {
        let lookup = look_up(&self.caller, &[name]).await;
        match lookup.map_err(|error| error.retriable_as(ErrorCode::RequestTimedOut))?.meanings[0] {
            Meaning::Topic { .. } => Err(ErrorCode::NotLeaderOrFollower.into()),
            _ => Ok(()),
        }
    }
}

fn append_failed(error: ClientError) -> Error {
    let code = match error.class() {
        _ if error.effect() == Effect::Unknown => return Error::new(ErrorCode::RequestTimedOut, error),
        Class::Code(Code::Invalid) => ErrorCode::InvalidRecord,
        Class::Code(Code::Refused | Code::Conflict) => ErrorCode::PolicyViolation,
        // The topic was deleted.
        Class::Code(Code::NotFound) => ErrorCode::LeaderNotAvailable,
        Class::Code(Code::Busy | Code::NoSpace) => ErrorCode::NotEnoughReplicas,
        // Another broker may succeed, and only this code makes clients look for one.
        _ => ErrorCode::NotLeaderOrFollower,
    };
    Error::of_client(&error, ErrorCode::TopicAuthorizationFailed, code)
}
