//! A producer for the commands `append - --id` and `import`, and for each shard of a topic's producer. With each append,
//! it stores in the log how far the input has been read.
//!
//! Unlike [`Producer`](crate::client::Producer), this producer stops permanently at the first failure. The next run of
//! the command resumes from the input position stored in the log.

use super::matches_record_count;
use super::ordered::{IN_FLIGHT_BYTES_DEFAULT, OrderedWriter, Pending, Stopped};
use crate::client::ProducerScope;
use crate::client::retries::Retries;
use crate::client::{Client, ClientError, unexpected};
use crate::mutex::lock;
use quorate_protocol::api::progress::{LOOKUP_NAMES_MAX, ProducerLookup, ProducerState, Progress};
use quorate_protocol::api::{AppendOptions, Idempotency, RequestKind, WriteEffect};
use quorate_protocol::record::Record;
use quorate_protocol::wire::rpc::Response;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

/// A producer that this client has opened, with the state that earlier runs of the command left in the log.
#[derive(Debug)]
pub struct Resumed {
    name: String,
    scope: ProducerScope,
    /// The fencing token that opening the producer has issued.
    pub token: u64,
    /// The state that earlier runs of the command stored in the log. Those runs can no longer change the state, because
    /// opening the producer has fenced them.
    pub state: ProducerState,
    /// The value that is combined with each hash in the log by XOR.
    salt: u128,
}

impl Resumed {
    /// Returns whether the log has an input position for the records that the producer has appended.
    pub(in crate::client) fn has_position(&self) -> bool {
        self.state.appended == 0 || self.state.stored.is_some()
    }

    /// Makes the stored hashes depend on `salt`, so that they match no input of a run with another salt.
    pub(in crate::client) fn salted(mut self, salt: u128) -> Self {
        self.state.stored.iter_mut().for_each(|stored| stored.progress.hash ^= salt);
        Self { salt, ..self }
    }
}

/// An [`OrderedWriter`] that tracks the input position at the end of each batch.
#[derive(Debug)]
pub struct InputWriter {
    writer: OrderedWriter,
    /// The input position after each unacknowledged batch. `None` if the writer does not store input positions.
    queue: Option<Arc<Mutex<ProgressQueue>>>,
    /// Whether the last position in `queue` belongs to a batch that was not submitted, because `send` was cancelled.
    is_sending: bool,
}

/// The input position after each batch that was submitted but is not acknowledged yet.
#[derive(Debug, Default)]
struct ProgressQueue {
    /// The producer's record count after the last acknowledged request.
    appended: u64,
    /// For each batch: the producer's total record count and the input position at the end of that batch.
    ends: VecDeque<(u64, Progress)>,
}

impl ProgressQueue {
    fn push(&mut self, records: usize, progress: Progress) {
        let before = self.ends.back().map_or(self.appended, |(end, _)| *end);
        self.ends.push_back((before + records as u64, progress));
    }

    /// Returns the input position at the end of the next request. That request combines one or more complete batches,
    /// with `records` records in total.
    fn progress_after(&self, records: usize) -> Option<Progress> {
        let end = self.appended + records as u64;
        self.ends.iter().find(|(at, _)| *at == end).map(|(_, progress)| *progress)
    }

    fn acknowledge(&mut self, records: usize) {
        self.appended += records as u64;
        let done = self.ends.partition_point(|(end, _)| *end <= self.appended);
        self.ends.drain(..done);
    }
}

impl Client {
    /// Returns a client that opens and looks up producers in `scope`.
    #[doc(hidden)]
    #[must_use]
    pub fn in_scope(&self, scope: ProducerScope) -> Self {
        Self { producer_scope: scope, ..self.clone() }
    }

    /// Returns the state of each named producer.
    ///
    /// The response is at least as recent as the log entry that issued the fencing token `min_token`.
    #[doc(hidden)]
    pub async fn look_up_producers(
        &self,
        names: &[String],
        min_token: u64,
    ) -> Result<Vec<Option<ProducerState>>, ClientError> {
        let mut states = Vec::with_capacity(names.len());
        for names in names.chunks(LOOKUP_NAMES_MAX) {
            let kind = |timeout_ms| {
                let lookup =
                    ProducerLookup { who: self.producer_scope.claim().into(), names: names.to_vec(), min_token };
                RequestKind::Producers { lookup, timeout_ms }
            };
            match self.request(Retries::read(Instant::now() + self.timeout), kind).await? {
                Response::Producers(found) if found.len() == names.len() => states.extend(found),
                _ => return Err(unexpected("lookup")),
            }
        }
        Ok(states)
    }

    /// Opens the producer `name`, which fences earlier runs of the command, and reads the state that those runs stored.
    #[doc(hidden)]
    pub async fn resume(&self, name: &str) -> Result<Resumed, ClientError> {
        let producer = self.producer(name).await?;
        let (name, token, appended) = (name.to_owned(), producer.token(), producer.appended());
        let mut found = self.look_up_producers(std::slice::from_ref(&name), token).await?;
        // Another run of the command may have taken over the producer and appended since this run opened it. The stored
        // input position then comes from that other run. Use it anyway to verify the input, because it is the most
        // recent position.
        let stored = found.pop().flatten().and_then(|state| state.stored);
        Ok(Resumed { name, scope: self.producer_scope, token, state: ProducerState { appended, stored }, salt: 0 })
    }

    /// Returns a writer that continues after the records that earlier runs of the command appended.
    #[doc(hidden)]
    pub fn input_writer(&self, resumed: Resumed) -> InputWriter {
        self.input_writer_within(resumed, IN_FLIGHT_BYTES_DEFAULT)
    }

    /// Like [`input_writer`](Self::input_writer), but buffers up to `bytes` of uncommitted batches.
    #[doc(hidden)]
    pub fn input_writer_within(&self, resumed: Resumed, bytes: usize) -> InputWriter {
        let Resumed { name, scope, token, state, salt } = resumed;
        let queue = Arc::new(Mutex::new(ProgressQueue { appended: state.appended, ends: VecDeque::new() }));
        let (client, shared) = (self.in_scope(scope), queue.clone());
        let writer = self.writer_with(bytes, move |batch, records| {
            let (client, queue, name) = (client.clone(), shared.clone(), name.clone());
            async move {
                let options = {
                    let queue = lock(&queue);
                    let idempotency = Idempotency::Producer { name, token, at: queue.appended };
                    AppendOptions {
                        progress: queue.progress_after(records).map(|end| Progress { hash: end.hash ^ salt, ..end }),
                        ..AppendOptions::new(Some(idempotency), Vec::new())
                    }
                };
                let deadline = Instant::now() + client.timeout;
                let result = match client
                    .append_with_options(&options, &batch, records, deadline, WriteEffect::NotApplied)
                    .await
                {
                    Ok(appended) if !matches_record_count(&appended, records) => Err(unexpected("append")),
                    result => result.inspect(|_| lock(&queue).acknowledge(records)),
                };
                client.locate_invalid_record(&batch, result).await
            }
        });
        InputWriter { writer, queue: Some(queue), is_sending: false }
    }
}

impl From<OrderedWriter> for InputWriter {
    /// Wraps a writer that has no producer and therefore does not store input positions.
    fn from(writer: OrderedWriter) -> Self {
        Self { writer, queue: None, is_sending: false }
    }
}

impl InputWriter {
    /// Submits one batch. `progress` is the input position after its last record.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, the batch was not submitted.
    pub async fn send(&mut self, records: &[Record], progress: Progress) -> Result<Pending, Stopped> {
        if let Some(queue) = &self.queue {
            let mut queue = lock(queue);
            if std::mem::replace(&mut self.is_sending, true) {
                queue.ends.pop_back();
            }
            queue.push(records.len(), progress);
        }
        let sent = self.writer.send(records).await;
        self.is_sending = false;
        sent
    }

    /// Waits until all batches are appended, and returns the number of their records.
    ///
    /// # Cancel safety
    /// If the future is dropped, it is unknown how many records were appended.
    pub async fn finish(self) -> Result<u64, Stopped> {
        self.writer.finish().await
    }

    /// Stops sending, waits for the request in flight, and returns the number of appended records.
    ///
    /// # Cancel safety
    /// If the future is dropped, it is unknown how many records were appended.
    pub async fn stop(self) -> Result<u64, Stopped> {
        self.writer.stop().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn combined_request_carries_input_progress_of_last_batch() {
        let after = |lines| Progress { lines, hash: lines.into() };
        let mut queue = ProgressQueue { appended: 10, ends: VecDeque::new() };
        for (records, lines) in [(2, 20), (1, 25), (3, 28)] {
            queue.push(records, after(lines));
        }
        assert_eq!([2, 3, 6].map(|records| queue.progress_after(records)), [20, 25, 28].map(after).map(Some));
        queue.acknowledge(3);
        queue.push(1, after(29));
        assert_eq!((queue.appended, queue.ends.len(), queue.progress_after(4)), (13, 2, Some(after(29))));
    }
}
