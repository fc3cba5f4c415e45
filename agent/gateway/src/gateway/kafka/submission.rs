//! One produced batch: the checks before its append, and its result.

use super::codec::batch::Batch;
use super::codec::response::{Position, Produced};
use super::error::{Error, ErrorCode};
use super::names::look_up;
use super::partition::Partition;
use super::port::Port;
use super::record::{Converted, Destination, to_native};
use super::sequence;
use crate::gateway::caller::Caller;
use crate::gateway::quota::Permit;
use bytes::Bytes;
use quorate_client::client::{Appended, Class, ClientError, Code, Effect};
use quorate_protocol::api::kafka_lookup::{LOOKUP_TTL, Meaning};
use quorate_protocol::limits::STREAM_DEFAULT;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The name of a Kafka topic, and the index of one of its partitions.
pub(super) type Address = (String, i32);

/// What all batches of a request share.
pub(super) struct Origin {
    pub(super) caller: Arc<Caller>,
    pub(super) port: Arc<Port>,
    pub(super) arrived_at: Instant,
    pub(super) timeout: Duration,
    /// Whether the request may have waited in its socket for longer than its timeout.
    pub(super) is_stale: bool,
}

/// A batch that has no result yet.
pub(super) struct Submission {
    pub(super) origin: Arc<Origin>,
    pub(super) batch: Batch,
    respond: oneshot::Sender<Result<Produced, Error>>,
}

/// A batch that has passed its checks, and must be appended at once.
pub(super) struct Prepared {
    /// Its client has the time that remains of the request's timeout.
    pub(super) partition: Partition,
    pub(super) native: Bytes,
    _memory: Permit,
}

impl Submission {
    /// Returns a submission, and the receiver of its result.
    pub(super) fn new(origin: Arc<Origin>, batch: Batch) -> (Self, oneshot::Receiver<Result<Produced, Error>>) {
        let (respond, result) = oneshot::channel();
        (Self { origin, batch, respond }, result)
    }

    pub(super) fn finish(self, result: Result<Produced, Error>) {
        // The request's task ends early only if the agent stops.
        let _ = self.respond.send(result);
    }

    /// Finds the batch's partition, validates the batch and converts it. Cancel safe.
    pub(super) async fn prepare(&self, address: &Address) -> Result<Prepared, Error> {
        let (Origin { caller, port, .. }, (name, index)) = (&*self.origin, address);
        // The client library would retry at this agent until the timeout.
        if port.backend.why_reads_are_refused().is_some() {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        let mut partition = Partition::find(caller, name, *index).await?;
        // The client may have sent the batch through another broker, without a producer or with a new producer id.
        if self.origin.is_stale {
            let why = "this agent was paused for longer than the request's timeout; send the batch again";
            return Err(Error::new(ErrorCode::NotLeaderOrFollower, why));
        }
        let (converted, memory) = self.convert(&partition).await?;
        if let Err(refusal) = self.check_settings(&partition, address, converted.latest_ms).await {
            Box::pin(self.refuse_unless_stored(&partition, name, refusal)).await?;
        }
        if self.batch.is_compressed() && partition.log.shard_number() > 0 {
            port.expansions.observe(name, *index);
        }
        // A late record would bring a deleted stream back.
        let has_waited = partition.log.shard_number() == 0 && self.origin.arrived_at.elapsed() > LOOKUP_TTL / 10;
        if has_waited && Partition::locate(caller, name, *index).await?.identity() != partition.identity() {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        partition.log = partition.log.with_timeout(self.time_left().ok_or(ErrorCode::NotEnoughReplicas)?);
        Ok(Prepared { partition, native: converted.batch, _memory: memory })
    }

    /// Returns the time until the client abandons the request. After that, it may have sent the batch again.
    pub(super) fn time_left(&self) -> Option<Duration> {
        self.origin.timeout.checked_sub(self.origin.arrived_at.elapsed())
    }

    async fn convert(&self, partition: &Partition) -> Result<(Converted, Permit), Error> {
        let to = Destination {
            stream: partition.stream.as_deref().unwrap_or(STREAM_DEFAULT),
            accepts_keys: !partition.has_siblings,
            keeps_timestamps: partition.traits.keeps_timestamps,
            value_bytes_max: self.origin.port.backend.record_bytes_max(),
        };
        let pool = &self.origin.caller.quota.batches;
        let converted = to_native(&self.batch, &to)?;
        let size = converted.batch.len();
        if let Some(memory) = pool.try_acquire(size) {
            return Ok((converted, memory));
        }
        // The size of a compressed batch is known only once it is converted. It must not stay in memory while it waits
        // for its quota, so it is then converted twice.
        drop(converted);
        let memory = pool.wait_for(size).await;
        Ok((to_native(&self.batch, &to)?, memory))
    }

    /// Checks the batch, whose latest timestamp is `latest_ms`, against the settings of its topic.
    async fn check_settings(&self, partition: &Partition, address: &Address, latest_ms: i64) -> Result<(), Error> {
        let port = &self.origin.port;
        // Kafka's default has the size of one record here, and has never limited a batch of several.
        let lowered = partition.batch_bytes_max.filter(|max| *max < port.backend.record_bytes_max());
        let sent = self.batch.sent_bytes();
        if let Some(max) = lowered.filter(|max| sent > *max) {
            let why = format!("the batch has {sent} bytes, and the max.message.bytes of {} is {max}", address.0);
            return Err(Error::new(ErrorCode::MessageTooLarge, why));
        }
        if partition.traits.keeps_timestamps {
            port.policies.check_timestamp(partition, (&address.0, address.1), latest_ms).await?;
        }
        Ok(())
    }

    /// Returns `refusal`, unless the batch was stored before the settings changed. Its producer must then get its offset.
    async fn refuse_unless_stored(&self, partition: &Partition, name: &str, refusal: Error) -> Result<(), Error> {
        match sequence::is_stored(partition, name, &self.batch).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(refusal),
            Err(error) => Err(append_failed(error)),
        }
    }

    /// Runs `append` while the partition has a leader.
    pub(super) async fn while_led<T>(
        &self,
        partition: &Partition,
        append: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, Error> {
        let result = self.origin.caller.leaders.while_led(partition.log.shard_number(), append).await;
        result.and_then(|appended| appended).map_err(append_failed)
    }

    /// Returns the acknowledgement of records that were appended to the topic `name`.
    ///
    /// # Errors
    /// Makes the client send a stream's first batch again if a topic has taken the name meanwhile.
    pub(super) async fn acknowledge(
        &self,
        partition: &Partition,
        name: &str,
        appended: Appended,
    ) -> Result<Produced, Error> {
        if partition.view.is_implicit {
            let lookup = Box::pin(look_up(&self.origin.caller, &[name])).await;
            let lookup = lookup.map_err(|error| error.retriable_as(ErrorCode::RequestTimedOut))?;
            if matches!(lookup.meanings[0], Meaning::Topic { .. }) {
                return Err(ErrorCode::NotLeaderOrFollower.into());
            }
        }
        let mut position = Position::new(appended.first, appended.time);
        // Without the log's time, a producer reports its own timestamp.
        if partition.traits.keeps_timestamps {
            position.time_ms = -1;
        }
        Ok(Produced { position, log_start: partition.extent().log_start(&*self.origin.port.backend) })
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
