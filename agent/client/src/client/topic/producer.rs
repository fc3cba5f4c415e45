//! The producer of a topic, which appends each record of an input exactly once, across retries and restarts.

use super::handle::{ShardError, Topic};
use super::kafka_keys::TombstoneRouter;
use super::resume::InputRoute;
use crate::client::ProducerScope;
use crate::client::append::ordered::{IN_FLIGHT_BYTES_DEFAULT, Pending};
use crate::client::append::resumable::InputWriter;
use crate::client::error::ClientError;
use quorate_protocol::api::progress::Progress;
use quorate_protocol::record::Record;
use std::collections::VecDeque;

/// The maximum size of the records from the oldest uncommitted one on. It bounds how far the other shards get ahead of
/// a slow one, and therefore what the next run has to buffer.
const WINDOW_BYTES: usize = IN_FLIGHT_BYTES_DEFAULT;
/// The default limit for the records that wait until the input is verified.
const BACKLOG_BYTES_DEFAULT: usize = 64 << 20;
/// The number of bytes that each record counts in addition to its encoded size.
const RECORD_OVERHEAD_BYTES: usize = 256;

/// A named writer that appends each record of an input exactly once, however often its program is restarted. Created by
/// [`Topic::producer`].
///
/// Send the whole input from its first record in every run. Each shard remembers how far it has the input, so the
/// producer skips some records and appends others. The input may grow between runs. If the part that earlier runs
/// appended has changed, the producer fails before it appends anything.
///
/// A record goes to the shard of its key, and the records of one key are appended in order. Records without a key go to
/// the shards in turn, by their number in the input.
///
/// After any error except [`TopicProducerError::Invalid`], all further calls fail. Open the producer again, and send the
/// input from its start. Dropping the producer does not cancel the records in flight.
///
/// ```no_run
/// # mod quorate { pub use {quorate_client::client, quorate_protocol::record}; }
/// # async fn example(orders: quorate::client::Topic) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::record::Record;
///
/// let mut loader = orders.producer("orders.csv").await?;
/// for line in std::fs::read_to_string("orders.csv")?.lines() {
///     let customer = line.split(',').next().unwrap_or_default();
///     loader.send(&Record { key: customer.into(), ..Record::of(line.to_owned()) }).await?;
/// }
/// println!("this run has appended {} records", loader.close().await?.appended);
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct TopicProducer {
    topic: Topic,
    route: InputRoute,
    /// One writer for each shard, in the topic's order.
    writers: Vec<InputWriter>,
    /// How far each shard had the input when the producer was opened.
    stored: Vec<Progress>,
    /// The largest record count in `stored`.
    verifies: u64,
    /// The count and hash of the records that the caller has sent.
    sent: Progress,
    skipped: u64,
    /// The records that earlier runs did not append, and that precede the end of the verification.
    backlog: VecDeque<Routed>,
    backlog_bytes: usize,
    backlog_bytes_max: usize,
    /// The submitted records whose results have not been read, in input order.
    window: VecDeque<InFlight>,
    window_bytes: usize,
    failure: Option<TopicProducerError>,
    tombstones: TombstoneRouter,
}

#[derive(Clone, Debug)]
struct Routed {
    record: Record,
    index: usize,
    /// The input up to and including this record.
    progress: Progress,
}

#[derive(Debug)]
struct InFlight {
    index: usize,
    bytes: usize,
    pending: Pending,
}

/// The result of a [`TopicProducer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Produced {
    /// The number of records that this run has appended.
    pub appended: u64,
    /// The number of records that earlier runs had appended.
    pub skipped: u64,
}

/// The error of a [`TopicProducer`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicProducerError {
    /// A shard has failed, or another program has taken over the name.
    #[error(transparent)]
    Shard(#[from] ShardError),
    /// The record is invalid. It does not count as a part of the input, and the producer remains usable.
    #[error("the record is invalid ({why}); correct it or leave it out")]
    Invalid {
        /// The rule that the record violates.
        why: String,
    },
    /// The input differs from that of earlier runs. This run has appended nothing.
    #[error("the first {records} records differ from those of earlier runs; give a new input a new name")]
    Changed {
        /// The number of records that were compared.
        records: u64,
    },
    /// The input ends before the last record that earlier runs appended. This run has appended nothing.
    #[error("the input has {sent} records, but earlier runs reached record {expected}; send the whole input")]
    Short {
        /// The number of records in this run.
        sent: u64,
        /// The number of the last record that earlier runs appended.
        expected: u64,
    },
    /// The shards lack more records than the producer may buffer while it verifies the input. Either the input has
    /// changed, or a shard was restored from a backup. This run has appended nothing.
    #[error(
        "more than {limit} bytes of the input are missing before the last record of earlier runs; if a shard was \
         restored, raise the limit with `backlog_within`, and otherwise give the new input a new name"
    )]
    Backlog {
        /// The maximum size of the missing records that the producer may buffer while it verifies the input, in bytes.
        limit: usize,
    },
}

impl Topic {
    /// Opens the producer `name` in every shard, which fences its previous owner. All shards must be available.
    ///
    /// The rules for names are those of [`Client::producer`](crate::client::Client::producer). For an endless input that
    /// cannot be read again from its start, use that method on each of the [`shards`](Self::shards).
    ///
    /// # Errors
    /// Fails with [`ClientError::Conflict`] if a producer of a single shard has used the name.
    ///
    /// # Cancel safety
    /// If the future is dropped, the producer may still be opened in some shards, and its previous owner fenced.
    pub async fn producer(&self, name: &str) -> Result<TopicProducer, ShardError> {
        let resumed = self.resume(name, ProducerScope::Own, "records").await?;
        let stored: Vec<Progress> =
            resumed.iter().map(|shard| shard.state.stored.map(|stored| stored.progress).unwrap_or_default()).collect();
        let writers = self.shards().iter().zip(resumed).map(|(client, resumed)| client.input_writer(resumed));
        Ok(TopicProducer {
            topic: self.clone(),
            route: InputRoute::new(name, stored.len()),
            writers: writers.collect(),
            verifies: stored.iter().map(|stored| stored.lines).max().unwrap_or(0),
            stored,
            sent: Progress::default(),
            skipped: 0,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            backlog_bytes_max: BACKLOG_BYTES_DEFAULT,
            window: VecDeque::new(),
            window_bytes: 0,
            failure: None,
            tombstones: TombstoneRouter::default(),
        })
    }
}

impl TopicProducer {
    /// Sets how many bytes of missing records may wait in memory until the input is verified. The default of 64 MiB is
    /// enough after any interruption, but may not be after a shard was restored from a backup.
    #[must_use]
    pub fn backlog_within(self, bytes: usize) -> Self {
        Self { backlog_bytes_max: bytes, ..self }
    }

    /// Returns the number of the last record that earlier runs appended, counted from 1, or 0 for a new producer. This
    /// run appends nothing until it has verified that many records.
    #[must_use]
    pub fn resumes_after(&self) -> u64 {
        self.verifies
    }

    /// Submits the next record of the input. Returns `false` if it is skipped because an earlier run appended it.
    ///
    /// Waits while 8 MiB follow the oldest uncommitted record, so an unavailable shard soon delays all others.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, the record was not submitted.
    pub async fn send(&mut self, record: &Record) -> Result<bool, TopicProducerError> {
        self.failure.clone().map_or(Ok(()), Err)?;
        let result = self.accept(record).await;
        self.remember(result)
    }

    /// Waits until the records that were sent are committed. Before the input is verified, it returns at once, and
    /// missing records are not committed yet; see [`resumes_after`](Self::resumes_after).
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, the next call continues the work.
    pub async fn flush(&mut self) -> Result<(), TopicProducerError> {
        self.failure.clone().map_or(Ok(()), Err)?;
        let result = async {
            self.submit_backlog().await?;
            self.shrink_window(0).await
        };
        let result = result.await;
        self.remember(result)
    }

    /// Ends the input, and waits until all its records are committed.
    ///
    /// # Cancel safety
    /// If the future is dropped, some of the records may still be appended. The next run appends the others.
    pub async fn close(mut self) -> Result<Produced, TopicProducerError> {
        self.flush().await?;
        if !self.is_verified() {
            return Err(TopicProducerError::Short { sent: self.sent.lines, expected: self.verifies });
        }
        Ok(Produced { appended: self.sent.lines - self.skipped, skipped: self.skipped })
    }

    fn is_verified(&self) -> bool {
        self.sent.lines >= self.verifies
    }

    fn remember<T>(&mut self, result: Result<T, TopicProducerError>) -> Result<T, TopicProducerError> {
        self.failure = result.as_ref().err().filter(|e| !matches!(e, TopicProducerError::Invalid { .. })).cloned();
        result
    }

    async fn accept(&mut self, record: &Record) -> Result<bool, TopicProducerError> {
        self.submit_backlog().await?;
        let mut progress = self.sent;
        self.route.advance(&mut progress, &fingerprint(record), record);
        let index = self.route.index(record, progress.lines);
        let value_max = self.topic.shards()[index].value_max(std::slice::from_ref(record)).await;
        record.check(value_max).map_err(|why| TopicProducerError::Invalid { why: why.to_string() })?;
        let is_new = progress.lines > self.stored[index].lines;
        if is_new {
            self.check_tombstone(record, index).await?;
        }
        if self.is_verified() {
            self.submit(record, index, progress).await?;
        } else if self.stored.iter().any(|stored| stored.lines == progress.lines && stored.hash != progress.hash) {
            return Err(TopicProducerError::Changed { records: progress.lines });
        } else if is_new {
            self.backlog_bytes += size(record);
            if self.backlog_bytes > self.backlog_bytes_max {
                return Err(TopicProducerError::Backlog { limit: self.backlog_bytes_max });
            }
            self.backlog.push_back(Routed { record: record.clone(), index, progress });
        } else {
            self.skipped += 1;
        }
        self.sent = progress;
        Ok(is_new)
    }

    /// Refuses a tombstone that would miss its key. It cannot be rerouted, because each run must choose the same shard.
    async fn check_tombstone(&mut self, record: &Record, index: usize) -> Result<(), TopicProducerError> {
        let why = match self.tombstones.route(&self.topic, record).await {
            Ok(None) => return Ok(()),
            Ok(Some(_)) => {
                "Kafka's producers have put its key into another shard; delete it with `Topic::append`".into()
            }
            Err(error) => format!("it cannot go to shard {}: {error}", self.topic.shards()[index].shard_number()),
        };
        Err(TopicProducerError::Invalid { why })
    }

    /// Submits the backlog if the input is verified. Cancel safe: a record is dequeued only after it was submitted.
    async fn submit_backlog(&mut self) -> Result<(), TopicProducerError> {
        while self.is_verified()
            && let Some(Routed { record, index, progress }) = self.backlog.front().cloned()
        {
            self.submit(&record, index, progress).await?;
            self.backlog.pop_front();
        }
        Ok(())
    }

    async fn submit(&mut self, record: &Record, index: usize, progress: Progress) -> Result<(), TopicProducerError> {
        let bytes = size(record);
        self.shrink_window(WINDOW_BYTES.saturating_sub(bytes)).await?;
        let sent = self.writers[index].send(std::slice::from_ref(record), progress).await;
        let pending = sent.map_err(|stopped| self.error_of(index, stopped.cause))?;
        self.window.push_back(InFlight { index, bytes, pending });
        self.window_bytes += bytes;
        Ok(())
    }

    /// Waits for the oldest records until at most `bytes` remain in the window.
    async fn shrink_window(&mut self, bytes: usize) -> Result<(), TopicProducerError> {
        while self.window_bytes > bytes
            && let Some(oldest) = self.window.front_mut()
        {
            let (result, index) = ((&mut oldest.pending).await, oldest.index);
            self.window_bytes -= oldest.bytes;
            self.window.pop_front();
            result.map_err(|stopped| self.error_of(index, stopped.cause))?;
        }
        Ok(())
    }

    fn error_of(&self, index: usize, cause: ClientError) -> ShardError {
        ShardError { shard: self.topic.shards()[index].shard_number(), cause }
    }
}

fn size(record: &Record) -> usize {
    record.encoded_len() + RECORD_OVERHEAD_BYTES
}

/// Returns the bytes that represent a record in the hash of the input. Logs store that hash, so they must never change.
fn fingerprint(record: &Record) -> Vec<u8> {
    let Record { stream, key, kind, headers, correlation, causation, value } = record;
    let headers = headers.iter().flat_map(|(name, value)| [name, value]);
    let texts = [stream, key, kind, correlation, causation].into_iter().chain(headers).map(String::as_bytes);
    let mut bytes = Vec::with_capacity(size(record));
    for field in texts.chain([&value[..]]) {
        bytes.extend_from_slice(&(field.len() as u64).to_le_bytes());
        bytes.extend_from_slice(field);
    }
    bytes
}
