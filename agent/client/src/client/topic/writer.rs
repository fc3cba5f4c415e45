//! Routes records to the shards of a topic, with one ordered writer for each shard.

use super::handle::{ShardAppended, Topic};
use super::kafka_keys::TombstoneRouter;
use crate::client::append::ordered::{IN_FLIGHT_BYTES_DEFAULT, OrderedWriter, Pending, Stopped};
use quorate_protocol::record::Record;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The default limit for the bytes that a writer buffers for all shards together.
const BUFFER_BYTES_DEFAULT: usize = 64 << 20;
/// Records without a key go to the next shard after this many records or bytes. Taking turns for each record would
/// make all requests small.
const RUN_RECORDS_MAX: usize = 256;
const RUN_BYTES_MAX: usize = 64 << 10;

/// A writer that sends each record to the shard of its key, and combines the records of a shard into batches. Created
/// by [`Topic::writer`].
///
/// The records of one shard, and therefore of one key, are appended in submission order, without gaps or duplicates.
/// Requests carry a generated idempotency key, so the writer continues when a leader fails. Records without a key go to
/// the shards in turn, and have no order.
///
/// Shards fail separately. A shard stops at its first failure, such as an invalid record or no leader for the client's
/// timeout. Its later records are refused, and the other shards continue.
///
/// Dropping the writer does not cancel submitted records. Call [`finish`](Self::finish) to wait for the result.
///
/// ```no_run
/// # mod quorate { pub use {quorate_client::client, quorate_protocol::record}; }
/// # async fn example(orders: quorate::client::Topic) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::record::Record;
///
/// let mut writer = orders.writer();
/// for i in 0..100_000 {
///     writer.send(&Record { key: format!("customer-{}", i % 100), ..Record::of(format!("order {i}")) }).await?;
/// }
/// println!("{} records were appended", writer.finish().await?);
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct TopicWriter {
    topic: Topic,
    /// One writer for each shard, in the topic's order.
    writers: Vec<OrderedWriter>,
    run: Run,
    tombstones: TombstoneRouter,
}

/// The records without a key that were last sent to one shard.
#[derive(Debug)]
struct Run {
    index: usize,
    records: usize,
    bytes: usize,
}

/// The error of one shard of a [`TopicWriter`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("shard {shard}: {stopped}")]
#[non_exhaustive]
pub struct ShardStopped {
    /// The shard's number.
    pub shard: u32,
    /// The cause, and how many records were appended. It counts only the records that were submitted to this shard.
    pub stopped: Stopped,
}

/// The error of a [`TopicWriter`] in which at least one shard has stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.text())]
#[non_exhaustive]
pub struct TopicStopped {
    /// The number of records that are known to be committed, in all shards.
    pub appended: u64,
    /// The shards that have stopped, by ascending number. All records of the other shards are committed.
    pub shards: Vec<ShardStopped>,
}

impl TopicStopped {
    fn text(&self) -> String {
        let numbers: Vec<String> = self.shards.iter().map(|shard| shard.shard.to_string()).collect();
        match &self.shards[..] {
            [] => "the writer stopped".into(),
            [only] => only.to_string(),
            [first, ..] => format!("shards {} stopped; {first}", numbers.join(", ")),
        }
    }
}

/// A future for the result of one record of a [`TopicWriter`]. Dropping it does not cancel the record.
#[derive(Debug)]
pub struct ShardPending {
    shard: u32,
    pending: Pending,
}

impl ShardPending {
    /// Returns the number of the shard that the record was submitted to.
    #[must_use]
    pub fn shard(&self) -> u32 {
        self.shard
    }
}

impl Future for ShardPending {
    type Output = Result<ShardAppended, ShardStopped>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let shard = self.shard;
        let polled = Pin::new(&mut self.pending).poll(context);
        polled.map_ok(|appended| ShardAppended { shard, appended }).map_err(|stopped| ShardStopped { shard, stopped })
    }
}

impl Topic {
    /// Returns a [`TopicWriter`] that buffers up to 8 MiB of uncommitted records for each shard, and 64 MiB in total.
    /// Must be called inside a tokio runtime.
    #[must_use]
    pub fn writer(&self) -> TopicWriter {
        self.writer_within(BUFFER_BYTES_DEFAULT.min(self.shards().len() * IN_FLIGHT_BYTES_DEFAULT))
    }

    /// Like [`writer`](Self::writer), but buffers up to `bytes`, in equal parts for the shards. A single record that is
    /// larger than its shard's part is still accepted.
    #[must_use]
    pub fn writer_within(&self, bytes: usize) -> TopicWriter {
        let part = bytes / self.shards().len();
        let writers = self.shards().iter().map(|shard| shard.deduplicating_writer_within(part)).collect();
        TopicWriter {
            topic: self.clone(),
            writers,
            run: Run { index: self.next_index(), records: 0, bytes: 0 },
            tombstones: TombstoneRouter::default(),
        }
    }
}

impl TopicWriter {
    /// Submits one record. The returned [`ShardPending`] resolves to its result; awaiting it is optional.
    ///
    /// Waits while the buffer of the record's shard is full, until that shard makes progress or stops. The other shards
    /// continue to append what they have. A record without a key skips shards that are full, have stopped, or were last
    /// reported without a leader.
    ///
    /// # Errors
    /// Fails if the record's shard has stopped, or if no single shard holds the key of a tombstone in a topic that Kafka's
    /// producers write. The record is then not appended, and the writer remains usable for other
    /// shards.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, the record was not submitted.
    pub async fn send(&mut self, record: &Record) -> Result<ShardPending, ShardStopped> {
        let index = self.index_for(record);
        let rerouted = self.tombstones.route(&self.topic, record).await.map_err(|cause| ShardStopped {
            shard: self.topic.shards()[index].shard_number(),
            stopped: Stopped::new(0, cause),
        })?;
        let (index, record) = rerouted.as_ref().map_or((index, record), |(index, record)| (*index, record));
        let shard = self.topic.shards()[index].shard_number();
        let sent = self.writers[index].send(std::slice::from_ref(record)).await;
        let pending = sent.map_err(|stopped| ShardStopped { shard, stopped })?;
        if record.effective_key().is_none() {
            if index != self.run.index || self.run.is_complete() {
                self.run = Run { index, records: 0, bytes: 0 };
            }
            self.run.records += 1;
            self.run.bytes += record.encoded_len();
        }
        Ok(ShardPending { shard, pending })
    }

    /// Returns `true` if [`send`](Self::send) would wait for buffer capacity. A caller can then set the records of this
    /// key aside, and continue with other keys.
    #[must_use]
    pub fn would_wait(&self, record: &Record) -> bool {
        self.writers[self.index_for(record)].is_full_for(record)
    }

    fn index_for(&self, record: &Record) -> usize {
        if let Some(key) = record.effective_key() {
            return self.topic.index_of(&key);
        }
        let (count, first) = (self.writers.len(), self.run.index + usize::from(self.run.is_complete()));
        let running = (first..first + count).map(|i| i % count).filter(|i| !self.writers[*i].has_stopped());
        let topic = self.topic.last_report();
        let has_leader = |i: &usize| topic.shards[*i].leader.is_some();
        let is_any_led = running.clone().any(|i| has_leader(&i));
        let usable = running.filter(|i| has_leader(i) || !is_any_led);
        let with_capacity = usable.clone().find(|i| !self.writers[*i].is_full_for(record));
        // If all are full, wait for the shard that accepted the last record: it is the least likely to have no leader.
        let last = || usable.clone().find(|i| *i == self.run.index);
        with_capacity.or_else(last).or_else(|| usable.clone().next()).unwrap_or(self.run.index)
    }

    /// Waits until each shard has committed all its records or has stopped. Returns the total number of records.
    ///
    /// # Cancel safety
    /// If the future is dropped, the submitted records are still appended, but their outcome is not reported.
    pub async fn finish(self) -> Result<u64, TopicStopped> {
        let (mut appended, mut shards) = (0, Vec::new());
        for (client, writer) in self.topic.shards().iter().zip(self.writers) {
            match writer.finish().await {
                Ok(records) => appended += records,
                Err(stopped) => {
                    appended += stopped.appended;
                    shards.push(ShardStopped { shard: client.shard_number(), stopped });
                }
            }
        }
        if shards.is_empty() { Ok(appended) } else { Err(TopicStopped { appended, shards }) }
    }

    /// Discards the unsent records, waits for the requests in flight, and reports how many records were committed.
    ///
    /// # Cancel safety
    /// If the future is dropped, the requests in flight may still be committed. If it is dropped before its first poll,
    /// the writer is not stopped.
    pub async fn stop(self) -> Result<u64, TopicStopped> {
        self.writers.iter().for_each(OrderedWriter::halt);
        self.finish().await
    }
}

impl Run {
    fn is_complete(&self) -> bool {
        self.records >= RUN_RECORDS_MAX || self.bytes >= RUN_BYTES_MAX
    }
}
