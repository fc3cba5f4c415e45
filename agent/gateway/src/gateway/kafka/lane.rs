//! Appends the batches that one connection sends to one partition, in order. Batches that wait share a commit.
//!
//! The log does not order concurrent plain appends, so batches without a producer are joined into one append. Those of an
//! idempotent producer stay apart, because the log must remember the offsets of each for a retry. Their sequence numbers
//! order them, so they are sent without waiting for each other, and the leader puts them into one entry.

use super::codec::batch::{Batch, ProducerId};
use super::codec::response::Produced;
use super::error::{Error, ErrorCode};
use super::partition::Identity;
use super::sequence::{ProducerState, append_in_sequence, append_next};
use super::submission::{Address, Prepared, Submission};
use bytes::{Bytes, BytesMut};
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use quorate_client::client::AppendOptions;
use quorate_protocol::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX};
use quorate_protocol::record;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::{unconstrained, yield_now};
use tokio::time::Instant;

/// A batch that arrives this soon after a failure may have been sent before its client learned of that failure.
const FAILURE_MEMORY: Duration = Duration::from_secs(1);
/// The size from which no further batch is joined. A batch that does not fit is converted in vain, which is then rare.
const JOINED_BYTES: usize = BATCH_BYTES_MAX / 2;
/// The number of an idempotent producer's batches in flight. The log remembers the offsets of this many.
const IN_FLIGHT_MAX: usize = 5;

/// The waiting batches of one partition. A task appends them, and ends when none is left.
#[derive(Default)]
pub(super) struct Lane {
    state: Mutex<State>,
    pushed: Notify,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Submission>,
    is_running: bool,
    /// What the last task has left for the next one.
    history: History,
}

/// What a lane knows from its earlier batches.
#[derive(Default)]
struct History {
    producer: Option<ProducerState>,
    failure: Option<Failure>,
}

/// A batch of an idempotent producer that its client will retry.
struct Failure {
    producer: ProducerId,
    sequence: u32,
    at: Instant,
}

impl Lane {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a batch. The caller must then call [`start`](Self::start).
    pub(super) fn push(&self, submission: Submission) {
        self.state().waiting.push_back(submission);
        self.pushed.notify_one();
    }

    /// Starts the task that appends the waiting batches to `address`, unless it runs.
    pub(super) fn start(self: Arc<Self>, address: Address) {
        let mut state = self.state();
        if state.is_running || state.waiting.is_empty() {
            return;
        }
        state.is_running = true;
        let history = std::mem::take(&mut state.history);
        drop(state);
        tokio::spawn(Task { lane: self, address, history, unjoined: 0 }.run());
    }

    /// Resolves once a batch waits. Cancel safe.
    async fn has_waiting(&self) {
        while self.state().waiting.is_empty() {
            self.pushed.notified().await;
        }
    }

    /// Returns batches to the front of the queue, in their order.
    fn put_back(&self, submissions: impl IntoIterator<Item = Submission, IntoIter: DoubleEndedIterator>) {
        let waiting = &mut self.state().waiting;
        submissions.into_iter().rev().for_each(|submission| waiting.push_front(submission));
    }
}

struct Task {
    lane: Arc<Lane>,
    address: Address,
    history: History,
    /// The number of next batches that are appended alone, because the log has refused them together.
    unjoined: usize,
}

impl Task {
    async fn run(mut self) {
        while let Some(first) = self.next_or_end() {
            let may_join = self.unjoined == 0;
            self.unjoined = self.unjoined.saturating_sub(1);
            if self.follows_failure(&first) {
                first.finish(Err(ErrorCode::NotEnoughReplicas.into()));
                continue;
            }
            yield_if_compressed(&first.batch).await;
            // Boxed, so that a task needs memory only for the kind of batch that it has.
            match (Box::pin(first.prepare(&self.address)).await, first.batch.producer) {
                (Err(error), _) => self.finish(first, Err(error)),
                (Ok(prepared), None) => Box::pin(self.append_joined(first, prepared, may_join)).await,
                (Ok(prepared), Some(producer)) => Box::pin(self.append_numbered(first, prepared, producer)).await,
            }
        }
    }

    /// Takes the next batch. If there is none, the lane counts as idle, and the task must end.
    fn next_or_end(&mut self) -> Option<Submission> {
        let mut state = self.lane.state();
        let next = state.waiting.pop_front();
        if next.is_none() {
            state.is_running = false;
            state.history = std::mem::take(&mut self.history);
            state.waiting.shrink_to(IN_FLIGHT_MAX);
        }
        next
    }

    /// Takes the next batch if `accepts` selects it, and it can be appended to `partition` at once.
    ///
    /// It must not wait, because the batches that were taken before it hold memory that it might wait for.
    fn take_prepared(
        &self,
        partition: Identity,
        accepts: impl FnOnce(&Submission) -> bool,
    ) -> Option<(Submission, Prepared)> {
        let next = {
            let waiting = &mut self.lane.state().waiting;
            waiting.front().filter(|next| accepts(next))?;
            waiting.pop_front()?
        };
        match unconstrained(next.prepare(&self.address)).now_or_never() {
            Some(Ok(prepared)) if prepared.partition.identity() == partition => Some((next, prepared)),
            _ => {
                self.lane.put_back([next]);
                None
            }
        }
    }

    /// If the failed batch was its producer's first, a later one would get `UNKNOWN_PRODUCER_ID`. The client would then
    /// resend both under a new epoch, although the first may have been appended.
    fn follows_failure(&self, Submission { batch, origin, .. }: &Submission) -> bool {
        self.history.failure.as_ref().is_some_and(|failed| {
            batch.producer == Some(failed.producer)
                && batch.sequence != failed.sequence
                && origin.arrived_at < failed.at + FAILURE_MEMORY
        })
    }

    /// Sends the result of a batch, and remembers whether its client will retry it.
    fn finish(&mut self, submission: Submission, result: Result<Produced, Error>) {
        use ErrorCode::*;
        let will_retry = result.as_ref().is_err_and(|error| {
            matches!(
                error.code,
                LeaderNotAvailable
                    | NotLeaderOrFollower
                    | NotEnoughReplicas
                    | RequestTimedOut
                    | UnknownTopicOrPartition
            )
        });
        let Batch { producer, sequence, .. } = submission.batch;
        self.history.failure =
            producer.filter(|_| will_retry).map(|producer| Failure { producer, sequence, at: Instant::now() });
        submission.finish(result);
    }

    /// Appends `first`, which has no producer, together with the batches of that kind that wait behind it.
    async fn append_joined(&mut self, first: Submission, prepared: Prepared, may_join: bool) {
        let partition = prepared.partition.clone();
        let mut records = first.batch.count;
        let mut bytes = prepared.native.len();
        // The append ends at the earliest deadline. A batch that is about to expire must not take new ones with it.
        let mut shortest = first.time_left().unwrap_or_default();
        let mut submissions = vec![first];
        let mut parts = vec![prepared];
        while may_join && bytes < JOINED_BYTES {
            let fits = |next: &Submission| {
                next.batch.producer.is_none()
                    && records + next.batch.count <= BATCH_RECORDS_MAX
                    && next.time_left().is_some_and(|left| (shortest / 2..=shortest * 2).contains(&left))
            };
            let Some((next, prepared)) = self.take_prepared(partition.identity(), fits) else { break };
            if bytes + prepared.native.len() > BATCH_BYTES_MAX {
                self.lane.put_back([next]);
                break;
            }
            shortest = shortest.min(next.time_left().unwrap_or_default());
            records += next.batch.count;
            bytes += prepared.native.len();
            yield_if_compressed(&next.batch).await;
            submissions.push(next);
            parts.push(prepared);
        }
        let native = join(&mut parts, bytes);
        let result = async {
            let time_left = submissions.iter().map(Submission::time_left).min().flatten();
            let log = partition.log.with_timeout(time_left.ok_or(ErrorCode::NotEnoughReplicas)?);
            let options = AppendOptions::default();
            let appended = submissions[0].while_led(&partition, log.append_batch(&options, &native, records)).await?;
            submissions[0].acknowledge(&partition, &self.address.0, appended).await
        };
        let mut result = result.await;
        // One batch may have caused the refusal, for example with a record that lacks its key.
        let is_refused =
            matches!(result, Err(Error { code: ErrorCode::InvalidRecord | ErrorCode::PolicyViolation, .. }));
        if is_refused && submissions.len() > 1 {
            self.unjoined = submissions.len();
            return self.lane.put_back(submissions);
        }
        for submission in submissions {
            let count = submission.batch.count as i64;
            self.finish(submission, result.clone());
            result.iter_mut().for_each(|produced| produced.position.offset += count);
        }
    }

    /// Appends a batch of an idempotent producer. If that producer is open, its further batches follow at once.
    async fn append_numbered(&mut self, first: Submission, prepared: Prepared, producer: ProducerId) {
        let partition = &prepared.partition;
        if let Some(state) = self.history.producer.filter(|it| it.can_pipeline(partition.identity(), &first.batch)) {
            return self.append_pipelined(first, prepared, state).await;
        }
        let (name, cached) = (self.address.0.as_str(), &mut self.history.producer);
        let result = async {
            let append = append_in_sequence(partition, (producer, name), (&first.batch, &prepared.native), cached);
            let appended = first.while_led(partition, append).await??;
            first.acknowledge(partition, name, appended).await
        };
        let result = result.await;
        self.finish(first, result);
    }

    /// Sends `first` and the batches that continue it, until none is in flight. `state` precedes `first`.
    async fn append_pipelined(&mut self, first: Submission, prepared: Prepared, mut state: ProducerState) {
        let (identity, name) = (prepared.partition.identity(), self.address.0.clone());
        let mut in_flight = FuturesOrdered::new();
        let mut next = Some((first, prepared));
        let mut is_extending = true;
        let mut has_failed = false;
        // The log has refused these, for example because they overtook each other. Appending them alone finds the reason.
        let mut refused = Vec::new();
        loop {
            if let Some((submission, prepared)) = next.take() {
                let before = state;
                state.advance(&submission.batch);
                yield_if_compressed(&submission.batch).await;
                in_flight.push_back(send(submission, prepared, before, &name));
            }
            let may_extend = is_extending && !has_failed && refused.is_empty() && in_flight.len() < IN_FLIGHT_MAX;
            tokio::select! {
                // A batch is sent when it is first polled, which must precede the preparation of the next one.
                biased;
                finished = in_flight.next() => match finished {
                    None => break,
                    Some((submission, None)) => refused.push(submission),
                    // The client retries from the first failure on, so the lane remembers only that one.
                    Some((submission, Some(result))) if has_failed => submission.finish(result),
                    Some((submission, Some(result))) => {
                        has_failed = result.is_err();
                        self.finish(submission, result);
                    }
                },
                () = self.lane.has_waiting(), if may_extend => {
                    next = self.take_prepared(identity, |next| state.can_pipeline(identity, &next.batch));
                    is_extending = next.is_some();
                }
            }
        }
        self.history.producer = (!has_failed && refused.is_empty()).then_some(state);
        self.lane.put_back(refused);
    }
}

/// Appends the batch that follows `state`. Returns no result if the log has not accepted it as the next one.
async fn send(
    submission: Submission,
    prepared: Prepared,
    state: ProducerState,
    name: &str,
) -> (Submission, Option<Result<Produced, Error>>) {
    let partition = &prepared.partition;
    let append = append_next(partition, (state, name), (&submission.batch, &prepared.native));
    let result = match submission.while_led(partition, append).await {
        Ok(Some(appended)) => Some(submission.acknowledge(partition, name, appended).await),
        Ok(None) => None,
        Err(error) => Some(Err(error)),
    };
    (submission, result)
}

/// Moves the records of `parts`, which have `bytes` in all, into one batch. The parts keep their quota.
fn join(parts: &mut [Prepared], bytes: usize) -> Bytes {
    if let [only] = parts {
        return std::mem::take(&mut only.native);
    }
    let mut joined = BytesMut::with_capacity(bytes);
    for part in parts {
        record::join(&mut joined, &std::mem::take(&mut part.native)).expect("a converted batch is valid");
    }
    joined.freeze()
}

/// Lets other tasks run, because a lane may hold thousands of batches that each take milliseconds to decompress.
async fn yield_if_compressed(batch: &Batch) {
    if batch.is_compressed() {
        yield_now().await;
    }
}
